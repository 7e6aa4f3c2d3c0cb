//! A grant tells its holder of a last holder that has crashed, and of writes that cannot be had.

use std::net::SocketAddr;
use std::thread;
use std::time::Duration;

use rumormill::{ClaimRequest, LastHolder, StoreError};
use serde_json::{Value, json};

use super::cluster::{Cluster, claim, get, in_time, put, release, request, run, wait_for_value};
use crate::harness::metric;
use crate::support::wait::{TIMEOUT, until, until_async};

/// `--delivery-wait` where it has to run out.
const SHORT_WAIT: &str = "500ms";
/// A script that prints what `lock` passes to its command.
const PRINT_GRANT: &str = "echo $RUMORMILL_CLAIM_LAST_HOLDER $RUMORMILL_CLAIM_INCOMPLETE";

/// Lets the peer on host 0 write 1 under the lock and release it, while it reaches the seeds and no other peer.
fn write_behind_a_cut(cluster: &Cluster, holder: SocketAddr, hosts: usize) {
    let grant = claim(holder, "");
    cluster.cut(0, 1..hosts, true);
    put(holder, "counter", 1);
    release(holder, &grant);
}

fn incomplete_grants(peer: SocketAddr) -> usize {
    metric(peer, "deliveries_incomplete_total{kind=\"grant\"}")
}

#[test]
fn grants_are_marked_until_the_write_of_a_cut_holder_arrives() {
    Cluster::on_hosts(3, |mut cluster| {
        cluster.delivery_wait = SHORT_WAIT;
        let peers = cluster.start_processes(0..3);
        let [holder, next, third] = peers[..] else { unreachable!() };
        put(holder, "counter", 0);
        wait_for_value(&peers, "counter", 0);
        write_behind_a_cut(&cluster, holder, 3);

        let grant = claim(next, "");
        assert_eq!(get(next, "counter"), 0, "the cut keeps the write away");
        assert!(grant["incomplete"] == true && grant["last_holder"] == "released", "{grant}");
        assert_eq!((incomplete_grants(next), incomplete_grants(third)), (1, 0));
        release(next, &grant);

        // A holder that has written nothing passes the missing write on.
        let (code, printed, errors) = cluster.lock(third, &[], PRINT_GRANT);
        assert_eq!((code, printed.as_str()), (0, "released true\n"), "{errors}");
        assert!(errors.contains("the store refuses the command"), "{errors}");
        let script = format!("{PRINT_GRANT}; $ATTACH get counter");
        let (code, printed, errors) =
            cluster.lock(third, &["--require-data", "--data-wait", "2s"], &script);
        assert_eq!((code, printed.as_str()), (1, ""), "{errors}");
        assert!(
            errors.contains("the command was not run") && errors.contains("give-up job"),
            "{errors}"
        );
        assert_eq!(incomplete_grants(third), 1, "the refused claim has had no grant");

        cluster.cut(0, 1..3, false);
        let (code, printed, errors) = cluster.lock(third, &["--require-data"], &script);
        assert_eq!((code, printed.as_str()), (0, "released false\n1\n"), "{errors}");
    });
}

#[test]
fn a_waiter_that_lacks_writes_says_so_and_lets_a_rival_pass() {
    Cluster::on_hosts(3, |mut cluster| {
        let [holder, rival, behind] = cluster.start_processes(0..3)[..] else { unreachable!() };
        cluster.cut(2, 0..2, true);
        let grant = claim(holder, "");
        put(holder, "counter", 1);
        release(holder, &grant);
        let (status, refusal) =
            request(behind, "PUT /claims/job?data-wait=100ms&ttl=1m", &Value::Null);
        let missing = json!({ "writes": 1, "writers": [holder], "silent": [] });
        assert_eq!((status, &refusal["missing"]), (503, &missing), "{refusal}");
        thread::scope(|scope| {
            let waiter = scope.spawn(|| claim(behind, ""));
            until("the waiter fetches", || {
                (request(behind, "GET /claims/job", &Value::Null).1["missing"] == missing)
                    .then_some(())
            });
            let (status, grant) = request(rival, "PUT /claims/job?ttl=1m", &Value::Null);
            assert_eq!((status, get(rival, "counter")), (200, 1.into()), "{grant}");
            release(rival, &grant);
            let (code, printed, errors) = cluster.lock(behind, &["--unordered"], PRINT_GRANT);
            assert_eq!((code, printed.as_str(), errors.as_str()), (0, "released true\n", ""));

            cluster.cut(2, 0..2, false);
            assert!(waiter.join().unwrap()["incomplete"].is_null());
            assert_eq!(get(behind, "counter"), 1);
        });
    });
}

