//! Direct requests to members that are stuck, slow or no longer serving.

use tokio::task::JoinSet;

use super::*;

type Calls = JoinSet<Result<bytes::Bytes, RequestError>>;

/// Starts requests, and returns once the caller's peer has them all.
async fn start_calls(from: &Peer, to: &Peer, count: usize) -> Calls {
    let mut calls = JoinSet::new();
    let (started, mut all) = tokio::sync::mpsc::channel::<()>(1);
    for _ in 0..count {
        let (from, to, started) = (from.handle(), to.address(), started.clone());
        calls.spawn(async move {
            let announce = async { drop(started) };
            tokio::join!(biased; from.request(to, "old"), announce).0
        });
    }
    drop(started);
    all.recv().await;
    from.status().await.unwrap();
    calls
}

/// Sends a request, and checks that it is the next one that the other program gets.
async fn assert_next_is_new(from: &Peer, to: &Peer, requests: &mut rumormill::Requests) {
    let serve = async {
        let request = timeout(TIMEOUT, requests.next()).await.unwrap().unwrap();
        assert_eq!(request.payload, "new");
        request.reply("done").await.unwrap();
    };
    let call = async { assert_eq!(from.request(to.address(), "new").await.unwrap(), "done") };
    tokio::join!(call, serve);
}

#[tokio::test(start_paused = true)]
async fn requests_to_a_stuck_member_block_no_others_and_can_be_cancelled() {
    let network = TestNetwork::new(1);
    let caller = ready_peer(&network, 0).await;
    let (stuck, healthy) = (ready_peer(&network, 1).await, ready_peer(&network, 2).await);
    let (mut held, mut served) =
        (stuck.requests().await.unwrap(), healthy.requests().await.unwrap());
    let mut calls = start_calls(&caller, &stuck, 1_024).await;
    let mut unanswered = Vec::new();
    for _ in 0..1_024 {
        unanswered.push(timeout(TIMEOUT, held.next()).await.unwrap().unwrap());
    }
    assert_next_is_new(&caller, &healthy, &mut served).await;
    let refused = caller.request(stuck.address(), "one too many").await.unwrap_err();
    assert!(refused.to_string().contains("1024 requests wait"), "{refused}");
    calls.shutdown().await;
    assert_next_is_new(&caller, &stuck, &mut held).await;
}

#[tokio::test(start_paused = true)]
async fn a_slow_program_gets_no_request_that_was_cancelled() {
    let network = TestNetwork::new(1);
    let (caller, server) = (ready_peer(&network, 0).await, ready_peer(&network, 1).await);
    let mut requests = server.requests().await.unwrap();
    for from in [&caller, &server] {
        let mut calls = start_calls(from, &server, 257).await;
        timeout(TIMEOUT, requests.next()).await.unwrap().unwrap();
        calls.shutdown().await;
        // The program is slow: it works on that request for half a second.
        tokio::time::sleep(Duration::from_millis(500)).await;
        assert_next_is_new(from, &server, &mut requests).await;
    }
}

#[tokio::test]
async fn callers_are_refused_once_the_requests_are_dropped() {
    let (caller, server) = (start_alone().await, start_alone().await);
    let mut requests = server.requests().await.unwrap();
    let mut calls = start_calls(&caller, &server, 3).await;
    let first = timeout(TIMEOUT, requests.next()).await.unwrap().unwrap();
    drop(requests);
    let later = caller.request(server.address(), "later").await;
    for refused in [
        later,
        calls.join_next().await.unwrap().unwrap(),
        calls.join_next().await.unwrap().unwrap(),
    ] {
        let error = refused.unwrap_err();
        assert!(error.to_string().contains("no program takes"), "{error}");
        assert!(error.is_undelivered()); // new API
    }
    first.reply("done").await.unwrap();
    assert_eq!(calls.join_all().await, [Ok("done".into())]);
}

#[tokio::test(start_paused = true)]
async fn a_caller_sets_the_time_limit_and_learns_whether_the_request_may_have_been_served() {
    let network = TestNetwork::new(1);
    let (caller, server) = (ready_peer(&network, 0).await, ready_peer(&network, 1).await);
    let mut requests = server.requests().await.unwrap();
    // This request keeps the connection open, so only its own limit voids the next one.
    let (handle, to) = (caller.handle(), server.address());
    let patient = tokio::spawn(async move { handle.request_within(to, "?", Duration::MAX).await });
    let first = timeout(TIMEOUT, requests.next()).await.unwrap().unwrap();
    assert!(first.time_left() > Duration::from_secs(3_500));

    // A request with the default limit starts first, and has to end later.
    let silent = ready_peer(&network, 2).await;
    let mut unanswered = silent.requests().await.unwrap();
    let (handle, other) = (caller.handle(), silent.address());
    let usual = tokio::spawn(async move { handle.request(other, "?").await });
    let _held = timeout(TIMEOUT, unanswered.next()).await.unwrap().unwrap();
    let (limit, began) = (Duration::from_millis(200), tokio::time::Instant::now());
    let error = caller.request_within(to, "old", limit).await.unwrap_err();
    assert!(!usual.is_finished());
    assert!(!error.is_undelivered(), "{error}");
    assert!(began.elapsed() >= limit, "{:?}", began.elapsed());
    assert!(caller.request(network.peer_address(9), "?").await.unwrap_err().is_undelivered());
    // The program is slow, and comes back well after that limit.
    tokio::time::sleep(limit * 2).await;
    assert_next_is_new(&caller, &server, &mut requests).await;
    first.reply("at last").await.unwrap();
    assert_eq!(patient.await.unwrap().unwrap(), "at last");
}
