//! Runs the fleet commands, and formats their answers. These are an operator's commands for tags,
//! queries, topics, locks, links and network keys.

use std::time::Duration;

use serde_json::{Map, Value, json};

use super::answer::{Failure, Output, all, get, members, plain, published, table};
use super::command::word;
use crate::client::{Client, ClientError, TIMED_OUT, encoded, with_query};
use crate::http::json::printable;
use crate::programs::config::fleet_args::{FLEET_WORDS, Filter, FleetCommand, Order, TagChange};
use crate::programs::config::words::as_tag;
use crate::proto::base::sorted::SortedMap;
use crate::proto::machine::commands::TopicError;

const NO_TEXT: &str = "a TEXT is missing: publish --topic NAME TEXT";
/// Time beyond the timeout of a query in which the peer has to begin its answer.
const LATE_ANSWER: Duration = Duration::from_secs(2);

/// Parses a line at a prompt. None if it is not a fleet command.
pub(crate) fn parse(line: &str) -> Option<Result<FleetCommand, String>> {
    let (name, rest) = word(line.trim()).ok()?;
    if name == "publish" {
        return parse_publish(rest);
    }

    // Without `--tag`, `members` is a basic command.
    let selects_members = matches!(name.as_str(), "members" | "peers") && rest.starts_with("--tag");
    if !selects_members && !FLEET_WORDS.contains(&name.as_str()) {
        return None;
    }
    Some(split_words(name, rest).and_then(FleetCommand::of_words))
}

/// Returns the name of a command, followed by the words of its arguments.
fn split_words(name: String, mut arguments: &str) -> Result<Vec<String>, String> {
    let mut words = vec![name];
    while !arguments.is_empty() {
        let (next, rest) = word_or_tag(arguments)?;
        words.push(next);
        arguments = rest;
    }
    Ok(words)
}

/// Parses the arguments of `publish` at the prompt: its options, and then the text. None if it has
/// no option, because `Command::parse` handles a plain `publish TEXT`.
fn parse_publish(mut text: &str) -> Option<Result<FleetCommand, String>> {
    // Each option is taken at most once. The text begins with the first other word, and stays as it
    // was typed.
    let mut topic = None;
    let mut order = Order::default();
    while let Ok((option, rest)) = word(text) {
        if option == "--topic" && topic.is_none() {
            let (name, after_name) = word(rest).unwrap_or_default();
            topic = Some(name);
            text = after_name;
        } else if option == "--unordered" && !order.unordered {
            order.unordered = true;
            text = rest;
        } else {
            break;
        }
    }

    let has_option = topic.is_some() || order.unordered;
    if !has_option {
        return None;
    }
    if text.is_empty() {
        return Some(Err(NO_TEXT.to_owned()));
    }

    // `--lines` and `--wait` exist only on the command line.
    let text = vec![text.to_owned()];
    Some(Ok(FleetCommand::Publish { topic, text, lines: false, wait: None, order }))
}

/// Splits off a word. The value of a `NAME=VALUE` may be quoted by itself, as in `a="b c"`.
fn word_or_tag(text: &str) -> Result<(String, &str), String> {
    if let Some((name, after_name)) = text.split_once('=') {
        let is_plain_name = !name.contains(|c: char| c == '"' || c.is_whitespace());
        if is_plain_name && after_name.starts_with('"') {
            let (value, rest) = word(after_name)?;
            return Ok((format!("{name}={value}"), rest));
        }
    }
    word(text)
}

/// The query parameters that select members, each with a leading `&`.
pub(crate) fn parameters_of(filter: &Filter) -> String {
    let tags = filter.tags.iter().flatten();
    tags.map(|(name, value)| format!("&tag={}", encoded(&format!("{name}={value}")))).collect()
}