#[test]
fn the_store_of_a_claim_is_behind_until_the_write_of_a_cut_holder_arrives() {
    Cluster::on_hosts(2, |mut cluster| {
        cluster.delivery_wait = SHORT_WAIT;
        let holder = cluster.start_processes(0..1)[0];
        let next = &cluster.start_embedded(1..2)[0].peer;
        let plain = next.store();
        put(holder, "counter", 0);
        let read = || plain.get_as::<u64>("counter");
        run(until_async("the first value", read, |count| *count == Ok(Some(0)))).unwrap();
        write_behind_a_cut(&cluster, holder, 2);
        run(async {
            let claim = in_time("a grant", next.claim("job")).await.unwrap();
            assert_eq!((claim.is_incomplete(), claim.last_holder()), (true, LastHolder::Released));
            let store = claim.store();
            assert_eq!(store.get_as::<u64>("counter").await, Err(StoreError::Behind));
            assert_eq!(store.put_as("counter", &7).await.err(), Some(StoreError::Behind));
            assert_eq!(read().await, Ok(Some(0)), "the peer's own store still serves");

            cluster.cut(0, 1..2, false);
            let read = || store.get_as::<u64>("counter");
            let count = until_async("a read", read, |count| *count != Err(StoreError::Behind));
            assert_eq!(count.await, Ok(Some(1)));
            store.put_as("counter", &2).await.unwrap();
        });
        wait_for_value(&[holder], "counter", 2);
    });
}

#[test]
fn the_store_of_a_claim_refuses_requests_once_the_claim_is_dropped_or_lost() {
    let mut cluster = Cluster::on_loopback();
    let peer = &cluster.start_embedded(0..1)[0].peer;
    run(async {
        let first = in_time("a grant", peer.claim("job")).await.unwrap();
        let of_dropped = first.store();
        of_dropped.put_as("counter", &1).await.unwrap();
        drop(first);
        assert_eq!(of_dropped.put_as("counter", &2).await.err(), Some(StoreError::ClaimLost));

        let request =
            ClaimRequest { name: "job".into(), lease: Duration::from_secs(1), wait: TIMEOUT };
        let second = peer.claim_with(request).await.unwrap();
        // A later grant at the same peer does not revive the store of the first one.
        assert_eq!(of_dropped.put_as("counter", &3).await.err(), Some(StoreError::ClaimLost));

        for seed in cluster.network.seeds() {
            cluster.network.kill(seed);
        }
        in_time("the end of the lease", second.lost()).await;
        let of_lost = second.store();
        assert_eq!(of_lost.put_as("counter", &4).await.err(), Some(StoreError::ClaimLost));
        assert_eq!(of_lost.get_as::<u64>("counter").await, Err(StoreError::ClaimLost));
        assert_eq!(peer.store().get_as("counter").await, Ok(Some(1)));
    });
}

#[test]
fn the_grant_after_a_killed_holder_says_lost() {
    let mut cluster = Cluster::on_loopback();
    let [first, second, next] = cluster.start_processes(0..3)[..] else { unreachable!() };
    let grant = claim(first, "&ttl=10s");
    assert_eq!(grant["last_holder"], Value::Null, "the name is new");
    assert_eq!(request(first, "PUT /kvs/counter?copies=2", &json!({ "value": 1 })).0, 201);
    cluster.network.kill(first);

    let grant = claim(second, "&ttl=10s");
    assert_eq!(grant["last_holder"], "lost");
    // On a busy machine a member may answer too late, and the grant is then marked.
    assert!(grant["incomplete"] == true || get(second, "counter") == 1, "{grant}");
    cluster.network.kill(second);

    for last_holder in ["lost ", "released "] {
        let (code, printed, errors) = cluster.lock(next, &[], PRINT_GRANT);
        assert!(code == 0 && printed.starts_with(last_holder), "{code}: {printed}{errors}");
    }
}
