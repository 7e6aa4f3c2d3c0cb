//! Parsers for single arguments. Each error names the mistake in a few words.

use std::net::{IpAddr, SocketAddr};
use std::sync::LazyLock;
use std::time::Duration;

use bytesize::{ByteSize, ParseOptions};

use super::words::unquoted;
use crate::http::json::{BadDuration, parse_duration};
use crate::proto::base::address::Addr;
use crate::proto::gossip::MAX_AGE;
use crate::proto::kv::value::MAX_TTL;
use crate::proto::machine::config;

/// Shortest interval or timeout. With a shorter one, a process would only handle timers.
const SHORTEST: Duration = Duration::from_millis(1);

/// Shortest ping interval. Even this means 100 pings per second to each neighbour.
const SHORTEST_PING: Duration = Duration::from_millis(10);

/// Shortest suspect timeout. With a shorter one, a busy host would suspect all members again and
/// again.
const SHORTEST_SILENCE: Duration = Duration::from_millis(100);

/// Longest interval or timeout. A larger value probably has a mistyped unit.
const LONGEST: Duration = Duration::from_secs(30 * 24 * 60 * 60);

/// Parses an IP address, with or without brackets. `localhost` is 127.0.0.1; other names are
/// refused.
pub(super) fn ip(text: &str) -> Result<IpAddr, String> {
    let text = if text.eq_ignore_ascii_case("localhost") { "127.0.0.1" } else { text };
    let bare = text.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(text);
    let parsed = bare.parse::<IpAddr>();
    let ip = parsed.map_err(|_| "not an IP address; write one such as 127.0.0.1 or ::1")?;
    Ok(ip.to_canonical())
}

/// Maximum length in bytes of a network's name. It is part of every handshake.
const LONGEST_NAME: usize = 64;

/// Parses the name of a network.
pub(super) fn network(text: &str) -> Result<String, String> {
    let fits = !text.trim().is_empty() && text.len() <= LONGEST_NAME;
    if !fits || text.chars().any(char::is_control) {
        return Err("not a name; write 1 to 64 bytes that can be printed".into());
    }
    Ok(text.to_owned())
}

/// Parses the address of another process, or its host name and port.
pub(super) fn peer(text: &str) -> Result<Addr, String> {
    Addr::listed(text.trim()).map_err(|why| format!("it {why}"))
}

/// Parses the address for HTTP. `localhost` is 127.0.0.1; other names are refused.
pub(super) fn http(text: &str) -> Result<SocketAddr, String> {
    let text = match text.rsplit_once(':') {
        Some((name, port)) if name.eq_ignore_ascii_case("localhost") => format!("127.0.0.1:{port}"),
        _ => text.to_owned(),
    };
    text.parse().map_err(|_| "not an address and a port; write 127.0.0.1:8000 or [::1]:8000".into())
}

/// Parses an interval or timeout above zero.
pub(super) fn duration(text: &str) -> Result<Duration, String> {
    between(SHORTEST, LONGEST, text)
}

/// Parses the time to live of a value.
pub(super) fn ttl(text: &str) -> Result<Duration, String> {
    between(SHORTEST, MAX_TTL, text)
}

/// Parses the interval of pings.
pub(super) fn ping(text: &str) -> Result<Duration, String> {
    between(SHORTEST_PING, LONGEST, text)
}

/// The default suspect timeout, as it is written on the command line.
pub(super) static SUSPECT_TIMEOUT: LazyLock<String> =
    LazyLock::new(|| humantime::format_duration(config::SUSPECT_TIMEOUT).to_string());

/// Parses the suspect timeout.
pub(super) fn silence(text: &str) -> Result<Duration, String> {
    between(SHORTEST_SILENCE, LONGEST, text)
}

/// Parses a duration with a unit, from `shortest` to `longest`.
fn between(shortest: Duration, longest: Duration, text: &str) -> Result<Duration, String> {
    let text = unquoted(text);
    let trimmed = text.trim();
    let lacks_unit = trimmed.chars().all(|c| c.is_ascii_digit() || c == '.');
    if trimmed.is_empty() || lacks_unit {
        return Err("a duration needs a unit; write 500ms, 5s or 1m".into());
    }

    let duration = parse_duration(trimmed).map_err(|error| match error {
        BadDuration::Ambiguous => error.to_string(),
        BadDuration::Invalid(_) => "not a duration; write 500ms, 5s or 1m".to_owned(),
    })?;
    if duration < shortest {
        return Err(format!("too short; write {}ms or more", shortest.as_millis()));
    }
    if duration > longest {
        return Err(format!("too long; write {}d or less", longest.as_secs() / (24 * 60 * 60)));
    }
    Ok(duration)
}

/// Parses a time to wait, which may be zero. Even zero needs a unit.
pub(super) fn wait(text: &str) -> Result<Duration, String> {
    match parse_duration(text.trim()) {
        Ok(Duration::ZERO) if text.trim() != "0" => Ok(Duration::ZERO),
        _ => duration(text),
    }
}