/// Runs a fleet command (one for tags, queries, topics, links or network keys) at the server of
/// `client`, and passes its answer to `show`.
///
/// # Errors
///
/// If the command fails, or a member gives no answer to a query.
pub(crate) async fn execute(
    client: &mut Client,
    command: &FleetCommand,
    show: &mut (dyn FnMut(Output) -> bool + Send),
) -> Result<(), Failure> {
    check(command)?;
    let answer = request(client, command).await.map_err(|error| failure_of(&error))?;

    // A query asks many members. Their answers are shown even if it fails because some gave none.
    let mut failure = None;
    let output = match command {
        FleetCommand::Query { .. } => {
            failure = unanswered(&answer);
            answers(&answer)
        }
        FleetCommand::Tag { .. } => tags(&answer["tags"]),
        FleetCommand::Publish { .. } => published(answer),
        FleetCommand::Members { .. } => members(answer),
        FleetCommand::Claim { .. } => claimed(answer),
        FleetCommand::Release { .. } => Output::words("released", answer),
        FleetCommand::Fingerprints => fingerprints(&answer["keys"]),
        FleetCommand::Links => links(&answer["links"]),
    };
    show(output);

    match failure {
        Some(text) => Err(Failure { text, is_mistake: false }),
        None => Ok(()),
    }
}

/// Refuses the mistakes that the parser lets pass.
fn check(command: &FleetCommand) -> Result<(), Failure> {
    match command {
        FleetCommand::Publish { text, .. } if text.concat().trim().is_empty() => {
            Err(Failure::mistake(NO_TEXT))
        }
        FleetCommand::Publish { topic, .. } => check_topic(topic.as_deref()),
        FleetCommand::Claim { ttl: None, .. } => Err(Failure::mistake(
            "nothing would renew this claim; run the work with lock NAME -- COMMAND, or add --ttl DUR",
        )),
        FleetCommand::Release { token: None, force: false, .. } => Err(Failure::mistake(
            "release needs the token that claim has printed: release NAME TOKEN; --force takes the lock from any holder",
        )),
        _ => Ok(()),
    }
}

/// Refuses an empty topic, such as an unset variable of a script. The peer would publish without a
/// topic.
pub(crate) fn check_topic(topic: Option<&str>) -> Result<(), Failure> {
    match topic {
        Some("") => Err(Failure::mistake(TopicError::Length.to_string())),
        _ => Ok(()),
    }
}

/// Converts the error of a request that only a peer of 0.1.8 or later knows. If the server is none,
/// the failure explains that.
pub(crate) fn failure_of(error: &ClientError) -> Failure {
    match error {
        ClientError::Refused { reason, .. } if is_unknown_request(reason) => {
            let text = "that node does not know this command: it is a seed, or older than 0.1.8; attach to a peer of 0.1.8 or later";
            Failure { text: text.to_owned(), is_mistake: false }
        }
        _ => error.into(),
    }
}

/// Whether this reason of a refusal shows that the server does not know the request.
fn is_unknown_request(reason: &str) -> bool {
    let starts =
        ["no such path", "this path does not take", "unknown query parameter", "unknown field"];
    starts.iter().any(|start| reason.starts_with(start)) || reason.ends_with("ask a peer")
}

/// Sends the HTTP request of a command for tags, queries, topics, links or network keys, and
/// returns the JSON of its answer.
async fn request(client: &mut Client, command: &FleetCommand) -> Result<Value, ClientError> {
    match command {
        FleetCommand::Query { query, text, filter, timeout, order } => {
            let name = encoded(query);
            let millis = timeout.as_millis();
            let path = format!("/queries/{name}?timeout={millis}ms{}", parameters_of(filter));
            let body = json!({ "payload": text.join(" ") });
            send_query(client, &in_order(&path, *order), &body, *timeout).await
        }
        FleetCommand::Tag { change: None } => get(client, "/tags").await,
        FleetCommand::Tag { change: Some(TagChange::Set { tags, ttl, order }) } => {
            let patch: Map<_, _> =
                tags.iter().flatten().map(|(name, value)| (name.clone(), json!(value))).collect();
            let ttl = ttl.map(|ttl| format!("?ttl={}ms", ttl.as_millis())).unwrap_or_default();
            client.ask("PATCH", &in_order(&format!("/tags{ttl}"), *order), &patch.into()).await
        }
        FleetCommand::Tag { change: Some(TagChange::Unset { names, order }) } => {
            // In a patch, null removes a tag.
            let patch: Map<_, _> = names.iter().map(|name| (name.clone(), Value::Null)).collect();
            client.ask("PATCH", &in_order("/tags", *order), &patch.into()).await
        }
        FleetCommand::Publish { topic, text, order, .. } => {
            let body = json!({ "topic": topic, "payload": text.join(" ").trim() });
            client.ask("POST", &in_order("/gossip", *order), &body).await
        }
        FleetCommand::Members { filter } => {
            get(client, &format!("/members?former=false{}", parameters_of(filter))).await
        }
        FleetCommand::Claim { name, ttl } => claim(client, name, ttl.unwrap_or_default()).await,
        FleetCommand::Release { name, token, .. } => release(client, name, *token).await,
        FleetCommand::Links => get(client, "/links").await,
        FleetCommand::Fingerprints => get(client, "/fingerprints").await,
    }
}

