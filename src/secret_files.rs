//! The key file, and the file with the token that HTTP clients have to send. Each process with one
//! of the keys belongs to the network.
//!
//! No error and no debug output shows a secret. A file that others can read is refused.

use std::fmt;
use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use crate::encoding::decoded;
use crate::net::secure::{BadKeys, NetworkKeys};
use crate::os::{access_advice, exposes_given, mode_of};
use crate::proto::base::text::lines;

/// Maximum size of a key file in bytes: room for all keys, with a comment each.
const LONGEST: u64 = 64 << 10;

const NAME_A_KEY_FILE: &str =
    "name a readable key file (--key-file), and `peer --generate-key` makes a key for it";

/// The path of a file that cannot be read, for an error. A user may have given the secret itself in
/// place of its file. So a path is shown only if it is too short for that, or a part of it exists.
fn shown(path: &Path) -> String {
    let exists_in_part = path.ancestors().any(|part| part.file_name().is_some() && part.exists());
    if exists_in_part || path.as_os_str().len() < MIN_TOKEN {
        return path.display().to_string();
    }
    "the given path (not shown, because it may be the secret itself)".to_owned()
}

/// A mistake in a key file. No error shows a key.
#[derive(Debug, thiserror::Error)]
pub enum KeyFileError {
    #[error("{}: cannot read the network's keys: {source}; {}", shown(path), access_advice(path, source).unwrap_or(NAME_A_KEY_FILE.into()))]
    Unreadable { path: PathBuf, source: io::Error },
    /// Other users can read the file, and so have the key.
    #[error("{}: others can read the network's keys (mode {mode:03o}); chmod 600 it, and make a new key if somebody may have read this one", path.display())]
    Exposed { path: PathBuf, mode: u32 },
    #[error("{}: {wrong}", path.display())]
    Bad { path: PathBuf, wrong: BadKeys },
}

/// Reads the keys of a network.
///
/// # Errors
///
/// If the file cannot be read, can be read by others, or has no valid keys.
pub(crate) fn read_keys(path: &Path) -> Result<NetworkKeys, KeyFileError> {
    let unreadable = |source| KeyFileError::Unreadable { path: path.to_owned(), source };
    let file = File::open(path).map_err(unreadable)?;

    // Check the open file rather than the path, which may point to a different file by now.
    let metadata = file.metadata().map_err(unreadable)?;

    // One byte beyond the limit shows that the file is too long.
    let mut bytes = Vec::new();
    decoded(file).take(LONGEST + 1).read_to_end(&mut bytes).map_err(unreadable)?;

    // Each process with a key belongs to the network, so other users must not read the file.
    if exposes_given(&metadata) {
        let mode = mode_of(&metadata) & 0o777;
        return Err(KeyFileError::Exposed { path: path.to_owned(), mode });
    }
    if bytes.len() as u64 > LONGEST {
        let reason = format!("it has more than {LONGEST} bytes; is it the key file?");
        return Err(unreadable(io::Error::new(io::ErrorKind::FileTooLarge, reason)));
    }

    NetworkKeys::parse(&String::from_utf8_lossy(&bytes))
        .map_err(|wrong| KeyFileError::Bad { path: path.to_owned(), wrong })
}

/// Minimum token length in characters. Failed attempts are not rate-limited, so a shorter token
/// could be guessed.
pub(crate) const MIN_TOKEN: usize = 16;
/// Maximum number of characters of a token. Clients send it in a header of each request.
const MAX_TOKEN: usize = 1_024;
/// Maximum size of the token file in bytes: a token plus whitespace. The limit also guards against
/// endless files such as `/dev/zero`.
const MAX_FILE: u64 = 4_096;

/// A token for HTTP.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Token(String);

impl Token {
    /// Returns the token, which is visible ASCII.
    pub(crate) fn text(&self) -> &str {
        &self.0
    }
}

impl fmt::Debug for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Token(not shown)")
    }
}

/// Why the token file cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum TokenError {
    #[error("{}: cannot read the HTTP token: {source}; {}", shown(path), access_advice(path, source).unwrap_or("name a readable file that holds it".into()))]
    Unreadable { path: PathBuf, source: io::Error },
    /// Other users can read or change the file.
    #[error("{}: others can read or change the HTTP token (mode {mode:04o}); chmod 600 the file, and take another token if anybody may have read this one", path.display())]
    Exposed { path: PathBuf, mode: u32 },
    /// The file does not have exactly one token.
    #[error("{}: {why}; write one line of {MIN_TOKEN} to {MAX_TOKEN} visible ASCII characters into it, such as openssl rand -hex 32 prints", path.display())]
    Bad { path: PathBuf, why: &'static str },
}

/// Reads a token from a file.
///
/// # Errors
///
/// See [`TokenError`]. Each names the file.
pub(crate) fn read_token(path: &Path) -> Result<Token, TokenError> {
    let unreadable = |source| TokenError::Unreadable { path: path.to_owned(), source };
    let file = File::open(path).map_err(unreadable)?;

    // Check the open file rather than the path, which may point to a different file by now.
    let metadata = file.metadata().map_err(unreadable)?;

    // One byte beyond the limit shows that the file is too long.
    let mut bytes = Vec::new();
    decoded(file).take(MAX_FILE + 1).read_to_end(&mut bytes).map_err(unreadable)?;

    if exposes_given(&metadata) {
        let mode = mode_of(&metadata);
        return Err(TokenError::Exposed { path: path.to_owned(), mode });
    }

    let text = String::from_utf8_lossy(&bytes);
    token_of(&text).map_err(|why| TokenError::Bad { path: path.to_owned(), why })
}

