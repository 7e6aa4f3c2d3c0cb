//! The reference pages that follow from the code: docs/reference/limits.md and
//! docs/reference/options.md.
//!
//! `RUMORMILL_WRITE_REFERENCE=1 cargo test --test api reference` writes them.

use std::fs;

use crate::sources::{files, is_test, root, with_slashes};
use crate::support::reference::check;
use clap::{Arg, Command, CommandFactory};
use rumormill::internals::config::{PeerArgs, SeedArgs};

use Unit::{Bytes, Count, Rate, Time};

/// The unit in which docs/reference/limits.md gives a value.
#[derive(Clone, Copy)]
pub enum Unit {
    Bytes,
    Count,
    Time,
    /// Items a second. The code has the time that one item costs.
    Rate,
}

/// The source of each row of docs/reference/limits.md, in order: the start of the row, its unit, and
/// a constant or an option. If several constants have that name, the last text selects one by its
/// path or its comment. So a constant may move to another file.
const SOURCES: &[(&str, Unit, &str, &str)] = &[
    ("members in a network with seeds", Count, "MAX_MEMBERS", ""),
    ("members per IPv4 address or IPv6 /64", Count, "MAX_MEMBERS_PER_SOURCE", ""),
    ("members in a network without seeds", Count, "MAX_RECORDS", "without seeds"),
    ("links per peer", Count, "--max-links", ""),
    ("total size of a member's tag names and values", Bytes, "MAX_TAGS", ""),
    ("message payload", Bytes, "MAX_PAYLOAD", ""),
    ("topic", Bytes, "MAX_TOPIC", ""),
    ("topics and prefixes per HTTP request", Count, "MAX_FILTERS", "topics and prefixes"),
    ("messages per message batch", Count, "MAX_BATCH", "messages in a batch"),
    ("payload bytes per message batch", Bytes, "MAX_BATCH_BYTES", "share a batch"),
    ("batches per publisher per second", Rate, "MESSAGE_COST", ""),
    ("signature checks per publisher per second", Rate, "CHECK_COST", ""),
    ("message age", Time, "MAX_AGE", "age of a message"),
    ("batches kept per peer", Count, "MAX_MESSAGES", ""),
    ("message bytes kept per peer", Bytes, "MAX_BYTES", "budget for gossip"),
    ("batches kept from one publisher", Count, "MAX_MESSAGES_OF_PEER", ""),
    ("bytes kept from one publisher", Bytes, "MAX_BYTES_OF_PEER", ""),
    ("publishers tracked per peer", Count, "MAX_ORIGINS", "known origins"),
    ("subscriber buffer per peer", Bytes, "MAX_MAILBOX_BYTES", ""),
    ("subscriber buffer while other clients exhaust", Bytes, "MIN_MAILBOX_BYTES", ""),
    ("newest deliveries across all topics", Bytes, "NEWEST_BYTES", ""),
    ("messages kept per topic or prefix after its streams", Bytes, "MAX_READ_BYTES", ""),
    ("time that messages are kept", Time, "MAX_ABSENCE", ""),
    ("store size", Bytes, "--max-store-bytes", ""),
    ("key length in characters", Count, "--max-key-bytes", ""),
    ("value size as JSON", Bytes, "MAX_VALUE", ""),
    ("nesting depth of a value", Count, "MAX_DEPTH", ""),
    ("siblings per key", Count, "MAX_SIBLINGS", "versions"),
    ("writes per batch", Count, "MAX_EDITS", ""),
    ("wait for the writes in a client's metadata", Time, "--causal-wait", ""),
    ("version vector, enough for about 10,000", Bytes, "MAX_CLOCK", ""),
    ("changes kept for resuming a watch", Count, "MAX_CHANGES", "followers"),
    ("bytes of changes kept for resuming a watch", Bytes, "MAX_CHANGE_BYTES", "followers"),
    ("lock name", Bytes, "MAX_NAME", "Longest name in bytes"),
    ("locks held in a network", Count, "MAX_NAMES", "are held"),
    ("shortest lease or `ttl`", Time, "SHORTEST_LEASE", ""),
    ("longest lease or `ttl`", Time, "LONGEST_LEASE", ""),
    ("request body", Bytes, "MAX_BODY", ""),
    ("import line", Bytes, "MAX_LINE", "JSON may need"),
    ("request line and headers", Bytes, "MAX_HEAD", ""),
    ("time to send the head", Time, "HEAD_TIMEOUT", ""),
    ("time to send the body", Time, "BODY_TIMEOUT", ""),
    ("idle time between requests", Time, "IDLE_TIMEOUT", ""),
    ("HTTP connections", Count, "MAX_CLIENTS", "node/"),
    ("concurrent requests", Count, "MAX_REQUESTS", "http/"),
    ("concurrent requests per address", Count, "MAX_PER_ADDRESS", ""),
    ("long-running requests", Count, "MAX_LONG_REQUESTS", ""),
    ("lock requests that are waiting or held", Count, "MAX_LONG_CLAIMS", ""),
    ("body of a lock request", Bytes, "MAX_CLAIM_BODY", ""),
    ("total memory for clients", Bytes, "MAX_CLIENT_BYTES", ""),
    ("time that a client can go without reading", Time, "UNREAD_WHEN_SHORT", ""),
    ("streams waiting until the peer can serve them", Count, "MAX_WAITING_STREAMS", ""),
    ("member changes kept for resuming a stream", Count, "MAX_MEMBER_CHANGES", ""),
    ("query payload", Bytes, "MAX_PAYLOAD", ""),
    ("all answers to one query", Bytes, "MAX_ANSWERS_BYTES", ""),
    ("longest query timeout", Time, "MAX_QUERY_TIMEOUT", ""),
    ("queries waiting for the programs on one peer", Count, "MAX_OPEN_QUERIES", ""),
    ("concurrent commands per `answer`", Count, "MAX_ANSWERING", ""),
    ("longest tag `ttl`", Time, "MAX_TAG_TTL", ""),
    ("connections per node", Count, "MAX_CONNECTIONS", "node/"),
    ("connections from one address", Count, "MAX_CONNECTIONS_PER_ADDRESS", ""),
    ("bytes of unread member events or tag changes", Bytes, "MAX_UNTAKEN_BYTES", ""),
    ("unread member events or tag changes", Count, "MAX_UNMERGED", ""),
    ("bytes queued by `try_publish`", Bytes, "MAX_POSTED", ""),
    ("direct request, and its reply", Bytes, "MAX_PAYLOAD", ""),
    ("wait for a reply", Time, "REPLY_TIMEOUT", "by default"),
    ("longest wait for a reply", Time, "MAX_REPLY_TIMEOUT", ""),
    ("pending requests to one member", Count, "MAX_PENDING", "one member"),
    ("received requests that the program has not read", Count, "MAX_REQUESTS", "incoming requests"),
    ("response size in `Client`", Bytes, "MAX_ANSWER", ""),
    ("lines queued for the log file", Bytes, "MAX_QUEUED", "shared_log/"),
    ("free space that the log leaves", Bytes, "MAX_LEFT_TO_DATA", ""),
    ("keys in a key file", Count, "MAX_KEYS", "one file"),
    ("any interval or timeout", Time, "MAX_WAIT", "interval or timeout"),
    ("console command read from a pipe", Bytes, "MAX_LINE", "console/"),
];

