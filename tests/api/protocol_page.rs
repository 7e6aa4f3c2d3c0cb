//! Compares the numbers in docs/protocol.md with the code.

use std::fs;

use rumormill::internals::net::codec::{self, MAX_FRAME, VersionRange};
use rumormill::internals::proto::message::{Message, ToSeed};

use crate::reference::Unit::{Bytes, Count};
use crate::reference::{constants, evaluate, in_plain_units};
use crate::sources::root;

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

#[test]
fn the_limits_are_those_of_the_code() {
    // The start of each row, the file of its constant, and the constant.
    let sources = [
        ("frame of a greeting", "net/codec/frame.rs", "MAX_OPENING"),
        ("any later frame", "", &MAX_FRAME.to_string()),
        ("record of an encrypted link", "net/plain.rs", "MAX_RECORD"),
    ];
    let (all, rows) = (constants(), rows("| what | at most |"));
    for ((what, shown), (start, path, constant)) in rows.iter().zip(sources) {
        assert!(what.starts_with(start), "the row {what:?} has no source");
        assert_eq!(*shown, in_plain_units(evaluate(&all, path, constant), Bytes), "{what}");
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
        format!("A batch has up to {} messages", in_plain_units(number("", "MAX_BATCH"), Count)),
    ] {
        assert!(page.contains(&phrase), "the page lacks: {phrase}");
    }
}
