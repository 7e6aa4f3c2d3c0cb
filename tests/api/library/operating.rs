//! Embedded nodes take new seeds and keys, wait for DNS, and give their metrics, as the programs do.

use rumormill::{ChangeError, EventLog, MetricKind, Severity};

use super::*;

async fn has_quorum(seed: &Seed) {
    eventually("a quorum", async || seed.status().await.unwrap(), |it| it.has_quorum && it.voting)
        .await;
}

#[tokio::test(start_paused = true)]
async fn a_seed_that_has_lost_its_disk_is_taken_once_the_others_get_its_identity() {
    let (network, keys) = (TestNetwork::new(1).with_seeds(3), fresh_keys());
    let start = async |index| network.seed(index).keys(keys.clone()).seed().await.unwrap();
    let seeds = [start(0).await, start(1).await, start(2).await];
    let peer = network.peer(0).keys(keys.clone()).peer().await.unwrap();
    peer.ready().await.unwrap();
    sleep(TIMEOUT).await;

    network.crash_and_erase(network.seed_address(2));
    let new = start(2).await;
    sleep(TIMEOUT).await;
    assert!(!new.status().await.unwrap().has_quorum && new.identity() != seeds[2].identity());

    let mut list: Vec<String> = network.seed_addresses().iter().map(Addr::to_string).collect();
    list[2] = format!("{} {}", new.address(), new.identity().unwrap());
    for seed in &seeds[..2] {
        seed.set_seeds(&list).await.unwrap();
    }
    has_quorum(&new).await;
    // The peer needs the new seed now, and a restart takes the same list.
    sleep(TIMEOUT).await;
    network.crash(seeds[0].address());
    timeout(TIMEOUT, peer.claim("job")).await.unwrap().unwrap();
    has_quorum(&network.seed(0).seeds(&list).keys(keys).seed().await.unwrap()).await;
}

#[tokio::test(start_paused = true)]
async fn running_seeds_replace_one_of_them() {
    let (network, mut seeds) = in_memory(3).await;
    let peer = ready_peer(&network, 0).await;
    let list = [1, 2, 3].map(|index| network.seed_address(index));
    let new = network.seed(3).seeds(list).seed().await.unwrap();
    for seed in &seeds {
        seed.set_seeds(list).await.unwrap();
    }
    timeout(TIMEOUT, seeds[0].wait()).await.unwrap().unwrap();
    has_quorum(&new).await;
    sleep(TIMEOUT).await;
    network.crash(list[0]);
    timeout(TIMEOUT, peer.claim("job")).await.unwrap().unwrap();

    for (list, says) in
        [(&[][..], "is empty"), (&["seed-0"], "has no port"), (&["a:1 b"], "no identity")]
    {
        let error = peer.set_seeds(list).await.unwrap_err().to_string();
        assert!(error.contains(says), "{error}");
    }
    assert_eq!(seeds[0].set_seeds(list).await, Err(rumormill::Stopped.into()));
    assert!(matches!(peer.set_keys(fresh_keys()), Err(ChangeError::Invalid(_))));
}

#[tokio::test(start_paused = true)]
async fn a_replaced_seed_raises_no_warning_and_a_restart_with_the_old_settings_does_not_undo_that()
{
    let (network, log) = (TestNetwork::new(1).with_seeds(3), EventLog::new(Severity::Warn));
    let mut warnings = log.follow(None);
    let start = async |setup: Setup| setup.with_log(log.clone()).seed().await.unwrap();
    let seeds =
        [start(network.seed(0)).await, start(network.seed(1)).await, start(network.seed(2)).await];
    has_quorum(&seeds[0]).await;
    let list = [1, 2, 3].map(|index| network.seed_address(index));
    for seed in &seeds {
        seed.set_seeds(list).await.unwrap();
    }
    let new = start(network.seed(3).seeds(list)).await;
    sleep(TIMEOUT).await;
    let warned = timeout(TIMEOUT, warnings.next()).await.ok().flatten().map(|news| news.items);
    let warned: Vec<String> =
        warned.iter().flatten().map(|(_, line)| line.event.to_string()).collect();
    // The removed seed itself warns that it stops.
    assert!(warned.iter().all(|line| !line.starts_with("link refused")), "{warned:#?}");

    for index in 0..3 {
        network.crash(network.seed_address(index));
        let _ = network.seed(index).seed().await;
    }
    sleep(TIMEOUT * 4).await;
    assert_eq!(
        new.handle().look_inside(|seed| seed.network().seeds().to_vec()).await.unwrap(),
        list
    );

    // Changed settings are a later decision.
    let shorter = &list[1..];
    new.set_seeds(shorter).await.unwrap();
    network.crash(list[1]);
    start(network.seed(2).seeds(shorter)).await;
    sleep(TIMEOUT * 4).await;
    assert_eq!(
        new.handle().look_inside(|seed| seed.network().seeds().to_vec()).await.unwrap(),
        shorter
    );
}

