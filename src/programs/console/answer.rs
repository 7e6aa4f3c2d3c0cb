//! Formats the answers of commands for people and for programs.
//!
//! For programs an answer is JSON on one line. Control characters in an answer are escaped, so that
//! no text of another user can control the terminal.

use std::io::{self, Write};

use serde_json::{Map, Value, json};

use crate::client::{Client, Written};
use crate::http::json::{MEMBER_FIELDS, printable};
use crate::programs::config::words::as_word;

/// Characters of the longest cell to which others are aligned. A longer one shifts only its own
/// row.
const MAX_COLUMN: usize = 200;

/// Formats the answer to a write or a delete, with a warning if it lacks the default second copy.
pub(super) fn confirmed(client: &Client, result: &str, written: &Written) -> Output {
    let output = Output::words(result, json!({ "result": result }));
    if written.has_one_copy { output.with_one_copy(client) } else { output }
}

/// Formats the answer to a delete by prefix, with a warning if it lacks the default second copy.
pub(super) fn deleted(client: &Client, answer: &Value) -> Output {
    let count = &answer["deleted"];
    let output = Output::words(format!("deleted keys={count}"), json!({ "deleted": count }));
    if answer["copies"] == 1 { output.with_one_copy(client) } else { output }
}

/// Formats the answer to an import: the changes of a dry run, and the counts.
pub(crate) fn imported(answer: Value, is_dry_run: bool) -> Output {
    let mut text = String::new();
    for change in all(&answer["changes"]) {
        text += &format!("{} {}\n", plain(&change["change"]), word(&change["key"]));
    }

    text += if is_dry_run { "dry run" } else { "imported" };
    for name in ["written", "unchanged", "deleted", "skipped", "expired"] {
        if let Some(count) = answer.get(name) {
            text += &format!(" {name}={count}");
        }
    }
    Output::data(answer, text)
}

/// Formats the values of a list as one JSON object, by key.
pub(super) fn tree(mut list: Value) -> Output {
    let values = list["values"].take();
    let text = json_line(&values);
    let conflicts = list["siblings"].as_object().into_iter().flat_map(Map::keys);
    let warnings = Vec::from_iter(about_conflicts(conflicts.map(String::as_str)));
    Output { warnings, ..Output::data(values, text) }
}

/// The warning for these keys, which have siblings. None without a key.
pub(crate) fn about_conflicts<'a>(mut keys: impl Iterator<Item = &'a str>) -> Option<String> {
    let first = as_word(keys.next()?);
    let subject = match keys.count() {
        0 => format!("the key {first} has"),
        others => format!("the key {first} and {others} more have"),
    };
    Some(format!(
        "conflict: {subject} concurrent values; the one written last counts, get KEY --versions shows all, and put replaces all"
    ))
}

/// The warning for a write with one copy. None if the user has asked for no more.
pub(crate) fn about_one_copy(client: &Client) -> Option<String> {
    let warning = "no other peer has it yet, or none on another machine, so it has one copy; --copies 2 fails without a second one";
    (!client.has_chosen_copies()).then(|| warning.to_owned())
}

/// The warning for a key with this list of values, if they are several.
pub(crate) fn about_siblings(values: &Value) -> Option<String> {
    let count = all(values).len();
    (count > 1).then(|| format!("the key has {count} siblings: values that were written concurrently; this one counts, get --versions shows all, and put replaces all"))
}

/// The warning for a text in which bytes that were not UTF-8 have been replaced.
pub(super) fn about_lost_bytes(what: &str, text: &str) -> Option<String> {
    let count = text.matches(char::REPLACEMENT_CHARACTER).count();
    (count > 0).then(|| format!("{what} has lost bytes that were not UTF-8, and has U+FFFD in their {count} places; convert the data at its source, as with iconv or base64"))
}

pub(crate) fn published(answer: Value) -> Output {
    Output::words(format!("published id={}", plain(&answer["id"])), answer)
}

pub(super) fn ready(state: Value) -> Output {
    Output::words(plain(&state["reason"]), state)
}

pub(super) fn claims(mut answer: Value) -> Output {
    let claims = answer["claims"].take();
    let mut fields = vec!["name", "holder", "token"];
    fields.extend(optional_column(&claims, "waiting"));
    fields.extend(optional_column(&claims, "waiters"));
    let text = table(all(&claims), &fields);
    Output::data(claims, text)
}

pub(super) fn seeds(list: Value) -> Output {
    let rows = table(all(&list["seeds"]), &["address", "reachable", "number", "identity"]);
    let text = format!("seed list {}\n{rows}", list["number"]);
    Output::data(list, text)
}

