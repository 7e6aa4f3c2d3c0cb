//! `POST /kvs/import`: writes the lines of an export ([`super::export`]).
//!
//! A line that is invalid or does not fit is left out, and the answer names it. Only a fault of the
//! body or of the whole store ends an import early.

use std::collections::BTreeSet;
use std::sync::Arc;

use axum::body::Body;
use axum::http::StatusCode;
use serde_json::{Value, json};

use super::copies::{Writer, note_one_copy};
use super::import_lines::{ImportLine, KeyLine, Lines, Unreadable};
use super::metadata::{METADATA, RequestMetadata, answer, wait_for_past};
use super::store_routes::StoreRoutes;
use crate::http::answer::{ApiError, Served, reserve};
use crate::node::Store;
use crate::proto::kv::request::{Request, StoreError, check_new_key};
use crate::proto::kv::value::Value as StoredValue;

/// Number of values that are written at a time.
const BATCH_VALUES: usize = 500;
/// Bytes of values at which a batch is written although it has fewer values.
const BATCH_BYTES: usize = 1 << 20;
/// Maximum number of refused lines that an answer lists. It counts all.
const MAX_LISTED: usize = 100;
const CUT: &str = "the export is cut off: it lacks keys or its last line; use a whole copy";

/// A value of the import, with the number of its line.
struct LineValue {
    line: u64,
    key: Arc<str>,
    value: StoredValue,
}

/// Values that are written together.
#[derive(Default)]
struct Batch {
    values: Vec<LineValue>,
    /// Whether they become siblings. Otherwise each replaces the values of its key, and no key
    /// comes twice.
    adds: bool,
    keys: BTreeSet<Arc<str>>,
    bytes: usize,
}

/// The lines that have followed the first line of a framed export.
#[derive(Default)]
struct Frame {
    keys: u64,
    invalid_lines: u64,
}

impl Frame {
    /// Whether the export is whole, if its last line has this number of keys. Each invalid line may
    /// have been a key.
    fn is_whole(&self, keys: u64) -> bool {
        (self.keys..=self.keys + self.invalid_lines).contains(&keys)
    }
}

/// A line that was left out.
struct Refusal {
    line: u64,
    status: StatusCode,
    why: String,
}

/// An import under way.
struct Import<'a> {
    routes: &'a StoreRoutes,
    writer: &'a Writer,
    max_key: usize,
    batch: Batch,
    /// Number of keys written so far. A key counts once for each line that replaces its values.
    written: usize,
    has_written: bool,
    /// The copies of the last batch. A replica that has it has all earlier ones too.
    copies: usize,
    /// Number of values that were left out because their deadline had passed.
    expired: usize,
    /// The first refused lines, in their order.
    refused: Vec<Refusal>,
    /// Number of all refused lines.
    refused_count: usize,
    /// The last line of which a value did not fit into the store.
    last_unfit_line: Option<u64>,
    /// The key of the last line, if all its values had expired. The next value that is added to
    /// that key replaces its present values.
    unreplaced: Option<Arc<str>>,
    /// Set between the first and the last line of a framed export.
    frame: Option<Frame>,
}

impl<'a> Import<'a> {
    fn new(routes: &'a StoreRoutes, writer: &'a Writer, max_key: usize) -> Self {
        Self {
            routes,
            writer,
            max_key,
            batch: Batch::default(),
            written: 0,
            has_written: false,
            copies: 0,
            expired: 0,
            refused: Vec::new(),
            refused_count: 0,
            last_unfit_line: None,
            unreplaced: None,
            frame: None,
        }
    }

