//! The reference pages that follow from the code: docs/reference/limits.md and
//! docs/reference/options.md.
//!
//! `RUMORMILL_WRITE_REFERENCE=1 cargo test --test api reference` writes them.

use std::fs;

use crate::sources::{files, is_test, root};
use clap::{Arg, Command, CommandFactory};
use rumormill::config::{PeerArgs, SeedArgs};

/// Compares the tables of a page with those that the code gives, or writes them.
fn check(page: &str, tables: &str) {
    const MARK: &str = "\n<!-- The code writes the tables below. -->\n\n";
    let path = root().join(page);
    let text = fs::read_to_string(&path).unwrap();
    let (intro, shown) = text.split_once(MARK).expect("the page has the mark");
    if std::env::var_os("RUMORMILL_WRITE_REFERENCE").is_some() {
        return fs::write(&path, format!("{intro}{MARK}{tables}")).unwrap();
    }
    for (shown, real) in shown.lines().zip(tables.lines()) {
        assert_eq!(shown, real, "RUMORMILL_WRITE_REFERENCE=1 writes {page}");
    }
    assert_eq!(shown.lines().count(), tables.lines().count(), "{page}");
}

/// Limits whose names do not begin with `MAX_`: times and queues.
const MORE_LIMITS: [&str; 18] = [
    "BATCH",
    "BATCHES",
    "BODY_PATIENCE",
    "CALL",
    "HEADER_PATIENCE",
    "HELLO_PATIENCE",
    "HIGH_WATER",
    "IDLE",
    "IDLE_PATIENCE",
    "INBOX",
    "IN_ALL",
    "LINES_A_SECOND",
    "LINGER",
    "OWN_PUSH_BUDGET",
    "RESERVED",
    "MIN_PACE",
    "SLOW",
    "WAITING",
];

/// The limits in a file: name, value as written, and comment.
fn limits_of(text: &str) -> Vec<(String, String, String)> {
    let (mut found, mut said) = (Vec::new(), Vec::new());
    let text = text.split("#[cfg(test)]\nmod tests").next().unwrap();
    let mut lines = text.lines().map(str::trim);
    while let Some(line) = lines.next() {
        if let Some(words) = line.strip_prefix("///") {
            said.push(words.trim().replace("[`", "`").replace("`]", "`"));
            continue;
        }
        let constant = line
            .trim_start_matches("pub")
            .trim_start_matches("(super)")
            .trim_start_matches("(crate)")
            .trim_start();
        if let Some((name, rest)) = constant.strip_prefix("const ").and_then(|c| c.split_once(": "))
            && (name.starts_with("MAX_") || MORE_LIMITS.contains(&name))
        {
            let mut rest = rest.to_owned();
            while !rest.ends_with(';') {
                rest.push(' ');
                rest.push_str(lines.next().unwrap());
            }
            let value = rest.split_once(" = ").unwrap().1.trim_end_matches(';').to_owned();
            found.push((name.to_owned(), value, said.join(" ")));
        }
        if !line.starts_with("#[") {
            said.clear();
        }
    }
    found
}

/// The tables of docs/reference/limits.md according to the code.
fn tables_of_limits() -> String {
    let mut found = Vec::new();
    files(&root().join("src"), ".rs", &mut found);
    found.retain(|file| !is_test(file));
    let mut tables =
        String::from("| where | limit | value | what it bounds |\n| --- | --- | --- | --- |\n");
    for file in &found {
        let path = file.strip_prefix(root().join("src")).unwrap().display();
        for (name, value, said) in limits_of(&fs::read_to_string(file).unwrap()) {
            assert!(said.len() > 20, "{path}: {name} has no reason");
            tables += &format!("| `{path}` | `{name}` | {value} | {said} |\n");
        }
    }
    tables += "\n| `limit` | what happened |\n| --- | --- |\n";
    for limit in rumormill::proto::limits::Limit::ALL {
        tables += &format!("| `{}` | {} |\n", limit.label(), limit.words());
    }
    tables
}

#[test]
fn all_limits_are_in_one_place_with_their_reasons() {
    let tables = tables_of_limits();
    assert!(tables.lines().count() > 100, "limits were found: {tables}");
    check("docs/reference/limits.md", &tables);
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
fn all_options_are_in_one_place() {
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
