//! Runs the commands for tags, queries, topics, links and keys, and formats their answers.

use std::time::Duration;

use serde_json::{Map, Value, json};

use super::answer::{Failure, Output, all, members, plain, published, table};
use super::command::word;
use crate::client::{Client, ClientError, TIMED_OUT, encoded};
use crate::config::fleet_args::{FLEET_WORDS, Filter, FleetCommand, Order, TagChange};
use crate::json::printable;
use crate::proto::base::sorted::SortedMap;
use crate::proto::machine::commands::TopicError;

const NO_TEXT: &str = "a TEXT is missing: publish --topic NAME TEXT";
/// Time beyond the timeout of a query in which the peer has to begin its answer.
const LATE_ANSWER: Duration = Duration::from_secs(2);

/// Parses a line at a prompt. None if it is another kind of command.
pub fn parse(line: &str) -> Option<Result<FleetCommand, String>> {
    let (name, rest) = word(line.trim()).ok()?;
    if name == "publish" {
        return publish_of(rest);
    }
    let selects_members = matches!(name.as_str(), "members" | "peers") && rest.starts_with("--tag");
    (selects_members || FLEET_WORDS.contains(&name.as_str())).then(|| {
        let (mut words, mut rest) = (vec![name], rest);
        while !rest.is_empty() {
            let (next, after) = word_or_tag(rest)?;
            words.push(next);
            rest = after;
        }
        FleetCommand::of_words(words)
    })
}

/// Parses the options and the text of `publish`. None if it has no option.
fn publish_of(mut text: &str) -> Option<Result<FleetCommand, String>> {
    let (mut topic, mut order) = (None, Order::default());
    loop {
        match word(text) {
            Ok((option, rest)) if option == "--topic" && topic.is_none() => {
                let (name, rest) = word(rest).unwrap_or_default();
                (topic, text) = (Some(name), rest);
            }
            Ok((option, rest)) if option == "--unordered" && !order.unordered => {
                (order.unordered, text) = (true, rest)
            }
            _ if topic.is_none() && !order.unordered => return None,
            _ if text.is_empty() => return Some(Err(NO_TEXT.to_owned())),
            _ => {
                return Some(Ok(FleetCommand::Publish {
                    topic,
                    text: vec![text.to_owned()],
                    lines: false,
                    wait: None,
                    order,
                }));
            }
        }
    }
}

/// Splits off a word. The value of a `NAME=VALUE` may be quoted by itself.
fn word_or_tag(text: &str) -> Result<(String, &str), String> {
    match text.split_once('=') {
        Some((name, rest))
            if rest.starts_with('"') && !name.contains(|c: char| c == '"' || c.is_whitespace()) =>
        {
            word(rest).map(|(value, rest)| (format!("{name}={value}"), rest))
        }
        _ => word(text),
    }
}

/// The query parameters that select members, each with a leading `&`.
pub fn parameters_of(filter: &Filter) -> String {
    let parameter =
        |(name, value): &(String, String)| format!("&tag={}", encoded(&format!("{name}={value}")));
    filter.tags.iter().map(parameter).collect()
}

/// Runs a command, and passes its answer to `show`.
///
/// # Errors
///
/// If the command fails, or a member gives no answer to a query.
pub async fn execute(
    client: &mut Client,
    command: &FleetCommand,
    show: &mut (dyn FnMut(Output) -> bool + Send),
) -> Result<(), Failure> {
    if let FleetCommand::Publish { topic, text, .. } = command {
        if text.concat().trim().is_empty() {
            return Err(Failure::mistake(NO_TEXT));
        }
        check_topic(topic.as_deref())?;
    }
    let answer = request(client, command).await.map_err(|error| failure_of(&error))?;
    let (output, failure) = match command {
        FleetCommand::Query { .. } => (answers(&answer), unanswered(&answer)),
        FleetCommand::Tag { .. } => (tags(&answer["tags"]), None),
        FleetCommand::Publish { .. } => (published(answer), None),
        FleetCommand::Members { .. } => (members(answer), None),
        FleetCommand::Fingerprints => (fingerprints(&answer["keys"]), None),
        FleetCommand::Links => (links(&answer["links"]), None),
    };
    show(output);
    failure.map_or(Ok(()), |text| Err(Failure { text, is_mistake: false }))
}

