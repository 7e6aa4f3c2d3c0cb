//! `POST /kvs/import`: writes the lines of an export ([`super::export`]).
//!
//! A line that is invalid or does not fit is left out, and the answer names it. Only a fault of the body or of the
//! whole store ends an import early.

use std::sync::Arc;

use axum::body::Body;
use axum::http::StatusCode;
use serde_json::{Value, json};

use super::import_lines::{ImportLine, KeyLine, Lines, Unreadable};
use super::metadata::{METADATA, RequestMetadata, answer, wait_for_past};
use crate::http::answer::{ApiError, Served, reserve};
use crate::node::PeerHandle;
use crate::proto::base::sorted::{SortedSet, sort_by_key};
use crate::proto::kv::request::{StoreError, check_new_key};
use crate::proto::kv::value::Value as StoredValue;

/// Number of values that are written at a time.
const BATCH_VALUES: usize = 500;
/// Bytes of values at which a batch is written although it has fewer values.
const BATCH_BYTES: usize = 1 << 20;
/// Maximum number of refused lines that an answer lists. It counts all.
const MAX_LISTED: usize = 100;
const CUT: &str = "the export is cut off: it lacks keys or its last line; use a whole copy";

/// Values that are written together.
#[derive(Default)]
struct Batch {
    /// Each value with the number of its line.
    values: Vec<(u64, Arc<str>, StoredValue)>,
    /// Whether they become siblings. Otherwise each has a key of its own.
    adds: bool,
    keys: SortedSet<Arc<str>>,
    bytes: usize,
}

/// A line that was left out.
struct Refusal {
    line: u64,
    status: StatusCode,
    why: String,
}

/// An import under way.
struct Import<'a> {
    peer: &'a PeerHandle,
    max_key: usize,
    batch: Batch,
    /// Number of keys written so far. A key counts once for each line that replaces its values.
    written: usize,
    has_written: bool,
    /// Number of values that were left out because their deadline had passed.
    expired: usize,
    /// The first refused lines, and the number of all.
    refused: (Vec<Refusal>, usize),
    /// The key of the last line, if all its values had expired. The next one that is added replaces the present ones.
    unreplaced: Option<Arc<str>>,
    /// While the last line of a framed export is missing: the keys since its first line, and the invalid lines.
    framed: Option<(u64, u64)>,
}

