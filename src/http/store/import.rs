//! `POST /kvs/import`: writes the lines of an export ([`super::export`]).
//!
//! A line that is invalid or does not fit is left out, and the answer names it. Only a fault of the
//! body or of the whole store ends an import early. In both cases nothing is pruned.

use std::sync::Arc;

use axum::body::Body;
use axum::http::Uri;
use serde_json::json;

use super::copies::Writer;
use super::export::END;
use super::import_batch::{Batches, Growth, Line, UNFIT_RESULT};
use super::import_lines::{ImportLine, KeyLine, Lines, Unreadable};
use super::import_report::{Changes, Refusal, Report};
use super::metadata::{METADATA, RequestMetadata};
use super::pruning::Pruning;
use super::store_routes::StoreRoutes;
use crate::http::answer::{ApiError, Served, bad, flag_of, parameters_of, reserve};
use crate::http::code::Code;
use crate::proto::kv::request::{KeyError, Request, StoreError, check_new_key};
use crate::proto::peer::PeerMachine;

const CUT: &str = r#"the export is cut off: it lacks keys or its last line, {"end":{"keys":N}}; use a whole copy"#;
const ADDED: &str = "the export has more keys than its last line counts; if you have edited it, correct that number";
const NO_PREFIX: &str = "this export has only the keys with a prefix, and lacks the first line, which names it; to prune, use a whole copy";

/// The query of an import.
#[derive(Default)]
struct Options {
    /// The import concerns only the keys that begin so.
    prefix: String,
    prunes: bool,
    is_dry_run: bool,
}

impl Options {
    fn of(uri: &Uri) -> Result<Self, ApiError> {
        let mut parameters = parameters_of(uri)?;
        let prunes = flag_of(&mut parameters, "prune")?;
        let is_dry_run = flag_of(&mut parameters, "dry-run")?;
        let prefix = parameters.remove("prefix");

        // An empty prefix is most likely a script's unset variable.
        if prunes && prefix.as_deref() == Some("") {
            return Err(bad("the prefix is empty; name one, or leave it out to prune all keys"));
        }
        Ok(Self { prefix: prefix.unwrap_or_default(), prunes, is_dry_run })
    }
}

/// The lines that the next closing line has to count: those after the first line of an export, or
/// after the last closing line.
#[derive(Default)]
struct Frame {
    /// Whether the first line of an export has been read, so that a closing line has to follow.
    has_begun: bool,
    /// Whether a line with values has been read.
    has_lines: bool,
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

/// An import under way.
struct Import<'a> {
    routes: &'a StoreRoutes,
    writer: &'a Writer,
    prefix: String,
    max_key: usize,
    max_bytes: usize,
    batches: Batches<'a>,
    pruning: Option<Pruning>,
    report: Report,
    /// The key of the last line, if all its values had expired. The next value that is added to
    /// that key replaces its present values.
    unreplaced: Option<Arc<str>>,
    frame: Frame,
    /// Whether a key of the file has the prefix.
    has_selected_key: bool,
}

impl<'a> Import<'a> {
    /// Begins an import, once the clients' budget of memory has room.
    async fn begin(
        routes: &'a StoreRoutes,
        writer: &'a Writer,
        Options { prefix, prunes, is_dry_run }: Options,
    ) -> Result<Self, ApiError> {
        reserve(0).await?;
        let config = routes.peer.look(|peer: &PeerMachine| peer.replica().config().clone()).await?;

        // A replica that has never had the data would show each key as new.
        if is_dry_run {
            writer.read(routes, Request::first_key()).await?;
        }
        let pruning =
            if prunes { Some(Pruning::begin(routes, writer, &prefix).await?) } else { None };

        Ok(Self {
            routes,
            writer,
            prefix,
            max_key: config.max_key,
            max_bytes: config.max_bytes,
            batches: Batches::new(routes, writer, config.max_bytes, prunes),
            pruning,
            report: Report { changes: is_dry_run.then(Changes::default), ..Report::default() },
            unreplaced: None,
            frame: Frame::default(),
            has_selected_key: false,
        })
    }

    /// Writes all lines, prunes, and then writes the lines that have needed the room.
    async fn run(&mut self, lines: &mut Lines) -> Result<(), ApiError> {
        self.write_lines(lines).await?;
        let (postponed, growth) = self.batches.take_postponed().await?;

        let is_suitable = self.check_file().is_ok();
        let room = if is_suitable { self.check_room(growth).await } else { Ok(()) };
        if is_suitable && room.is_ok() && self.report.refused.is_empty() {
            self.prune().await?;
        }

        let has_invalid_line =
            self.report.refused.iter().any(|refusal| refusal.code != Code::StoreFull);
        self.batches.write_postponed(postponed, &mut self.report).await?;

        // Lines may lack room only because nothing was pruned, so the reason for that comes first.
        // The file is checked again, because its error counts the written keys.
        if !has_invalid_line {
            self.check_file()?;
            room?;
        }
        self.report.check_refusals()
    }

