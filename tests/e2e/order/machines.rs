//! The second copy of a write is on another machine.

use std::net::SocketAddr;

use serde_json::json;

use super::cluster::Cluster;
use crate::harness::ask_json;
use crate::support::namespaces::Namespaces;

#[test]
fn two_peers_on_a_machine_that_is_cut_off_count_as_one_copy() {
    Cluster::on_hosts(2, |mut cluster| {
        let places = [(0, 6000), (0, 6001), (1, 6000)];
        let peers = places.map(|(host, port)| SocketAddr::new(Namespaces::host(host), port));
        cluster.start_at(&peers);
        cluster.network.wait_for_overlay(&peers);
        let put = |path: &str| ask_json(peers[0], &format!("PUT /kvs/{path}"), r#"{"value": 1}"#);

        assert_eq!(put("before?copies=2&timeout=30s").0, 201);
        assert_eq!(ask_json(peers[2], "GET /kvs/before", "").0, 200);

        cluster.network.hosts().unwrap().cut(0, 1, true);
        let (status, answer) = put("plain");
        assert_eq!((status, &answer["copies"]), (201, &json!(1)), "{answer}");
        let (status, answer) = put("explicit?copies=2&timeout=1s");
        assert_eq!((status, &answer["copies"]), (504, &json!(1)), "{answer}");
    });
}
