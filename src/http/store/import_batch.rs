//! Writes the lines of an import in batches, and leaves equal values alone.

use std::collections::HashSet;
use std::sync::Arc;

use super::copies::Writer;
use super::import_report::{Refusal, Report};
use super::progress::{Batch, WIRE_BYTES, is_made};
use super::store_routes::StoreRoutes;
use crate::http::answer::ApiError;
use crate::proto::kv::request::{Request, StoreError};
use crate::proto::kv::value::Value;
use crate::proto::kv::write::Version;
use crate::proto::peer::PeerMachine;

/// Number of values that are written at a time.
const BATCH_VALUES: usize = 500;
/// Bytes of values at which a batch is written although it has fewer values.
const BATCH_BYTES: usize = 1 << 20;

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
}

impl<'a> Batches<'a> {
    pub(super) fn new(routes: &'a StoreRoutes, writer: &'a Writer, max_bytes: usize) -> Self {
        Self {
            routes,
            writer,
            max_bytes,
            lines: Vec::new(),
            keys: HashSet::new(),
            values: 0,
            bytes: 0,
            has_ended: false,
        }
    }

    /// Adds a line. The lines so far are written first, if it does not fit among them.
    pub(super) async fn add(&mut self, line: Line, report: &mut Report) -> Result<(), ApiError> {
        let is_full = self.values >= BATCH_VALUES || self.bytes >= BATCH_BYTES;
        let replaces_again = !line.adds && self.keys.contains(&line.key);
        if is_full || replaces_again {
            self.flush(report).await?;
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

    /// Writes the lines so far that change their keys. A dry run only records those changes.
    async fn flush(&mut self, report: &mut Report) -> Result<(), ApiError> {
        let mut replacing = Vec::new();
        let mut adding = Vec::new();
        for (Line { number, key, adds, values }, change) in self.compare().await? {
            let Some(change) = change else {
                report.written += 1;
                report.unchanged += 1;
                continue;
            };
            if let Some(changes) = &mut report.changes {
                report.written += usize::from(!adds);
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

    /// Takes the lines so far, each with the change that it makes to this replica.
    async fn compare(&mut self) -> Result<Vec<(Line, Option<&'static str>)>, ApiError> {
        let lines = std::mem::take(&mut self.lines);
        self.keys.clear();
        self.values = 0;
        self.bytes = 0;

        let compare = move |machine: &PeerMachine| {
            let with_change = |line: Line| {
                let change = line.change_to(machine.replica().store().get(&line.key));
                (line, change)
            };
            lines.into_iter().map(with_change).collect()
        };
        Ok(self.routes.peer.look(compare).await?)
    }

    /// Writes these values. If they do not fit into the store as a whole, writes each one that
    /// does, and refuses the lines of the others.
    async fn write_what_fits(
        &self,
        values: &[LineValue],
        adds: bool,
        unfit_lines: &mut HashSet<u64>,
        report: &mut Report,
    ) -> Result<(), ApiError> {
        let is_written = self.write(values, adds, report).await?.is_none();
        if is_written {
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
            Err(StoreError::Full) => {
                let mut refusal = Refusal::of(line, StoreError::Full);
                refusal.why += &format!(" than {}", self.max_bytes);
                Ok(Some(refusal))
            }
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
