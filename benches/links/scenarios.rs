//! The scenarios and their goals.

use std::time::Duration;

use harness::router::Path;

// The names of the figures that have goals.
pub const DELIVERED: &str = "delivered, % of accepted";
pub const TIME: &str = "last delivery, link times";
pub const P99: &str = "latency p99, ms";
pub const COPIES: &str = "copies a delivery, sent by all";
pub const OTHERS_COPIES: &str = "copies a delivery, received by the others";
pub const SLOW_TIME: &str = "slow member: last delivery, its link times";
pub const SUSPICIONS: &str = "suspicions";
pub const CLOCK_WARNINGS: &str = "clock warnings";
pub const QUEUE_FULL: &str = "links closed for a full queue";
pub const DIRECT_TIMES: &str = "last delivery, direct times";
pub const OWN_REGION: &str = "publisher's region, median, ms";
pub const CROSSINGS: &str = "copies between regions";
pub const READY: &str = "ready after, s";
pub const GRANTED: &str = "claims granted, %";
pub const CLAIM_TIME: &str = "a free name, median, round trips";

/// Microseconds one way within and between three regions.
const REGIONS: [[u64; 3]; 3] =
    [[500, 40_000, 75_000], [40_000, 500, 110_000], [75_000, 110_000, 500]];

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Load {
    /// One peer publishes the payloads as fast as they are accepted.
    Burst,
    /// One peer publishes the payloads with this interval.
    Stream(Duration),
    /// One peer writes the payloads to the store as fast as they are accepted.
    Writes,
    /// The newest peer starts when the others have all payloads in their stores.
    Join,
    /// The newest peer starts after the others, and claims one free name after another.
    Claims,
}

/// How far apart the nodes are.
#[derive(Clone, Copy)]
pub enum Distance {
    /// The nodes are spread over [`REGIONS`] in turn.
    Regions,
    /// The newest peer has this round trip to all others, and loses this share of packets each way.
    OnePeer(Duration, f64),
    /// All nodes have this round trip to each other, and lose this share of packets each way.
    Zones(Duration, f64),
}

/// A member with a slower link than the others. It never publishes.
#[derive(Clone, Copy)]
pub struct Slow {
    /// Its place in the order of joining.
    pub peer: usize,
    pub mbit: f64,
    /// Whether the run waits for its deliveries. Otherwise the load is also run without it.
    pub is_awaited: bool,
}

#[derive(Clone, Copy)]
pub struct Scenario {
    pub name: &'static str,
    pub title: &'static str,
    pub peers: usize,
    /// The rate of a peer's link in each direction, in Mbit/s.
    pub mbit: f64,
    pub slow: Option<Slow>,
    /// With a distance, no rate is limited.
    pub distance: Option<Distance>,
    pub load: Load,
    /// The number of payloads.
    pub count: usize,
    /// The size of a payload.
    pub bytes: usize,
    /// Names of figures, each with its goal.
    pub goals: &'static [(&'static str, &'static str)],
}

impl Scenario {
    /// The peer that publishes or writes in a round: the oldest, the newest, one in the middle.
    pub fn publisher(&self, round: usize) -> usize {
        let newest = self.peers - 1 - usize::from(self.load == Load::Join);
        let peer = [0, newest, self.peers / 2][round % 3];
        peer + usize::from(self.slow.is_some_and(|slow| slow.peer == peer))
    }

    /// The way between two hosts, by the last bytes of their addresses. The oldest peer is in another
    /// region in each round, and so is the publisher.
    pub fn path(&self, round: usize, from: u8, to: u8) -> Path {
        let [from, to] = [from, to].map(|host| usize::from(host) - 1);
        match self.distance {
            Some(Distance::Regions) => {
                let [from, to] = [from, to].map(|host| (host + 2 * round) % REGIONS.len());
                let delay = Duration::from_micros(REGIONS[from][to]);
                Path { delay, loss: 0.0, leaves_region: from != to }
            }
            Some(Distance::OnePeer(round_trip, loss)) if [from, to].contains(&(self.peers - 1)) => {
                Path { delay: round_trip / 2, loss, leaves_region: true }
            }
            Some(Distance::Zones(round_trip, loss)) => {
                Path { delay: round_trip / 2, loss, leaves_region: false }
            }
            _ => Path { delay: Duration::ZERO, loss: 0.0, leaves_region: false },
        }
    }