/// Parses the time for which a peer keeps messages.
pub(super) fn history(text: &str) -> Result<Duration, String> {
    match duration(text)? {
        history if history > MAX_AGE => Err(config::InvalidConfig::History(history).to_string()),
        history => Ok(history),
    }
}

/// Parses the value of `--max-store-bytes`, a number of bytes that a unit such as `MiB` may follow.
/// 0 is refused, because the store would then take no write.
pub(super) fn bytes(text: &str) -> Result<usize, String> {
    const HOW: &str = "not a number of bytes; write one such as 1000000, 512MiB or 2GiB";

    // `1G` could be 1GB or 1GiB, and `512.000` could be 512 or 512000.
    let text = text.trim();
    let size = ParseOptions::default().reject_short_units().parse(text).map_err(|_| HOW)?;
    if text.contains('.') {
        return Err(HOW.into());
    }

    // bytesize returns its maximum for each greater size.
    let has_overflowed = size == ByteSize::MAX && text.parse::<u64>().is_err();
    match usize::try_from(size.as_u64()) {
        Ok(0) => Err("nothing could be written; write at least 1".into()),
        Ok(bytes) if !has_overflowed => Ok(bytes),
        _ => Err("more than this machine can count; write less, such as 2GiB".into()),
    }
}

/// Parses the exponent γ of the degree distribution.
pub(super) fn exponent(text: &str) -> Result<f64, String> {
    match text.parse::<f64>() {
        Ok(exponent) if exponent > 2.0 && exponent <= 3.0 => Ok(exponent),
        _ => Err("the exponent must be over 2 and at most 3; write 2.5".into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_need_a_unit_and_a_valid_range() {
        assert_eq!(duration("500ms"), Ok(Duration::from_millis(500)));
        assert_eq!(duration("5s"), Ok(Duration::from_secs(5)));
        assert_eq!(duration("1m"), Ok(Duration::from_secs(60)));
        assert_eq!(duration("2h"), Ok(Duration::from_secs(7_200)));
        for (text, says) in [
            ("5", "unit"),
            ("0", "unit"),
            ("1.5", "unit"),
            ("", "unit"),
            ("0s", "too short"),
            ("1us", "too short"),
            ("31d", "too long"),
            ("5M", "minutes or months"),
            ("99999999999999999999s", "not a duration"),
            ("-5s", "not a duration"),
            ("5 apples", "not a duration"),
        ] {
            let error = duration(text).unwrap_err();
            assert!(error.contains(says), "{text:?}: {error}");
        }
    }

    #[test]
    fn a_wait_may_be_zero_but_needs_a_unit() {
        assert_eq!(wait("0ms"), Ok(Duration::ZERO));
        assert_eq!(wait("0s"), Ok(Duration::ZERO));
        assert_eq!(wait("160ms"), Ok(Duration::from_millis(160)));
        for text in ["0", "160", "-1s", "", "31d"] {
            assert!(wait(text).is_err(), "{text:?}");
        }
    }

    #[test]
    fn a_network_name_must_fit_into_a_hello() {
        assert_eq!(network("blue 2"), Ok("blue 2".to_owned()));
        for text in ["", " ", "a\n", &"a".repeat(65)] {
            assert!(network(text).is_err(), "{text:?}");
        }
    }

    #[test]
    fn bytes_are_a_number_with_or_without_a_unit() {
        for (text, expected) in [
            ("1", 1),
            ("1000000", 1_000_000),
            ("3KiB", 3 << 10),
            ("512MiB", 512 << 20),
            (" 1 GiB ", 1 << 30),
            ("1GB", 1_000_000_000),
        ] {
            assert_eq!(bytes(text), Ok(expected), "{text:?}");
        }
        for (text, says) in [
            ("", "512MiB"),
            ("GiB", "512MiB"),
            ("1G", "512MiB"),
            ("512.000", "512MiB"),
            ("1.5GiB", "512MiB"),
            ("-1", "512MiB"),
            ("many", "512MiB"),
            ("0", "at least 1"),
            ("0GiB", "at least 1"),
            ("18446744073709551615GiB", "write less"),
            ("99999999999999999999", "write less"),
        ] {
            let error = bytes(text).unwrap_err();
            assert!(error.contains(says), "{text:?}: {error}");
        }
    }

    #[test]
    fn exponents_are_over_2_and_at_most_3() {
        assert_eq!(exponent("3"), Ok(3.0));
        assert_eq!(exponent("2.01"), Ok(2.01));
        for text in ["2", "3.01", "-2.5", "NaN", "inf", "x", ""] {
            assert!(exponent(text).is_err(), "{text:?}");
        }
    }

    #[test]
    fn addresses_are_numeric_and_canonical() {
        for (text, expected) in [
            ("127.0.0.1", "127.0.0.1"),
            ("localhost", "127.0.0.1"),
            ("::1", "::1"),
            ("[::1]", "::1"),
            ("::ffff:127.0.0.1", "127.0.0.1"),
        ] {
            assert_eq!(ip(text).unwrap().to_string(), expected);
        }
        for text in ["db1", "127.0.0.1:5000", "", "[::1", "1.2.3"] {
            assert!(ip(text).is_err(), "{text:?}");
        }
    }
}