impl Import<'_> {
    /// Writes all lines. Fails if it cannot go on.
    async fn run(&mut self, lines: &mut Lines) -> Result<(), ApiError> {
        for number in 1.. {
            let line = match lines.next(self.batch.bytes).await {
                Ok(Some(line)) => line,
                Ok(None) if self.framed.is_none() => break,
                Ok(None) => return self.abort(number, CUT).await,
                Err(Unreadable::Body(why)) => return self.abort(number, why).await,
                Err(Unreadable::NoMemory(failure)) => {
                    return Err(self.ended_by(&refusal(number, failure)));
                }
            };
            match (line, self.framed) {
                (Ok(ImportLine::Key(line)), framed) => {
                    self.framed =
                        framed.map(|(keys, invalid)| (keys + u64::from(!line.adds), invalid));
                    self.add(number, line).await?;
                }
                (Err(why), framed) => {
                    self.framed = framed.map(|(keys, invalid)| (keys, invalid + 1));
                    self.refuse(Refusal { line: number, status: StatusCode::BAD_REQUEST, why });
                }
                (Ok(ImportLine::Blank), _) => {}
                (Ok(ImportLine::Begin), None) => self.framed = Some((0, 0)),
                (Ok(ImportLine::End(all)), Some((keys, invalid)))
                    if (keys..=keys + invalid).contains(&all) =>
                {
                    self.framed = None;
                }
                (Ok(ImportLine::Begin | ImportLine::End(_)), _) => {
                    return self.abort(number, CUT).await;
                }
            }
        }
        self.flush().await
    }

    /// Writes the lines so far, and fails because of the body.
    async fn abort(&mut self, line: u64, why: &str) -> Result<(), ApiError> {
        self.flush().await?;
        Err(self.ended_by(&Refusal { line, status: StatusCode::BAD_REQUEST, why: why.to_owned() }))
    }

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
        let mut adds = adds && self.unreplaced.as_ref() != Some(&key);
        self.unreplaced = (!adds && values.is_empty()).then(|| key.clone());
        for value in values {
            let batch = &self.batch;
            let is_full = batch.values.len() >= BATCH_VALUES || batch.bytes >= BATCH_BYTES;
            if is_full || batch.adds != adds || !adds && batch.keys.contains(&key) {
                self.flush().await?;
            }
            self.batch.adds = adds;
            self.batch.bytes += value.text().len();
            self.batch.keys.insert(key.clone());
            self.batch.values.push((line, key.clone(), value));
            adds = true;
        }
        Ok(())
    }

    /// Writes the batch. If it does not fit, writes each of its values that does.
    async fn flush(&mut self) -> Result<(), ApiError> {
        let Batch { values, adds, .. } = std::mem::take(&mut self.batch);
        if values.is_empty() || self.write(&values, adds).await?.is_none() {
            return Ok(());
        }
        for value in values.chunks(1) {
            if let Some(refusal) = self.write(value, adds).await? {
                self.refuse(refusal);
            }
        }
        Ok(())
    }

    /// Writes all of these values. Returns a refusal if they do not fit, and fails if the store takes no writes.
    async fn write(
        &mut self,
        values: &[(u64, Arc<str>, StoredValue)],
        adds: bool,
    ) -> Result<Option<Refusal>, ApiError> {
        let line = values.first().map_or(0, |(line, ..)| *line);
        let pairs = values.iter().map(|(_, key, value)| (key.clone(), value.clone()));
        match self.peer.store().reporting_unconfirmed().restore(pairs.collect(), adds).await {
            Ok(()) => {
                self.written += if adds { 0 } else { values.len() };
                self.has_written = true;
                Ok(None)
            }
            Err(error @ (StoreError::Full | StoreError::DiskFull | StoreError::Value(_))) => {
                Ok(Some(refusal(line, error)))
            }
            Err(error @ StoreError::Unconfirmed(_)) => {
                Err(self.ended_by(&refusal(line, error)).uncertain())
            }
            Err(error) => Err(self.ended_by(&refusal(line, error))),
        }
    }

    fn refuse(&mut self, refusal: Refusal) {
        let (listed, count) = &mut self.refused;
        // The siblings of one line may be refused one by one.
        if listed.last().is_none_or(|last| last.line != refusal.line) {
            *count += 1;
            listed.push(refusal);
            sort_by_key(listed, |refusal| refusal.line);
            listed.truncate(MAX_LISTED);
        }
    }

    fn ended_by(&self, Refusal { line, status, why }: &Refusal) -> ApiError {
        ApiError::new(
            *status,
            format!("line {line}: {why}; the first {} keys are written", self.written),
        )
    }

    /// The error of an import that has read all lines, if it has refused any.
    fn refusals(&self) -> Result<(), ApiError> {
        let (listed, count) = &self.refused;
        let Some(Refusal { line, status, why }) = listed.first() else { return Ok(()) };
        let others =
            if *count > 1 { format!("{count} lines are refused, and ") } else { String::new() };
        Err(ApiError::new(
            *status,
            format!("line {line}: {why}; {others}the other {} keys are written", self.written),
        ))
    }

    /// Adds the counts to an error.
    fn explain(&self, failure: ApiError) -> ApiError {
        let refused = self
            .refused
            .0
            .iter()
            .map(|refusal| json!({ "line": refusal.line, "error": refusal.why }));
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

/// Writes the keys of a body with JSON lines. Keys that it does not name stay as they are.
pub async fn import(peer: &PeerHandle, brought: &RequestMetadata, body: Body) -> Served {
    let mut lines = Lines::new(body);
    let begin = async {
        wait_for_past(peer, &brought.with_body(&[], &[])?.json).await?;
        reserve(0).await?;
        Ok(peer.look(|machine| machine.replica().max_key()).await?)
    };
    let max_key = match begin.await {
        Ok(begun) => begun,
        Err(failure) => {
            lines.discard().await;
            return Err(failure);
        }
    };
    let (batch, written, has_written, expired, refused, unreplaced, framed) = Default::default();
    let mut import =
        Import { peer, max_key, batch, written, has_written, expired, refused, unreplaced, framed };
    let result = import.run(&mut lines).await.and_then(|()| import.refusals());
    let result = result.map_err(|failure| import.explain(failure));
    if let Err(failure) = &result {
        lines.discard().await;
        if !import.has_written {
            return Err(failure.clone());
        }
    }
    // An import replaces all that this replica has, like a write without metadata. So its client has
    // seen the replica's context, which covers the import and the client's past.
    let seen = peer.store().view(None).await.map(|view| view.seen_with_all(None).to_metadata());
    match (result, seen) {
        (Ok(()), seen) => {
            let mut body = json!({ "written": import.written, METADATA: seen? });
            if import.expired > 0 {
                body["expired"] = import.expired.into();
            }
            Ok(answer(StatusCode::OK, &body))
        }
        (Err(failure), Ok(seen)) => Err(failure.with(METADATA, seen)),
        (Err(failure), Err(_)) => Err(failure),
    }
}
