//! Recorded messages of each protocol version that is still supported, byte by byte.
//!
//! A line of such a file has a name and a frame in hexadecimal digits; `_` only separates parts for
//! readers. The names are those of [`Message`](rumormill::internals::proto::message::Message), and some of the
//! opening. A file is not edited once its version is released, because running processes use that
//! version.

/// The files in `tests/fixtures`. `version` has the basic messages, and `envelopes` the others.
const FILES: [(&str, &str); 4] = [
    ("version-17.txt", include_str!("../fixtures/version-17.txt")),
    ("version-18.txt", include_str!("../fixtures/version-18.txt")),
    ("envelopes-17.txt", include_str!("../fixtures/envelopes-17.txt")),
    ("envelopes-18.txt", include_str!("../fixtures/envelopes-18.txt")),
];

/// The recorded opening and basic messages of this version.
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
