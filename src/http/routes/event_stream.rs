//! Server-sent events for clients that follow the log, the store or members. Events are numbered,
//! so that a client can resume after it lost its connection.
//!
//! A connection may break after any event. So an id is sent only once the client has all items
//! before it, or has been sent the event that reports the gap.
//!
//! A slow client delays neither the node nor other clients.

use axum::Router;
use axum::http::{HeaderMap, Uri};
use axum::middleware::from_fn;
use axum::routing::get;
use serde_json::{Value, json};
use tokio::time::{Instant, timeout_at};

use crate::http::answer::sse::{Ended, Event, EventSender, Form, KEEP_ALIVE, WRITE_BYTES};
use crate::http::answer::text::Text;
use crate::http::answer::{Served, bad, flag_of, number_of, ok, parameters_of};
use crate::http::guards::long_requests::LongRequests;
use crate::http::guards::request_body::as_documented;
use crate::http::json::rfc3339;
use crate::node::callers::wakers::{MAX_PASSED_BYTES, MAX_PASSED_ITEMS, Wakeup};
use crate::node::{BatchLimit, EventLog, Follower, Logged, Missed, News, SizedNews};
use crate::proto::message::Role;

/// The id with which a client of the log requests all lines that are kept. It reports no gap.
const FROM_START: u64 = 1;

/// The items of one write to a client. A whole step could take megabytes for each slow client.
pub(crate) const ONE_WRITE: BatchLimit = BatchLimit { bytes: WRITE_BYTES, cuts_steps: true };

/// Parses the `Last-Event-ID` of a resuming client. A malformed id becomes `u64::MAX`, which
/// matches no event, like an id from another run.
pub(crate) fn last_of(headers: &HeaderMap) -> Option<u64> {
    Some(last_id_of(headers)?.parse().unwrap_or(u64::MAX))
}

/// The `Last-Event-ID` of a resuming client. Empty if it is no text.
pub(crate) fn last_id_of(headers: &HeaderMap) -> Option<&str> {
    let id = headers.get("last-event-id").filter(|id| !id.is_empty())?;
    Some(id.to_str().unwrap_or_default())
}

/// The `missed` event for a gap, if there is one. Its count is null if that is unknown.
pub(crate) fn missed_event_of(missed: Missed) -> Option<Event> {
    let count = match missed {
        Missed::Nothing => return None,
        Missed::Some(count) => Some(count),
        Missed::Unknown => None,
    };
    Some(Event::default().event("missed").data(&json!({ "missed": count })))
}

/// The id with which a client resumes at the item `next`.
pub(crate) fn id_before(next: u64) -> u64 {
    next - 1
}

/// The first event of a stream, with which a client can resume before the first item. None if a gap
/// has to be reported to the client first.
pub(crate) fn first_position<T>(follower: &Follower<T>, client: &EventSender) -> Option<Event> {
    (!follower.is_lost()).then(|| client.position(id_before(follower.number())))
}

/// Selects and formats the items of a stream.
pub(crate) trait Show<T> {
    /// The data of an item's event. None leaves the item out.
    fn show(&mut self, item: &T) -> Option<Text>;
    /// Called when items were missed.
    fn gap(&mut self) {}
}

impl<T, F: Fn(&T) -> Option<Text>> Show<T> for F {
    fn show(&mut self, item: &T) -> Option<Text> {
        self(item)
    }
}

/// Marks the events of a *step*, which are items that belong together: each one except the last has
/// `"more": true`.
///
/// The filter may leave out the rest of a step. So an event is held back until the next one of its
/// step is shown, or the step ends.
#[derive(Default)]
pub(crate) struct Steps {
    /// The number of the held item, and the data of its event.
    held: Option<(u64, Text)>,
}

impl Steps {
    /// The data of the events that can be sent after these items, each with the number of its item.
    pub(crate) fn show<T>(
        &mut self,
        taken: &SizedNews<T>,
        filter: &mut impl Show<T>,
    ) -> Vec<(u64, Text)> {
        let mut shown = Vec::new();
        for ((number, item), ends_step) in taken.news.items.iter().zip(&taken.ends_step) {
            if let Some(data) = filter.show(item)
                && let Some((earlier, data)) = self.held.replace((*number, data))
            {
                shown.push((earlier, data.with_more()));
            }
            if *ends_step {
                shown.extend(self.held.take());
            }
        }
        shown
    }

    fn holds_event(&self) -> bool {
        self.held.is_some()
    }
}

pub(crate) fn numbered(number: u64, data: &Value) -> Event {
    Event::default().id(number).data(data)
}

