//! The network that an application gets for its own tests.

use rumormill::{EventLog, Severity};
use tokio::sync::mpsc;

use super::*;

const MINUTE: Duration = Duration::from_secs(60);

/// Cuts a leader off for a minute, and heals the network. Returns the log of each node.
async fn cut_off_a_leader(number: u64, keys: Option<NetworkKeys>) -> Vec<Vec<String>> {
    let (network, mut logs) = (TestNetwork::new(number).with_seeds(3), Vec::new());
    let mut complete = |setup: Setup| {
        let log = EventLog::new(Severity::Debug);
        logs.push(log.follow(None));
        // Nobody can write there.
        let setup = setup.with_log(log).data_dir("/proc/rumormill");
        keys.iter().cloned().fold(setup, Setup::keys)
    };
    for index in 0..3 {
        complete(network.seed(index)).seed().await.unwrap();
    }
    let (mut peers, (changes, mut changed)) = (Vec::new(), mpsc::unbounded_channel());
    for index in 0..5 {
        let peer = complete(network.peer(index)).peer().await.unwrap();
        let (handle, changes) = (peer.handle(), changes.clone());
        tokio::spawn(async move {
            while let Ok(claim) = handle.claim("leader").await {
                // The store refuses while the silent last holder is a member.
                while claim.store().put_as("leader", &claim.token()).await.is_err() {
                    sleep(Duration::from_secs(1)).await;
                }
                changes.send((handle.address(), "leads")).unwrap();
                claim.lost().await;
                changes.send((handle.address(), "has lost")).unwrap();
            }
        });
        peers.push(peer);
    }
    let (leader, _) = changed.recv().await.unwrap();
    sleep(Duration::from_secs(5)).await;
    network.isolate(leader);
    sleep(MINUTE).await;
    assert_eq!(changed.try_recv(), Ok((leader, "has lost")));
    let (successor, what) = changed.try_recv().unwrap();
    assert!(successor != leader && what == "leads");
    for peer in peers.iter().filter(|peer| peer.address() != leader) {
        assert_eq!(peer.status().await.unwrap().members.len(), 4);
    }
    network.heal();
    let token = peers[0].holder_of("leader").await.unwrap().unwrap().token;
    for peer in &peers {
        let state = async || {
            let written = peer.store().get_as::<u64>("leader").await;
            (peer.status().await.unwrap().members.len(), written)
        };
        eventually("the healing", state, |state| *state == (5, Ok(Some(token)))).await;
    }
    assert!(changed.is_empty());
    let mut lines = Vec::new();
    for mut log in logs {
        let items = log.next().await.unwrap().items;
        let shown = |line: &rumormill::Logged| format!("{:?} {}", line.at, line.event);
        lines.push(items.iter().map(|(_, line)| shown(line)).collect());
    }
    lines
}

#[tokio::test(start_paused = true)]
#[ignore = "deep suite"]
async fn a_leader_that_is_cut_off_for_a_minute_has_a_successor_and_returns() {
    cut_off_a_leader(1, None).await;
}

#[test]
#[ignore = "deep suite"]
fn the_same_number_gives_the_same_run_without_any_socket() {
    let run = |number, has_key: bool| {
        // A runtime without `enable_io` panics at the first socket.
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        let runtime = runtime.enable_time().start_paused(true).build().unwrap();
        runtime.block_on(cut_off_a_leader(number, has_key.then(fresh_keys)))
    };
    for number in 0..6 {
        let has_key = number % 2 == 1;
        let (first, second) = (run(number, has_key), run(number, has_key));
        for (one, other) in first.iter().flatten().zip(second.iter().flatten()) {
            assert_eq!(one, other, "number {number}");
        }
        assert!(first == second && first.iter().all(|log| log.len() > 10));
    }
    assert!(run(1, false) != run(2, false));
}

#[tokio::test(start_paused = true)]
#[ignore = "deep suite"]
async fn a_crashed_peer_returns_with_its_data_or_without() {
    let (network, _seeds) = in_memory(1).await;
    let writer = ready_peer(&network, 0).await;
    // So many keys reach a new replica as a snapshot in pieces.
    for first in (0..20_000).step_by(1_000) {
        let edit =
            |key: u64| Edit { key: format!("k{key}").into(), value: Some(value(key.into())) };
        writer.store().edit_all((first..first + 1_000).map(edit).collect(), None).await.unwrap();
    }
    let peer = ready_peer(&network, 1).await;
    network.isolate(peer.address());
    peer.store().delete("k7", None).await.unwrap();
    let keys = async |peer: &Peer| {
        peer.handle().look_inside(|it| it.replica().store().keys().count()).await
    };

    network.crash(peer.address());
    let restarted = network.peer(1).peer().await.unwrap();
    assert_eq!((keys(&peer).await, keys(&restarted).await), (Err(rumormill::Stopped), Ok(19_999)));
    assert!(network.peer(1).peer().await.unwrap_err().to_string().contains("cannot listen"));

    network.crash_and_erase(peer.address());
    let empty = network.peer(1).peer().await.unwrap();
    assert_eq!(keys(&empty).await, Ok(0));
    network.heal_node(peer.address());
    empty.ready().await.unwrap();
    assert_eq!(keys(&empty).await, Ok(20_000));
}