pub(super) fn messages(mut held: Value) -> Output {
    let messages = held["messages"].take();
    let mut fields = vec!["received", "origin", "message"];
    fields.extend(optional_column(&messages, "topic"));
    fields.extend(optional_column(&messages, "incomplete"));
    fields.extend(optional_column(&messages, "reason"));
    let text = table(all(&messages), &fields);
    let warnings = Vec::from_iter(about_binary_payloads(&messages));
    Output { warnings, ..Output::data(messages, text) }
}

/// The warning for a list of messages in which some payloads are not UTF-8.
fn about_binary_payloads(messages: &Value) -> Option<String> {
    let count = all(messages).iter().filter(|message| message.get("base64").is_some()).count();
    (count > 0).then(|| format!("{count} payloads are not UTF-8, and are shown with U+FFFD; --json has their bytes in base64"))
}

/// Returns `field` as a column of a table, if any row has it.
fn optional_column(rows: &Value, field: &'static str) -> Option<&'static str> {
    all(rows).iter().any(|row| row.get(field).is_some()).then_some(field)
}

pub(super) fn keys(keys: Value) -> Output {
    let text = all(&keys).iter().map(word).collect::<Vec<_>>().join("\n");
    Output::data(keys, text)
}

/// Formats the answer of `GET /members` as a table with a row for each member.
pub(crate) fn members(mut answer: Value) -> Output {
    let mut members = answer["members"].take();
    let mut fields = MEMBER_FIELDS.to_vec();

    // A peer also lists its neighbours. That list becomes a field of each member.
    if let Some(neighbours) = answer.get("neighbours") {
        fields.insert(2, "neighbour");
        for member in members.as_array_mut().into_iter().flatten() {
            member["neighbour"] = all(neighbours).contains(&member["address"]).into();
        }
    }
    fields.extend(optional_column(&members, "tags"));

    // The tag `name` gets its own column after the address. Only the table has it, and not the data
    // for programs.
    let mut rows = members.clone();
    for row in rows.as_array_mut().into_iter().flatten() {
        if let Some(name) = row.pointer("/tags/name").cloned() {
            row["name"] = name;
        }
    }
    if let Some(column) = optional_column(&rows, "name") {
        fields.insert(1, column);
    }

    let text = table(all(&rows), &fields);
    Output::text(members, text)
}

/// The format of answers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Style {
    /// Prints messages as plain text, and data as JSON on one line.
    Lines,
    /// Like `Lines`, but each element of a list gets its own line. Members and values are shown as
    /// for `People`.
    Screen,
    /// Only JSON.
    Json,
    /// Tables and text.
    People,
}

/// The answer to a command, in the forms from which each [`Style`] chooses.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Output {
    /// The JSON for programs.
    data: Value,
    /// A short text, if that is the whole answer.
    words: Option<String>,
    /// The text for people.
    text: String,
    /// Whether a peer's own terminal also shows that text instead of the data.
    is_text_on_screen: bool,
    /// Lines for stderr.
    pub(super) warnings: Vec<String>,
}

impl Output {
    /// Creates an answer of a few words, with the same as JSON.
    pub(crate) fn words(words: impl Into<String>, data: Value) -> Self {
        let words = words.into();
        Self {
            data,
            text: words.clone(),
            words: Some(words),
            is_text_on_screen: false,
            warnings: Vec::new(),
        }
    }

    /// Creates an answer with data, and its text for people.
    pub(crate) fn data(data: Value, text: String) -> Self {
        Self { data, words: None, text, is_text_on_screen: false, warnings: Vec::new() }
    }

    /// As [`Output::data`], but a peer's own terminal shows the text too.
    pub(crate) fn text(data: Value, text: String) -> Self {
        Self { is_text_on_screen: true, ..Self::data(data, text) }
    }

    /// Marks the answer to a write that no second peer is known to have.
    fn with_one_copy(mut self, client: &Client) -> Self {
        self.data["copies"] = 1.into();
        self.warnings.extend(about_one_copy(client));
        self
    }

    /// Prints the answer to stdout, and each warning behind `label` to stderr.
    pub(crate) fn print(&self, style: Style, label: &str) -> io::Result<()> {
        let printed = self.shown(style).map_or(Ok(()), |shown| writeln!(io::stdout(), "{shown}"));
        for warning in &self.warnings {
            let _ = writeln!(io::stderr(), "{label}: {warning}");
        }
        printed
    }

