//! No test in real time has an upper bound on wall time other than `TIMEOUT` (docs/testing.md).
//!
//! The check reads text, so it finds only the usual forms.

use std::fs;

use crate::sources::{files, root};

/// The words that mark an expression as a measured time.
const MEASURES: [&str; 5] = ["elapsed", "took", "between", "duration_since", "latency"];

fn is_measured(expression: &str) -> bool {
    let mut words = expression.split(|c: char| !c.is_alphanumeric() && c != '_');
    words.any(|word| MEASURES.contains(&word))
}

/// Whether a comparison holds only while a measured time is short.
fn is_upper_bound(comparison: &str) -> bool {
    let split = |operator| comparison.split_once(operator);
    let swapped = |operator| split(operator).map(|(left, right)| (right, left));
    let sides = [split(" < "), split(" <= "), swapped(" > "), swapped(" >= ")];
    let mut sides = sides.into_iter().chain([swapped(").contains(&")]).flatten();
    sides.any(|(less, more)| is_measured(less) && !more.starts_with("TIMEOUT"))
}

/// The statements of a source that bound wall time, each with its line.
fn upper_bounds(source: &str) -> Vec<(usize, String)> {
    let statements = |start| {
        source.match_indices(start).map(|(at, _)| {
            let text = source[at..].split(";\n").next().unwrap();
            (source[..=at].lines().count(), text.split_whitespace().collect::<Vec<_>>().join(" "))
        })
    };
    let assertions = statements("assert!(").filter(|(_, text)| {
        let condition = text.split(", \"").next().unwrap();
        condition.split(" && ").any(is_upper_bound)
    });
    let reads = statements("set_read_timeout(Some(").filter(|(_, text)| text.contains("Duration"));
    assertions.chain(reads).collect()
}

#[test]
fn no_test_has_an_upper_bound_on_wall_time() {
    let mut sources = Vec::new();
    for folder in ["tests/e2e", "tests/api", "tests/support"] {
        files(&root().join(folder), ".rs", &mut sources);
    }
    // This file has examples.
    sources.retain(|file| !file.ends_with(file!()));
    let mut found = String::new();
    for file in sources {
        for (line, text) in upper_bounds(&fs::read_to_string(&file).unwrap()) {
            found += &format!("{}:{line}: {text}\n", file.display());
        }
    }
    assert!(found.is_empty(), "check order or an event; see Waiting in docs/testing.md:\n{found}");
}

#[test]
fn the_check_finds_upper_bounds_and_allows_lower_ones() {
    for (statement, count) in [
        (r#"assert!(took < Duration::from_secs(1), "{took:?}")"#, 1),
        ("assert!(\n    start.elapsed() >= least\n        && start.elapsed() <= most\n)", 1),
        ("assert!(limit > between(killed, removed))", 1),
        ("assert!((least..most).contains(&asked.elapsed()))", 1),
        ("stream.set_read_timeout(Some(Duration::from_secs(5))).unwrap()", 1),
        ("stream.set_read_timeout(Some(TIMEOUT)).unwrap()", 0),
        ("assert!(start.elapsed() < TIMEOUT)", 0),
        (r#"assert!(took > least && count < 3, "it took < 1 s")"#, 0),
    ] {
        assert_eq!(upper_bounds(&format!("{statement};\n")).len(), count, "{statement}");
    }
}