/// Refuses an empty topic, such as an unset variable of a script. The peer would publish without a topic.
pub fn check_topic(topic: Option<&str>) -> Result<(), Failure> {
    match topic {
        Some("") => Err(Failure::mistake(TopicError::Length.to_string())),
        _ => Ok(()),
    }
}

/// The failure of a request that seeds and earlier releases do not know.
pub fn failure_of(error: &ClientError) -> Failure {
    let is_unknown = |reason: &str| {
        ["no such path", "this path does not take", "unknown query parameter", "unknown field"]
            .iter()
            .any(|start| reason.starts_with(start))
            || reason.ends_with("ask a peer")
    };
    match error {
        ClientError::Refused { reason, .. } if is_unknown(reason) => {
            let text = "that node does not know this command: it is a seed, or of an earlier release; attach to a peer, or upgrade it";
            Failure { text: text.to_owned(), is_mistake: false }
        }
        _ => error.into(),
    }
}

async fn request(client: &mut Client, command: &FleetCommand) -> Result<Value, ClientError> {
    let (method, path, body) = match command {
        FleetCommand::Query { query, text, filter, timeout, order } => {
            let (query, millis) = (encoded(query), timeout.as_millis());
            let path = in_order(
                &format!("/queries/{query}?timeout={millis}ms{}", parameters_of(filter)),
                *order,
            );
            let body = json!({ "payload": text.join(" ") });
            let answer = client.waiting_for(*timeout + LATE_ANSWER).ask("POST", &path, &body).await;
            let silent = "the peer has not answered in time; is it stopped or overloaded?";
            return answer.map_err(|error| match error {
                ClientError::Unanswered { reason, .. } if reason == TIMED_OUT => {
                    ClientError::Nonsense(silent.to_owned())
                }
                error => error,
            });
        }
        FleetCommand::Tag { change: None } => ("GET", "/tags".to_owned(), Value::Null),
        FleetCommand::Tag { change: Some(TagChange::Set { tags, ttl, order }) } => {
            let patch = tags.iter().map(|(name, value)| (name.clone(), json!(value)));
            let ttl = ttl.map(|ttl| format!("?ttl={}ms", ttl.as_millis())).unwrap_or_default();
            ("PATCH", in_order(&format!("/tags{ttl}"), *order), patch.collect::<Map<_, _>>().into())
        }
        FleetCommand::Tag { change: Some(TagChange::Unset { names, order }) } => {
            let patch = names.iter().map(|name| (name.clone(), Value::Null));
            ("PATCH", in_order("/tags", *order), patch.collect::<Map<_, _>>().into())
        }
        FleetCommand::Publish { topic, text, order, .. } => (
            "POST",
            in_order("/gossip", *order),
            json!({ "topic": topic, "payload": text.join(" ").trim() }),
        ),
        FleetCommand::Members { filter } => {
            ("GET", format!("/members?former=false{}", parameters_of(filter)), Value::Null)
        }
        FleetCommand::Links => ("GET", "/links".to_owned(), Value::Null),
        FleetCommand::Fingerprints => ("GET", "/fingerprints".to_owned(), Value::Null),
    };
    client.ask(method, &path, &body).await
}

/// Adds the parameter for `--unordered` to a path.
pub fn in_order(path: &str, order: Order) -> String {
    match (order.unordered, path.contains('?')) {
        (false, _) => path.to_owned(),
        (true, false) => format!("{path}?unordered=true"),
        (true, true) => format!("{path}&unordered=true"),
    }
}

fn tags(tags: &Value) -> Output {
    let pairs = tags.as_object().into_iter().flatten();
    let lines = pairs.map(|(name, value)| format!("{}={}", printable(name), plain(value)));
    Output::text(tags.clone(), lines.collect::<Vec<_>>().join("\n"))
}

fn links(links: &Value) -> Output {
    let fields =
        ["address", "mode", "round_trip_us", "waiting_messages", "waiting_writes", "waiting_bytes"];
    Output::text(links.clone(), table(all(links), &fields))
}

fn fingerprints(keys: &Value) -> Output {
    let text = match all(keys) {
        [] => "no key: links are not encrypted".to_owned(),
        keys => table(keys, &["fingerprint", "outgoing"]),
    };
    Output::text(keys.clone(), text)
}