/// Streams the node's numbered items, such as log lines or changes of keys, to a client until it
/// or the node is gone. `follower` reads them, and `filter` selects those that the client wants.
/// If the node has dropped items before they were read, the client gets an event for that gap.
///
/// A client resumes after the last id that it got, and the node keeps only recent items. So while
/// the filter rejects items, the client is sent its [position](crate::http::answer::sse::Form) from
/// time to time. Otherwise its last id would grow too old.
pub(crate) async fn pass_on<T>(
    mut follower: Follower<T>,
    mut wakeup: Option<Wakeup>,
    mut filter: impl Show<T>,
    client: EventSender,
) -> Ended {
    // The item at which the client would resume now, and the bytes that were read since its id was
    // last up to date.
    let mut resumes_at = follower.number();
    let mut left_out_bytes = 0;
    let mut position_due = Instant::now() + KEEP_ALIVE;
    let mut steps = Steps::default();

    loop {
        // The follower wakes at each item, and a `wakeup` only at those that may be wanted. So the
        // wakeup is used whenever all unread items are known to be unwanted. A held event needs
        // the end of its step, so then all items are read.
        let mut wakeup = wakeup.as_mut().filter(|_| !steps.holds_event());
        let is_quiet = skippable_to(&follower, wakeup.as_deref()).is_some();
        let is_running = match &mut wakeup {
            Some(wakeup) if is_quiet => timeout_at(position_due, wakeup.wait()).await,
            _ => timeout_at(position_due, follower.wait()).await,
        };
        if is_running == Ok(false) {
            return Ok(());
        }

        // Items are taken only when they can be sent, so that a slow client keeps none in memory.
        // Those that are known to be unwanted are skipped unread.
        let room = client.room().await?;
        let skipped = skippable_to(&follower, wakeup.as_deref());
        if let Some(next) = skipped {
            follower.skip_to(next);
        }
        let taken = follower.take(ONE_WRITE);
        let News { missed, items } = &taken.news;

        // A gap is reported before any later id. Otherwise a client whose connection breaks between
        // the two would resume after the gap, and never learn of it.
        let mut events = Event::default();
        if let Some(gap) = missed_event_of(*missed) {
            resumes_at = items.first().map_or(follower.number(), |(number, _)| *number);
            events = gap.then(client.position(id_before(resumes_at)));
            filter.gap();
            steps = Steps::default();
        }

        left_out_bytes += taken.bytes;
        for (number, data) in steps.show(&taken, &mut filter) {
            events = events.then(Event::default().id(number).text(data));
            resumes_at = number + 1;
        }

        // The position is sent once items were skipped, many were rejected, or some time has
        // passed. It must not pass a held event.
        let left_out = follower.number() - resumes_at;
        let is_far =
            skipped.is_some() || left_out >= MAX_PASSED_ITEMS || left_out_bytes >= MAX_PASSED_BYTES;
        if left_out > 0 && !steps.holds_event() && (is_far || position_due <= Instant::now()) {
            resumes_at = follower.number();
            events = events.then(client.position(id_before(resumes_at)));
        }
        if resumes_at == follower.number() {
            left_out_bytes = 0;
            position_due = Instant::now() + KEEP_ALIVE;
        }

        room.send(events);
    }
}

/// The number to which a follower can move without reading, because no item before it is for its
/// stream. None if one may be, if a gap has to be reported first, or if the stream has no `wakeup`.
fn skippable_to<T>(follower: &Follower<T>, wakeup: Option<&Wakeup>) -> Option<u64> {
    if follower.is_lost() {
        return None;
    }
    wakeup?.skip_from(follower.number())
}

/// Returns the route of the log.
pub(crate) fn routes(log: EventLog, long_requests: LongRequests) -> Router {
    let events = move |uri, headers| events(log, long_requests.of_process(), uri, headers);
    Router::new().route("/events", get(events)).route_layer(from_fn(as_documented))
}

/// Answers `GET /events` with a stream of the log. A client that resumes continues after its
/// `Last-Event-ID`, except that the id `FROM_START` requests all lines that are kept. Another
/// client begins with the next line, or with the newest N lines if it sends `?last=N`.
///
/// With `watch=false` the answer is a list of the kept lines instead.
async fn events(
    log: EventLog,
    long_requests: LongRequests,
    uri: Uri,
    headers: HeaderMap,
) -> Served {
    let mut parameters = parameters_of(&uri)?;
    let earlier_lines = number_of(&mut parameters, "last", "a number of lines")?;
    let after = number_of(&mut parameters, "after", "the position of an earlier answer")?;
    let is_list = parameters.contains_key("watch") && !flag_of(&mut parameters, "watch")?;
    if is_list {
        return Ok(ok(&list(&log, after, earlier_lines.unwrap_or(u64::MAX))));
    }
    if after.is_some() {
        return Err(bad("after goes with watch=false; a stream resumes with Last-Event-ID"));
    }

    // Subscribe before responding, so that the client gets every line logged after the response.
    let follower = match (last_of(&headers), earlier_lines) {
        (None, Some(count)) => log.follow_newest(count),
        (Some(FROM_START), _) => log.follow_newest(u64::MAX),
        (last, _) => log.follow(last),
    };

    long_requests.stream(Form::of(&headers), |client| async move {
        client.send_all(first_position(&follower, &client)).await?;
        let show = |line: &Logged| Some(to_json(line).to_string().into());
        pass_on(follower, None, show, client).await
    })
}