    /// The longest round trip between two peers.
    pub fn round_trip(&self) -> Duration {
        let hosts = || 1..=self.peers as u8;
        let delays = hosts().flat_map(|from| hosts().map(move |to| self.path(0, from, to).delay));
        2 * delays.max().unwrap_or_default()
    }

    /// The seconds that all payloads take on a link with this rate.
    pub fn link_time(&self, mbit: f64) -> f64 {
        (self.count * self.bytes * 8) as f64 / (mbit * 1e6)
    }
}

const FLOOD: Scenario = Scenario {
    name: "flood",
    title: "200 messages of 250 kB, as fast as they are accepted",
    peers: 10,
    mbit: 50.0,
    slow: None,
    distance: None,
    load: Load::Burst,
    count: 200,
    bytes: 250_000,
    goals: &[(DELIVERED, "100")],
};

const LARGE: Scenario = Scenario {
    name: "large",
    title: "one message of 1 MB",
    peers: 20,
    mbit: 20.0,
    count: 1,
    bytes: 1_000_000,
    goals: &[(TIME, "6"), (COPIES, "1.2")],
    ..FLOOD
};

const STREAM: Scenario = Scenario {
    name: "stream",
    title: "messages of 16 kB at a quarter of the rate, for 8 s",
    peers: 20,
    mbit: 10.0,
    slow: None,
    distance: None,
    load: Load::Stream(Duration::from_micros(51_200)),
    count: 156,
    bytes: 16_000,
    goals: &[(P99, "0.7 of iroh-gossip's"), (COPIES, "1.2")],
};

/// It lasts longer than the suspect timeout, so that suspicions can arise.
const SLOW_HUB: Scenario = Scenario {
    name: "slow-hub",
    title: "messages of 16 kB at a quarter of the rate, for 20 s",
    slow: Some(Slow { peer: 0, mbit: 0.25, is_awaited: false }),
    count: 390,
    goals: &[
        (P99, "as without"),
        (OTHERS_COPIES, "as without"),
        (SUSPICIONS, "0"),
        (CLOCK_WARNINGS, "0"),
    ],
    ..STREAM
};

const WRITES: Scenario = Scenario {
    name: "writes",
    title: "80 writes of 100 kB",
    peers: 20,
    mbit: 40.0,
    slow: None,
    distance: None,
    load: Load::Writes,
    count: 80,
    bytes: 100_000,
    goals: &[(TIME, "6"), (COPIES, "1.3"), (QUEUE_FULL, "0")],
};

const REGIONS_LARGE: Scenario = Scenario {
    name: "regions-large",
    peers: 21,
    distance: Some(Distance::Regions),
    goals: &[(DIRECT_TIMES, "1.5"), (CROSSINGS, "5")],
    ..LARGE
};

const ZONES_STREAM: Scenario = Scenario {
    name: "zones-stream",
    title: "20 messages of 16 kB a second, for 8 s",
    distance: Some(Distance::Zones(Duration::from_millis(6), 0.0)),
    goals: &[(DELIVERED, "100")],
    ..STREAM
};

const FREE_NAME: Scenario = Scenario {
    name: "free-name",
    title: "30 claims of free names",
    peers: 4,
    distance: Some(Distance::OnePeer(Duration::from_millis(100), 0.0)),
    load: Load::Claims,
    count: 30,
    goals: &[(CLAIM_TIME, "2"), (GRANTED, "100")],
    ..FLOOD
};

/// Number of the first scenarios, which need nothing but messages. `benches/rivals` runs them as well.
#[allow(dead_code, reason = "only benches/rivals uses it")]
pub const FOR_RIVALS: usize = 9;

