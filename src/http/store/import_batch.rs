//! Writes the lines of an import in batches, and leaves equal values alone.
//!
//! A rollback may find the store full of the keys that it is about to prune. It cannot prune before
//! it has read the whole file, so it *postpones* the values that do not fit yet.

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;

use tokio::sync::SemaphorePermit;

use super::copies::Writer;
use super::import_report::{Refusal, Report};
use super::progress::{Batch, WIRE_BYTES, is_made};
use super::store_routes::StoreRoutes;
use crate::http::answer::ApiError;
use crate::http::code::Code;
use crate::proto::kv::request::{Request, StoreError};
use crate::proto::kv::value::Value;
use crate::proto::kv::write::{Version, growth_by_restore};
use crate::proto::peer::PeerMachine;

/// Number of values that are written at a time.
const BATCH_VALUES: usize = 500;
/// Bytes of values at which a batch is written although it has fewer values.
const BATCH_BYTES: usize = 1 << 20;
pub(super) const UNFIT_RESULT: &str = "the result does not fit the store, so nothing is pruned";

/// A valid line with at least one value.
pub(super) struct Line {
    pub number: u64,
    pub key: Arc<str>,
    /// Whether all its values become siblings. Otherwise the first one replaces the present values.
    pub adds: bool,
    /// The oldest first.
    pub values: Vec<Value>,
}

impl Line {
    /// The change that this line makes to a key with these versions. None if it has the values of
    /// the line already. A value that expires is always written, because the file sets its deadline.
    fn change_to(&self, present: &[Version]) -> Option<&'static str> {
        if present.is_empty() {
            return Some("create");
        }
        if self.adds {
            return Some("add");
        }

        let present = present.iter().rev().map(|version| &version.value);
        let is_lasting = self.values.iter().all(|value| value.ttl().is_none());
        let is_equal = is_lasting && present.eq(&self.values);
        (!is_equal).then_some("replace")
    }
}

/// A line with its effect on this replica.
struct Compared {
    line: Line,
    /// See [`Line::change_to`].
    change: Option<&'static str>,
    /// The bytes that it adds to the store.
    growth: i64,
}

/// The effect of the unwritten lines on the size of the store.
#[derive(Clone, Copy, Default)]
pub(super) struct Growth {
    /// The bytes that they add together.
    pub bytes: i64,
    /// Whether one of their writes adds bytes. A store above its limit refuses such a write, even
    /// if other lines have freed more.
    pub needs_room: bool,
}

impl Growth {
    /// Counts a line that adds `bytes`, and has this number of values.
    fn add_line(&mut self, bytes: i64, values: usize) {
        self.bytes += bytes;
        // Each further sibling is added by a later write.
        self.needs_room |= bytes > 0 || values > 1;
    }
}

/// A value of the import, with the number of its line.
struct LineValue {
    line: u64,
    key: Arc<str>,
    value: Value,
}

/// Collects lines, and writes them together.
pub(super) struct Batches<'a> {
    routes: &'a StoreRoutes,
    writer: &'a Writer,
    /// The store's limit in bytes, for an error.
    max_bytes: usize,
    /// The lines that are not written yet. Only one that adds may repeat a key.
    lines: Vec<Line>,
    keys: HashSet<Arc<str>>,
    /// Number of the values of those lines.
    values: usize,
    /// Bytes of those values.
    pub bytes: usize,
    /// Whether the file has no further line.
    has_ended: bool,
    /// Whether values that do not fit are postponed. Otherwise their lines are refused.
    may_postpone: bool,
    /// The postponed values, as one line for each key.
    postponed: BTreeMap<Arc<str>, Line>,
    /// The bytes that those lines would take in an empty store.
    postponed_bytes: usize,
    /// See [`StoreRoutes::postponing`].
    permit: Option<SemaphorePermit<'a>>,
    /// The effect that the lines of a dry run would have.
    unwritten_growth: Growth,
}

impl<'a> Batches<'a> {
    pub(super) fn new(
        routes: &'a StoreRoutes,
        writer: &'a Writer,
        max_bytes: usize,
        prunes: bool,
    ) -> Self {
        Self {
            routes,
            writer,
            max_bytes,
            lines: Vec::new(),
            keys: HashSet::new(),
            values: 0,
            bytes: 0,
            has_ended: false,
            may_postpone: prunes,
            postponed: BTreeMap::new(),
            postponed_bytes: 0,
            permit: None,
            unwritten_growth: Growth::default(),
        }
    }

