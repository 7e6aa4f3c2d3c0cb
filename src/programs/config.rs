//! Program configuration: arguments, the seed list file (CONFIG), and the key and token files
//! (docs/reference/programs.md).
//!
//! Every mistake that can be found before a node starts is found here. It is reported in one line
//! that names the mistake and its fix, and the program ends with exit code 2.

use std::collections::HashMap;
use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

pub(crate) mod advertise;
mod args;
pub(crate) mod attach_args;
mod environment;
mod lock_args;
mod maelstrom_args;
pub(crate) mod syntax;
mod values;
pub(crate) mod words;

pub(crate) use args::{Common, LogLevel};
pub use args::{PeerArgs, SeedArgs};
pub use attach_args::AttachArgs;
pub use environment::command;
pub(crate) use environment::unknown_variables;
pub(crate) use lock_args::{
    CLAIM_FENCE, CLAIM_INCOMPLETE, CLAIM_KEEPS_CHILDREN, CLAIM_LAST_HOLDER, CLAIM_OUTER,
    CLAIM_TOKEN, LockArgs, variable,
};

use crate::encoding::decoded;
use crate::proto::base::address::Addr;
use crate::proto::base::identity::Identity;
use crate::proto::base::text::lines;
use crate::proto::machine::network::Network;
use crate::proto::machine::network::listed::{SeedEntry, network_of, parse_seed};
use crate::secret_files::MIN_TOKEN;

/// Maximum size of CONFIG in bytes: room for ten thousand seeds with a comment each. The limit also
/// guards against endless files such as `/dev/zero`.
pub(crate) const MAX_CONFIG: u64 = 1024 * 1024;

/// Maximum number of characters of a faulty line that an error shows.
const SHOWN_TEXT: usize = 60;

/// What is wrong with a first line such as `IP Address,Port`.
const HEADER: &str = "looks like a header; put a # in front of it";

/// A mistake in CONFIG.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    #[error("{}: cannot read the list of seeds: {source}; name a readable file with one ip:port or name:port a line", path.display())]
    Unreadable { path: PathBuf, source: io::Error },
    #[error("{}: longer than {MAX_CONFIG} bytes; a list of seeds has one ip:port or name:port a line", path.display())]
    TooLong { path: PathBuf },
    #[error("{}:{line}: {text} {why}", path.display())]
    BadLine {
        path: PathBuf,
        /// Number of the line, from 1.
        line: usize,
        /// The line, quoted and shortened.
        text: String,
        /// What is wrong and how to fix it.
        why: &'static str,
    },
    #[error("{}:{line}: the seed {seed} is listed a second time, first on line {first}; remove one", path.display())]
    Twice {
        path: PathBuf,
        /// Number of the second line, from 1.
        line: usize,
        seed: Addr,
        /// Number of the first line, from 1.
        first: usize,
    },
    #[error("{}:{line}: the file ends without any seed; add one ip:port a line, such as 127.0.0.1:5000", path.display())]
    NoSeed {
        path: PathBuf,
        /// Number of the last line, from 1.
        line: usize,
    },
}

/// A seed as CONFIG lists it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ListedSeed {
    /// Its IP address or the name of its host, with the port.
    pub address: Addr,
    /// Its identity, if CONFIG has it.
    pub identity: Option<Identity>,
    /// Number of its line, from 1.
    pub line: usize,
}

/// Builds a `Network` from the seeds listed in the file.
///
/// # Errors
///
/// As [`read_seeds`].
pub(crate) fn read_network(name: &str, path: &Path) -> Result<Network, ConfigError> {
    Ok(network_of(name, &read_listed(path)?))
}

/// As [`read_seeds`], without the line numbers.
pub(crate) fn read_listed(path: &Path) -> Result<Vec<SeedEntry>, ConfigError> {
    let seeds = read_seeds(path)?;
    Ok(seeds.iter().map(|seed| SeedEntry { addr: seed.address, identity: seed.identity }).collect())
}

/// Returns when a file was written, in Unix milliseconds. 0 if the system does not record that.
pub(crate) fn written(path: &Path) -> u64 {
    let Ok(modified) = path.metadata().and_then(|file| file.modified()) else { return 0 };
    let Ok(since_epoch) = modified.duration_since(SystemTime::UNIX_EPOCH) else { return 0 };
    u64::try_from(since_epoch.as_millis()).unwrap_or_default()
}

