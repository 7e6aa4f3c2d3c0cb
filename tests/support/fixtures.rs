//! Recorded messages of each protocol version that is still supported, byte by byte.
//!
//! A line of such a file has a name and a frame in hexadecimal digits; `_` only separates parts for
//! readers. The names are those of [`Message`](rumormill::proto::message::Message), and some of the
//! opening. A file is not edited once its version is released, because running processes use that
//! version.

/// The text for each version.
const FILES: [(u8, &str); 2] = [
    (9, include_str!("../fixtures/version-9.txt")),
    (10, include_str!("../fixtures/version-10.txt")),
];

/// All recorded messages of this version, by name, in the order of the file.
pub fn recorded(version: u8) -> Vec<(&'static str, Vec<u8>)> {
    let file = FILES.iter().find(|(of, _)| *of == version);
    let (_, text) =
        file.unwrap_or_else(|| panic!("version {version} is supported, and has no file"));
    let lines = text.lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
    lines
        .map(|line| {
            let (name, digits) = line.split_once(' ').expect("a name and bytes");
            let digits: Vec<u8> = digits.bytes().filter(u8::is_ascii_hexdigit).collect();
            let byte = |pair: &[u8]| {
                u8::from_str_radix(std::str::from_utf8(pair).unwrap(), 16).expect("digits")
            };
            (name, digits.chunks(2).map(byte).collect())
        })
        .collect()
}