    /// Reads all lines of a backup, and writes their values in batches. An invalid line is skipped,
    /// and recorded for the answer. Fails if the body cannot be read or is cut off, or if the store
    /// takes no writes.
    ///
    /// In a [framed](mod@super::export) backup, `frame` is set between the lines `Begin` and `End`.
    /// `End` has the number of keys, so that a cut file is recognised.
    async fn run(&mut self, lines: &mut Lines) -> Result<(), ApiError> {
        for number in 1.. {
            let line = match lines.next(self.batch.bytes).await {
                Ok(Some(line)) => line,
                Ok(None) if self.frame.is_none() => break,
                Ok(None) => return self.abort(number, CUT).await,
                Err(Unreadable::Body(why)) => return self.abort(number, why).await,
                Err(Unreadable::NoMemory(failure)) => {
                    return Err(self.ended_by(&refusal(number, failure)));
                }
            };

            match line {
                Ok(ImportLine::Key(line)) => {
                    // A line that `adds` has further values of the key before it, so it is no new
                    // key.
                    if !line.adds
                        && let Some(frame) = &mut self.frame
                    {
                        frame.keys += 1;
                    }
                    self.add(number, line).await?;
                }
                Err(why) => {
                    if let Some(frame) = &mut self.frame {
                        frame.invalid_lines += 1;
                    }
                    self.refuse(Refusal { line: number, status: StatusCode::BAD_REQUEST, why });
                }
                Ok(ImportLine::Blank) => {}
                Ok(ImportLine::Begin) if self.frame.is_none() => {
                    self.frame = Some(Frame::default())
                }
                Ok(ImportLine::End(keys))
                    if self.frame.as_ref().is_some_and(|frame| frame.is_whole(keys)) =>
                {
                    self.frame = None;
                }
                // A frame within a frame, or an end that does not fit, shows that lines are
                // missing.
                Ok(ImportLine::Begin | ImportLine::End(_)) => return self.abort(number, CUT).await,
            }
        }

        self.flush().await
    }

    /// Writes the lines so far, and fails because of the body.
    async fn abort(&mut self, line: u64, why: &str) -> Result<(), ApiError> {
        self.flush().await?;
        Err(self.ended_by(&Refusal { line, status: StatusCode::BAD_REQUEST, why: why.to_owned() }))
    }

    /// Adds the values of one line to the batch, and writes the batch first whenever a value does
    /// not fit into it. A line with an invalid key is refused.
    ///
    /// The first value replaces the present values of the key, unless the line `adds`. All further
    /// values become its siblings.
    async fn add(
        &mut self,
        line: u64,
        KeyLine { key, adds, values, expired }: KeyLine,
    ) -> Result<(), ApiError> {
        if let Err(error) = check_new_key(&key, self.max_key) {
            self.refuse(refusal(line, error));
            return Ok(());
        }
        self.expired += expired;

        // If all values of the line before had expired, nothing has replaced the key's present
        // values yet. Then this line does.
        let mut adds = adds && self.unreplaced.as_ref() != Some(&key);
        self.unreplaced = (!adds && values.is_empty()).then(|| key.clone());

        for value in values {
            // A batch either adds or replaces, and it replaces each key at most once.
            let batch = &self.batch;
            let is_full = batch.values.len() >= BATCH_VALUES || batch.bytes >= BATCH_BYTES;
            let is_other_kind = batch.adds != adds;
            let repeats_key = !adds && batch.keys.contains(&key);
            if is_full || is_other_kind || repeats_key {
                self.flush().await?;
            }

            self.batch.adds = adds;
            self.batch.bytes += value.text().len();
            self.batch.keys.insert(key.clone());
            self.batch.values.push(LineValue { line, key: key.clone(), value });
            adds = true;
        }
        Ok(())
    }

    /// Writes the batch. If it does not fit into the store as a whole, writes each of its values
    /// that does, and refuses the lines of the others.
    async fn flush(&mut self) -> Result<(), ApiError> {
        let Batch { values, adds, .. } = std::mem::take(&mut self.batch);
        if values.is_empty() {
            return Ok(());
        }

        let is_written = self.write(&values, adds).await?.is_none();
        if is_written {
            return Ok(());
        }

        for value in values.chunks(1) {
            let Some(refusal) = self.write(value, adds).await? else { continue };

            // A line counts once, even if several of its siblings are refused. They follow each
            // other, but may be in different batches.
            if self.last_unfit_line != Some(refusal.line) {
                self.last_unfit_line = Some(refusal.line);
                self.refuse(refusal);
            }
        }
        Ok(())
    }