    /// Formats the answer. `None` if there is nothing to print.
    pub(crate) fn shown(&self, style: Style) -> Option<String> {
        let shown = match (style, &self.words, &self.data) {
            (Style::People, ..) => self.text.clone(),
            (Style::Screen, ..) if self.is_text_on_screen => self.text.clone(),
            (Style::Lines | Style::Screen, Some(words), _) => words.clone(),
            (Style::Screen, None, Value::Array(items)) if items.len() > 1 => {
                items.iter().map(json_line).collect::<Vec<_>>().join("\n")
            }
            _ => json_line(&self.data),
        };
        (!shown.is_empty()).then_some(shown)
    }
}

/// Formats a value as JSON on one line, with its control characters escaped.
fn json_line(value: &Value) -> String {
    printable(&value.to_string())
}

/// Formats a field for people: a string without quotes, and nothing for null.
pub(crate) fn plain(value: &Value) -> String {
    match value {
        Value::Null => String::new(),
        Value::Bool(true) => "yes".to_owned(),
        Value::Bool(false) => "no".to_owned(),
        Value::String(text) => printable(text),
        Value::Array(items) => items.iter().map(plain).collect::<Vec<_>>().join(" "),
        other => printable(&other.to_string()),
    }
}

/// Formats a key or a name as a command takes it.
fn word(value: &Value) -> String {
    as_word(value.as_str().unwrap_or_default())
}

fn cell(row: &Value, field: &str) -> String {
    if matches!(field, "name" | "topic") { word(&row[field]) } else { plain(&row[field]) }
}

/// Formats rows as a table with these fields.
pub(crate) fn table(rows: &[Value], fields: &[&str]) -> String {
    let head = fields.iter().map(|field| field.to_uppercase()).collect();
    let mut lines: Vec<Vec<String>> = vec![head];
    for row in rows {
        lines.push(fields.iter().map(|field| cell(row, field)).collect());
    }
    aligned(&lines)
}

/// Formats the present fields of a record, one a line.
pub(crate) fn record(record: &Value, fields: &[&str]) -> String {
    let present = fields.iter().filter(|field| !record[**field].is_null());
    let lines: Vec<_> =
        present.map(|field| vec![(*field).to_owned(), plain(&record[*field])]).collect();
    aligned(&lines)
}

/// Aligns the cells of a table, with two spaces between its columns.
pub(super) fn aligned(lines: &[Vec<String>]) -> String {
    let columns = lines.iter().map(Vec::len).max().unwrap_or(0);
    let widths: Vec<usize> = (0..columns).map(|column| column_width(lines, column)).collect();

    let rows = lines.iter().map(|cells| {
        let padded = cells.iter().zip(&widths).map(|(cell, width)| format!("{cell:<width$}"));
        padded.collect::<Vec<_>>().join("  ").trim_end().to_owned()
    });
    rows.collect::<Vec<_>>().join("\n")
}

/// The characters of the longest cell in a column. Cells beyond `MAX_COLUMN` do not count.
fn column_width(lines: &[Vec<String>], column: usize) -> usize {
    let cells = lines.iter().filter_map(|line| line.get(column));
    let widths = cells.map(|cell| cell.chars().count());
    widths.filter(|width| *width <= MAX_COLUMN).max().unwrap_or(0)
}

/// Formats the value of a key for people and scripts. Of several concurrent values that is the
/// first, which is the same at each peer. JSON has all versions with their metadata.
pub(crate) fn values(versions: Value) -> Output {
    let text = json_line(&versions[0]["value"]);
    Output { warnings: Vec::from_iter(about_siblings(&versions)), ..Output::text(versions, text) }
}

/// Formats the versions of a key, with an empty line between them.
pub(crate) fn versions(versions: Value) -> Output {
    let texts: Vec<String> = all(&versions).iter().map(version_text).collect();
    Output::data(versions, texts.join("\n\n"))
}

/// Formats one version: its value, the record of its write, and its vector clock.
fn version_text(version: &Value) -> String {
    // If the value is a string, its quotes are shown, because they are part of the JSON.
    let value = format!("value    {}", json_line(&version["value"]));
    let write = record(version, &["lamport", "node_id", "ts", "cid"]);
    let clock = format!("vc       {}", json_line(&version["vc"]));
    [value, write, clock].join("\n")
}

