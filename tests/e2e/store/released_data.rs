//! The data directories and exports of earlier releases open whole. `.ci/old-data` has made the archives in
//! `tests/fixtures/data` with the programs of those releases.

use std::fs;
use std::net::SocketAddr;
use std::path::Path;

use rumormill::Setup;
use serde_json::{Value, json};

use crate::harness::{Network, ask_json, output, wait_until_ready};
use crate::order::cluster::run;
use crate::support::namespaces::Namespaces;
use crate::support::process::{PEER, SEED};
use crate::support::require::{faketime, require};

/// The releases in their order, each with what it was the first to store.
const RELEASES: [&str; 10] = [
    "f3a36774", // registry format 1, store format 2
    "c52b766",  // registry format 4, store format 3
    "f5c14d9",  // claims, store format 4 with its journal
    "a9b938c",  // store format 5, tags.json, lineage
    "642a217a", // seeds.json, name, logged
    "0f89856c", // store format 6, last holders, given-seeds.json
    "ee711fe9", // lost holders
    "7198d166", // unconfirmed writes
    "e863e8fc", // nothing new: the release 0.1.8
    "fc7f5889", // registry format 5
];

fn is_since(release: &str, first: &str) -> bool {
    RELEASES.iter().skip_while(|other| **other != first).any(|other| *other == release)
}

fn local(port: u16) -> SocketAddr {
    ([127, 0, 0, 1], port).into()
}

/// The nodes of one archive.
struct Archive(Network);

impl Archive {
    /// Unpacks an archive. Its programs get a clock that shows the time of its making, because records expire.
    fn unpack(name: &str) -> Self {
        let mut network = Network::of_seeds(0);
        let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures/data").join(name);
        let mut tar = network.sandbox.command("tar", &["-xf", file.to_str().unwrap()]);
        assert!(output(&mut tar).status.success(), "{name}");

        let made = fs::metadata(network.path("expected/members.json")).unwrap().modified().unwrap();
        let age = made.elapsed().unwrap_or_default().as_secs().saturating_sub(60);
        network.env = vec![
            ("LD_PRELOAD", faketime().to_owned()),
            ("FAKETIME", format!("-{age}")),
            ("DONT_FAKE_MONOTONIC", "1".to_owned()),
        ];
        if network.path("key").exists() {
            network.env.push(("RUMORMILL_KEY_FILE", "key".to_owned()));
        }
        Self(network)
    }

    /// Starts a node, and returns its HTTP address once it is ready.
    fn start(&mut self, program: &str, arguments: &str) -> SocketAddr {
        let line = format!("exec {program} 127.0.0.1 {arguments} --http 127.0.0.1:0");
        let (_, http) = self.0.start_with_http(self.0.sandbox.sh(&line));
        wait_until_ready(http);
        http
    }

    /// The JSON values in a file of `expected`. Empty if the release has made no such file.
    fn expected(&self, name: &str) -> Vec<Value> {
        let text = fs::read_to_string(self.0.path("expected").join(name)).unwrap_or_default();
        serde_json::Deserializer::from_str(&text).into_iter().map(Result::unwrap).collect()
    }

    /// Compares the keys of a peer with the answers of the release.
    fn check_keys(&self, peer: SocketAddr, name: &str) {
        let keys = self.expected(name);
        assert!(keys.iter().any(|key| key["siblings"].is_array()), "{name} has no siblings");

        for old in keys {
            let (_, new) =
                ask_json(peer, &format!("GET /kvs/{}", old["key"].as_str().unwrap()), "");
            let years = |ttl: &Value| ttl.as_str().map(|ttl| ttl[..7].to_owned());
            assert_eq!(
                (&new["value"], &new["siblings"]),
                (&old["value"], &old["siblings"]),
                "{old}"
            );
            assert_eq!(years(&new["ttl"]), years(&old["ttl"]), "{old}");
        }
    }

    /// Checks the records of the members that were gone when the archive was made.
    fn check_members(&self, seed: SocketAddr) {
        let old = self.expected("members.json").remove(0)["members"].take();
        let gone: Vec<_> =
            old.as_array().unwrap().iter().filter(|it| it["status"] != "alive").collect();
        assert!(!gone.is_empty());

        for old in gone {
            let path = format!("GET /members/{}", old["address"].as_str().unwrap());
            let (_, new) = ask_json(seed, &path, "");
            assert_eq!(
                (&new["status"], &new["incarnation"]),
                (&old["status"], &old["incarnation"])
            );
        }
    }

