//! Warnings of the programs, on stderr.

use std::io::{self, Write};

/// Prints a warning on stderr.
pub(super) fn warn(program: &str, text: &str) {
    let _ = writeln!(io::stderr(), "{program}: {}", in_one_line(text));
}

/// Replaces control characters with spaces, because a quoted path or argument may contain a
/// newline.
fn in_one_line(text: &str) -> String {
    text.chars().map(|c| if c.is_control() { ' ' } else { c }).collect()
}