/// Takes the HTTP token from the text of its file. The file has to be one line of visible ASCII,
/// with any whitespace around it. An error has the reason, and never shows the text.
fn token_of(text: &str) -> Result<Token, &'static str> {
    if u64::try_from(text.len()).is_ok_and(|length| length > MAX_FILE) {
        return Err("it is too long for an HTTP token");
    }
    // The first character stands for bytes that are no text. UTF-16 without a mark has zeros.
    if text.contains([char::REPLACEMENT_CHARACTER, '\0']) {
        return Err("it is not text in UTF-8");
    }

    let text = text.trim();
    if text.is_empty() {
        return Err("it holds no HTTP token");
    }
    if lines(text).count() > 1 {
        return Err("it has several lines");
    }
    if !text.bytes().all(|byte| byte.is_ascii_graphic()) {
        return Err("the HTTP token has a character that is a blank or not ASCII");
    }

    match text.len() {
        ..MIN_TOKEN => Err("the HTTP token is too short"),
        MIN_TOKEN..=MAX_TOKEN => Ok(Token(text.to_owned())),
        _ => Err("the HTTP token is too long"),
    }
}

#[cfg(test)]
mod tests {
    #[cfg(unix)]
    use std::fs;
    #[cfg(unix)]
    use std::os::unix::fs::PermissionsExt;

    use super::*;
    #[cfg(unix)]
    use crate::net::secure::NetworkKey;

    #[cfg(unix)]
    #[test]
    fn a_key_file_must_be_private() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("key");
        assert!(matches!(read_keys(&path), Err(KeyFileError::Unreadable { .. })));
        // Docker mounts a directory in place of a file that is missing.
        fs::set_permissions(dir.path(), fs::Permissions::from_mode(0o755)).unwrap();
        assert!(matches!(read_keys(dir.path()), Err(KeyFileError::Unreadable { .. })));
        let key = NetworkKey::fresh().unwrap();
        fs::write(&path, format!("{}\n", key.line())).unwrap();
        for (mode, readable) in [(0o600, true), (0o400, true), (0o640, false), (0o604, false)] {
            fs::set_permissions(&path, fs::Permissions::from_mode(mode)).unwrap();
            let read = read_keys(&path);
            assert_eq!(read.is_ok(), readable, "{mode:o}");
            if let Err(error) = read {
                assert!(error.to_string().contains(path.to_str().unwrap()), "{error}");
                assert!(!error.to_string().contains(&key.line()), "{error}");
            }
        }
        fs::set_permissions(&path, fs::Permissions::from_mode(0o600)).unwrap();
        fs::write(&path, "no key\n").unwrap();
        let error = read_keys(&path).unwrap_err().to_string();
        assert!(error.contains("line 1 is no key") && !error.contains("no key\n"), "{error}");
        fs::write(&path, key.line() + &"\n".repeat(70_000)).unwrap();
        let error = read_keys(&path).unwrap_err().to_string();
        assert!(error.contains("more than 65536 bytes"), "{error}");
    }

    #[test]
    fn a_token_is_one_line_of_visible_ascii() {
        for text in ["0123456789abcdef", " \t0123456789abcdef\r\n", "\n~!0123456789abcdef\n\n"] {
            let token = token_of(text).unwrap();
            assert_eq!(token.text(), text.trim());
            assert!(!format!("{token:?}").contains("0123"), "{token:?}");
        }
        assert!(token_of(&"x".repeat(MAX_TOKEN)).is_ok());
        for (text, says) in [
            ("", "no HTTP token"),
            (" \n\t\n", "no HTTP token"),
            ("0123456789abcde", "too short"),
            ("0123456789abcdef\n0123456789abcdef", "several lines"),
            ("0123456789abcdef\r0123456789abcdef", "several lines"),
            ("0\x001\0\n\0", "UTF-8"),
            ("0123456789abcdef 0123456789abcdef", "blank"),
            ("0123456789abcdef\u{e9}", "not ASCII"),
            ("0123456789abcdef\x07x", "not ASCII"),
            ("0123456789abcdef\u{fffd}", "not text"),
            ("x".repeat(MAX_TOKEN + 1).as_str(), "too long"),
            ("x".repeat(10_000).as_str(), "too long"),
        ] {
            let why = token_of(text).unwrap_err();
            assert!(why.contains(says), "{text:?}: {why}");
        }
    }

    #[cfg(unix)]
    #[test]
    fn a_file_that_others_can_read_or_that_cannot_be_read_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("token");
        std::fs::write(&path, "0123456789abcdef").unwrap();
        for mode in [0o640, 0o604, 0o620, 0o601, 0o666] {
            std::fs::set_permissions(&path, std::fs::Permissions::from_mode(mode)).unwrap();
            let error = read_token(&path).unwrap_err();
            assert!(matches!(error, TokenError::Exposed { .. }), "{mode:o}: {error}");
            assert!(error.to_string().contains("chmod 600"), "{error}");
        }
        for mode in [0o600, 0o400] {
            std::fs::set_permissions(&path, std::fs::Permissions::from_mode(mode)).unwrap();
            assert_eq!(read_token(&path).unwrap().text(), "0123456789abcdef");
        }
        for path in [dir.path().join("absent"), dir.path().to_owned()] {
            let error = read_token(&path).unwrap_err().to_string();
            assert!(error.starts_with(path.to_str().unwrap()), "{error}");
            assert!(error.contains("cannot read"), "{error}");
        }
    }
}