    /// Takes each lock again. Its grant has to follow the stored one.
    fn check_locks(&self, peer: SocketAddr, release: &str) {
        for (name, since, ending) in [
            ("released", "0f89856c", "released"),
            ("lost", "ee711fe9", "lost"),
            ("unconfirmed", "7198d166", "released"),
        ] {
            let Some(token) = self.expected(&format!("token-{name}")).pop() else {
                assert!(!is_since(release, since), "no token of {name}");
                continue;
            };

            let (_, grant) = ask_json(peer, &format!("PUT /claims/{name}?ttl=1s&wait=20s"), "");
            assert!(grant["token"].as_u64() > token.as_u64(), "{name}: {grant}");
            if is_since(release, since) {
                assert_eq!(grant["last_holder"], ending, "{name}");
            }
        }
    }

    fn check(mut self, release: &str) {
        let seed = self.start(SEED, "5000 config.txt");
        self.check_members(seed);

        let peer = self.start(PEER, "6000 config.txt --gossip-count 0");
        self.check_keys(peer, "keys-8600.jsonl");
        self.check_locks(peer, release);
        if is_since(release, "a9b938c") {
            assert_eq!([ask_json(peer, "GET /tags", "").1], *self.expected("tags.json"));
        }

        // What this release has written over the old files opens again.
        for signal in ["KILL", "TERM"] {
            let seedless = self.start(PEER, "7000 --peers 127.0.0.1:7000 --gossip-count 0");
            self.check_keys(seedless, "keys-8700.jsonl");
            self.0.stop(local(7000), signal);
        }

        if is_since(release, "f5c14d9") {
            let empty = self.start(PEER, "7100 --peers 127.0.0.1:7100 --gossip-count 0");
            let words = ["--attach", &empty.to_string(), "import", "export.jsonl"];
            let mut import = self.0.sandbox.command(PEER, &words);
            assert!(output(&mut import).status.success());
            assert_eq!(ask_json(empty, "GET /kvs/deleted", "").0, 404);
            self.check_imported(empty);
        }

        if is_since(release, "0f89856c") {
            let setup = Setup::at(local(6100)).seeds([local(5100)]);
            let embedded = run(async {
                let peer = setup.data_dir(self.0.path("data/embedded")).peer().await.unwrap();
                let seeds = peer
                    .handle()
                    .look_inside(|peer| peer.network().seeds().to_vec())
                    .await
                    .unwrap();
                peer.kill_and_wait().await;
                seeds
            });
            assert_eq!(json!(embedded), json!([local(5101)]));
        }
    }

    /// An import gives siblings new writers, so their order may change.
    fn check_imported(&self, peer: SocketAddr) {
        for old in self.expected("keys-8600.jsonl") {
            let (_, new) =
                ask_json(peer, &format!("GET /kvs/{}", old["key"].as_str().unwrap()), "");
            let values = |key: &Value| {
                let all = key["siblings"].as_array().cloned().unwrap_or(vec![key["value"].clone()]);
                let mut texts: Vec<String> = all.iter().map(Value::to_string).collect();
                texts.sort();
                (texts, key["ttl"].is_string())
            };
            assert_eq!(values(&new), values(&old), "{old}");
        }
    }
}

/// The archives have fixed ports, so they are opened in a network namespace.
fn check_all(ending: &str) {
    require!(Faketime, Namespaces, Program("xz"));
    let hosts = Namespaces::make(1).unwrap();
    let enter = hosts.entry();
    let check = move || {
        enter();
        for release in RELEASES {
            println!("{release}");
            Archive::unpack(&format!("{release}-{ending}.tar.xz")).check(release);
        }
    };
    std::thread::scope(|scope| scope.spawn(check).join().unwrap());
}

#[test]
fn each_release_opens_whole_after_a_clean_stop() {
    check_all("stopped");
}

#[test]
fn each_release_opens_whole_after_a_kill() {
    check_all("killed");
}
