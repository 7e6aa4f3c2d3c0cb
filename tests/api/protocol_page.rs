//! Compares the numbers in docs/protocol.md with the code.

use std::collections::BTreeSet;
use std::fs;

use rumormill::internals::net::codec::{self, LOWEST, MAX_FRAME, VersionRange};
use rumormill::internals::proto::membership::change::Fingerprint;
use rumormill::internals::proto::message::burst::Stamp;
use rumormill::internals::proto::message::gossip::{MAX_AGE, Print, Salt, Tag};
use rumormill::internals::proto::message::{Message, ToSeed};

use crate::reference::Unit::{Bytes, Count};
use crate::reference::{constants, evaluate, in_plain_units};
use crate::sources::{files, root};
use crate::support::fixtures;

fn page() -> String {
    fs::read_to_string(root().join("docs/protocol.md")).unwrap()
}

/// The first two cells of each row, in all tables whose head begins with this text.
fn rows(head: &str) -> Vec<(String, String)> {
    let page = page();
    let tables = page.split("\n\n").filter(|block| block.starts_with(head));
    let cells = |row: &str| {
        let mut cells = row.split('|').skip(1).map(|cell| cell.trim().to_owned());
        (cells.next().unwrap(), cells.next().unwrap())
    };
    let rows: Vec<_> = tables.flat_map(|table| table.lines().skip(2).map(cells)).collect();
    assert!(!rows.is_empty(), "no table begins with {head}");
    rows
}

/// The texts between backticks.
fn quoted(cell: &str) -> Vec<&str> {
    cell.split('`').skip(1).step_by(2).collect()
}

/// The variants of an enum on the wire, in their order. None if no enum has that name.
fn variants(name: &str) -> Option<Vec<String>> {
    let mut found = vec![root().join("src/proto/kv/message.rs")];
    files(&root().join("src/proto/message"), ".rs", &mut found);
    files(&root().join("src/proto/membership"), ".rs", &mut found);
    let source: String = found.iter().map(|file| fs::read_to_string(file).unwrap()).collect();
    let (_, rest) = source.split_once(&format!("\npub enum {name} {{\n"))?;
    let lines = rest.lines().take_while(|line| *line != "}");
    let lines = lines.filter_map(|line| line.strip_prefix("    "));
    let variants = lines.filter(|line| line.starts_with(char::is_uppercase));
    Some(variants.map(|line| line.chars().take_while(|c| c.is_alphanumeric()).collect()).collect())
}

#[test]
fn each_message_has_a_row_with_its_number() {
    let mut real = BTreeSet::new();
    for (letter, outer) in [("", "Message"), ("E", "Envelope")] {
        for (number, variant) in variants(outer).unwrap().iter().enumerate() {
            let name = match (outer, variant.as_str()) {
                ("Envelope", "Base") => continue,
                ("Envelope", "Flow") => "Signal",
                ("Envelope", "Members") => "Envelope::Members",
                (_, name) => name,
            };
            match variants(name) {
                Some(all) => real.extend(all.iter().enumerate().map(|(position, inner)| {
                    (format!("{letter}{number}.{position}"), format!("`{name}::{inner}`"))
                })),
                None => real.extend([(format!("{letter}{number}"), format!("`{name}`"))]),
            }
        }
    }
    real.retain(|(_, name)| !name.contains("Retired"));
    let shown = BTreeSet::from_iter(rows("| # | message |"));
    let (wrong, missing) = (&shown - &real, &real - &shown);
    assert!(wrong.is_empty() && missing.is_empty(), "wrong: {wrong:?}; missing: {missing:?}");
}

#[test]
fn each_enum_has_its_variants_in_their_order() {
    for (name, shown) in rows("| enum | variants") {
        assert_eq!(quoted(&shown), variants(quoted(&name)[0]).unwrap(), "{name}");
    }
    for name in ["Refused", "Purpose", "Origin", "LineState"] {
        let real = variants(name).unwrap().into_iter().enumerate();
        let real = real.map(|(number, variant)| (number.to_string(), format!("`{variant}`")));
        assert_eq!(rows(&format!("| # | `{name}` |")), Vec::from_iter(real));
    }
}

#[test]
fn each_message_is_listed_under_the_first_version_that_has_it() {
    let table = rows("| version | adds |");
    let version_of = |name: &str| {
        let row = table.iter().find(|(_, names)| quoted(names).contains(&name));
        row.map(|(version, _)| version.parse::<u8>().unwrap())
    };
    let mut earlier = BTreeSet::new();
    for version in VersionRange::ours().each().map(|it| it.number()) {
        for (name, _) in fixtures::frames(&format!("envelopes-{version}.txt")) {
            let name = name.replace("Flow::", "Signal::");
            let shown = version_of(&name).or_else(|| version_of(name.split_once("::")?.0));
            if earlier.insert(name.clone()) {
                assert_eq!(shown.unwrap_or(LOWEST.number()), version, "{name}");
            }
        }
    }
}

