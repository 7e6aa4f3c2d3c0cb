//! `peer --attach ADDR answer ...`: answers queries with the output of a command
//! (docs/reference/console.md).

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use serde_json::{Value, json};
use tokio::sync::{Notify, mpsc};
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout_at};

use super::exit_reason::ExitReason;
use super::handlers::incomplete;
use super::job::{Event, Job};
use crate::client::{Client, encoded};
use crate::programs::config::attach_args::Program;
use crate::programs::console::feed::{Feed, FeedEvent, text_of};
use crate::programs::warning::warn;
use crate::proto::gossip::MAX_PAYLOAD;

/// Maximum number of commands that answer queries at the same time. Further queries wait.
const MAX_ANSWERING: usize = 32;
/// Number of the latest runs from which the time of the next one is estimated.
const REMEMBERED_RUNS: usize = 32;
/// Factor by which the next run may take longer than the longest of those.
const MARGIN: f64 = 1.1;

/// A query that has arrived from the peer.
struct Query {
    /// The data of its event.
    data: Value,
    arrived: Instant,
    deadline: Instant,
}

/// The queries that wait for their turn.
///
/// If more arrive than the command can answer, a plain queue would start each one just before its
/// deadline, and none would be answered. So a query with too little time left lets others pass.
#[derive(Default)]
struct Queue {
    /// The oldest first.
    waiting: VecDeque<Query>,
    /// The times of the latest runs.
    run_times: VecDeque<Duration>,
}

impl Queue {
    fn note_run(&mut self, time: Duration) {
        self.run_times.push_front(time);
        self.run_times.truncate(REMEMBERED_RUNS);
    }

    /// Drops the queries whose time is over, and returns their number.
    fn drop_expired(&mut self) -> usize {
        let before = self.waiting.len();
        self.waiting.retain(|query| query.deadline > Instant::now());
        before - self.waiting.len()
    }

    /// Takes the oldest query that has time for a run. If none has, it takes the one with the most
    /// time, because that run may be shorter than the last ones.
    fn take_next(&mut self) -> Option<Query> {
        let longest_run = self.run_times.iter().max().copied().unwrap_or_default();
        let end_of_run = Instant::now() + longest_run.mul_f64(MARGIN);

        let in_time = self.waiting.iter().position(|query| query.deadline >= end_of_run);
        let latest = (0..self.waiting.len()).max_by_key(|index| self.waiting[*index].deadline);
        self.waiting.remove(in_time.or(latest)?)
    }
}

/// Answers each query of this name with the output of the command.
pub(super) async fn run(client: Client, name: &str, program: &Program) -> Result<(), ExitReason> {
    let answerer = Answerer {
        client,
        program: program.clone(),
        query_name: name.to_owned(),
        peer_changed: Arc::default(),
    };

    let skipped = || warn("peer", "no answer: the query's time was over before its turn came");

    // The peer limits the number of its open queries.
    let (sender, queries) = mpsc::unbounded_channel();
    tokio::select! {
        ended = answerer.receive(sender) => ended,
        () = take_turns(queries, |query| answerer.clone().answer(query), skipped) => Ok(()),
    }
}

/// Runs `answer` for each query that gets its turn, up to [`MAX_ANSWERING`] at a time. `skipped`
/// is called for each other query.
async fn take_turns<F: Future<Output = ()> + Send + 'static>(
    mut queries: mpsc::UnboundedReceiver<Query>,
    answer: impl Fn(Query) -> F,
    skipped: impl Fn(),
) {
    let mut queue = Queue::default();
    let mut running = JoinSet::new();
    loop {
        tokio::select! {
            Some(query) = queries.recv() => queue.waiting.push_back(query),
            Some(ended) = running.join_next() => queue.note_run(ended.unwrap_or_default()),
            else => return,
        }

        for _ in 0..queue.drop_expired() {
            skipped();
        }
        while running.len() < MAX_ANSWERING
            && let Some(query) = queue.take_next()
        {
            let began = Instant::now();
            let run = answer(query);
            running.spawn(async move {
                run.await;
                began.elapsed()
            });
        }
    }
}

/// The command that answers the queries of one name.
#[derive(Clone)]
struct Answerer {
    client: Client,
    program: Program,
    query_name: String,
    /// Notified if an answer has reached another peer than its query came from.
    peer_changed: Arc<Notify>,
}