#[tokio::test(start_paused = true)]
async fn running_peers_change_their_key_and_keep_their_link() {
    let network = TestNetwork::new(1);
    let [old, new] = [(); 2].map(|()| NetworkKey::fresh().unwrap().line());
    let keys = |text: &str| NetworkKeys::parse(text).unwrap();
    let start = async |index, key| network.peer(index).keys(keys(key)).peer().await.unwrap();
    let peers = [start(0, &old).await, start(1, &old).await];
    peers[1].ready().await.unwrap();
    let mut events = peers[0].member_events().await.unwrap();
    for text in [format!("{old}\n{new}"), new.clone()] {
        for peer in &peers {
            peer.set_keys(keys(&text)).unwrap();
            sleep(Duration::from_secs(5)).await;
        }
    }
    while let Ok(event) = timeout(TIMEOUT, events.next()).await {
        assert!(!matches!(event, Some(rumormill::MemberEvent::NeighbourDown(_))));
    }
    assert!(timeout(TIMEOUT, start(2, &old).await.ready()).await.is_err());
    timeout(TIMEOUT, start(3, &new).await.ready()).await.unwrap().unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_whole_network_with_a_key_wakes_with_new_links_and_suspects_nobody() {
    for seeds in [3, 0] {
        let (network, keys) = (TestNetwork::new(1).with_seeds(seeds), fresh_keys());
        let log = EventLog::new(Severity::Info);
        let with_key = |setup: Setup| setup.keys(keys.clone()).with_log(log.clone());
        let _seeds = network.start_seeds_with(with_key).await.unwrap();
        let mut peers = Vec::new();
        for index in 0..3 {
            peers.push(with_key(network.peer(index)).peer().await.unwrap());
        }
        sleep(Duration::from_secs(10)).await;

        // All nodes sleep for a minute. One peer answers only some seconds after the others.
        let mut lines = log.follow(None);
        network.isolate(peers[2].address());
        tokio::time::advance(Duration::from_secs(60)).await;
        sleep(Duration::from_secs(6)).await;
        network.heal();
        sleep(Duration::from_secs(20)).await;
        peers[2].store().copies(3, TIMEOUT).put_as("key", &1).await.unwrap();

        let mut events = Vec::new();
        while let Ok(Some(news)) = timeout(Duration::from_millis(1), lines.next()).await {
            events.extend(news.items.iter().map(|(_, line)| line.event.to_string()));
        }
        let count = |words| events.iter().filter(|event| event.starts_with(words)).count();
        assert_eq!(count("links renewed"), peers.len() + usize::from(seeds), "{events:#?}");
        assert_eq!(count("suspected") + count("dead-node"), 0, "{events:#?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_seed_waits_for_its_name_and_knows_it_after_a_restart() {
    for advertises_name in [false, true] {
        let (network, log) = (TestNetwork::new(1), EventLog::default());
        let (address, mut lines) = (network.seed_address(0), log.follow(None));
        let setup =
            || network.seed(0).contacts([""; 0]).seeds(["late.test:5000"]).with_log(log.clone());
        let first = if advertises_name { setup().advertise("late.test:5000") } else { setup() };
        let starting = tokio::spawn(first.seed());
        sleep(Duration::from_secs(3)).await;
        let line = lines.next().await.unwrap().items[0].1.event.to_string();
        assert!(!starting.is_finished() && line.starts_with("waiting for a name"), "{line}");

        network.set_name("late.test", address);
        let seed = starting.await.unwrap().unwrap();
        assert_eq!(seed.address().to_string(), "late.test:5000");
        let peer =
            network.peer(0).contacts([""; 0]).seeds(["late.test:5000"]).peer().await.unwrap();
        timeout(TIMEOUT, peer.ready()).await.unwrap().unwrap();

        network.crash(address);
        network.set_name("late.test", network.seed_address(9));
        assert_eq!(
            timeout(TIMEOUT, setup().seed()).await.unwrap().unwrap().address(),
            seed.address()
        );
    }
}

#[tokio::test(start_paused = true)]
async fn the_metrics_count_the_bytes_of_all_connections() {
    let (network, seeds) = in_memory(1).await;
    let (sender, receiver) = (ready_peer(&network, 0).await, ready_peer(&network, 1).await);
    let mut messages = receiver.subscribe(without_topic()).await.unwrap();
    sender.publish("", vec![7; 100_000]).await.unwrap();
    messages.next().await.unwrap();
    let all = [sender.metrics().await, receiver.metrics().await, seeds[0].metrics().await]
        .map(Result::unwrap);
    let of = |node: usize, name| all[node].iter().find(|metric| metric.name == name).unwrap();
    assert!((100_000..110_000).contains(&of(0, "sent_bytes").value));
    assert!((100_000..110_000).contains(&of(1, "received_bytes").value));
    assert!((1..10_000).contains(&of(2, "received_bytes").value));
    assert_eq!(
        (of(0, "sent_bytes").kind, of(2, "members").kind),
        (MetricKind::Counter, MetricKind::Gauge)
    );
    assert_eq!((of(2, "members").value, of(0, "not_ready").label.unwrap().0), (2, "reason"));
}

#[tokio::test(start_paused = true)]
async fn a_key_has_1024_characters_unless_the_settings_differ() {
    let network = TestNetwork::new(1);
    let usual = network.peer(0).peer().await.unwrap();
    let strict = network.peer(1).peer_with(|config| config.max_key(200)).await.unwrap();
    for (peer, limit) in [(usual, 1_024), (strict, 200)] {
        peer.store().put_as("k".repeat(limit), &1).await.unwrap();
        let error = peer.store().put_as("k".repeat(limit + 1), &1).await.unwrap_err().to_string();
        assert!(error.contains("max_key") && !error.contains("50"), "{error}");
    }
}