    /// Fails if the file, which has been read to its end, does not suit the options.
    fn check_file(&self) -> Result<(), ApiError> {
        if self.report.skipped > 0 && !self.has_selected_key {
            return Err(ApiError::new(
                Code::PrefixUnmatched,
                format!(
                    "the file has no key with the prefix {:?}, so nothing is written or pruned; the prefix \
                 selects among the file's keys, and is not put in front of them",
                    self.prefix
                ),
            ));
        }

        let Some(pruning) = &self.pruning else { return Ok(()) };
        pruning.check_content()?;
        if self.frame.has_lines {
            let state = if self.report.refused.is_empty() {
                self.report.state("file's")
            } else {
                format!("some lines are refused, and {}", self.report.state("other"))
            };
            return Err(ApiError::new(
                Code::IncompleteImport,
                format!(
                    "the file may be cut, because it lacks the closing line of an export, so nothing is \
                 pruned; {state}; if no key is missing, end the file with this line: {}",
                    json!({ END: { "keys": self.frame.keys } })
                ),
            ));
        }
        Ok(())
    }

    /// Fails if the unwritten lines would not fit even after the pruning. A rollback that cannot be
    /// completed must not delete anything.
    async fn check_room(&self, growth: Growth) -> Result<(), ApiError> {
        let Some(pruning) = &self.pruning else { return Ok(()) };
        if !growth.needs_room {
            return Ok(());
        }

        let freed = pruning.freed_bytes(self.routes).await?;
        let bytes =
            self.routes.peer.look(|peer: &PeerMachine| peer.replica().store().bytes()).await?;
        let result = bytes.saturating_sub(freed).saturating_add_signed(growth.bytes as isize);
        if result > self.max_bytes {
            return Err(ApiError::new(
                Code::StoreFull,
                format!(
                    "{UNFIT_RESULT}: {result} bytes, at most {} (--max-store-bytes)",
                    self.max_bytes
                ),
            ));
        }
        Ok(())
    }

    /// Reads all lines of a backup, and writes their values in batches. An invalid line is skipped,
    /// and recorded for the answer. Fails if the body cannot be read or is cut off, or if the store
    /// takes no writes.
    ///
    /// The closing line of a [framed](mod@super::export) backup, `End`, has the number of keys, so
    /// that a cut file is recognised.
    async fn write_lines(&mut self, lines: &mut Lines) -> Result<(), ApiError> {
        for number in 1.. {
            let line = match lines.next(self.batches.bytes).await {
                Ok(Some(line)) => line,
                Ok(None) if !self.frame.has_begun => break,
                Ok(None) => return self.abort(number, CUT).await,
                Err(Unreadable::Body(why)) => return self.abort(number, why).await,
                Err(Unreadable::NoMemory(failure)) => {
                    return Err(self.report.ended_by(&Refusal::of(number, failure)));
                }
            };

            match line {
                Ok(ImportLine::Key(line)) => {
                    // A line that `adds` has further values of the key before it, so it is no new
                    // key.
                    self.frame.keys += u64::from(!line.adds);
                    self.frame.has_lines = true;
                    self.add(number, line).await?;
                }
                Err(why) => {
                    self.frame.invalid_lines += 1;
                    self.report.refuse(Refusal::invalid(number, why));
                }
                Ok(ImportLine::Blank) => {}
                Ok(ImportLine::Begin { prefix }) if !self.frame.has_begun => {
                    if let Some(pruning) = &mut self.pruning
                        && let Err(why) = pruning.check_export(&prefix)
                    {
                        return self.abort(number, &why).await;
                    }
                    self.frame = Frame { has_begun: true, ..Frame::default() };
                }
                Ok(ImportLine::End { is_partial: true, .. })
                    if self.pruning.is_some() && !self.frame.has_begun =>
                {
                    return self.abort(number, NO_PREFIX).await;
                }
                Ok(ImportLine::End { keys, .. }) if self.frame.is_whole(keys) => {
                    self.frame = Frame::default();
                }
                Ok(ImportLine::End { keys, .. }) if self.frame.keys > keys => {
                    return self.abort(number, ADDED).await;
                }
                // A frame within a frame, or an end that does not fit, shows that lines are
                // missing.
                Ok(ImportLine::Begin { .. } | ImportLine::End { .. }) => {
                    return self.abort(number, CUT).await;
                }
            }
        }

        self.batches.finish(&mut self.report).await
    }

    /// Writes the lines so far, and fails because of the body.
    async fn abort(&mut self, line: u64, why: &str) -> Result<(), ApiError> {
        self.batches.finish(&mut self.report).await?;
        let (postponed, _) = self.batches.take_postponed().await?;
        self.batches.write_postponed(postponed, &mut self.report).await?;
        Err(self.report.ended_by(&Refusal {
            line,
            code: Code::IncompleteImport,
            why: why.to_owned(),
        }))
    }

