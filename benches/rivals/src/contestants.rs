//! The libraries with their versions and settings.

use crate::gossipsub::{self, Gossipsub};
use crate::iroh::{self, Iroh};
use crate::links::rounds::block_on;
use crate::{chitchat, foca, links};

/// The lock file with the versions of all libraries.
const LOCK: &str = include_str!("../Cargo.lock");

/// A library and its setup.
pub struct Contestant {
    pub name: &'static str,
    crates: &'static [&'static str],
    what: &'static str,
    settings: fn() -> String,
}

/// The title and the settings of the contestant with this name.
fn describe(name: &str) -> String {
    let contestant = CONTESTANTS.iter().find(|one| one.name == name).expect("a contestant");
    format!("{}; {}", contestant.title(), contestant.settings())
}

impl Contestant {
    /// The crates with their versions, and the setup.
    pub fn title(&self) -> String {
        let versions = self.crates.iter().map(|name| format!("{name} {}", version(name)));
        format!("{}: {}", versions.collect::<Vec<_>>().join(", "), self.what)
    }

    pub fn settings(&self) -> String {
        (self.settings)()
    }
}

pub const CONTESTANTS: [Contestant; 9] = [
    Contestant {
        name: "rumormill",
        crates: &["rumormill"],
        what: "plain TCP",
        settings: || "defaults, 3 seeds".to_owned(),
    },
    Contestant {
        name: "sealed",
        crates: &["rumormill"],
        what: "TCP, links encrypted, to be set beside iroh-gossip and anonymous",
        settings: || "as with --key-file and --unsigned-gossip".to_owned(),
    },
    Contestant {
        name: "signed",
        crates: &["rumormill"],
        what: "TCP, links encrypted and messages signed, to be set beside gossipsub",
        settings: || "as with --key-file".to_owned(),
    },
    Contestant {
        name: "iroh-gossip",
        crates: &["iroh-gossip", "iroh"],
        what: "QUIC",
        settings: iroh::settings,
    },
    Contestant {
        name: "gossipsub",
        crates: &["libp2p-gossipsub", "libp2p"],
        what: "TCP, Noise, Yamux, signed messages",
        settings: gossipsub::settings,
    },
    Contestant {
        name: "mesh",
        crates: &["libp2p-gossipsub", "libp2p"],
        what: "TCP, Noise, Yamux, signed messages",
        settings: || "as gossipsub, but without flood publishing".to_owned(),
    },
    Contestant {
        name: "anonymous",
        crates: &["libp2p-gossipsub", "libp2p"],
        what: "TCP, Noise, Yamux, messages without signature",
        settings: || {
            "as gossipsub, but ValidationMode::Anonymous, and the content as identity".to_owned()
        },
    },
    Contestant {
        name: "chitchat",
        crates: &["chitchat"],
        what: "plain UDP; a message is a key set at its node, delivered when another node sees it",
        settings: chitchat::settings,
    },
    Contestant {
        name: "foca",
        crates: &["foca"],
        what: "plain UDP; a message is a custom broadcast",
        settings: foca::settings,
    },
];

/// The libraries that also run over limited and long links.
pub const OVER_LINKS: [links::rounds::Contestant; 5] = [
    links::ours::CONTESTANT,
    links::rounds::Contestant {
        name: "iroh-gossip",
        settings: || format!("{}; here {}", describe("iroh-gossip"), iroh::settings_over_links()),
        run: |scenario, publisher| {
            block_on(links::load::run(Iroh::tuned_for(&scenario), scenario, publisher))
        },
    },
    // Early grafts cost copies, but can be faster where links have room.
    links::rounds::Contestant {
        name: "early-grafts",
        settings: || "as iroh-gossip, but with its default graft timeouts".to_owned(),
        run: |scenario, publisher| block_on(links::load::run(Iroh::default(), scenario, publisher)),
    },
    links::rounds::Contestant {
        name: "gossipsub",
        settings: || format!("{}; {}", describe("gossipsub"), gossipsub::settings_over_links()),
        run: |scenario, publisher| {
            block_on(links::load::run(Gossipsub::new(true), scenario, publisher))
        },
    },
    links::rounds::Contestant {
        name: "mesh",
        settings: || "as gossipsub, but without flood publishing".to_owned(),
        run: |scenario, publisher| {
            block_on(links::load::run(Gossipsub::mesh(), scenario, publisher))
        },
    },
];

/// The version of a crate in the lock file.
fn version(name: &str) -> &'static str {
    let head = format!("name = \"{name}\"\nversion = \"");
    let after = LOCK.split_once(&head).map(|(_, after)| after);
    after.and_then(|after| after.split('"').next()).unwrap_or("of unknown version")
}