/// A constant in `src`.
pub struct Constant {
    pub path: String,
    pub name: String,
    pub expression: String,
    comment: String,
}

/// The constants of a file, outside of its tests.
pub fn constants_of(path: &str, text: &str) -> Vec<Constant> {
    let (mut found, mut comment) = (Vec::new(), Vec::new());
    let text = text.split("#[cfg(test)]\nmod tests {").next().unwrap();
    let mut lines = text.lines().map(str::trim);
    while let Some(line) = lines.next() {
        if let Some(words) = line.strip_prefix("///") {
            comment.push(words.trim());
            continue;
        }
        if let Some((visibility, constant)) = line.split_once("const ")
            && (["", "pub "].contains(&visibility) || visibility.ends_with(") "))
            && let Some((name, rest)) = constant.split_once(": ")
            && !name.contains(char::is_lowercase)
        {
            let mut rest = rest.to_owned();
            while !rest.ends_with(';') {
                rest = format!("{rest} {}", lines.next().unwrap());
            }
            let expression = rest.split_once('=').map_or("", |(_, value)| value);
            found.push(Constant {
                path: path.to_owned(),
                name: name.to_owned(),
                expression: expression.trim_end_matches(';').to_owned(),
                comment: comment.join(" "),
            });
        }
        if !line.starts_with("#[") {
            comment.clear();
        }
    }
    found
}