    /// Passes one line on to the batches, unless its key lacks the prefix or is invalid.
    async fn add(
        &mut self,
        number: u64,
        KeyLine { key, adds, values, expired }: KeyLine,
    ) -> Result<(), ApiError> {
        if !key.starts_with(&self.prefix) {
            self.report.skipped += usize::from(!adds);
            return Ok(());
        }
        self.has_selected_key = true;
        if let Err(error) = check_new_key(&key, self.max_key) {
            self.refuse_key(number, error);
            return Ok(());
        }

        self.report.expired += expired;
        if let Some(pruning) = &mut self.pruning {
            pruning.note_key(&key, !values.is_empty());
        }

        // If all values of the line before had expired, nothing has replaced the key's present
        // values yet. Then this line does.
        let adds = adds && self.unreplaced.as_ref() != Some(&key);
        self.unreplaced = (!adds && values.is_empty()).then(|| key.clone());
        if values.is_empty() {
            return Ok(());
        }
        self.batches.add(Line { number, key, adds, values }, &mut self.report).await
    }

    /// Refuses a line for its key. All keys that are too long get the same text, so that a client
    /// can show it once.
    fn refuse_key(&mut self, line: u64, error: StoreError) {
        let is_too_long = error == KeyError::TooLong.into();
        let mut refusal = Refusal::of(line, error);
        if is_too_long {
            refusal.why += &format!(": at most {} characters (--max-key-bytes)", self.max_key);
        }
        self.report.refuse(refusal);
    }

    /// Deletes the keys that the file lacks, if the client has requested that.
    async fn prune(&mut self) -> Result<(), ApiError> {
        let Some(pruning) = &self.pruning else { return Ok(()) };
        let Report { progress, changes, .. } = &mut self.report;

        if let Some(changes) = changes {
            for key in pruning.lacking() {
                progress.deleted += 1;
                changes.add(key, "delete").await?;
            }
            return Ok(());
        }

        for batch in pruning.batches() {
            self.writer.check_connected().await?;
            progress.delete(self.routes, self.writer, &batch).await?;
        }
        progress.confirm(self.routes, self.writer, false).await
    }
}

/// Answers `POST /kvs/import`: writes the keys of a body with JSON lines. Keys that the body does
/// not name stay as they are, unless the import prunes them.
///
/// An import is not atomic. If it refuses lines or ends early, its error has the number of keys
/// that were written.
pub(crate) async fn import(
    routes: &StoreRoutes,
    uri: &Uri,
    writer: &Writer,
    sent_metadata: &RequestMetadata,
    body: Body,
) -> Served {
    let peer = &routes.peer;
    let mut lines = Lines::new(body);

    // The import begins once the replica has the writes that the client has seen.
    let begin = async {
        let options = Options::of(uri)?;
        let seen = sent_metadata.seen(peer, &[]).await?;
        peer.store().settle(seen.clone()).await?;
        Ok((Import::begin(routes, writer, options).await?, seen))
    };
    let (mut import, seen) = match begin.await {
        Ok(begun) => begun,
        Err(failure) => {
            // Many clients read the answer only after they have sent the whole body.
            lines.discard().await;
            return Err(failure);
        }
    };

    let result = import.run(&mut lines).await;
    let report = import.report;
    let result = result.map_err(|failure| report.explain(failure));
    if let Err(failure) = &result {
        lines.discard().await;
        // If nothing was written, the client needs no new causal metadata.
        if !report.progress.has_written {
            return Err(failure.clone());
        }
    }

    // A dry run has shown the client no value.
    if report.changes.is_some() {
        return Ok(report.answer(peer.store().settle(seen).await?.to_metadata()));
    }

    // An imported key replaces all values that this replica has of it, as if the client had seen
    // them. So the client's new metadata names all writes of this replica. Those include the
    // import, and what the client had seen before.
    let seen = peer.store().view(None).await.map(|view| view.seen_with_all(None).to_metadata());
    match (result, seen) {
        (Ok(()), Ok(seen)) => Ok(report.answer(seen)),
        (Ok(()), Err(error)) => Err(report.explain(error.into())),
        (Err(failure), Ok(seen)) => Err(failure.with(METADATA, seen)),
        (Err(failure), Err(_)) => Err(failure),
    }
}

#[cfg(test)]
mod tests {
    use super::super::import_report::MAX_LISTED;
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
            let mut import = Import::begin(&routes, &writer, Options::default()).await.unwrap();
            assert!(import.write_lines(&mut Lines::new(body.into())).await.is_ok());
            assert_eq!(import.report.refused_count, count);
            assert!(import.report.refused.is_sorted_by(|one, next| one.line < next.line));
        }
    }
}