/// Formats the record of a member at a seed: its fields, the seeds that have voted for it, and the
/// history of decisions about it.
pub(crate) fn member(member: Value) -> Output {
    let fields = [&MEMBER_FIELDS[..], &["identity"]].concat();
    let voters: Value = all(&member["votes"]).iter().map(|vote| vote["seed"].clone()).collect();
    let mut lines = vec![record(&member, &fields), format!("votes        {}", plain(&voters))];

    let reporters: Value =
        all(&member["reports"]).iter().map(|report| report["reporter"].clone()).collect();
    if !all(&reporters).is_empty() {
        let more = if member["more_reports"] == true { " and more" } else { "" };
        lines.push(format!("reported by  {}{more}", plain(&reporters)));
    }

    // Each decision is a paragraph, with a line for each seed's vote.
    for decision in all(&member["history"]) {
        lines.push(format!("\n{}", decision_heading(decision)));
        for vote in all(&decision["votes"]) {
            let verdict = if vote["accept"] == true { "accepts" } else { "refuses" };
            lines.push(format!("  {} {verdict}: {}", plain(&vote["seed"]), plain(&vote["reason"])));
        }
        if let Some(reason) = decision.get("reason") {
            lines.push(format!("  reason: {}", plain(reason)));
        }
    }
    Output::data(member, lines.join("\n"))
}

/// Formats the first line of a decision in a member's history.
fn decision_heading(decision: &Value) -> String {
    let time = plain(&decision["time"]);
    let change = plain(&decision["change"]);
    let outcome = if decision["committed"] == true { "committed" } else { "rejected" };
    let proposer = plain(&decision["proposer"]);
    let mut heading = format!("{time}  {change} {outcome}, proposed by {proposer}");

    let reporters = plain(&decision["reporters"]);
    if !reporters.is_empty() {
        heading += &format!(", reported by {reporters}");
    }
    heading
}

/// Formats the overlay, with the neighbours of each member.
pub(crate) fn topology(topology: Value) -> Output {
    let links = all(&topology["links"]);
    let mut rows = Vec::new();
    for node in all(&topology["nodes"]) {
        let address = &node["address"];
        let neighbours: Value = links.iter().filter_map(|link| other_end(link, address)).collect();
        rows.push(json!({
            "address": address,
            "status": node["status"],
            "degree": node["degree"],
            "neighbours": neighbours,
        }));
    }

    let text = table(&rows, &["address", "status", "degree", "neighbours"]);
    Output::data(topology, text)
}

/// The other end of a link, which is a pair of addresses. None if `address` is at neither end.
fn other_end(link: &Value, address: &Value) -> Option<Value> {
    if link[0] == *address {
        Some(link[1].clone())
    } else if link[1] == *address {
        Some(link[0].clone())
    } else {
        None
    }
}

/// Formats a line of the log from a stream of events.
pub(crate) fn event(event: Value) -> Output {
    // The stream's report of a gap has no field `event`, which each line of the log has.
    if let Some(missed) = event.get("missed")
        && event.get("event").is_none()
    {
        let count = missed.as_u64().map_or("some".to_owned(), |count| count.to_string());
        return Output::data(event, format!("({count} lines were missed)"));
    }

    // These fields come first, without their names. The others follow as `NAME=VALUE`.
    let head = ["time", "level", "who", "address", "event"];
    let mut line = head.map(|field| plain(&event[field])).join(" ");
    for (name, value) in event.as_object().into_iter().flatten() {
        if head.contains(&name.as_str()) {
            continue;
        }
        let text = plain(value);
        let needs_quotes = text.is_empty() || text.contains(char::is_whitespace);
        line += &if needs_quotes { format!(" {name}={text:?}") } else { format!(" {name}={text}") };
    }
    Output::data(event, line)
}

/// Formats the change of a key from a stream of events, or that stream's report of a gap.
pub(crate) fn change(change: Value) -> Output {
    if let Some(missed) = change.get("missed") {
        let text = match missed.as_u64() {
            Some(missed) => format!("({missed} changes were missed)"),
            None => "(nobody knows which changes were missed)".to_owned(),
        };
        return Output::data(change, text);
    }

    let key = word(&change["key"]);
    let text = match (&change["value"], all(&change["siblings"])) {
        (Value::Null, _) => format!("{key} deleted"),
        (value, []) => format!("{key} {}", json_line(value)),
        (_, siblings) => {
            format!("{key} {}", siblings.iter().map(json_line).collect::<Vec<_>>().join(" | "))
        }
    };
    Output::data(change, text)
}