/// Reads the listed seeds in order.
///
/// # Errors
///
/// See [`ConfigError`]. Each names the file and, where there is one, the line.
pub(crate) fn read_seeds(path: &Path) -> Result<Vec<ListedSeed>, ConfigError> {
    let unreadable = |source| ConfigError::Unreadable { path: path.to_owned(), source };

    // One byte beyond the limit shows that the file is too long.
    let mut bytes = Vec::new();
    let file = File::open(path).map_err(unreadable)?;
    decoded(file).take(MAX_CONFIG + 1).read_to_end(&mut bytes).map_err(unreadable)?;
    if u64::try_from(bytes.len()).is_ok_and(|length| length > MAX_CONFIG) {
        return Err(ConfigError::TooLong { path: path.to_owned() });
    }

    // Invalid bytes do no harm in a comment, and no address accepts their replacement.
    parse_seeds(path, &String::from_utf8_lossy(&bytes))
}

/// Parses the seeds in `text`, in order. Each line has one seed, and `#` starts a comment. Errors
/// name `path`.
///
/// # Errors
///
/// As [`read_seeds`].
pub fn parse_seeds(path: &Path, text: &str) -> Result<Vec<ListedSeed>, ConfigError> {
    let mut seeds = Vec::new();
    // The number of the line on which each seed was listed, to report a duplicate.
    let mut first_lines = HashMap::new();
    let mut last_line = 1;

    for (line, text) in (1..).zip(lines(text)) {
        last_line = line;
        let entry = text.split('#').next().unwrap_or_default().trim();
        if entry.is_empty() {
            continue;
        }

        let SeedEntry { addr: seed, identity } = parse_seed(entry).map_err(|why| {
            let why = if seeds.is_empty() && looks_like_header(entry) { HEADER } else { why };
            ConfigError::BadLine { path: path.to_owned(), line, text: shown(entry), why }
        })?;
        if let Some(first) = first_lines.insert(seed, line) {
            return Err(ConfigError::Twice { path: path.to_owned(), line, seed, first });
        }
        seeds.push(ListedSeed { address: seed, identity, line });
    }

    if seeds.is_empty() {
        return Err(ConfigError::NoSeed { path: path.to_owned(), line: last_line });
    }
    Ok(seeds)
}

/// Whether a line that is no seed has the name of a column, or several words without a digit.
fn looks_like_header(entry: &str) -> bool {
    let entry = entry.to_lowercase();
    let words = entry.split([' ', '\t', ',', ';', ':', '"']).filter(|word| !word.is_empty());
    let words: Vec<&str> = words.collect();

    let names_column = words.iter().any(|word| matches!(*word, "ip" | "address" | "port"));
    let has_digit = entry.contains(|c: char| c.is_ascii_digit());
    names_column || (words.len() > 1 && !has_digit)
}

