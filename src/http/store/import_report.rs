//! The outcome of an import: its counts, the lines that it has left out, and its answer.

use std::sync::Arc;

use axum::http::StatusCode;
use axum::response::Response;
use serde_json::{Value, json};

use super::copies::note_one_copy;
use super::dump::{in_pieces, joined, plain};
use super::metadata::{METADATA, answer, attach_metadata};
use super::progress::Progress;
use crate::http::answer::text::Text;
use crate::http::answer::{ApiError, BodyCharge};
use crate::http::code::Code;

/// Maximum number of refused lines that an answer lists. It counts all.
pub(super) const MAX_LISTED: usize = 100;

/// A line that was left out.
pub(super) struct Refusal {
    pub line: u64,
    pub code: Code,
    pub why: String,
}

impl Refusal {
    pub(super) fn of(line: u64, error: impl Into<ApiError>) -> Self {
        let failure = error.into();
        let why = failure.field("error").and_then(Value::as_str).unwrap_or_default().to_owned();
        Self { line, code: failure.code(), why }
    }

    /// The refusal of a line that is itself at fault.
    pub(super) fn invalid(line: u64, why: impl Into<String>) -> Self {
        Self { line, code: Code::InvalidLine, why: why.into() }
    }
}

/// The changes that a dry run would make.
#[derive(Default)]
pub(super) struct Changes {
    /// Each key with `create`, `replace`, `add` or `delete`.
    list: Vec<(Arc<str>, &'static str)>,
    bytes: usize,
    charge: BodyCharge,
}

impl Changes {
    pub(super) async fn add(
        &mut self,
        key: Arc<str>,
        change: &'static str,
    ) -> Result<(), ApiError> {
        self.bytes += key.len() + size_of::<(Arc<str>, &str)>();
        self.list.push((key, change));
        self.charge.raise_to(self.bytes, 0).await
    }
}

/// All that an import has done so far.
#[derive(Default)]
pub(super) struct Report {
    pub progress: Progress,
    /// Number of keys that have the values of the file. A key counts once for each line that
    /// replaces its values.
    pub written: usize,
    /// Number of those that had these values already.
    pub unchanged: usize,
    /// Number of keys that were left out because they lack the prefix.
    pub skipped: usize,
    /// Number of values that were left out because their deadline had passed.
    pub expired: usize,
    /// The first refused lines, in their order.
    pub refused: Vec<Refusal>,
    /// Number of all refused lines.
    pub refused_count: usize,
    /// Set in a dry run, whose counts are those that the import would have.
    pub changes: Option<Changes>,
}

impl Report {
    /// Records a line that is not imported, so that the answer can list it.
    pub(super) fn refuse(&mut self, refusal: Refusal) {
        // A line is refused when it is read or when its batch is written, so refusals come out of
        // order.
        let place = self.refused.partition_point(|earlier| earlier.line <= refusal.line);
        self.refused.insert(place, refusal);
        self.refused.truncate(MAX_LISTED);
        self.refused_count += 1;
    }

    /// The end of an error's text: the state in which it leaves the keys of the file.
    pub(super) fn state(&self, which: &str) -> String {
        match self.changes {
            Some(_) => "a dry run has changed nothing".to_owned(),
            None if self.progress.is_ahead() => {
                format!(
                    "the {which} {} keys are written, but the last of them may have only one copy",
                    self.written
                )
            }
            None => format!("the {which} {} keys are written", self.written),
        }
    }

    /// The error of an import that cannot go on after this refusal.
    pub(super) fn ended_by(&self, Refusal { line, code, why }: &Refusal) -> ApiError {
        ApiError::new(*code, format!("line {line}: {why}; {}", self.state("first")))
            .with("line", *line)
    }

    /// The error of an import that has read all lines, if it has refused any.
    pub(super) fn check_refusals(&self) -> Result<(), ApiError> {
        let Some(Refusal { line, code, why }) = self.refused.first() else { return Ok(()) };
        let count = self.refused_count;
        let others =
            if count > 1 { format!("{count} lines are refused, and ") } else { String::new() };
        let what = format!("line {line}: {why}; {others}{}", self.state("other"));
        Err(ApiError::new(*code, what).with("line", *line))
    }

    /// The counts by their names in an answer. Only `written` is there if it is 0.
    fn counts(&self) -> impl Iterator<Item = (&'static str, usize)> {
        let optional = [
            ("unchanged", self.unchanged),
            ("deleted", self.progress.deleted),
            ("skipped", self.skipped),
            ("expired", self.expired),
        ];
        let optional = optional.into_iter().filter(|(_, count)| *count > 0);
        std::iter::once(("written", self.written)).chain(optional)
    }

    /// Adds the counts and the refused lines to an error.
    pub(super) fn explain(&self, failure: ApiError) -> ApiError {
        let refused = self
            .refused
            .iter()
            .map(|refusal| json!({ "line": refusal.line, "code": refusal.code.name(), "error": refusal.why }));

        let mut failure = self.progress.mark(failure).with("refused", refused.collect::<Value>());
        for (name, count) in self.counts() {
            failure = failure.with(name, count);
        }
        failure
    }

    /// The answer to an import that has succeeded, with the client's new metadata.
    pub(super) fn answer(self, metadata: Value) -> Response {
        let mut body: Value = self.counts().collect();
        body[METADATA] = metadata.clone();
        note_one_copy(&mut body, self.progress.copies);
        let Some(Changes { list, charge, .. }) = self.changes else {
            return answer(StatusCode::OK, &body);
        };

        // The changes may be as many as the keys of the store, so they are streamed.
        let mut head = Text::default();
        head.push("{").members(&body).name("changes").push("[");
        let changes = joined(list.into_iter(), |text, (key, change)| {
            text.push("{").name("key").json(key).name("change").json(change).push("}");
        });
        let parts = std::iter::once(head).chain(changes).chain(plain("]}\n"));
        attach_metadata(in_pieces("application/json", parts, charge), metadata)
    }
}