#[tokio::test(start_paused = true)]
async fn a_strict_network_keeps_only_the_data_of_a_node_with_a_data_dir() {
    for (has_dir, kept) in [(false, None), (true, Some(1))] {
        let network = TestNetwork::strict(1);
        let start = async || {
            let setup = network.peer(0);
            let peer = if has_dir { setup.data_dir("data") } else { setup }.peer().await.unwrap();
            peer.ready().await.unwrap();
            peer
        };
        start().await.store().put_as("key", &1).await.unwrap();
        network.crash(network.peer_address(0));
        assert_eq!(start().await.store().get_as::<u8>("key").await, Ok(kept));
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "deep suite"]
async fn the_winner_of_a_race_in_a_strict_network_follows_from_its_number() {
    let race = async |number| {
        let network = TestNetwork::strict(number).with_seeds(3);
        network.start_seeds().await.unwrap();
        let peers = [ready_peer(&network, 0).await, ready_peer(&network, 1).await];
        tokio::select! {
            biased;
            _ = peers[0].claim("job") => 0,
            _ = peers[1].claim("job") => 1,
        }
    };
    let mut winners = BTreeSet::new();
    for number in 0..20 {
        let winner = race(number).await;
        assert_eq!(race(number).await, winner, "{number}");
        winners.insert(winner);
    }
    assert_eq!(winners.len(), 2);
}

#[tokio::test(start_paused = true)]
async fn a_strict_network_refuses_a_peer_with_keys_beside_seeds_without() {
    let (network, keys) =
        (TestNetwork::strict(1).with_seeds(1), NetworkKey::fresh().unwrap().line());
    network.start_seeds().await.unwrap();
    let started = network.peer(0).keys(NetworkKeys::parse(&keys).unwrap()).peer().await;
    assert!(started.unwrap_err().to_string().contains("start_seeds_with"));
}

#[tokio::test(start_paused = true)]
async fn the_end_of_a_lost_claim_is_in_the_past_on_both_clocks() {
    let (network, _seeds) = in_memory(1).await;
    let peer = ready_peer(&network, 0).await;
    let claim = peer.claim("job").await.unwrap();
    let clocks = || [Instant::now(), tokio::time::Instant::now().into_std()];
    assert!(clocks()[1] < claim.valid_until());
    network.isolate(peer.address());
    claim.lost().await;
    assert!(clocks().iter().all(|now| claim.valid_until() <= *now));
}

#[tokio::test(start_paused = true)]
async fn seeds_that_all_crash_keep_their_members_and_their_tokens() {
    let (network, _seeds) = in_memory(3).await;
    let (stays, dies) = (ready_peer(&network, 0).await, ready_peer(&network, 1).await);
    let token = dies.claim("job").await.unwrap().token();
    for node in network.seed_addresses().into_iter().chain([dies.address()]) {
        network.crash(node);
    }
    let seeds = network.start_seeds().await.unwrap();
    assert_eq!(seeds[0].status().await.unwrap().members, 2);
    assert!(stays.claim("job").await.unwrap().token() > token);
}

#[tokio::test(start_paused = true)]
async fn a_cut_holds_messages_back_and_a_delay_slows_them() {
    let network = TestNetwork::new(1);
    let (one, other) = (ready_peer(&network, 0).await, ready_peer(&network, 1).await);
    let mut messages = other.subscribe(without_topic()).await.unwrap();
    let delay = Duration::from_millis(80);
    network.delay(one.address(), other.address(), delay);
    let sent = tokio::time::Instant::now();
    one.publish("", "slow").await.unwrap();
    messages.next().await.unwrap();
    assert!(sent.elapsed() >= delay);

    network.cut([one.address()], [other.address()]);
    // This is more than a connection takes without a reader.
    one.publish("", vec![7; 1 << 20]).await.unwrap();
    assert!(timeout(Duration::from_secs(3), messages.next()).await.is_err());
    network.heal();
    assert_eq!(payload_of(messages.next().await).len(), 1 << 20);
}

#[tokio::test(start_paused = true)]
async fn a_node_with_real_sockets_does_not_hold_up_paused_time() {
    let absent = Reserved::new();
    let peer = Setup::at("127.0.0.1:0").seeds([absent.addr]).peer().await.unwrap();
    let began = Instant::now();
    sleep(TIMEOUT * 2).await;
    assert!(timeout(TIMEOUT, peer.ready()).await.is_err());
    assert!(began.elapsed() < TIMEOUT);
}