#[test]
fn the_limits_are_those_of_the_code() {
    // The start of each row, its unit, the file of its constant, and the constant.
    let sources = [
        ("frame of a greeting", Bytes, "net/codec/frame.rs", "MAX_OPENING"),
        ("any later frame", Bytes, "", &MAX_FRAME.to_string()),
        ("record of an encrypted link", Bytes, "net/plain.rs", "MAX_RECORD"),
        ("seeds in `config`", Count, "", "MAX_NAMED"),
        ("message numbers", Count, "", "MAX_NUMBERS"),
        ("messages in each list of an offer", Count, "", "MAX_OFFERED"),
        ("stamps", Count, "proto/message/burst.rs", "MAX_BURST"),
        ("groups", Count, "", "MAX_GROUPS"),
        ("`count`", Count, "", "MAX_MESSAGES + MAX_PLACEHOLDERS"),
        ("`splits`", Count, "", "MAX_SPLITS"),
        ("ranges in each", Count, "proto/gossip/reconcile.rs", "MAX_LISTS"),
        ("prints in each", Count, "proto/gossip/reconcile.rs", "MAX_LISTED"),
        ("prints in one range", Count, "", "MAX_SHORT_LIST"),
        ("prints in one range of the greatest", Count, "", "MAX_DEEPEST_LIST"),
        ("records in a member list", Count, "", "MAX_LIST"),
        ("frames of a member list", Count, "", "MAX_FRAMES"),
        ("`founders`", Count, "", "MAX_FOUNDERS"),
        ("seeds in all lists", Count, "", "MAX_TAUGHT"),
        ("name of a replica", Bytes, "proto/base/version_vector.rs", "MAX_NAME"),
        ("single writes", Count, "", "MAX_EXTRA"),
        ("replicas that a seal ends", Count, "", "MAX_ENDED"),
        ("names that one band", Bytes, "", "MAX_RECEIVED_NAME_BYTES"),
        ("snapshot", Bytes, "", "MAX_FETCHED"),
        ("versions in the answer", Count, "", "MAX_VERSIONS"),
        ("keys in that answer", Count, "proto/peer/inspect.rs", "MAX_KEYS"),
        ("entries in each version vector", Count, "", "MAX_PAST"),
        ("`lost_holders`", Count, "", "MAX_LOST_HOLDERS"),
        ("votes in a", Count, "proto/message/claims.rs", "MAX_NAMES * 4"),
        ("members in a", Count, "", "PER_MESSAGE"),
        ("entries in the past", Count, "", "MAX_OWN_PAST"),
        ("notices", Count, "", "MAX_NOTICES"),
        ("unordered names", Bytes, "", "MAX_PROMPT"),
    ];
    let (all, rows) = (constants(), rows("| what | at most |"));
    for ((what, shown), (start, unit, path, constant)) in rows.iter().zip(sources) {
        assert!(what.starts_with(start), "the row {what:?} has no source");
        assert_eq!(*shown, in_plain_units(evaluate(&all, path, constant), unit), "{what}");
    }
    assert_eq!(rows.len(), sources.len());
}

#[test]
fn the_numbers_in_the_text_are_those_of_the_code() {
    let versions: Vec<_> = VersionRange::ours().each().collect();
    let (lowest, highest) = (versions[0], *versions.last().unwrap());
    let all = constants();
    let number = |path, name| evaluate(&all, path, name);
    let text = |name| {
        let constant = all.iter().find(|it| it.name == name && it.path.starts_with("net/"));
        constant.unwrap().expression.split('"').nth(1).unwrap()
    };
    let frame = |message: Message| {
        let mut frame = Vec::new();
        codec::encode_envelope(&message.into(), highest, &mut frame).unwrap();
        let digits: Vec<_> = frame.iter().map(|byte| format!("{byte:02x}")).collect();
        format!("`{} | {}`", digits[..4].join(" "), digits[4..].join(" "))
    };
    let leave = Message::ToSeed(ToSeed::Leave { request: 2, incarnation: 5 });
    let fan = number("", "FAN");
    let page = page().replace('\n', " ");
    for phrase in [
        format!("describes protocol version {highest}."),
        format!("speaks versions {lowest} to {highest}."),
        format!("a length of {} bytes", codec::HEADER),
        format!("incarnation: 5 }}` is {}", frame(leave)),
        format!("`Ping(1)` is {}", frame(Message::Ping(1))),
        format!("one frame: the magic `{}`", text("MAGIC")),
        format!("six bytes: the magic `{}`", text("SEALED_MAGIC")),
        format!("uses `{}`", text("PROTOCOL")),
        format!("a hint of {} bytes", number("", "HINT")),
        format!("An identity has {} bytes", number("", "IDENTITY")),
        format!("a signature {} bytes", number("", "SIGNATURE")),
        format!("*origin tag*: the first {} bytes", size_of::<Tag>()),
        format!("A stamp is the first {} bytes", size_of::<Stamp>()),
        format!("`Print` is the first {} bytes", size_of::<Print>()),
        format!("`salt`, {} bytes", size_of::<Salt>()),
        format!("digest of up to {} ids", number("", "MAX_LEAF")),
        format!("a depth of at most {}", number("", "DEEPEST")),
        format!("{fan} branches with {fan} leaves"),
        format!("modulo {}.", in_plain_units(fan * fan, Count)),
        format!("A fingerprint is the first {} bytes", size_of::<Fingerprint>()),
        format!("with 10^{} added", number("", "ANCHOR_OFFSET").ilog10()),
        format!("rounded down to {} s", number("", "HISTORY_STEP") / 1_000_000),
        format!("history is shorter than {} minutes", MAX_AGE.as_secs() / 60),
    ] {
        assert!(page.contains(&phrase), "the page lacks: {phrase}");
    }
}
