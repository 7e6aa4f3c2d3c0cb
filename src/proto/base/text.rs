//! The lines of the files that users write.

/// As [`str::lines`], but a bare carriage return ends a line too. Otherwise a comment in a file
/// with such line ends would hide all later lines.
pub(crate) fn lines(text: &str) -> impl Iterator<Item = &str> {
    text.lines().flat_map(|line| line.strip_suffix('\r').unwrap_or(line).split('\r'))
}