/// Claims a lock for `ttl`, and returns the grant.
pub(crate) async fn claim(
    client: &mut Client,
    name: &str,
    ttl: Duration,
) -> Result<Value, ClientError> {
    let path = format!("/claims/{}?ttl={}ms", encoded(name), ttl.as_millis());
    client.ask("PUT", &path, &Value::Null).await
}

/// Releases the grant with this token. Without a token it takes the lock from any holder.
pub(crate) async fn release(
    client: &mut Client,
    name: &str,
    token: Option<u64>,
) -> Result<Value, ClientError> {
    let query = token.map_or("force=true".to_owned(), |token| format!("token={token}"));
    client.ask("DELETE", &format!("/claims/{}?{query}", encoded(name)), &Value::Null).await
}

/// Formats a grant. `incomplete` means that writes of the earlier holders may be missing.
pub(crate) fn claimed(grant: Value) -> Output {
    let flag = if grant["incomplete"] == true { " incomplete=true" } else { "" };
    Output::words(format!("claimed token={}{flag}", grant["token"]), grant)
}

/// Sends a query, for which the peer collects the members' answers for up to `timeout`. Fails if
/// the peer has not begun its own answer soon after that.
async fn send_query(
    client: &Client,
    path: &str,
    body: &Value,
    timeout: Duration,
) -> Result<Value, ClientError> {
    let answer = client.waiting_for(timeout + LATE_ANSWER).ask("POST", path, body).await;
    answer.map_err(|error| match error {
        ClientError::Unanswered { reason, .. } if reason == TIMED_OUT => {
            let text = "the peer has not answered in time; is it stopped or overloaded?";
            ClientError::Nonsense(text.to_owned())
        }
        error => error,
    })
}

/// Adds the parameter for `--unordered` to a path, if that option is given.
pub(crate) fn in_order(path: &str, order: Order) -> String {
    if order.unordered { with_query(path, "unordered=true") } else { path.to_owned() }
}

fn tags(tags: &Value) -> Output {
    let pairs = tags.as_object().into_iter().flatten();
    let lines = pairs.map(|(name, value)| as_tag(name, value.as_str().unwrap_or_default()));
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

/// Formats the results of a query. Each line of an answer is printed behind its member.
fn answers(results: &Value) -> Output {
    let mut lines = Vec::new();
    for result in all(&results["answers"]) {
        let member = member_of(result);
        let text = result["answer"].as_str().unwrap_or_default();
        let text = text.strip_suffix('\n').unwrap_or(text);
        lines.extend(text.split('\n').map(|line| format!("{member}: {}", printable(line))));
    }
    Output::text(results.clone(), lines.join("\n"))
}

/// The text of a query's failure: the members without an answer, grouped by reason, or that no
/// member was selected. None if all selected members have answered.
fn unanswered(results: &Value) -> Option<String> {
    let unanswered = all(&results["unanswered"]);
    if unanswered.is_empty() {
        let has_selected_nobody = all(&results["answers"]).is_empty();
        return has_selected_nobody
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
                tokio::spawn(async move {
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
        let shown =
            answers(&results).shown(crate::programs::console::answer::Style::People).unwrap();
        assert!(
            shown.starts_with("10.0.0.1:1 web1: a\n10.0.0.1:1 web1: ") && !shown.contains('\u{1b}')
        );
        assert_eq!(unanswered(&results).unwrap(), "no answer from 10.0.0.2:1, 10.0.0.3:1 (late)");
    }
}