pub const SCENARIOS: [Scenario; 27] = [
    FLOOD,
    LARGE,
    STREAM,
    // Even a publisher that sends each peer a copy has room for this, so it shows latency and no queue.
    Scenario {
        name: "light-stream",
        title: "3 messages of 16 kB a second, for 8 s",
        load: Load::Stream(Duration::from_millis(333)),
        count: 24,
        goals: &[(COPIES, "1.2")],
        ..STREAM
    },
    Scenario {
        name: "capacity",
        title: "60 messages of 16 kB, as fast as they are accepted",
        load: Load::Burst,
        count: 60,
        goals: &[(DELIVERED, "100")],
        ..STREAM
    },
    // The losses of other libraries in this scenario may be caused by the benchmark itself.
    Scenario {
        name: "regions-flood",
        title: "2,000 messages of 16 kB, as fast as they are accepted",
        peers: 9,
        count: 2_000,
        bytes: 16_000,
        ..REGIONS_LARGE
    },
    Scenario {
        name: "regions-small",
        title: "one message of 128 bytes",
        bytes: 128,
        goals: &[(DIRECT_TIMES, "1.5"), (OWN_REGION, "10")],
        ..REGIONS_LARGE
    },
    Scenario {
        name: "regions-medium",
        title: "one message of 16 kB",
        bytes: 16_000,
        ..REGIONS_LARGE
    },
    REGIONS_LARGE,
    Scenario {
        name: "slow-member",
        slow: Some(Slow { peer: 15, mbit: 1.0, is_awaited: true }),
        goals: &[(SLOW_TIME, "1.5"), (SUSPICIONS, "0")],
        ..LARGE
    },
    SLOW_HUB,
    Scenario {
        name: "slow-hub-small",
        title: "100 messages of 128 bytes a second, for 20 s",
        load: Load::Stream(Duration::from_millis(10)),
        count: 2_000,
        bytes: 128,
        ..SLOW_HUB
    },
    WRITES,
    Scenario {
        name: "thin-writes",
        mbit: 5.0,
        goals: &[(TIME, "4"), (COPIES, "1.3"), (QUEUE_FULL, "0")],
        ..WRITES
    },
    Scenario {
        name: "large-list",
        title: "1 MB as 61 messages of 16 KiB",
        count: 61,
        bytes: 16 << 10,
        ..LARGE
    },
    ZONES_STREAM,
    Scenario {
        name: "lossy-stream",
        distance: Some(Distance::Zones(Duration::from_millis(6), 0.01)),
        ..ZONES_STREAM
    },
    Scenario {
        name: "zones-flood",
        title: "1,000 messages of 16 kB, as fast as they are accepted",
        peers: 9,
        load: Load::Burst,
        count: 1_000,
        ..ZONES_STREAM
    },
    Scenario {
        name: "zones-bulk",
        title: "60,000 messages of 128 bytes, as fast as they are accepted",
        peers: 4,
        load: Load::Burst,
        count: 60_000,
        bytes: 128,
        ..ZONES_STREAM
    },
    Scenario {
        name: "zones-writes",
        peers: 9,
        distance: ZONES_STREAM.distance,
        goals: &[],
        ..WRITES
    },
    Scenario {
        name: "writes-small",
        title: "8,000 writes of 1 kB",
        count: 8_000,
        bytes: 1_000,
        ..WRITES
    },
    Scenario {
        name: "join",
        title: "a new replica fetches 80 values of 100 kB",
        mbit: 10.0,
        load: Load::Join,
        goals: &[(TIME, "1.5"), (COPIES, "1.3")],
        ..WRITES
    },
    Scenario {
        name: "slow-flood",
        slow: Some(Slow { peer: 7, mbit: 1.0, is_awaited: false }),
        goals: &[(DELIVERED, "100"), (TIME, "as without")],
        ..FLOOD
    },
    Scenario {
        name: "regions-writes",
        title: "200 writes of 100 kB",
        peers: 9,
        distance: Some(Distance::Regions),
        count: 200,
        goals: &[(DIRECT_TIMES, "2"), (CROSSINGS, "5")],
        ..WRITES
    },
    FREE_NAME,
    Scenario {
        name: "lossy-peer",
        distance: Some(Distance::OnePeer(Duration::from_millis(300), 0.02)),
        goals: &[(GRANTED, "100")],
        ..FREE_NAME
    },
    Scenario {
        name: "far-peer",
        title: "3 claims of free names",
        distance: Some(Distance::OnePeer(Duration::from_millis(1_500), 0.0)),
        count: 3,
        goals: &[(READY, "40"), (SUSPICIONS, "0")],
        ..FREE_NAME
    },
];
