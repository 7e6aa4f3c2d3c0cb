#!/usr/bin/env bash
# programs.sh OLD NEW: runs networks of the programs in both folders. .ci/mixed starts it in a network namespace of
# its own. Nodes with an even number are old.
set -euo pipefail
source "$(dirname "${BASH_SOURCE[0]}")/../../.ci/common"
FOLDERS=("$1" "$2")
PEERS=(0 1 2 3 4 5)
ip link set lo up
cd "$(mktemp -d)"
echo "the logs are in $PWD"

stop() { jobs -p | xargs -r kill -9; wait; } 2> /dev/null
trap stop EXIT
fail() { echo "FAILED: $*" >&2; exit 1; }

# run PROGRAM NUMBER ARGUMENT...
run() { exec "${FOLDERS[$2 % 2]}/$1" "${@:3}" < /dev/null >> screen.txt 2>&1; }
# at NUMBER PATH CURL-ARGUMENT...
at() { curl -sf --max-time 90 "127.0.0.1:$((8000 + $1))$2" "${@:3}"; }
everywhere() { local peer; for peer in "${PEERS[@]}"; do "$@" "$peer" || return 1; done; }
is_ready() { at "$1" /ready && at "$1" /members | jq -e "[.members[] | select(.status == \"alive\")] | length == ${#PEERS[@]}"; }
has_keys() { local writer; for writer in "${PEERS[@]}"; do at "$1" "/kvs/small-$writer" && at "$1" "/kvs/large-$writer" | jq -e '.value | length == 300000' || return 1; done; }
has_messages() { at "$1" /gossip | jq -e "[.messages[].id] | length == 2 * ${#PEERS[@]}"; }

# start_peers ARGUMENT...
start_peers() {
    local peer
    for peer in "${PEERS[@]}"; do
        run peer "$peer" 127.0.0.1 $((6000 + peer)) "$@" --http 127.0.0.1:$((8000 + peer)) --gossip-count 0 &
    done
    eventually 'all peers are members' everywhere is_ready
}

write_and_publish() {
    local peer large
    large=$(head -c 300000 /dev/zero | tr '\0' x)
    for peer in "${PEERS[@]}"; do
        at "$peer" "/kvs/small-$peer" -X PUT -d '{"value": 1}'
        at "$peer" "/kvs/large-$peer" -X PUT -d @- <<< "{\"value\": \"$large\"}"
        at "$peer" /gossip -d '{"payload": "small"}'
        at "$peer" /gossip -d @- <<< "{\"payload\": \"$large\"}"
    done > /dev/null
    eventually 'every peer has every key' everywhere has_keys
    eventually 'every peer has every message' everywhere has_messages
}

# Takes the lock five times. A second holder could not make the folder.
work_under_lock() {
    local token
    for _ in 1 2 3 4 5; do
        token=$(at "$1" '/claims/job?wait=60s&ttl=1m' -X PUT | jq -e .token)
        mkdir held
        echo "$token" >> tokens.txt
        sleep 0.05
        rmdir held
        at "$1" "/claims/job?token=$token" -X DELETE > /dev/null
    done
}

contest_lock() {
    local peer workers=()
    for peer in "${PEERS[@]}"; do
        work_under_lock "$peer" &
        workers+=($!)
    done
    for peer in "${workers[@]}"; do wait "$peer" || fail 'a worker had no grant, or met another holder'; done
    sort -ncu tokens.txt || fail 'the tokens do not rise'
    echo "ok: $(wc -l < tokens.txt) grants without an overlap"
}

# A release without queries counts as unanswered, and does not delay the others.
ask_queries() {
    local peer
    SERVING=()
    for peer in "${PEERS[@]}"; do
        "${FOLDERS[peer % 2]}/peer" --attach "127.0.0.1:$((8000 + peer))" help | grep -w query > /dev/null || continue
        run peer "$peer" --attach "127.0.0.1:$((8000 + peer))" answer echo -- cat &
        SERVING+=("$peer")
    done
    [ ${#SERVING[@]} -ge 3 ] || fail 'the new peers have no queries'
    for peer in "${SERVING[@]}"; do eventually "${#SERVING[@]} answers to a query of peer $peer" is_answered "$peer"; done
}
is_answered() {
    at "$1" /queries/echo -d '{"payload": "hi"}' |
        jq -e "[.answers[] | select(.answer == \"hi\")] | length == ${#SERVING[@]}"
}

versions_of() { "$1/peer" --version | sed -n 's/^protocol versions //p'; }

check_log() {
    local expected=2
    [ "$(versions_of "${FOLDERS[0]}")" != "$(versions_of "${FOLDERS[1]}")" ] || expected=1
    [ "$(grep -o ' version=[0-9]*' outputfile.txt | sort -u | wc -l)" = $expected ] || fail "the links did not have $expected protocol versions"
    ! grep -E 'suspected|\b[dD]ead\b|not allowed|not a valid message|left over|message not sent|another network' outputfile.txt ||
        fail 'the log has a suspicion or an invalid message'
    echo 'ok: each release spoke its version, and no peer was suspected'
    stop
}

export RUMORMILL_LOG_LEVEL=debug
step 'with seeds and a key'
mkdir seeds && cd seeds
printf '127.0.0.1:%d\n' 5000 5001 5002 > config.txt
(umask 077; "$2/peer" --generate-key > key)
for seed in 0 1 2; do run seed "$seed" 127.0.0.1 $((5000 + seed)) config.txt --key-file key & done
start_peers config.txt --key-file key
write_and_publish
contest_lock
ask_queries
check_log

step 'without seeds'
mkdir ../open && cd ../open
start_peers --peers 127.0.0.1:6000,127.0.0.1:6001
write_and_publish
ask_queries
check_log