pub fn constants() -> Vec<Constant> {
    let (mut found, src) = (Vec::new(), root().join("src"));
    files(&src, ".rs", &mut found);
    found.retain(|file| !is_test(file));
    let of_file = |file: &std::path::PathBuf| {
        let path = with_slashes(file.strip_prefix(&src).unwrap());
        constants_of(&path, &fs::read_to_string(file).unwrap())
    };
    found.iter().flat_map(of_file).collect()
}

/// The only constant with this name that `selects` accepts.
fn only<'a>(all: &'a [Constant], name: &str, selects: impl Fn(&Constant) -> bool) -> &'a Constant {
    let mut named: Vec<_> = all.iter().filter(|constant| constant.name == name).collect();
    if named.len() > 1 {
        named.retain(|constant| selects(constant));
    }
    assert_eq!(named.len(), 1, "constants with the name {name}; correct the source of its row");
    named[0]
}

/// Computes an expression in the file `path`. Durations are in microseconds. Parentheses may only
/// enclose the argument of a `Duration`.
pub fn evaluate(all: &[Constant], path: &str, expression: &str) -> u64 {
    let (expression, of) = (expression.trim(), |part| evaluate(all, path, part));
    for (unit, micros) in [("secs(", 1_000_000), ("millis(", 1_000), ("micros(", 1)] {
        if let Some(count) = expression.strip_prefix(&format!("Duration::from_{unit}")) {
            return micros * of(count.trim_end_matches(')'));
        }
    }
    if let Some((left, right)) = expression.rsplit_once("<<") {
        of(left) << of(right)
    } else if let Some((left, right)) = expression.rsplit_once('+') {
        of(left) + of(right)
    } else if let Some((left, right)) = expression.rsplit_once('*') {
        of(left) * of(right)
    } else if let Some((left, right)) = expression.rsplit_once('/') {
        of(left) / of(right)
    } else {
        expression.replace('_', "").parse().unwrap_or_else(|_| {
            let constant = only(all, expression, |constant| constant.path == path);
            evaluate(all, &constant.path, &constant.expression)
        })
    }
}

/// The value of a source: the default of `--option`, or a constant.
fn value_of(all: &[Constant], source: &str, selector: &str) -> u64 {
    if let Some(option) = source.strip_prefix("--") {
        let command = PeerArgs::command();
        let option = command.get_arguments().find(|arg| arg.get_long() == Some(option)).unwrap();
        let default = option.get_default_values()[0].to_str().unwrap();
        return evaluate(all, "", &default.replace("GiB", " << 30").replace('s', " * 1_000_000"));
    }
    let constant =
        only(all, source, |it| it.path.contains(selector) || it.comment.contains(selector));
    evaluate(all, &constant.path, &constant.expression)
}