    /// Writes these values of a backup, all or none. With `adds` they are kept beside the present
    /// values of their keys, as [siblings](crate::proto::kv::write::Version). Otherwise they
    /// replace those.
    ///
    /// Returns None if they are written. If the store is full or a value is invalid, it returns the
    /// line and the reason, and the import goes on. Any other failure ends the import.
    async fn write(
        &mut self,
        values: &[LineValue],
        adds: bool,
    ) -> Result<Option<Refusal>, ApiError> {
        let line = values.first().map_or(0, |first| first.line);
        let pairs = values.iter().map(|LineValue { key, value, .. }| (key.clone(), value.clone()));

        let request = Request::Restore { values: pairs.collect(), adds };
        let restore = |store: Store| async move { store.ask(request, None).await };
        let result = self.writer.write(self.routes, restore).await?;

        // A batch with too few copies is not taken back.
        if matches!(result, Ok(_) | Err(StoreError::FewCopies { .. } | StoreError::CopiedLate)) {
            // `written` counts keys, and a sibling is no further key.
            if !adds {
                self.written += values.len();
            }
            self.has_written = true;
        }

        match result {
            Ok(done) => {
                self.copies = done.copies;
                Ok(None)
            }
            Err(error @ (StoreError::Full | StoreError::DiskFull | StoreError::Value(_))) => {
                Ok(Some(refusal(line, error)))
            }
            // The write may have taken effect.
            Err(error @ StoreError::Unconfirmed(_)) => {
                Err(self.ended_by(&refusal(line, error)).uncertain())
            }
            Err(error) => Err(self.ended_by(&refusal(line, error))),
        }
    }

    /// Records a line that is not imported, so that the answer can list it.
    fn refuse(&mut self, refusal: Refusal) {
        // A line is refused when it is read or when its batch is written, so refusals come out of
        // order.
        self.refused_count += 1;
        self.refused.push(refusal);
        self.refused.sort_by_key(|refusal| refusal.line);
        self.refused.truncate(MAX_LISTED);
    }

    /// The error of an import that cannot go on after this refusal.
    fn ended_by(&self, Refusal { line, status, why }: &Refusal) -> ApiError {
        ApiError::new(
            *status,
            format!("line {line}: {why}; the first {} keys are written", self.written),
        )
    }

    /// The error of an import that has read all lines, if it has refused any.
    fn refusals(&self) -> Result<(), ApiError> {
        let Some(Refusal { line, status, why }) = self.refused.first() else { return Ok(()) };
        let count = self.refused_count;
        let others =
            if count > 1 { format!("{count} lines are refused, and ") } else { String::new() };
        Err(ApiError::new(
            *status,
            format!("line {line}: {why}; {others}the other {} keys are written", self.written),
        ))
    }

    /// Adds the number of written keys and the refused lines to an error.
    fn explain(&self, failure: ApiError) -> ApiError {
        let refused = self
            .refused
            .iter()
            .map(|refusal| json!({ "line": refusal.line, "error": refusal.why }));

        // A plain 503 would mean that nothing has changed.
        let is_partial = self.has_written && failure.status() == StatusCode::SERVICE_UNAVAILABLE;
        let failure = if is_partial { failure.uncertain() } else { failure };
        failure.with("written", self.written).with("refused", refused.collect::<Value>())
    }
}

fn refusal(line: u64, error: impl Into<ApiError>) -> Refusal {
    let failure = error.into();
    let why = failure.field("error").and_then(Value::as_str).unwrap_or_default().to_owned();
    Refusal { line, status: failure.status(), why }
}

