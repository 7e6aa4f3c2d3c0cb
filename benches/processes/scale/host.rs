//! A process with some peers in it. Its parent sends requests as lines on stdin, and it answers on
//! stdout.

use std::io::{BufRead, Write};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use rumormill::internals::logging::Sink;
use rumormill::internals::proto::base::address::Addr;
use rumormill::internals::proto::base::time::Time;
use rumormill::internals::proto::machine::commands::MemberEvent;
use rumormill::internals::proto::machine::config::PeerConfig;
use rumormill::internals::proto::machine::event::{Event, Severity};
use rumormill::internals::proto::machine::network::{DEFAULT_NETWORK, Network};
use rumormill::internals::proto::message::Role;
use rumormill::{Filter, Peer, Port, Received, bind};
use tokio::sync::mpsc;

use crate::common::{now, on_one_thread};

/// Events since the parent's last request, one line each: a word, a text and a time.
#[derive(Clone, Default)]
struct Notes(Arc<Mutex<Vec<String>>>);

impl Notes {
    fn add(&self, what: &str, text: &str) {
        self.0.lock().unwrap().push(format!("{what} {text} {}", now()));
    }
}

/// Counts the lines that the log would have at level `info`.
#[derive(Debug, Default)]
struct Lines(AtomicU64);

impl Sink for Lines {
    fn write(&self, _: Role, _: Addr, _: Time, events: &[Event]) {
        let told = events.iter().filter(|event| event.severity() <= Severity::Info);
        self.0.fetch_add(told.count() as u64, Ordering::Relaxed);
    }
}

/// Runs `count` peers until stdin ends. Commas separate the addresses in `seeds`.
pub fn run(seeds: &str, count: usize) {
    let (asks, asked) = mpsc::unbounded_channel();
    std::thread::spawn(move || {
        for line in std::io::stdin().lock().lines().map_while(Result::ok) {
            let _ = asks.send(line);
        }
    });
    on_one_thread(serve(seeds, count, asked));
}

async fn serve(seeds: &str, count: usize, mut asked: mpsc::UnboundedReceiver<String>) {
    let network = Network::new(DEFAULT_NETWORK, seeds.split(',').map(|seed| seed.parse().unwrap()));
    let (notes, lines) = (Notes::default(), Arc::new(Lines::default()));
    let mut peers = Vec::new();
    for _ in 0..count {
        let listener = bind(([127, 0, 0, 1], 0).into()).await.unwrap();
        let me = listener.local_addr().unwrap().into();
        let config = PeerConfig::new(me, network.clone()).gossip_count(0);
        let port = Port::from(listener).with_sink(lines.clone());
        let peer = Peer::start(port, config).unwrap();
        follow(&peer, &notes).await;
        peers.push(peer);
    }
    for peer in &peers {
        let mut events = peer.member_events().await.unwrap();
        loop {
            let status = peer.status().await.unwrap();
            if status.registered && status.neighbours.len() >= 3 {
                break;
            }
            // Reading the details of a thousand new members would be most of the work.
            while let MemberEvent::Joined(..) = events.next().await.unwrap() {}
        }
    }
    println!("linked {}", now());
    while let Some(ask) = asked.recv().await {
        match ask.split_once(' ').unwrap_or((&ask, "")) {
            ("publish", text) => {
                notes.add("published", text);
                peers[0].publish("", text).await.unwrap();
            }
            // All peers of this process have been killed already.
            ("kill", _) => {
                if let Some(victim) = peers.pop() {
                    notes.add("killed", &victim.address().to_string());
                    victim.kill();
                }
            }
            _ => {
                let mut copies = 0;
                for peer in &peers {
                    copies += peer.status().await.unwrap().counters.payloads_sent;
                }
                let notes = std::mem::take(&mut *notes.0.lock().unwrap());
                let lines = lines.0.load(Ordering::Relaxed);
                println!("{}\ncopies x {copies}\nlines x {lines}\n.", notes.join("\n"));
                std::io::stdout().flush().unwrap();
            }
        }
    }
}

/// Records each message that reaches a peer, and each death that is reported to it.
async fn follow(peer: &Peer, notes: &Notes) {
    let mut messages = peer.subscribe(Filter::topic("").with_history()).await.unwrap();
    let mut events = peer.member_events().await.unwrap();
    let (arrivals, deaths) = (notes.clone(), notes.clone());
    tokio::spawn(async move {
        while let Some(Received::Message(delivery)) = messages.next().await {
            if delivery.from.is_some() {
                arrivals.add("arrived", &String::from_utf8_lossy(&delivery.payload));
            }
        }
    });
    tokio::spawn(async move {
        while let Some(event) = events.next().await {
            if let MemberEvent::Dead(peer) = event {
                deaths.add("dead", &peer.to_string());
            }
        }
    });
}