/// A value in the largest unit that divides it, such as `64 MiB` or `10 minutes`.
pub fn in_plain_units(value: u64, unit: Unit) -> String {
    const SECOND: u64 = 1_000_000;
    let units: &[(u64, &str)] = match unit {
        Count => &[(1, "")],
        Rate => return in_plain_units(SECOND / value, Count),
        Bytes => &[(1 << 30, " GiB"), (1 << 20, " MiB"), (1 << 10, " KiB"), (1, " bytes")],
        Time => &[
            (86_400 * SECOND, " days"),
            (3_600 * SECOND, " hours"),
            (60 * SECOND, " minutes"),
            (SECOND, " seconds"),
            (1_000, " ms"),
        ],
    };
    let (size, name) = units.iter().find(|(size, _)| value.is_multiple_of(*size)).unwrap();
    let thousands = |count| match count {
        ..1_000 => format!("{count}"),
        _ => format!("{},{:03}", count / 1_000, count % 1_000),
    };
    match value / size {
        1 => format!("1{}", name.trim_end_matches('s')),
        count @ ..1_000 => format!("{count}{name}"),
        count => format!("{},{:03}{name}", thousands(count / 1_000), count % 1_000),
    }
}

#[test]
fn limits_page_has_the_values_of_the_code() {
    let page = fs::read_to_string(root().join("docs/reference/limits.md")).unwrap();
    let (subjects, _) = page.split_once("\n## Counters").unwrap();
    let cells = subjects.lines().filter_map(|line| line.strip_prefix("| ")?.split_once(" | "));
    let rows: Vec<_> = cells.filter(|(limit, _)| !["limit", "---"].contains(limit)).collect();
    let all = constants();
    for ((limit, rest), (start, unit, source, selector)) in rows.iter().zip(SOURCES) {
        assert!(limit.starts_with(start), "the row {limit:?} has no entry in SOURCES");
        let real = in_plain_units(value_of(&all, source, selector), *unit);
        assert_eq!(rest.split(" | ").next().unwrap(), real, "{limit}: {source}");
    }
    assert_eq!(rows.len(), SOURCES.len());
}

#[test]
fn the_page_of_limits_matches_the_code() {
    let mut limits = constants();
    limits.retain(|constant| constant.name.starts_with("MAX_"));
    assert!(limits.len() > 100, "limits were found: {}", limits.len());
    for Constant { path, name, comment, .. } in limits {
        assert!(comment.len() > 20, "{path}: {name} has no reason");
    }
    let mut table = String::from("| `limit` | what happened |\n| --- | --- |\n");
    for limit in rumormill::internals::proto::base::limits::Limit::ALL {
        table += &format!("| `{}` | {} |\n", limit.label(), limit.words());
    }
    check("docs/reference/limits.md", &table);
}

/// An option as it is typed, its default value, and its help text. `None` for a positional argument.
fn option(arg: &Arg) -> Option<(String, String)> {
    let name = arg.get_long()?;
    let is_flag = !arg.get_default_values().is_empty() && arg.is_hide_default_value_set();
    let value = match arg.get_value_names() {
        Some([value, ..]) if value != "BOOL" => format!(" {value}"),
        _ => String::new(),
    };
    let defaults: Vec<_> = arg.get_default_values().iter().map(|v| v.to_string_lossy()).collect();
    let default = if is_flag || defaults.is_empty() {
        String::new()
    } else {
        format!("`{}`", defaults.join(","))
    };
    let help = arg.get_help().map(ToString::to_string).unwrap_or_default().replace('|', "\\|");
    Some((format!("| `--{name}{value}` |"), format!("| {default} | {help} |")))
}

#[test]
fn the_page_of_options_matches_the_code() {
    let options =
        |command: Command| -> Vec<_> { command.get_arguments().filter_map(option).collect() };
    let (seed, peer) = (options(SeedArgs::command()), options(PeerArgs::command()));
    let mut tables = String::from("| option | program | default | |\n| --- | --- | --- | --- |\n");
    for (name, rest) in &seed {
        let program = if peer.contains(&(name.clone(), rest.clone())) { "both" } else { "seed" };
        tables += &format!("{name} {program} {rest}\n");
    }
    for (name, rest) in peer.iter().filter(|option| !seed.contains(option)) {
        tables += &format!("{name} peer {rest}\n");
    }
    assert!(tables.lines().count() > 35, "options were found: {tables}");
    check("docs/reference/options.md", &tables);
}
