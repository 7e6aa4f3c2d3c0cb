//! Claims over HTTP.

use super::*;

/// Claims the name `job`. Returns the status, and the holder if it is refused.
fn claim(peer: &Node, query: &str) -> (u16, Value) {
    let (status, mut body) = ask(peer, "PUT", &format!("/claims/job{query}"), &Value::Null);
    (status, body["holder"].take())
}

fn release(peer: &Node) -> u16 {
    raw(peer, "DELETE", "/claims/job", b"").0
}

/// Sends a claim that waits, without reading its answer.
fn start_waiting(peer: &Node) -> TcpStream {
    let mut stream = TcpStream::connect(peer.http).unwrap();
    stream.set_read_timeout(Some(PATIENCE)).unwrap();
    stream.write_all(b"PUT /claims/job?wait=1h HTTP/1.1\r\nHost: localhost\r\n\r\n").unwrap();
    stream
}

fn status_of(stream: &mut TcpStream) -> String {
    let mut start = [0; 12];
    stream.read_exact(&mut start).unwrap();
    String::from_utf8_lossy(&start[9..]).into_owned()
}

#[test]
fn a_refusal_names_the_holder_after_a_wait_and_behind_another_claim() {
    let network = Network::with_peers(2);
    let [holder, other] = &network.peers[..] else { panic!("two peers") };
    let refused = (409, json!(holder.addr));
    assert_eq!(claim(holder, "?wait=10s").0, 200);
    assert_eq!(claim(other, "?wait=100ms"), refused);
    let mut waiting = start_waiting(other);
    assert_eq!(claim(other, "?wait=100ms"), refused);
    assert_eq!(claim(other, ""), refused);
    assert_eq!((release(other), release(holder)), (404, 200));
    assert_eq!(status_of(&mut waiting), "200");
    assert_eq!(get(holder, "/claims").1["claims"][0]["holder"], json!(other.addr));
}

#[test]
fn clients_of_one_peer_take_turns() {
    let network = Network::with_peers(1);
    let peer = &network.peers[0];
    assert_eq!(claim(peer, "?wait=10s").0, 200);
    let mut waiting = start_waiting(peer);
    assert_eq!(claim(peer, "?wait=100ms"), (409, json!(peer.addr)));
    assert_eq!(release(peer), 200);
    assert_eq!(status_of(&mut waiting), "200");
}

#[test]
fn a_client_that_hangs_up_no_longer_waits() {
    let network = Network::with_peers(2);
    let [holder, other] = &network.peers[..] else { panic!("two peers") };
    assert_eq!(claim(holder, "?wait=10s").0, 200);
    let mut waiting = start_waiting(other);
    assert_eq!(claim(other, "?wait=100ms").0, 409);
    waiting.shutdown(std::net::Shutdown::Write).unwrap();
    assert_eq!(status_of(&mut waiting), "400");
    assert_eq!(release(holder), 200);
    assert_eq!(claim(holder, "").0, 200);
}

#[test]
fn without_a_quorum_the_list_is_an_error_and_not_empty() {
    let Network { peers, seed, dir: _dir, _reserved } = Network::with_peers(1);
    drop(seed);
    assert_eq!(get(&peers[0], "/claims").0, 503);
}
