//! The requests and answers of an operator's commands: for tags, queries, locks, links and network
//! keys.

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::Value;

use super::answer::{Output, about_lost_bytes, all, plain, table};
use crate::client::{Client, ClientError, encoded, with_query};
use crate::http::json::printable;
use crate::programs::config::attach_args::{Filter, Order, TagChange};
use crate::programs::config::words::as_tag;

/// Time beyond the timeout of a query in which the peer has to begin its answer.
const LATE_ANSWER: Duration = Duration::from_secs(2);

/// The query parameters that select members, each with a leading `&`.
pub(crate) fn parameters_of(filter: &Filter) -> String {
    let tags = filter.tags.iter().flatten();
    tags.map(|(name, value)| format!("&tag={}", encoded(&format!("{name}={value}")))).collect()
}

/// Sets or removes tags of the peer, and returns its tags after that.
pub(super) async fn change_tags(
    client: &mut Client,
    change: &TagChange,
) -> Result<Value, ClientError> {
    match change {
        TagChange::Set { tags, ttl, order } => {
            let patch = tags.iter().flatten().cloned().collect();
            let ttl = ttl.map(|ttl| format!("?ttl={}ms", ttl.as_millis())).unwrap_or_default();
            client.ask("PATCH", &in_order(&format!("/tags{ttl}"), *order), &patch).await
        }
        TagChange::Unset { names, order } => {
            // In a patch, null removes a tag.
            let patch = names.iter().map(|name| (name, Value::Null)).collect();
            client.ask("PATCH", &in_order("/tags", *order), &patch).await
        }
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
pub(super) async fn send_query(
    client: &Client,
    path: &str,
    body: &Value,
    timeout: Duration,
) -> Result<Value, ClientError> {
    let answer = client.waiting_for(timeout + LATE_ANSWER).ask("POST", path, body).await;
    answer.map_err(|error| match error {
        ClientError::Unanswered { is_timeout: true, .. } => {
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

pub(super) fn tags(tags: &Value) -> Output {
    let pairs = tags.as_object().into_iter().flatten();
    let lines = pairs.map(|(name, value)| as_tag(name, value.as_str().unwrap_or_default()));
    Output::text(tags.clone(), lines.collect::<Vec<_>>().join("\n"))
}

pub(super) fn links(links: &Value) -> Output {
    let fields =
        ["address", "mode", "round_trip_us", "waiting_messages", "waiting_writes", "waiting_bytes"];
    Output::text(links.clone(), table(all(links), &fields))
}

pub(super) fn fingerprints(keys: &Value) -> Output {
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

/// Formats the results of a query. Each line of an answer is printed behind its member. Control
/// characters are escaped, but a program that reads the output may need its tabs.
pub(super) fn answers(results: &Value, keeps_tabs: bool) -> Output {
    let shown = |line: &str| {
        let fields = line.split(|character| keeps_tabs && character == '\t');
        fields.map(printable).collect::<Vec<_>>().join("\t")
    };

    let mut lines = Vec::new();
    let mut warnings = Vec::new();
    for result in all(&results["answers"]) {
        let member = member_of(result);
        let text = result["answer"].as_str().unwrap_or_default();
        let text = text.strip_suffix('\n').unwrap_or(text);
        lines.extend(text.split('\n').map(|line| format!("{member}: {}", shown(line))));
        warnings.extend(about_lost_bytes(&format!("the answer of {member}"), text));
    }

    let mut output = Output::text(results.clone(), lines.join("\n"));
    output.warnings = warnings;
    output
}

/// The text of a query's failure: the members without an answer, grouped by reason, or that no
/// member was selected. None if all selected members have answered.
pub(super) fn unanswered(results: &Value) -> Option<String> {
    let unanswered = all(&results["unanswered"]);
    if unanswered.is_empty() {
        let has_selected_nobody = all(&results["answers"]).is_empty();
        return has_selected_nobody
            .then(|| "no member has these tags; members lists them".to_owned());
    }

    let mut by_reason: BTreeMap<String, Vec<String>> = BTreeMap::new();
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
    [
        tags(&rows[0]["tags"]),
        fingerprints(rows),
        answers(&serde_json::json!({ "answers": rows }), false),
    ]
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_query_fails_if_its_answer_is_late_but_not_if_it_is_slow() {
        use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};
        use tokio::time::sleep;

        let ask = async |pause_before_head: Duration| {
            let client = Client::within(move || {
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
            send_query(&client, "/queries/q", &json!({}), Duration::from_secs(1)).await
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
            answers(&results, true).shown(crate::programs::console::answer::Style::People).unwrap();
        assert!(
            shown.starts_with("10.0.0.1:1 web1: a\n10.0.0.1:1 web1: ") && !shown.contains('\u{1b}')
        );
        assert_eq!(unanswered(&results).unwrap(), "no answer from 10.0.0.2:1, 10.0.0.3:1 (late)");
    }
}
