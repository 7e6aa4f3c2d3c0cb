//! A router with delay and loss between namespaces, because not every kernel has `tc netem`.
//!
//! Each namespace has a TUN device. One thread for each device reads its packets, and one for each delay
//! writes them when they are due. So the packets between two hosts stay in order.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, mpsc};
use std::thread;
use std::time::{Duration, Instant};

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use tappers::Tun;

/// Bytes of the largest packet.
const MTU: usize = 1_500;
/// The place of the last byte of the destination in an IPv4 header.
const DESTINATION: usize = 19;

/// The way from one host to another.
#[derive(Clone, Copy)]
pub struct Path {
    pub delay: Duration,
    /// The share of packets that are lost.
    pub loss: f64,
    pub leaves_region: bool,
}

/// A packet with the time at which it is due, and its destination.
type Packet = (Instant, Arc<Tun>, Vec<u8>);

/// Connects hosts, which it knows by the last byte of their addresses.
pub struct Router {
    path: Box<dyn Fn(u8, u8) -> Path + Send + Sync>,
    devices: Mutex<BTreeMap<u8, Arc<Tun>>>,
    queues: Mutex<BTreeMap<Duration, mpsc::Sender<Packet>>>,
    crossed: AtomicU64,
}

impl Router {
    pub fn new(path: impl Fn(u8, u8) -> Path + Send + Sync + 'static) -> Self {
        let (devices, queues, crossed) = Default::default();
        Self { path: Box::new(path), devices, queues, crossed }
    }

    pub fn path(&self, from: u8, to: u8) -> Path {
        (self.path)(from, to)
    }

    /// The bytes that have left a region.
    pub fn crossed(&self) -> u64 {
        self.crossed.load(Ordering::Relaxed)
    }

    /// Routes the packets from and to a host.
    pub fn attach(&'static self, host: u8, device: Tun) {
        let device = Arc::new(device);
        self.devices.lock().unwrap().insert(host, device.clone());
        thread::spawn(move || {
            let (mut buffer, mut rng) = ([0; MTU], SmallRng::seed_from_u64(host.into()));
            while let Ok(length) = device.recv(&mut buffer) {
                let is_ipv4 = length > DESTINATION && buffer[0] >> 4 == 4;
                if is_ipv4 {
                    self.route(host, &buffer[..length], &mut rng);
                }
            }
        });
    }

    fn route(&self, from: u8, packet: &[u8], rng: &mut SmallRng) {
        let to = packet[DESTINATION];
        let Some(device) = self.devices.lock().unwrap().get(&to).cloned() else { return };
        let Path { delay, loss, leaves_region } = self.path(from, to);
        if leaves_region {
            self.crossed.fetch_add(packet.len() as u64, Ordering::Relaxed);
        }
        if !rng.random_bool(loss) {
            let mut queues = self.queues.lock().unwrap();
            let queue = queues.entry(delay).or_insert_with(new_queue);
            queue.send((Instant::now() + delay, device, packet.to_vec())).unwrap();
        }
    }
}

fn new_queue() -> mpsc::Sender<Packet> {
    let (queue, packets) = mpsc::channel::<Packet>();
    thread::spawn(move || {
        for (due, device, packet) in packets {
            thread::sleep(due.saturating_duration_since(Instant::now()));
            device.send(&packet).unwrap();
        }
    });
    queue
}
