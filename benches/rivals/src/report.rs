//! The libraries with their versions and settings, and the tables.

use harness::figures::median;

use crate::contest::Notice;
use crate::load::{Figures, show};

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
pub fn describe(name: &str) -> String {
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
        settings: crate::iroh::settings,
    },
    Contestant {
        name: "gossipsub",
        crates: &["libp2p-gossipsub", "libp2p"],
        what: "TCP, Noise, Yamux, signed messages",
        settings: crate::gossipsub::settings,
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
        settings: crate::chitchat::settings,
    },
    Contestant {
        name: "foca",
        crates: &["foca"],
        what: "plain UDP; a message is a custom broadcast",
        settings: crate::foca::settings,
    },
];

/// The version of a crate in the lock file.
fn version(name: &str) -> &'static str {
    let head = format!("name = \"{name}\"\nversion = \"");
    let after = LOCK.split_once(&head).map(|(_, after)| after);
    after.and_then(|after| after.split('"').next()).unwrap_or("of unknown version")
}

/// The measurements of one run.
#[derive(Clone)]
pub struct Run {
    pub figures: Figures,
    pub notice: Notice,
}

impl Run {
    pub fn to_line(&self) -> String {
        format!("{} {} {}", self.notice.seconds, self.notice.wronged, self.figures.to_line())
    }

    pub fn parse(line: &str) -> Option<Self> {
        let mut words = line.splitn(3, ' ');
        let (seconds, wronged) = (words.next()?.parse().ok()?, words.next()?.parse().ok()?);
        Some(Self { figures: Figures::parse(words.next()?)?, notice: Notice { seconds, wronged } })
    }
}

/// Prints the medians, with one column for each library.
pub fn print_table(contestants: &[&Contestant], runs: &[Vec<Run>], with_fault: bool) {
    print!("{:<28}", "median");
    for contestant in contestants {
        print!("{:>13}", contestant.name);
    }
    println!();
    let row = |name: &str, figure: &dyn Fn(&Run) -> f64| {
        print!("{name:<28}");
        for runs in runs {
            let value = median(runs.iter().map(figure).collect());
            let text = match name {
                _ if value.is_nan() => "-".to_owned(),
                // Rounded down, so that one lost message of a thousand is visible.
                "delivered %" => format!("{:.2}", (value * 100.0).floor() / 100.0),
                _ => show(value),
            };
            print!("{text:>13}");
        }
        println!();
    };
    let names = runs.iter().flatten().next().map_or(Vec::new(), |run| run.figures.0.clone());
    for (place, (name, _)) in names.into_iter().enumerate() {
        // The other libraries do not count copies.
        if name != "payload copies a delivery" {
            row(name, &|run| run.figures.0[place].1);
        }
    }
    if with_fault {
        row("seconds until all noticed", &|run| run.notice.seconds);
        row("living nodes dropped", &|run| run.notice.wronged);
        println!("-: the library knows a node's neighbours, and not who else is there");
    }
}
