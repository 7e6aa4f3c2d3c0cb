//! Recorded messages of each protocol version that is still supported, byte by byte.
//!
//! A line of such a file has a name and a frame in hexadecimal digits; `_` only separates parts for
//! readers. The names are those of [`Message`](rumormill::proto::message::Message), and some of the
//! opening. A file is not edited once its version is released, because running processes use that
//! version.

/// The files in `tests/fixtures`. `version` has the released messages, and `envelopes` the others.
const FILES: [(&str, &str); 15] = [
    ("version-9.txt", include_str!("../fixtures/version-9.txt")),
    ("version-10.txt", include_str!("../fixtures/version-10.txt")),
    ("version-11.txt", include_str!("../fixtures/version-11.txt")),
    ("version-12.txt", include_str!("../fixtures/version-12.txt")),
    ("version-13.txt", include_str!("../fixtures/version-13.txt")),
    ("version-14.txt", include_str!("../fixtures/version-14.txt")),
    ("version-15.txt", include_str!("../fixtures/version-15.txt")),
    ("version-16.txt", include_str!("../fixtures/version-16.txt")),
    ("envelopes-10.txt", include_str!("../fixtures/envelopes-10.txt")),
    ("envelopes-11.txt", include_str!("../fixtures/envelopes-11.txt")),
    ("envelopes-12.txt", include_str!("../fixtures/envelopes-12.txt")),
    ("envelopes-13.txt", include_str!("../fixtures/envelopes-13.txt")),
    ("envelopes-14.txt", include_str!("../fixtures/envelopes-14.txt")),
    ("envelopes-15.txt", include_str!("../fixtures/envelopes-15.txt")),
    ("envelopes-16.txt", include_str!("../fixtures/envelopes-16.txt")),
];

/// The recorded opening and released messages of this version.
pub fn recorded(version: u8) -> Vec<(&'static str, Vec<u8>)> {
    frames(&format!("version-{version}.txt"))
}

/// All frames of a file, by name, in their order.
pub fn frames(file: &str) -> Vec<(&'static str, Vec<u8>)> {
    let found = FILES.iter().find(|(name, _)| *name == file);
    let (_, text) = found.unwrap_or_else(|| panic!("tests/support/fixtures.rs lacks {file}"));

    let mut frames = Vec::new();
    for line in text.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        let (name, digits) = line.split_once(' ').expect("a name and bytes");
        frames.push((name, from_hex(digits)));
    }
    frames
}

/// Decodes pairs of hexadecimal digits, and skips all other characters.
fn from_hex(text: &str) -> Vec<u8> {
    let digits: Vec<u8> = text.bytes().filter(u8::is_ascii_hexdigit).collect();
    let pairs = digits.chunks(2).map(|pair| std::str::from_utf8(pair).unwrap());
    pairs.map(|pair| u8::from_str_radix(pair, 16).expect("digits")).collect()
}