impl Answerer {
    /// Passes each query of the peer's stream on to `queries`.
    async fn receive(&self, queries: mpsc::UnboundedSender<Query>) -> Result<(), ExitReason> {
        let name = &self.query_name;
        let path = format!("/queries/{}", encoded(name));
        let mut feed = Feed::new(self.client.clone(), path, format!("answering the query {name}"));
        loop {
            let FeedEvent { kind, data } = tokio::select! {
                event = feed.next() => event?,
                // A load balancer now routes this client to another peer than the one that streams
                // the queries. A new stream takes the same route as the answers.
                () = self.peer_changed.notified() => {
                    feed.begin_anew();
                    continue;
                }
            };

            // Only an event without a kind is a query.
            if kind.is_empty() {
                let arrived = Instant::now();
                let time_left = Duration::from_millis(data["left_ms"].as_u64().unwrap_or_default());
                let _ = queries.send(Query { data, arrived, deadline: arrived + time_left });
            }
        }
    }

    /// Runs the command with the text of the query, and returns its output.
    async fn output_for(&self, query: &Value) -> io::Result<String> {
        let details = [
            ("QUERY", self.query_name.as_str()),
            ("ORIGIN", text_of(query, "from")),
            incomplete(query["incomplete"] == true),
        ];
        let job = Job::start(&self.program, &Event { kind: "query", details: &details }, true)?;
        let output = job.finish(text_of(query, "payload").as_bytes(), MAX_PAYLOAD).await?;

        if str::from_utf8(&output).is_err() {
            warn("peer", "an answer loses the bytes of the command's output that are not UTF-8");
        }
        Ok(String::from_utf8_lossy(&output).into_owned())
    }

    /// Runs the command for one query, and sends its output or its error to the peer. A command
    /// that outlasts the query's time is killed, and nothing is sent.
    async fn answer(mut self, Query { data, arrived, deadline }: Query) {
        let mut body = match timeout_at(deadline, self.output_for(&data)).await {
            Ok(Ok(output)) => json!({ "answer": output }),
            Ok(Err(error)) => json!({ "error": error.to_string() }),
            Err(_) => {
                return warn("peer", "the command was killed, because the query's time is over");
            }
        };

        // The escapes of JSON can make an output too long that was within the limit.
        if body.to_string().len() > MAX_PAYLOAD {
            body = json!({ "error": format!("its output is longer than {MAX_PAYLOAD} bytes as JSON") });
        }
        if let Some(error) = body["error"].as_str() {
            warn("peer", &format!("no answer: {error}"));
        }

        let path = format!("/answers/{}", encoded(text_of(&data, "id")));
        if let Err(error) = self.client.ask("PUT", &path, &body).await {
            warn("peer", &format!("an answer was not sent: {error}"));

            // A peer does not know a query that has expired, or that it never had. In the first
            // half of the query's time it cannot have expired.
            let is_unknown = error.status() == Some(404);
            if is_unknown && arrived.elapsed() < (deadline - arrived) / 2 {
                self.peer_changed.notify_one();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use tokio::time::sleep;

    use super::*;

    /// Sends `count` queries with a timeout of 5 s and this pause between them, to a command that
    /// takes `run_time`. Returns the number of answers.
    async fn answered(count: usize, pause: Duration, run_time: Duration) -> usize {
        let (sender, queries) = mpsc::unbounded_channel();
        let send = async move {
            for _ in 0..count {
                let arrived = Instant::now();
                let deadline = arrived + Duration::from_secs(5);
                assert!(sender.send(Query { data: Value::Null, arrived, deadline }).is_ok());
                sleep(pause).await;
            }
        };

        let answers = Arc::new(AtomicUsize::new(0));
        let answer = |query: Query| {
            let answers = Arc::clone(&answers);
            async move {
                let is_in_time = timeout_at(query.deadline, sleep(run_time)).await.is_ok();
                answers.fetch_add(usize::from(is_in_time), Ordering::Relaxed);
            }
        };
        tokio::join!(send, take_turns(queries, answer, || {}));
        answers.load(Ordering::Relaxed)
    }

    #[tokio::test(start_paused = true)]
    async fn an_overloaded_command_keeps_its_rate() {
        // For a minute 14 queries arrive each second, and the command manages 10.
        let count =
            answered(14 * 60, Duration::from_secs(1) / 14, Duration::from_millis(3_200)).await;
        assert!(count >= 590, "{count}");
    }

    #[tokio::test(start_paused = true)]
    async fn a_burst_that_fits_its_timeouts_is_answered_whole() {
        for (rounds, run_millis) in [(2, 2_400), (4, 1_200), (20, 200)] {
            let count = rounds * MAX_ANSWERING;
            let run_time = Duration::from_millis(run_millis);
            assert_eq!(answered(count, Duration::from_millis(1), run_time).await, count);
        }
    }
}
