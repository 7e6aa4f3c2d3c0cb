//! `peer --attach ADDR export` and `import`.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, IsTerminal, Read, Write};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};
use serde_json::Value;

use crate::client::{Client, encoded};
use crate::encoding::decoded;
use crate::programs::config::attach_args::Import;
use crate::programs::console::{
    Failure, Style, about_one_copy, all, failure_of, imported, unless_silent,
};
use crate::programs::warning::warn;

const EMPTY: &str = "the export is empty, as after an export that has failed; use a whole copy, which has a first and a last line even for an empty store";
/// Interval at which the progress is drawn while no bytes move, as when the peer still writes.
const TICK: Duration = Duration::from_millis(250);
/// Maximum number of refused lines that a warning names.
const MAX_NAMED: usize = 10;

/// The input of an import. The peer accepts a body without lines, so this side has to notice an
/// empty input.
struct Input {
    file: Box<dyn Read + Send>,
    /// Whether a `{` has been read, with which each line of an export begins.
    has_object: Arc<AtomicBool>,
}

impl Read for Input {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = self.file.read(buffer)?;
        self.has_object.fetch_or(buffer[..length].contains(&b'{'), Ordering::Relaxed);
        Ok(length)
    }
}

/// A line with the bytes so far, and with their `total` if that is known. It is drawn only if
/// stderr is a terminal, and is erased at the end.
fn progress(work: &str, total: Option<u64>) -> ProgressBar {
    let of_total = if total.is_some() { " of {total_bytes}" } else { "" };
    let template = format!("{work}: {{bytes}}{of_total}, {{elapsed}}");
    let style = ProgressStyle::with_template(&template);
    let style = style.unwrap_or_else(|_| ProgressStyle::default_spinner());

    let line = ProgressBar::new(total.unwrap_or(0)).with_style(style);
    line.enable_steady_tick(TICK);
    line.with_finish(ProgressFinish::AndClear)
}

/// Prints the keys with this prefix.
pub(super) async fn export(mut client: Client, prefix: &str) -> Result<(), Failure> {
    // Lines on the terminal are their own progress.
    let is_shown = io::stdout().is_terminal();
    let progress = if is_shown { ProgressBar::hidden() } else { progress("exporting", None) };
    Ok(client.export(prefix, &mut progress.wrap_write(io::stdout())).await?)
}

/// Imports an export from a file, or from stdin. Prints the number of keys written, and names each
/// line that was left out. Fails if the input is empty, or the peer reports an error.
pub(super) async fn import(mut client: Client, args: &Import, style: Style) -> Result<(), Failure> {
    let Opened { file, progress } = open(args.file.as_deref())?;
    let has_object = Arc::new(AtomicBool::new(false));
    let file = Box::new(decoded(progress.wrap_read(file)));
    let input = Input { file, has_object: Arc::clone(&has_object) };

    // An import may take long, so it fails only if the peer stops answering probes.
    let probed = client.clone();
    let import =
        async { client.import(&query_of(args), input).await.map_err(|error| failure_of(&error)) };
    let answer = unless_silent(probed, import).await;
    progress.finish_and_clear();
    let answer = answer?;

    // A failed export leaves an empty file, and the peer accepts that without an error. So this
    // side refuses an input in which it has seen no JSON object.
    let is_empty = !has_object.load(Ordering::Relaxed);
    if is_empty && answer["error"].is_null() {
        return Err(Failure::running(EMPTY));
    }

    if let Some(shown) = imported(answer.clone(), args.dry_run).shown(style) {
        let _ = writeln!(io::stdout(), "{shown}");
    }
    if answer["copies"] == 1
        && let Some(warning) = about_one_copy(&client)
    {
        warn("peer", &warning);
    }
    warn_of_refused(&answer);

    match answer["error"].as_str() {
        Some(text) => Err(Failure::running(text)),
        None => Ok(()),
    }
}

/// The query parameters for the options of an import. A plain import has none.
fn query_of(Import { prefix, prune, dry_run, .. }: &Import) -> Vec<String> {
    let prefix = prefix.as_ref().map(|prefix| format!("prefix={}", encoded(prefix)));
    let prune = prune.then(|| "prune=true".to_owned());
    let dry_run = dry_run.then(|| "dry-run=true".to_owned());
    [prefix, prune, dry_run].into_iter().flatten().collect()
}

/// Names the refused lines of an import, and each reason once.
fn warn_of_refused(answer: &Value) {
    let mut by_reason: BTreeMap<&str, Vec<u64>> = BTreeMap::new();
    for refused in all(&answer["refused"]) {
        let reason = refused["error"].as_str().unwrap_or_default();
        by_reason.entry(reason).or_default().extend(refused["line"].as_u64());
    }
    let mut groups: Vec<(&str, Vec<u64>)> = by_reason.into_iter().collect();
    groups.sort_by_key(|(_, lines)| lines.first().copied());

    // The answer's error has the first reason, unless the import has ended early.
    for (reason, lines) in groups {
        let Some((first, others)) = lines.split_first() else { continue };
        if answer["line"] != *first {
            warn("peer", &format!("{}: {reason}", named(&lines)));
        } else if !others.is_empty() {
            warn(
                "peer",
                &format!("{}: refused for the same reason as line {first}", named(others)),
            );
        }
    }
}

/// Names some lines by their numbers, as in `lines 3, 7`.
fn named(lines: &[u64]) -> String {
    let noun = if lines.len() == 1 { "line" } else { "lines" };
    let numbers: Vec<String> = lines.iter().take(MAX_NAMED).map(u64::to_string).collect();
    let more = if lines.len() > MAX_NAMED { " and more" } else { "" };
    format!("{noun} {}{more}", numbers.join(", "))
}

/// The file to import, and the line with its progress.
struct Opened {
    file: Box<dyn Read + Send>,
    progress: ProgressBar,
}

/// Opens the file to import. No file, or `-`, stands for stdin.
fn open(file: Option<&Path>) -> Result<Opened, Failure> {
    let Some(path) = file.filter(|path| *path != Path::new("-")) else {
        let is_typed = io::stdin().is_terminal();
        let progress = if is_typed { ProgressBar::hidden() } else { progress("importing", None) };
        return Ok(Opened { file: Box::new(io::stdin()), progress });
    };
    let unreadable = |error: io::Error| {
        Failure::mistake(format!("cannot read {path:?}: {error}; name a file of export"))
    };

    let file = File::open(path).map_err(unreadable)?;
    let metadata = file.metadata().map_err(unreadable)?;
    if metadata.is_dir() {
        return Err(unreadable(io::ErrorKind::IsADirectory.into()));
    }
    let progress = progress("importing", metadata.is_file().then_some(metadata.len()));
    Ok(Opened { file: Box::new(file), progress })
}
