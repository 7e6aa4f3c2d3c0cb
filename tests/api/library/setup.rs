//! Nodes that are started in one call.

use super::*;

#[tokio::test]
async fn named_seeds_with_a_key_outlast_a_rolling_restart() {
    let (dir, keys) = (tempfile::tempdir().unwrap(), NetworkKeys::of(NetworkKey::fresh().unwrap()));
    let ports = [(); 3].map(|()| Reserved::new());
    let names: Vec<String> =
        ports.iter().map(|it| format!("localhost:{}", it.addr.port())).collect();
    let setup = |at: &str, name: &str| {
        Setup::at(at).seeds(&names).keys(keys.clone()).data_dir(dir.path().join(name))
    };
    let start = async |place: usize| setup(&names[place], &place.to_string()).seed().await.unwrap();
    let seeds = [start(0).await, start(1).await, start(2).await];
    let peer = setup("127.0.0.1:0", "peer").peer().await.unwrap();
    peer.ready().await.unwrap();
    for (place, seed) in seeds.into_iter().enumerate() {
        seed.kill_and_wait().await;
        let seed = start(place).await;
        until_async("a ready seed", async || seed.readiness().await.unwrap(), |it| it.ready).await;
    }
    tokio::time::timeout(TIMEOUT, peer.claim("job")).await.unwrap().unwrap();
    assert_eq!(peer.status().await.unwrap().messages, 0, "it generates no gossip");
}

#[tokio::test]
async fn a_mistake_in_a_setup_names_its_fix() {
    let keys = NetworkKeys::of(NetworkKey::fresh().unwrap());
    let any = || Setup::at("127.0.0.1:0");
    for (setup, says) in [
        (Setup::at("127.0.0.1"), "write HOST:PORT"),
        (Setup::at("0.0.0.0:0"), "add keys()"),
        (Setup::at("0.0.0.0:0").insecure(), "add advertise"),
        (any().seeds([""; 0]), "is empty"),
        (any().seeds(["a:1"]).contacts(["b:1"]), "one or the other"),
        (any().seeds(["seed-0"]), "has no port"),
        (any().key_file("/nonexistent"), "cannot read"),
    ] {
        let error = setup.peer().await.unwrap_err().to_string();
        assert!(error.contains(says), "{error}");
    }
    assert!(any().keys(keys).seed().await.unwrap_err().to_string().contains("needs a data_dir"));
    assert!(any().seed().await.unwrap_err().to_string().contains("ephemeral()"));
}

#[tokio::test]
async fn a_killed_peer_frees_its_port_and_its_data() {
    let (dir, port) = (tempfile::tempdir().unwrap(), Reserved::new());
    for _ in 0..10 {
        let setup = Setup::at(port.addr).data_dir(dir.path());
        let peer =
            setup.peer_with(|config| config.suspect_timeout(Duration::from_secs(3))).await.unwrap();
        peer.kill_and_wait().await;
    }
}

#[tokio::test]
async fn a_dropped_request_ends_the_wait_of_its_caller() {
    let server = Setup::at("127.0.0.1:0").peer().await.unwrap();
    let other = Setup::at("127.0.0.1:0").contacts([server.address()]).peer().await.unwrap();
    let mut requests = server.requests().await.unwrap();
    other.ready().await.unwrap();
    for caller in [&other, &server] {
        let request = caller.request_within(server.address(), "hi", TIMEOUT);
        let (reply, ()) = tokio::join!(request, async { drop(requests.next().await) });
        let error = reply.unwrap_err();
        assert!(error.to_string().contains("dropped") && !error.is_undelivered(), "{error}");
    }
}

#[cfg(unix)]
#[tokio::test]
async fn a_start_that_waits_for_the_disk_blocks_no_other_task() {
    // A read of this pipe waits for a write, and that comes from a task on the same thread.
    let dir = tempfile::tempdir().unwrap();
    let pipe = dir.path().join("seeds.json");
    nix::unistd::mkfifo(&pipe, nix::sys::stat::Mode::S_IRWXU).unwrap();
    let (other_task, has_run) = std::sync::mpsc::channel();
    let disk = std::thread::spawn(move || {
        let was_free = has_run.recv_timeout(TIMEOUT).is_ok();
        std::fs::write(pipe, "").unwrap();
        was_free
    });
    let start = Setup::at("127.0.0.1:0").data_dir(dir.path()).peer();
    let (peer, _) = tokio::join!(biased; start, async { other_task.send(()) });
    assert!(disk.join().unwrap());
    peer.unwrap().kill_and_wait().await;
}