    /// Adds a line. The lines so far are written first, if it does not fit among them.
    pub(super) async fn add(&mut self, line: Line, report: &mut Report) -> Result<(), ApiError> {
        let is_full = self.values >= BATCH_VALUES || self.bytes >= BATCH_BYTES;
        let replaces_again = !line.adds && self.keys.contains(&line.key);
        if is_full || replaces_again {
            self.flush(report).await?;
        }

        // More values than fit into an empty store would only fill the memory.
        if self.may_postpone && self.postponed_bytes > self.max_bytes {
            let why =
                format!("{UNFIT_RESULT}: more than {} bytes (--max-store-bytes)", self.max_bytes);
            return Err(report.ended_by(&Refusal {
                line: line.number,
                code: Code::StoreFull,
                why,
            }));
        }

        self.values += line.values.len();
        self.bytes += line.values.iter().map(|value| value.text().len()).sum::<usize>();
        self.keys.insert(line.key.clone());
        self.lines.push(line);
        Ok(())
    }

    /// Writes the last lines, and waits until all have their copies.
    pub(super) async fn finish(&mut self, report: &mut Report) -> Result<(), ApiError> {
        self.has_ended = true;
        self.flush(report).await?;

        let found_work_done = report.unchanged > 0 && report.changes.is_none();
        report.progress.confirm(self.routes, self.writer, found_work_done).await
    }

    /// Orders the postponed lines so that those which free the most room come first. Returns them,
    /// and the effect of all lines that are not written yet.
    pub(super) async fn take_postponed(&mut self) -> Result<(Vec<Line>, Growth), ApiError> {
        self.may_postpone = false;
        let mut lines = std::mem::take(&mut self.postponed).into_values();
        let mut compared = Vec::new();
        while lines.len() > 0 {
            compared.extend(self.compare(lines.by_ref().take(BATCH_VALUES).collect()).await?);
        }

        compared.sort_by_key(|compared| compared.growth);
        let mut total = self.unwritten_growth;
        for Compared { line, growth, .. } in &compared {
            total.add_line(*growth, line.values.len());
        }

        let lines = compared.into_iter().map(|compared| compared.line).collect();
        Ok((lines, total))
    }

    /// Writes the lines of [`take_postponed`](Self::take_postponed), or refuses them.
    pub(super) async fn write_postponed(
        &mut self,
        lines: Vec<Line>,
        report: &mut Report,
    ) -> Result<(), ApiError> {
        if lines.is_empty() {
            return Ok(());
        }
        for line in lines {
            self.add(line, report).await?;
        }
        self.finish(report).await
    }

    /// Writes the lines so far that change their keys. A dry run only records those changes.
    async fn flush(&mut self, report: &mut Report) -> Result<(), ApiError> {
        let lines = std::mem::take(&mut self.lines);
        self.keys.clear();
        self.values = 0;
        self.bytes = 0;

        let mut replacing = Vec::new();
        let mut adding = Vec::new();
        for Compared { line, change, growth } in self.compare(lines).await? {
            // A line has to follow the postponed ones of its key, even if the store has its values.
            let Line { number, key, adds, values } = line;
            let change = change.or(self.postponed.contains_key(&key).then_some("replace"));
            let Some(change) = change else {
                report.written += 1;
                report.unchanged += 1;
                continue;
            };
            if let Some(changes) = &mut report.changes {
                report.written += usize::from(!adds);
                self.unwritten_growth.add_line(growth, values.len());
                changes.add(key, change).await?;
                continue;
            }

            for (index, value) in values.into_iter().enumerate() {
                let kind = if index == 0 && !adds { &mut replacing } else { &mut adding };
                kind.push(LineValue { line: number, key: key.clone(), value });
            }
        }

        // A line counts as refused once, even if several of its siblings do not fit.
        let mut unfit_lines = HashSet::new();
        for (values, adds) in [(replacing, false), (adding, true)] {
            for batch in values.chunks(BATCH_VALUES) {
                self.write_what_fits(batch, adds, &mut unfit_lines, report).await?;
            }
        }
        Ok(())
    }