/// Returns the elements of a list, or none if it is not a list.
pub(crate) fn all(list: &Value) -> &[Value] {
    list.as_array().map_or(&[], Vec::as_slice)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_list_is_one_line_for_programs_and_several_for_people() {
        let list = Output::data(json!(["a\u{1b}", 2]), "a\n2".to_owned());
        assert_eq!(list.shown(Style::Lines).unwrap(), "[\"a\\u001b\",2]");
        assert_eq!(list.shown(Style::Json), list.shown(Style::Lines));
        assert_eq!(list.shown(Style::Screen).unwrap(), "\"a\\u001b\"\n2");
        assert_eq!(list.shown(Style::People).unwrap(), "a\n2");
        let said = Output::words("created", json!({"result": "created"}));
        assert_eq!(said.shown(Style::Lines).unwrap(), "created");
        assert_eq!(said.shown(Style::Json).unwrap(), r#"{"result":"created"}"#);
    }

    #[test]
    fn members_are_a_table_at_a_terminal_and_json_through_a_pipe() {
        let member = |address| json!({"address": address, "status": "alive", "incarnation": 7});
        let answer =
            members(json!({"members": [member("a:1"), member("b:2")], "neighbours": ["b:2"]}));
        let expected = "\
ADDRESS  STATUS  NEIGHBOUR  INCARNATION  JOINED  GONE
a:1      alive   no         7
b:2      alive   yes        7";
        assert_eq!(answer.shown(Style::Screen).unwrap(), expected);
        assert_eq!(answer.shown(Style::People).unwrap(), expected);
        let piped: Value = serde_json::from_str(&answer.shown(Style::Lines).unwrap()).unwrap();
        assert_eq!(piped[1]["neighbour"], true);
    }

    /// Short and very long texts, with characters that terminals and formats treat specially.
    fn odd_text() -> impl Strategy<Value = String> {
        let part = "[\\PC\u{0}-\u{1f}\u{7f}-\u{9f}\u{202e}\u{301}{}%\"\\\\ ]{0,8}";
        let length = prop_oneof![8 => 0..17_usize, 1 => Just(70_000)];
        (part, length).prop_map(|(part, length)| part.chars().cycle().take(length).collect())
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(12))]
        #[test]
        #[ignore = "deep suite"]
        fn every_answer_shows_any_text_without_control_characters(odd in odd_text(), field in 0..4_usize) {
            let groups = [
                &["message", "key", "name", "node_id", "reason"][..],
                &["value", "topic", "event", "identity", "answer"],
                &["address", "origin", "holder", "seed", "member"],
                &["status", "proposer", "siblings", "fingerprint", "id"],
            ];
            let row = |text: &str| {
                let mut row: Value = groups[field].iter().map(|name| (*name, text)).collect();
                row["tags"] = json!({ "name": text, text: text });
                row
            };
            let rows = json!([row(&odd), row("short")]);
            let mut whole = row(&odd);
            for list in ["messages", "members", "seeds", "nodes", "history", "votes", "claims"] {
                whole[list] = rows.clone();
            }
            let of_whole = [messages, members, member, seeds, topology, ready, published, claims, event, change];
            let outputs = of_whole.map(|show| show(whole.clone())).into_iter();
            let outputs = outputs.chain([values, versions].map(|show| show(rows.clone())));
            for output in outputs.chain([keys(json!([odd]))]).chain(super::super::fleet::all_outputs(&rows)) {
                for style in [Style::People, Style::Json] {
                    let shown = output.shown(style).unwrap_or_default();
                    prop_assert!(!shown.contains(|c: char| c.is_control() && c != '\n'));
                }
            }
        }
    }

    #[test]
    fn output_for_people_has_columns() {
        let rows = [
            json!({"address": "127.0.0.1:1", "status": "alive", "neighbour": true, "gone": null}),
            json!({"address": "[::1]:60000", "status": "\u{1b}[31m", "neighbour": false, "gone": 7}),
        ];
        let shown = table(&rows, &["address", "status", "neighbour", "gone"]);
        let expected = "\
ADDRESS      STATUS      NEIGHBOUR  GONE
127.0.0.1:1  alive       yes
[::1]:60000  \\u001b[31m  no         7";
        assert_eq!(shown, expected);
    }

    #[test]
    fn changes_and_log_lines_have_a_short_text_form() {
        for (of, expected) in [
            (json!({"key": "k", "value": "v"}), "k \"v\""),
            (json!({"key": "k", "value": 2, "siblings": [2, "v"]}), "k 2 | \"v\""),
            (json!({"key": "k", "value": null}), "k deleted"),
            (json!({"missed": 7}), "(7 changes were missed)"),
            (json!({"missed": null}), "(nobody knows which changes were missed)"),
        ] {
            assert_eq!(change(of).text, expected);
        }
        let line = json!({
            "time": "t", "level": "INFO", "who": "peer", "address": "a:1", "event": "gossip sent",
            "message": "two words", "id": "7",
        });
        assert_eq!(event(json!({"missed": null})).text, "(some lines were missed)");
        assert_eq!(event(line).text, "t INFO peer a:1 gossip sent id=7 message=\"two words\"");
    }
}
