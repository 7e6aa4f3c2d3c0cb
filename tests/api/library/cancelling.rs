//! Each public future can be dropped at each of its awaits, and polled on any thread.

use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};

use rumormill::http::{Gate, Source, over_limits_of, peer_routes, serve};
use rumormill::{Client, Condition, DataWait, EventLog, Listing, PeerHandle, VersionVector};

use super::*;

type Call<'a> = Pin<Box<dyn Future<Output = ()> + 'a>>;
type Method = (&'static str, for<'a> fn(&'a PeerHandle, Addr) -> Call<'a>);

/// Lists the calls of `peer` that the tests make. `other` is a member that answers requests.
macro_rules! methods {
    (|$peer:ident, $other:ident| $($call:expr),* $(,)?) => {
        [$((stringify!($call), |$peer, #[allow(unused_variables)] $other| Box::pin(async move { let _ = $call; }))),*]
    };
}

fn methods() -> Vec<Method> {
    fn request() -> ClaimRequest {
        ClaimRequest { name: "job".into(), lease: TIMEOUT * 10, wait: TIMEOUT }
    }
    let all: [Method; _] = methods![
        |peer, other| peer.ready().await.unwrap(),
        peer.readiness().await.unwrap(),
        peer.status().await.unwrap(),
        peer.metrics().await.unwrap(),
        peer.set_tag("a", "b").await.unwrap(),
        peer.set_tags([].into()).await.unwrap(),
        peer.tags_of(other).await.unwrap(),
        peer.operate(rumormill::OperatorCommand::Admit(other)).await.unwrap(),
        peer.members().await.unwrap().next().await.unwrap(),
        peer.member_events().await.unwrap(),
        peer.member_events().await.unwrap(),
        peer.tag_changes().await.unwrap(),
        peer.subscribe("t").await.unwrap().next_many(&mut Vec::new(), 0).await,
        peer.subscribe(Filter::topic("t").or_prefix("p").with_history()).await.unwrap(),
        peer.publish("t", "m").await.unwrap(),
        peer.publish_many([("t", "m"), ("", "m")]).await.unwrap(),
        peer.requests().await.unwrap(),
        peer.request(other, "?").await.unwrap(),
        peer.request_within(other, "?", TIMEOUT).await.unwrap(),
        peer.request_reply(other, "?", TIMEOUT).await.unwrap(),
        peer.claim("job").await.unwrap(),
        peer.claim_with(request()).await.unwrap().store().put_as("k", &1).await.unwrap(),
        peer.claim_with_data(request(), DataWait::default().required()).await.unwrap(),
        peer.claim("job").await.unwrap().missing_writes().await,
        peer.claim("job").await.unwrap().give_up_lost_writes().await.unwrap(),
        peer.give_up_all_lost_writes().await.unwrap(),
        peer.claims().await.unwrap(),
        peer.holder_of("job").await.unwrap(),
        peer.store().put("k", value(1.into()), None).await.unwrap(),
        peer.store().copies(2, TIMEOUT).put_as("k", &1).await.unwrap(),
        peer.store().put_if(Condition::default(), "k", value(1.into()), None).await.unwrap(),
        peer.store().put_for("k", &1, TIMEOUT).await.unwrap(),
        peer.store().get("k", None).await.unwrap(),
        peer.store().find("k", None).await.unwrap(),
        peer.store().get_as::<u8>("k").await.unwrap(),
        peer.store().list(Listing::default(), None).await.unwrap(),
        peer.store().list_as::<u8>("k").await.unwrap(),
        peer.store().watch_as::<u8>("k").await.unwrap().next().await.unwrap(),
        peer.store().watch_prefix_as::<u8>("k").await.unwrap().next().await.unwrap(),
        peer.store().changes(None).await.unwrap(),
        peer.store().edit_all(vec![Edit { key: "e".into(), value: None }], None).await.unwrap(),
        peer.store().delete("absent", None).await.unwrap_err(),
        peer.store().delete_if(Condition::default(), "absent", None).await.unwrap_err(),
        peer.store().relay("r", None, VersionVector::new()).await,
        peer.set_seeds(peer.look_inside(|it| it.network().seeds().to_vec()).await.unwrap())
            .await
            .unwrap(),
    ];
    all.into()
}

/// Polls a future until it has waited this many times, and drops it. None if it has not ended by then.
pub(super) async fn cancel_at<T>(wait: usize, future: impl Future<Output = T>) -> Option<T> {
    let (mut future, mut waits) = (pin!(future), 0);
    poll_fn(|cx| match future.as_mut().poll(cx) {
        Poll::Ready(result) => Poll::Ready(Some(result)),
        Poll::Pending => {
            waits += 1;
            if waits < wait { Poll::Pending } else { Poll::Ready(None) }
        }
    })
    .await
}

/// Each number of waits, with an empty inbox and with a full one.
fn places() -> impl Iterator<Item = (usize, bool)> {
    (1..).flat_map(|wait| [(wait, false), (wait, true)])
}

/// Fills the inbox of a node, so that the next call has to wait for room.
async fn fill_inbox<F: Future>(is_full: bool, call: impl Fn() -> F) {
    for _ in 0..if is_full { 1_100 } else { 0 } {
        cancel_at(1, tokio::task::unconstrained(call())).await;
    }
}

async fn answer_requests(peer: &Peer) {
    let mut requests = peer.requests().await.unwrap();
    tokio::spawn(async move {
        while let Some(request) = requests.next().await {
            request.reply("!").await.unwrap();
        }
    });
}

#[tokio::test(start_paused = true)]
#[ignore = "deep suite"]
async fn a_cancelled_call_holds_nothing_and_can_be_repeated() {
    let (network, _seeds) = in_memory(1).await;
    let (peer, other) = (ready_peer(&network, 0).await.handle(), ready_peer(&network, 1).await);
    answer_requests(&other).await;
    let tasks = || tokio::runtime::Handle::current().metrics().num_alive_tasks();
    sleep(TIMEOUT * 10).await;
    let tasks_before = tasks();
    for (name, method) in methods() {
        for (wait, is_full) in places() {
            fill_inbox(is_full, || peer.status()).await;
            let has_ended = cancel_at(wait, method(&peer, other.address())).await.is_some();
            timeout(TIMEOUT, method(&peer, other.address())).await.expect(name);
            timeout(TIMEOUT, other.claim("job")).await.expect(name).unwrap();
            if has_ended && is_full {
                break;
            }
        }
    }
    sleep(TIMEOUT * 10).await;
    assert!(tasks() <= tasks_before, "{} tasks, and {tasks_before} before", tasks());
}

#[tokio::test(start_paused = true)]
async fn a_cancelled_wait_for_an_item_loses_none() {
    let network = TestNetwork::new(1);
    let (peer, other) = (ready_peer(&network, 0).await, ready_peer(&network, 1).await);
    // Polls a new future each millisecond, until one is ready at once.
    async fn next<T>(mut wait: impl AsyncFnMut() -> Option<T>) -> T {
        for _ in 0..TIMEOUT.as_millis() {
            match cancel_at(1, wait()).await {
                Some(item) => return item.unwrap(),
                None => sleep(Duration::from_millis(1)).await,
            }
        }
        panic!("the item is lost");
    }
    let (mut messages, mut tags) =
        (peer.subscribe(without_topic()).await.unwrap(), peer.tag_changes().await.unwrap());
    let (mut members, mut events) =
        (peer.members().await.unwrap(), peer.member_events().await.unwrap());
    let mut values = peer.store().watch_prefix_as::<u8>("").await.unwrap();
    let (mut changes, mut requests) =
        (peer.store().changes(None).await.unwrap(), peer.requests().await.unwrap());
    members.next().await;

    other.publish("", "m").await.unwrap();
    assert_eq!(payload_of(Some(next(async || messages.next().await).await)), "m");
    other.set_tag("a", "b").await.unwrap();
    assert_eq!(next(async || members.next().await).await[&other.address()].len(), 1);
    assert_eq!(next(async || tags.next().await).await.0, other.address());
    other.store().put_as("k", &1).await.unwrap();
    assert_eq!(next(async || values.next().await).await, Ok(("k".into(), Some(1))));
    assert_eq!(next(async || changes.next().await).await.items.len(), 1);
    other.store().put_as("k", &2).await.unwrap();
    assert_eq!(next(async || values.next_step().await).await, [Ok(("k".into(), Some(2)))]);
    for is_full in [false, true] {
        let serve = async {
            let request = next(async || requests.next().await).await;
            fill_inbox(is_full, || peer.status()).await;
            cancel_at(1, request.reply("!")).await;
        };
        assert_eq!(tokio::join!(other.request(peer.address(), "?"), serve).0.unwrap(), "!");
    }
    let (address, _) = (other.address(), other.leave().await);
    while next(async || events.next().await).await != rumormill::MemberEvent::Left(address) {}
}

#[tokio::test(start_paused = true)]
#[ignore = "deep suite"]
async fn a_cancelled_stop_goes_on() {
    type Stop = fn(Peer) -> Call<'static>;
    let stops: [Stop; 3] = [
        |peer| Box::pin(peer.leave()),
        |peer| Box::pin(async { _ = peer.leave_with_report().await }),
        |peer| Box::pin(peer.kill_and_wait()),
    ];
    for (wait, is_full) in places().take(8) {
        let (network, mut seeds) = in_memory(1).await;
        let observer = ready_peer(&network, 0).await;
        for stop in stops {
            let mut peer = ready_peer(&network, 1).await;
            let handle = peer.handle();
            assert!(cancel_at(1, peer.wait()).await.is_none());
            fill_inbox(is_full, || handle.status()).await;
            cancel_at(wait, stop(peer)).await;
            // The next start waits for that stop.
            network.peer(1).peer().await.unwrap().kill_and_wait().await;
            sleep(TIMEOUT * 2).await;
            assert!(handle.status().await.is_err(), "wait {wait}, full inbox: {is_full}");
            assert_eq!(observer.status().await.unwrap().members, [observer.address()]);
        }
        let handle = seeds[0].handle();
        fill_inbox(is_full, || handle.status()).await;
        cancel_at(wait, seeds.remove(0).stop()).await;
        sleep(TIMEOUT).await;
        assert!(handle.status().await.is_err(), "wait {wait}, full inbox: {is_full}");
    }
}

#[tokio::test]
async fn a_cancelled_start_or_leave_passes_its_port_and_its_directory_to_the_next_one() {
    let (dir, port) = (tempfile::tempdir().unwrap(), Reserved::new());
    let setup = |name| Setup::at(port.addr).keys(fresh_keys()).data_dir(dir.path().join(name));
    for wait in 1..=5 {
        if let Some(peer) = cancel_at(wait, setup("peer").peer()).await {
            peer.unwrap().kill_and_wait().await;
        }
        cancel_at(wait, setup("peer").peer().await.unwrap().leave()).await;
        setup("peer").peer().await.unwrap().kill_and_wait().await;
        if let Some(seed) = cancel_at(wait, setup("seed").seeds([port.addr]).seed()).await {
            seed.unwrap().kill_and_wait().await;
        }
        setup("seed").seeds([port.addr]).seed().await.unwrap().kill_and_wait().await;
    }
}

#[tokio::test]
async fn a_cancelled_request_of_a_client_does_not_answer_the_next_one() {
    let (peer, listener) = (start_alone().await, bind(ANY.into()).await.unwrap());
    let mut client = Client::new([listener.local_addr().unwrap().to_string()]);
    let routes = peer_routes(peer.handle(), EventLog::default());
    let (gate, over_limit) = (Gate::new(None, peer.address().ip()), over_limits_of(&peer.handle()));
    tokio::spawn(serve(Source::Own(listener), routes, gate, over_limit, std::future::pending()));
    client.put("kept", json!("kept")).await.unwrap();
    type Request = for<'a> fn(&'a mut Client) -> Call<'a>;
    let requests: [Request; 6] = [
        |client| Box::pin(async { _ = client.put("other", json!(1)).await }),
        |client| Box::pin(async { _ = client.get("other").await }),
        |client| Box::pin(async { _ = client.keys("").await }),
        |client| Box::pin(async { _ = client.write_all([("other", Some(json!(2)))]).await }),
        |client| Box::pin(async { _ = client.watch("").await }),
        |client| Box::pin(async { _ = client.delete("other").await }),
    ];
    for request in requests {
        for wait in 1.. {
            let has_ended = cancel_at(wait, request(&mut client)).await.is_some();
            assert_eq!(client.get("kept").await.unwrap().unwrap().value, "kept");
            if has_ended {
                break;
            }
        }
    }
}

#[test]
fn the_tests_above_know_each_public_async_method_of_a_node() {
    let (mut sources, tests) = (Vec::new(), include_str!("cancelling.rs"));
    crate::sources::files(&crate::sources::root().join("src/node"), ".rs", &mut sources);
    // Each of these is one request that holds nothing, or is a part of a method that is tried.
    let plain = ["configure", "ended", "lost", "member", "records", "topology", "bind"];
    // The files whose types are private.
    let private = [
        "host.rs",
        "connections.rs",
        "keeper.rs",
        "message_feed.rs",
        "platform.rs",
        "place.rs",
        "latest.rs",
    ];
    sources.retain(|file| !private.iter().any(|part| file.to_string_lossy().contains(part)));
    for file in sources {
        for rest in std::fs::read_to_string(&file).unwrap().split("pub async fn ").skip(1) {
            let name = rest.split(['(', '<']).next().unwrap();
            let is_tried = [format!(".{name}("), format!(".{name}::<")]
                .iter()
                .any(|call| tests.contains(call));
            assert!(
                is_tried || plain.contains(&name) || name.starts_with('$'),
                "{name} in {file:?}"
            );
        }
    }
}

/// Runs a future on this thread, without any runtime.
fn block_on<T>(future: impl Future<Output = T>) -> T {
    struct Unpark(std::thread::Thread);
    impl Wake for Unpark {
        fn wake(self: Arc<Self>) {
            self.0.unpark();
        }
    }
    let (mut future, waker) = (pin!(future), Waker::from(Arc::new(Unpark(std::thread::current()))));
    loop {
        match future.as_mut().poll(&mut Context::from_waker(&waker)) {
            Poll::Ready(result) => return result,
            Poll::Pending => std::thread::park(),
        }
    }
}

#[test]
fn a_plain_thread_can_call_each_method() {
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let (peer, other, seeds) = runtime.block_on(async {
        let (network, seeds) = start_seeds(1).await;
        let other = start_peer(&network).await;
        other.ready().await.unwrap();
        answer_requests(&other).await;
        (start_peer(&network).await, other, seeds)
    });
    for (_, method) in methods() {
        block_on(method(&peer.handle(), other.address()));
    }
    let claim = block_on(peer.claim("job")).unwrap();
    block_on(async { tokio::join!(claim.lost(), peer.leave()) });
    block_on(other.kill_and_wait());
    seeds.into_iter().for_each(|seed| block_on(seed.stop()));
}