/// The address of the member in a result, and its tag `name`.
fn member_of(result: &Value) -> String {
    format!("{} {}", plain(&result["member"]), plain(&result["name"])).trim_end().to_owned()
}

/// Formats each line of each answer behind its member.
fn answers(results: &Value) -> Output {
    let lines = all(&results["answers"]).iter().flat_map(|result| {
        let (member, text) = (member_of(result), result["answer"].as_str().unwrap_or_default());
        let lines = text.strip_suffix('\n').unwrap_or(text).split('\n');
        lines.map(move |line| format!("{member}: {}", printable(line)))
    });
    Output::text(results.clone(), lines.collect::<Vec<_>>().join("\n"))
}

/// Names the members without an answer, by reason. None if all have answered.
fn unanswered(results: &Value) -> Option<String> {
    let (answers, unanswered) = (all(&results["answers"]), all(&results["unanswered"]));
    if unanswered.is_empty() {
        return answers
            .is_empty()
            .then(|| "no member has these tags; members lists them".to_owned());
    }
    let mut by_reason: SortedMap<String, Vec<String>> = SortedMap::new();
    for result in unanswered {
        by_reason.entry(plain(&result["reason"])).or_default().push(member_of(result));
    }
    let groups =
        by_reason.iter().map(|(reason, members)| format!("{} ({reason})", members.join(", ")));
    Some(format!("no answer from {}", groups.collect::<Vec<_>>().join("; ")))
}

/// The answers of all commands, with these rows in place of their lists.
#[cfg(test)]
pub(super) fn all_outputs(rows: &Value) -> [Output; 3] {
    [tags(&rows[0]["tags"]), fingerprints(rows), answers(&json!({ "answers": rows }))]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_keeps_the_text_after_a_topic_and_leaves_other_commands_alone() {
        let (topic, text) = (Some("a b".to_owned()), vec![r#"{"x":  "y"}"#.to_owned()]);
        let line = r#"publish --unordered --topic "a b" {"x":  "y"}"#;
        let order = Order { unordered: true };
        assert_eq!(
            parse(line),
            Some(Ok(FleetCommand::Publish { topic, text, lines: false, wait: None, order }))
        );
        assert_eq!((parse("publish --topical"), parse("members"), parse("")), (None, None, None));
        assert_eq!(parse(r#"tag set a="b c" d=e"#), parse(r#"tag set "a=b c" d=e"#));
        let error = parse("tag set role").unwrap().unwrap_err();
        assert!(error.contains("NAME=VALUE") && !error.contains('\n'), "{error}");
    }

    #[tokio::test(start_paused = true)]
    async fn a_query_fails_if_its_answer_is_late_but_not_if_it_is_slow() {
        use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};
        use tokio::time::sleep;

        let ask = async |pause_before_head: Duration| {
            let mut client = Client::within(move || {
                let (near, mut far) = duplex(1_024);
                crate::task::spawn(async move {
                    assert!(far.read(&mut [0; 1_024]).await? > 0);
                    sleep(pause_before_head).await;
                    far.write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 4\r\n\r\n").await?;
                    for byte in b"true" {
                        sleep(LATE_ANSWER).await;
                        far.write_u8(*byte).await?;
                    }
                    std::io::Result::Ok(())
                });
                near
            });
            request(&mut client, &parse("query q --timeout 1s").unwrap().unwrap()).await
        };
        assert_eq!(ask(Duration::ZERO).await.unwrap(), true);
        let late = ask(2 * LATE_ANSWER).await.unwrap_err().to_string();
        assert!(late.starts_with("the peer has not answered in time"), "{late}");
    }

    #[test]
    fn answers_stay_text_and_missing_members_are_named() {
        let results = json!({
            "answers": [{ "member": "10.0.0.1:1", "name": "web1", "answer": "a\n\u{1b}[2Jb\n" }],
            "unanswered": [{ "member": "10.0.0.2:1", "reason": "late" }, { "member": "10.0.0.3:1", "reason": "late" }],
        });
        let shown = answers(&results).shown(crate::console::answer::Style::People).unwrap();
        assert!(
            shown.starts_with("10.0.0.1:1 web1: a\n10.0.0.1:1 web1: ") && !shown.contains('\u{1b}')
        );
        assert_eq!(unanswered(&results).unwrap(), "no answer from 10.0.0.2:1, 10.0.0.3:1 (late)");
    }
}
