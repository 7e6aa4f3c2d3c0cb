//! All readers choose the same of two concurrent writes.

use std::fs;
use std::net::SocketAddr;
use std::time::Duration;

use serde_json::Value;

use super::cluster::{Cluster, get, put, request, run};
use crate::harness::Running;
use crate::support::wait::{until, until_async};

/// Time between the two writes of a key. The later write has to win if they are seconds apart.
const APART: Duration = Duration::from_secs(2);
/// The key that each side of the partition writes first. So the order of the replicas cannot choose both later writes.
const KEYS: [&str; 2] = ["left", "right"];

/// Starts `on key`. Each run adds a line with the value to the file `name`.
fn on_key(cluster: &Cluster, peer: SocketAddr, key: &str, name: &str) -> Running {
    let script = format!("echo $(cat) >> {name}");
    Running::start(&mut cluster.attach(peer, &["on", "key", key, "--", "sh", "-c", &script]))
}

/// The value of the last run that has added a line to the file `name`.
fn deployed(cluster: &Cluster, name: &str) -> Option<String> {
    let runs = fs::read_to_string(cluster.network.path(name)).ok()?;
    Some(runs.strip_suffix('\n')?.rsplit('\n').next()?.to_owned())
}

fn has_both_writes(peer: SocketAddr, key: &str) -> bool {
    let (_, body) = request(peer, &format!("GET /kvs/{key}?versions=true"), &Value::Null);
    body["versions"].as_array().is_some_and(|versions| versions.len() == 2)
}

#[test]
fn get_get_as_and_on_key_choose_the_later_write_after_a_partition() {
    Cluster::on_hosts(3, |mut cluster| {
        let sides = cluster.start_processes(0..2);
        let embedded = cluster.start_embedded(2..3);
        let readers: Vec<(SocketAddr, &str, String)> = sides
            .iter()
            .flat_map(|&peer| KEYS.map(|key| (peer, key, format!("{key}-{}", peer.ip()))))
            .collect();
        let _handlers: Vec<Running> =
            readers.iter().map(|(peer, key, name)| on_key(&cluster, *peer, key, name)).collect();

        cluster.cut(0, 1..3, true);
        // Further writes give the earlier write on the left the greater time, by a clock that only counts.
        (0..20).for_each(|number| put(sides[0], "other", number));
        put(sides[0], KEYS[0], "earlier");
        put(sides[1], KEYS[1], "earlier");
        std::thread::sleep(APART);
        put(sides[1], KEYS[0], "later");
        put(sides[0], KEYS[1], "later");
        cluster.cut(0, 1..3, false);

        for (peer, key, name) in &readers {
            until("both writes", || has_both_writes(*peer, key).then_some(()));
            assert_eq!(get(*peer, key), "later", "GET of {key} at {peer}");
            until(&format!("the handler {name} deploys the later write"), || {
                deployed(&cluster, name).filter(|value| value == "later")
            });
            // A handler that starts now finds both writes, and has seen neither alone.
            let name = format!("new-{name}");
            let _handler = on_key(&cluster, *peer, key, &name);
            assert_eq!(until("a first run", || deployed(&cluster, &name)), "later", "{name}");
        }
        let store = embedded[0].peer.store();
        for key in KEYS {
            let versions =
                || async { store.find(key, None).await.unwrap().map(|found| found.versions.len()) };
            run(until_async("both writes", versions, |count| *count == Some(2)));
            assert_eq!(run(store.get_as(key)), Ok(Some("later".to_owned())), "get_as of {key}");
        }
    });
}
