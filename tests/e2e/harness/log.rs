//! Parses the shared log strictly by docs/reference/log.md.
//!
//! A line that does not parse fails the test that reads it. So every test here also tests the log's
//! format.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{Read, Seek, SeekFrom};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

/// The greatest length of a line in bytes, including the newline.
const LINE_LIMIT: usize = 8_000;

/// Size of a memory page in bytes, on Linux with every tested architecture.
pub const PAGE: u64 = 4_096;

/// A line of the log.
#[derive(Clone, Debug)]
pub struct Line {
    pub raw: String,
    /// Microseconds since the Unix epoch.
    pub time: i64,
    pub level: String,
    pub who: String,
    pub addr: SocketAddr,
    pub event: String,
    pub keys: Vec<(String, String)>,
}

impl Line {
    pub fn parse(raw: &str) -> Result<Self, String> {
        let wrong = |what: &str| format!("{what}: {raw:?}");
        let mut parts = raw.splitn(5, ' ');
        let mut part = || parts.next().ok_or_else(|| wrong("too few words"));
        let (time, level, who, addr) = (part()?, part()?, part()?, part()?);
        let rest = part()?;
        if time.len() != "2026-11-21T08:15:00.123456Z".len() || !time.ends_with('Z') {
            return Err(wrong("not a time in microseconds"));
        }
        let time = chrono::DateTime::parse_from_rfc3339(time)
            .map_err(|_| wrong("not RFC 3339"))?
            .timestamp_micros();
        if !["ERROR", "WARN", "INFO", "DEBUG", "TRACE"].contains(&level) {
            return Err(wrong("not a level"));
        }
        if !["seed", "peer"].contains(&who) {
            return Err(wrong("neither seed nor peer"));
        }
        let addr = addr.parse().map_err(|_| wrong("not an address"))?;
        let mut event = Vec::new();
        let mut keys = Vec::new();
        for word in words(rest).ok_or_else(|| wrong("an open quote"))? {
            match word.split_once('=') {
                Some((key, value)) if !key.is_empty() => {
                    keys.push((key.to_owned(), value.to_owned()));
                }
                _ if keys.is_empty() && !word.is_empty() => event.push(word),
                _ => return Err(wrong("a word among the keys, or an empty one")),
            }
        }
        if event.is_empty() {
            return Err(wrong("no event"));
        }
        let (level, who) = (level.to_owned(), who.to_owned());
        Ok(Self { raw: raw.to_owned(), time, level, who, addr, event: event.join(" "), keys })
    }

    /// The value of a key, or `None` if the line lacks it.
    pub fn get(&self, key: &str) -> Option<&str> {
        self.keys.iter().find(|(name, _)| name == key).map(|(_, value)| value.as_str())
    }

    /// The value of a key that the contract promises.
    pub fn value(&self, key: &str) -> &str {
        self.get(key).unwrap_or_else(|| panic!("no {key}= in {:?}", self.raw))
    }

    /// The address in `peer=`.
    pub fn peer(&self) -> SocketAddr {
        self.value("peer").parse().unwrap_or_else(|_| panic!("no address in {:?}", self.raw))
    }

    /// A number such as `size=`.
    pub fn number(&self, key: &str) -> u64 {
        self.value(key).parse().unwrap_or_else(|_| panic!("{key}= is no number: {:?}", self.raw))
    }

    /// A fraction such as `votes=2/3`.
    pub fn fraction(&self, key: &str) -> (usize, usize) {
        let parse = |(a, b): (&str, &str)| Some((a.parse().ok()?, b.parse().ok()?));
        let fraction = self.value(key).split_once('/').and_then(parse);
        fraction.unwrap_or_else(|| panic!("{key}= is no fraction: {:?}", self.raw))
    }

    /// A list such as `witnesses=IP:PORT,IP:PORT`.
    pub fn list(&self, key: &str) -> Vec<SocketAddr> {
        let parse =
            |one: &str| one.parse().unwrap_or_else(|_| panic!("no address list: {:?}", self.raw));
        self.value(key).split(',').filter(|one| !one.is_empty()).map(parse).collect()
    }
}

/// Splits a text at single spaces. A quoted value keeps its spaces and loses its quotes.
fn words(text: &str) -> Option<Vec<String>> {
    let mut words = vec![String::new()];
    let (mut quoted, mut escaped) = (false, false);
    for c in text.chars() {
        if escaped {
            escaped = false;
            words.last_mut()?.push(c);
        } else if quoted && c == '\\' {
            escaped = true;
        } else if c == '"' {
            quoted = !quoted;
        } else if c == ' ' && !quoted {
            words.push(String::new());
        } else {
            words.last_mut()?.push(c);
        }
    }
    (!quoted).then_some(words)
}

/// Parses the bytes from this offset of the file through the next newline.
///
/// `kill -9` can cut a line at the end of a page. So a whole line may begin at a page without a
/// newline before it.
fn parse_at(offset: u64, bytes: &[u8]) -> Result<Line, String> {
    let parse = |bytes: &[u8]| {
        let text = str::from_utf8(bytes).map_err(|_| format!("not UTF-8: {bytes:?}"))?;
        if text.len() > LINE_LIMIT {
            return Err(format!("{} bytes: {text}", text.len()));
        }
        Line::parse(text.trim_end_matches('\n'))
    };
    let is_page_start = |at: &usize| (offset + u64::try_from(*at).unwrap()).is_multiple_of(PAGE);
    let after_cut = (1..bytes.len()).filter(is_page_start).find_map(|at| parse(&bytes[at..]).ok());
    after_cut.map_or_else(|| parse(bytes), Ok)
}

/// The lines of a network's log that have been read.
#[derive(Debug, Default)]
pub struct Log {
    path: PathBuf,
    /// The offset behind the last whole line that was read.
    read_to: u64,
    lines: Vec<Line>,
}