    /// Finds the effect of each line on this replica.
    async fn compare(&self, lines: Vec<Line>) -> Result<Vec<Compared>, ApiError> {
        let compare = move |machine: &PeerMachine| {
            let compared = |line: Line| {
                let present = machine.replica().store().get(&line.key);
                let growth = growth_by_restore(&line.key, present, &line.values, line.adds);
                Compared { change: line.change_to(present), growth, line }
            };
            lines.into_iter().map(compared).collect()
        };
        Ok(self.routes.peer.look(compare).await?)
    }

    /// Writes these values. If they do not fit into the store as a whole, writes each one that
    /// does, and refuses the lines of the others. An import that prunes postpones them instead.
    async fn write_what_fits(
        &mut self,
        values: &[LineValue],
        adds: bool,
        unfit_lines: &mut HashSet<u64>,
        report: &mut Report,
    ) -> Result<(), ApiError> {
        if values.iter().any(|value| self.postponed.contains_key(&value.key)) {
            self.postpone(values, adds);
            return Ok(());
        }

        let Some(refusal) = self.write(values, adds, report).await? else { return Ok(()) };
        if refusal.code == Code::StoreFull && self.can_postpone() {
            self.postpone(values, adds);
            return Ok(());
        }

        for value in values.chunks(1) {
            if let Some(refusal) = self.write(value, adds, report).await?
                && unfit_lines.insert(refusal.line)
            {
                report.refuse(refusal);
            }
        }
        Ok(())
    }

    /// Whether this import may keep further values in memory.
    fn can_postpone(&mut self) -> bool {
        if self.may_postpone && self.permit.is_none() {
            self.permit = self.routes.postponing.try_acquire().ok();
        }
        self.may_postpone && self.permit.is_some()
    }

    fn postpone(&mut self, values: &[LineValue], adds: bool) {
        for LineValue { line, key, value } in values {
            if !adds && let Some(replaced) = self.postponed.remove(key) {
                self.postponed_bytes -= stored_size(key, &replaced.values);
            }

            // Siblings share their key, so the store counts it once.
            let key_bytes = stored_size(key, &[]);
            let postponed = self.postponed.entry(key.clone()).or_insert_with(|| {
                self.postponed_bytes += key_bytes;
                Line { number: *line, key: key.clone(), adds, values: Vec::with_capacity(1) }
            });
            postponed.values.push(value.clone());
            self.postponed_bytes += stored_size(key, std::slice::from_ref(value)) - key_bytes;
        }
    }

    /// Writes these values of a backup, all or none. With `adds` they are kept beside the present
    /// values of their keys, as [siblings](Version). Otherwise they replace those.
    ///
    /// Returns None if they are written. If the store is full or a value is invalid, it returns the
    /// line and the reason, and the import goes on. Any other failure ends the import.
    async fn write(
        &self,
        values: &[LineValue],
        adds: bool,
        report: &mut Report,
    ) -> Result<Option<Refusal>, ApiError> {
        let line = values.first().map_or(0, |first| first.line);
        let pairs = values.iter().map(|LineValue { key, value, .. }| (key.clone(), value.clone()));

        let sizes = values.iter().map(|line| line.key.len() + line.value.text().len() + WIRE_BYTES);
        let batch = Batch {
            request: Request::Restore { values: pairs.collect(), adds },
            bytes: sizes.sum(),
            is_last: self.has_ended,
        };
        let reply = report.progress.write(self.routes, self.writer, batch).await?;

        // `written` counts keys, and a sibling is no further key.
        if is_made(&reply) && !adds {
            report.written += values.len();
        }

        match reply {
            Ok(_) => Ok(None),
            Err(StoreError::Full) => Ok(Some(full(line, self.max_bytes))),
            Err(error @ (StoreError::DiskFull | StoreError::Value(_))) => {
                Ok(Some(Refusal::of(line, error)))
            }
            // The write may have taken effect.
            Err(error @ StoreError::Unconfirmed(_)) => {
                Err(report.ended_by(&Refusal::of(line, error)).uncertain())
            }
            Err(error) => Err(report.ended_by(&Refusal::of(line, error))),
        }
    }
}

/// The bytes that the store's limit counts for a key with these imported values.
fn stored_size(key: &str, values: &[Value]) -> usize {
    growth_by_restore(key, &[], values, false) as usize
}

/// The refusal of a line that does not fit into a store of `max_bytes`.
fn full(line: u64, max_bytes: usize) -> Refusal {
    let mut refusal = Refusal::of(line, StoreError::Full);
    refusal.why += &format!(" than {max_bytes}");
    refusal
}