/// Quotes a faulty line for an error, and shortens it to [`SHOWN_TEXT`] characters.
fn shown(text: &str) -> String {
    // The file may be that of the key or the token, which is one long word without a port.
    if text.len() >= MIN_TOKEN && !text.contains([':', '.', ' ']) {
        return "a word that may be a secret".to_owned();
    }

    match text.char_indices().nth(SHOWN_TEXT) {
        Some((end, _)) => format!("{:?}...", text.get(..end).unwrap_or_default()),
        None => format!("{text:?}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn parse(text: &str) -> Result<Vec<ListedSeed>, String> {
        parse_seeds(Path::new("c.txt"), text).map_err(|error| error.to_string())
    }

    #[test]
    fn a_seed_address_may_be_followed_by_an_identity() {
        let digits = "a5".repeat(32);
        let seeds = parse(&format!("127.0.0.1:1 {digits} # one\n127.0.0.1:2\n")).unwrap();
        let identities: Vec<_> = seeds.iter().map(|seed| seed.identity).collect();
        assert_eq!(identities, [Some(Identity([0xa5; 32])), None]);
    }

    #[test]
    fn a_header_is_named_with_its_fix() {
        for header in ["IP Address,Port", "\"IPv4\";\"Port\"", "ip:port", "Seed nodes"] {
            let error = parse(&format!("{header}\n10.0.0.1,1")).unwrap_err();
            assert!(error.starts_with("c.txt:1:") && error.ends_with(HEADER), "{error}");
            assert_eq!(parse(&format!("#{header}\n10.0.0.1,1")).unwrap().len(), 1);
        }
    }

    #[test]
    fn a_port_may_follow_a_space_or_a_comma() {
        let addresses = |text| parse(text).unwrap().iter().map(|it| it.address).collect::<Vec<_>>();
        assert_eq!(
            addresses("10.0.0.1 1\n10.0.0.1,2\n::1, 3\nseed\t4"),
            addresses("10.0.0.1:1\n10.0.0.1:2\n[::1]:3\nseed:4")
        );
    }

    #[test]
    fn comments_blank_lines_and_foreign_line_ends_are_skipped() {
        let text = "# seeds\r\n\r\n127.0.0.1:5000 # first\r\n  [::1]:5000  \n\t\n10.0.0.1:1#x";
        let seeds = ["127.0.0.1:5000", "[::1]:5000", "10.0.0.1:1"];
        let parsed: Vec<_> = parse(text).unwrap().iter().map(|seed| seed.address).collect();
        assert_eq!(parsed, seeds.map(|seed| seed.parse::<Addr>().unwrap()));
    }

    #[test]
    fn a_line_may_end_with_a_bare_carriage_return() {
        for text in ["# seeds\r\ra:1 # first\rb:2\r", "# seeds\r\n\ra:1 # first\nb:2"] {
            let lines: Vec<_> = parse(text).unwrap().iter().map(|seed| seed.line).collect();
            assert_eq!(lines, [3, 4], "{text:?}");
        }
    }

    #[test]
    fn every_mistake_names_file_and_line() {
        for (text, line, says) in [
            ("127.0.0.1:5000\nlocal$host:5001", 2, "is no address"),
            ("127.0.0.300:5000", 1, "is no address"),
            ("127.0.0.1", 1, "has no port"),
            ("localhost", 1, "has no port"),
            ("::1", 1, "has no port"),
            ("\n127.0.0.1:0", 2, "port 0"),
            ("0.0.0.0:5000", 1, "own IP"),
            ("[::]:5000", 1, "own IP"),
            ("224.0.0.1:5000", 1, "multicast"),
            ("127.0.0.1:65536", 1, "has no port from 1"),
            ("127.0.0.1:5000 127.0.0.1:5001", 1, "one seed a line"),
            ("a:5000,b:5000,c:5000", 1, "one seed a line"),
            ("a 5000 b 5000", 1, "one seed a line"),
            ("127.0.0.1:5000 a5a5", 1, "names no identity"),
            (&format!("127.0.0.1:5000 {0} {0}", "00".repeat(32)), 1, "one seed a line"),
            ("127.0.0.1:5000\n\n127.0.0.1:5000", 3, "first on line 1"),
            ("127.0.0.1:5000\n[::ffff:127.0.0.1]:5000", 2, "first on line 1"),
            ("localhost:5000\nLocalHost:5000", 2, "first on line 1"),
            ("", 1, "without any seed"),
            ("# nothing\n\n# here\n", 3, "without any seed"),
        ] {
            let error = parse(text).unwrap_err();
            assert!(error.starts_with(&format!("c.txt:{line}: ")), "{text:?}: {error}");
            assert!(error.contains(says), "{text:?}: {error}");
        }
    }

    #[test]
    fn an_unreadable_file_is_named() {
        let dir = tempfile::tempdir().unwrap();
        for path in [dir.path().join("absent"), dir.path().to_owned()] {
            let error = read_seeds(&path).unwrap_err();
            assert!(matches!(error, ConfigError::Unreadable { .. }), "{error}");
            assert!(error.to_string().starts_with(path.to_str().unwrap()), "{error}");
        }
        #[cfg(unix)]
        assert!(matches!(read_seeds(Path::new("/dev/zero")), Err(ConfigError::TooLong { .. })));
    }

    #[test]
    fn invalid_utf_8_is_reported_with_its_line() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("c");
        std::fs::write(&path, b"# caf\xe9\n127.0.0.1:1\n\xff\xfe\n").unwrap();
        let error = read_seeds(&path).unwrap_err().to_string();
        assert!(error.contains("c:3: "), "{error}");
    }

    proptest! {
        #[test]
        fn any_config_text_parses_or_gives_a_one_line_error(text in "\\PC{0,40}(\n\\PC{0,100}){0,3}") {
            if let Err(error) = parse(&text) {
                prop_assert!(!error.contains('\n'), "{error:?}");
            }
        }
    }
}