/// Answers `POST /kvs/import`: writes the keys of a body with JSON lines. Keys that the body does
/// not name stay as they are.
///
/// An import is not atomic. If it refuses lines or ends early, its error has the number of keys
/// that were written.
pub(crate) async fn import(
    routes: &StoreRoutes,
    writer: &Writer,
    sent_metadata: &RequestMetadata,
    body: Body,
) -> Served {
    let peer = &routes.peer;
    let mut lines = Lines::new(body);

    // The import begins once the replica has the writes that the client has seen, and the clients'
    // budget of memory has room, for which `reserve(0)` waits.
    let begin = async {
        wait_for_past(peer, &sent_metadata.with_body(&[], &[])?.json).await?;
        reserve(0).await?;
        Ok(peer.look(|machine| machine.replica().max_key()).await?)
    };
    let max_key = match begin.await {
        Ok(max_key) => max_key,
        Err(failure) => {
            // Many clients read the answer only after they have sent the whole body.
            lines.discard().await;
            return Err(failure);
        }
    };

    let mut import = Import::new(routes, writer, max_key);
    let result = import.run(&mut lines).await.and_then(|()| import.refusals());
    let result = result.map_err(|failure| import.explain(failure));
    if let Err(failure) = &result {
        lines.discard().await;
        // If nothing was written, the client needs no new causal metadata.
        if !import.has_written {
            return Err(failure.clone());
        }
    }

    // An imported key replaces all values that this replica has of it, as if the client had seen
    // them. So the client's new metadata names all writes of this replica. Those include the
    // import, and what the client had seen before.
    let seen = peer.store().view(None).await.map(|view| view.seen_with_all(None).to_metadata());
    if let Err(failure) = result {
        return Err(match seen {
            Ok(seen) => failure.with(METADATA, seen),
            Err(_) => failure,
        });
    }

    let mut body = json!({ "written": import.written, METADATA: seen? });
    note_one_copy(&mut body, import.copies);
    if import.expired > 0 {
        body["expired"] = import.expired.into();
    }
    Ok(answer(StatusCode::OK, &body))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::http::guards::long_requests::LongRequests;
    use crate::node::{Peer, Seed, bind};
    use crate::proto::machine::config::{PeerConfig, SeedConfig};
    use crate::proto::machine::network::Network;

    #[tokio::test]
    async fn a_line_with_several_refused_siblings_counts_once() {
        let listener = bind(([127, 0, 0, 1], 0).into()).await.unwrap();
        let seed = listener.local_addr().unwrap().into();
        let network = Network::new("test", [seed]);
        let _seed = Seed::start(listener, SeedConfig::new(seed, network.clone())).unwrap();

        let listener = bind(([127, 0, 0, 1], 0).into()).await.unwrap();
        let config = PeerConfig::new(listener.local_addr().unwrap().into(), network);
        let peer = Peer::start(listener, config.gossip_count(0).max_store_bytes(1_000)).unwrap();
        peer.ready().await.unwrap();
        let routes = StoreRoutes::new(peer.handle(), LongRequests::new(&peer.handle()));
        let writer = Writer::default();

        // No sibling fits into the store.
        let siblings = ["a", "b", "c"].map(|letter| letter.repeat(2_000));
        let too_large = format!("{}\n", json!({ "key": "key", "siblings": siblings }));
        let before_invalid_line = format!("{too_large}invalid\n");
        let beyond_the_list = "invalid\n".repeat(MAX_LISTED) + &too_large;

        for body in [before_invalid_line, beyond_the_list] {
            let count = body.lines().count();
            let mut import = Import::new(&routes, &writer, 50);
            assert!(import.run(&mut Lines::new(body.into())).await.is_ok());
            assert_eq!(import.refused_count, count);
            assert!(import.refused.is_sorted_by(|one, next| one.line < next.line));
        }
    }
}