/// Lists the newest kept lines, up to `most`. A client that polls sends the `position` of its last
/// answer as `after`. It then gets only later lines, and `missed` shows if that is not all of them.
fn list(log: &EventLog, after: Option<u64>, most: u64) -> Value {
    let mut follower = if after.is_some() { log.follow(after) } else { log.follow_newest(most) };
    let all = BatchLimit { bytes: usize::MAX, cuts_steps: false };
    let News { missed, items } = follower.take(all).news;

    let left_out = items.len().saturating_sub(usize::try_from(most).unwrap_or(usize::MAX));
    let lines = items.iter().skip(left_out).map(|(_, logged)| {
        // The fields alone do not show the order and the quotes that they have in the log file.
        let mut line = to_json(logged);
        line["text"] = logged.event.to_string().into();
        line
    });
    json!({
        "lines": lines.collect::<Value>(),
        "position": id_before(follower.number()),
        "missed": after.is_some() && (missed != Missed::Nothing || left_out > 0),
    })
}

/// Formats a line of the log as JSON: the event and each of its fields.
fn to_json(logged: &Logged) -> Value {
    let Logged { at, role, me, event } = logged;
    let mut line = json!({
        "time": rfc3339(at.micros()),
        "level": format!("{:?}", event.severity()).to_uppercase(),
        "who": if *role == Role::Seed { "seed" } else { "peer" },
        "address": me.to_string(),
        "event": event.words(),
    });
    for (key, value) in event.fields() {
        line[key] = value.text().into();
    }
    line
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proto::base::time::Time;
    use crate::proto::machine::event::{Event, Severity};

    fn logged(role: Role, event: Event) -> Logged {
        Logged { at: Time::from_micros(1), role, me: ([127, 0, 0, 1], 5000).into(), event }
    }

    #[test]
    fn a_log_line_becomes_an_event_with_fields() {
        let event = Event::Note {
            severity: Severity::Warn,
            what: "link refused",
            keys: vec![
                ("from", "127.0.0.1:1".to_owned()),
                ("reason", "it says \"a=b\" twice".to_owned()),
                ("n", "1".to_owned()),
            ],
        };
        let json = to_json(&logged(Role::Seed, event));
        assert_eq!(json["event"], "link refused");
        assert_eq!(json["reason"], "it says \"a=b\" twice");
        assert_eq!((json["n"].as_str(), json["who"].as_str()), (Some("1"), Some("seed")));
        assert_eq!(json["level"], "WARN");
    }

    #[test]
    fn the_last_shown_event_of_a_step_lacks_more_wherever_the_step_is_cut() {
        let recent = crate::node::Recent::new(99, usize::MAX);
        let mut follower = recent.follow(None);
        for step in [&[1, 0, 2, 3, 0][..], &[0], &[4], &[0, 5, 6]] {
            recent.add_step(step.iter().map(|item| (*item, WRITE_BYTES)));
        }

        let mut filter = |item: &u8| (*item > 0).then(|| json!({ "n": item }).to_string().into());
        let mut steps = Steps::default();
        let mut shown = Vec::new();
        while follower.number() < follower.end() {
            for (_, data) in steps.show(&follower.take(ONE_WRITE), &mut filter) {
                let data: Vec<u8> = data.finish().flatten().collect();
                let data: Value = serde_json::from_slice(&data).unwrap();
                shown.push(format!("{}{}", data["n"], if data["more"] == true { "+" } else { "" }));
            }
        }
        assert_eq!(shown, ["1+", "2+", "3", "4", "5+", "6"]);
    }

    proptest::proptest! {
        #[test]
        fn a_field_value_arrives_unchanged(value in "[\\PC\u{0}-\u{1f}\u{7f}-\u{9f}\"\\\\ =\u{200b}\u{202e}]{0,20}") {
            let keys = vec![("key", value.clone()), ("next", "1".to_owned())];
            let event = Event::Note { severity: Severity::Info, what: "two words", keys };
            let json = to_json(&logged(Role::Peer, event));
            proptest::prop_assert_eq!(json["key"].as_str(), Some(value.as_str()));
            proptest::prop_assert_eq!(&json["next"], "1");
            proptest::prop_assert_eq!(&json["event"], "two words");
        }
    }
}