impl Log {
    pub fn of(path: PathBuf) -> Self {
        Self { path, ..Self::default() }
    }

    /// Opens the file for a program without time to do so itself.
    pub fn open(&self) -> File {
        File::open(&self.path).unwrap()
    }

    /// Reads the new lines.
    pub fn read_more(&mut self) {
        let Ok(mut file) = File::open(&self.path) else { return };
        file.seek(SeekFrom::Start(self.read_to)).unwrap();
        let mut fresh = Vec::new();
        file.read_to_end(&mut fresh).unwrap();
        for bytes in fresh.split_inclusive(|byte| *byte == b'\n').filter(|it| it.ends_with(b"\n")) {
            match parse_at(self.read_to, bytes) {
                Ok(line) => self.lines.push(line),
                Err(wrong) => panic!("torn or misshapen line at byte {}: {wrong}", self.read_to),
            }
            self.read_to += u64::try_from(bytes.len()).unwrap();
        }
    }

    pub fn lines(&self) -> &[Line] {
        &self.lines
    }

    pub fn len(&self) -> usize {
        self.lines.len()
    }

    pub fn events<'a>(&'a self, event: &'a str) -> impl Iterator<Item = &'a Line> {
        self.lines.iter().filter(move |line| line.event == event)
    }

    /// The lines of one event that one process has logged.
    pub fn of_node<'a>(
        &'a self,
        addr: SocketAddr,
        event: &'a str,
    ) -> impl Iterator<Item = &'a Line> {
        self.events(event).filter(move |line| line.addr == addr)
    }

    /// The lines of one event about a peer.
    pub fn about<'a>(&'a self, peer: SocketAddr, event: &'a str) -> impl Iterator<Item = &'a Line> {
        self.events(event).filter(move |line| line.peer() == peer)
    }

    /// The number of members that a seed logged last.
    pub fn size_at(&self, seed: SocketAddr) -> u64 {
        self.of_node(seed, "peer list").last().map_or(0, |line| line.number("size"))
    }

    /// True if a quorum of seeds has registered the peer.
    pub fn is_registered(&self, peer: SocketAddr) -> bool {
        self.of_node(peer, "registered").any(|line| {
            let (count, quorum) = line.fraction("count");
            count >= quorum
        })
    }

    /// The current neighbours of each of these peers, according to its own lines.
    pub fn overlay(&self, peers: &[SocketAddr]) -> BTreeMap<SocketAddr, BTreeSet<SocketAddr>> {
        let mut overlay: BTreeMap<SocketAddr, BTreeSet<SocketAddr>> =
            peers.iter().map(|peer| (*peer, BTreeSet::new())).collect();
        for line in self.lines.iter().filter(|line| line.who == "peer") {
            let Some(neighbours) = overlay.get_mut(&line.addr) else { continue };
            match line.event.as_str() {
                "neighbour up" => {
                    neighbours.insert(line.peer());
                }
                "neighbour down" => {
                    neighbours.remove(&line.peer());
                }
                // The process was started again, so it has no neighbours yet.
                "listening" => neighbours.clear(),
                _ => {}
            }
        }
        overlay
    }

    /// How often each text was published.
    pub fn messages_sent(&self) -> BTreeMap<&str, usize> {
        let mut count = BTreeMap::new();
        for line in self.events("gossip sent") {
            *count.entry(line.value("message")).or_default() += 1;
        }
        count
    }

    /// How often each text reached a peer, including its own messages.
    pub fn messages_at(&self, peer: SocketAddr) -> BTreeMap<&str, usize> {
        let mut count = BTreeMap::new();
        for event in ["gossip sent", "gossip received"] {
            for line in self.of_node(peer, event) {
                *count.entry(line.value("message")).or_default() += 1;
            }
        }
        count
    }
}

/// The time between two lines.
pub fn between(earlier: i64, later: i64) -> Duration {
    Duration::from_micros(u64::try_from(later - earlier).unwrap_or_default())
}

#[test]
fn the_log_parser_rejects_lines_outside_the_contract() {
    let time = "2026-11-21T08:15:00.123456Z";
    let good = format!("{time} WARN seed 127.0.0.1:5000 registration rejected reason=\"a b\" x=1");
    let line = Line::parse(&good).unwrap();
    assert_eq!((line.event.as_str(), line.value("reason")), ("registration rejected", "a b"));
    for bad in [
        "",
        "08:15 INFO seed 127.0.0.1:5000 listening",
        &format!("{time} INFO seed 127.0.0.1:5000"),
        &format!("{time} INFO sed 127.0.0.1:5000 listening"),
        &format!("{time} INFO seed 127.0.0.1 listening"),
        &format!("{time} INFO seed 127.0.0.1:5000 listening quorum=2{time} INFO seed"),
        &format!("{time} INFO seed 127.0.0.1:5000 listening reason=\"a b"),
        &format!("{time} INFO seed 127.0.0.1:5000 listening  quorum=2"),
    ] {
        assert!(Line::parse(bad).is_err(), "{bad:?}");
    }
}

#[test]
fn the_log_parser_accepts_a_cut_line_only_at_the_end_of_a_page() {
    let cut = "2026-12-26T08:55:19.855968Z WARN seed ";
    let next = "2026-12-26T08:55:19.858203Z INFO peer 127.0.0.1:34963 neighbour down degree=3";
    let merged = format!("{cut}{next}\n");
    let offset = 3 * PAGE - u64::try_from(cut.len()).unwrap();
    assert_eq!(parse_at(offset, merged.as_bytes()).unwrap().raw, next);
    assert!(parse_at(offset + 1, merged.as_bytes()).is_err());
}
