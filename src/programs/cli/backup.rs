//! `peer --attach ADDR export` and `import`.

use std::fs::File;
use std::io::{self, Read, Write};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use super::exit_reason::warn;
use crate::client::Client;
use crate::encoding::decoded;
use crate::http::json::printable;
use crate::programs::console::{Failure, Style, about_one_copy, failure_of, unless_silent};

const EMPTY: &str = "the export is empty, as after an export that has failed; use a whole copy, which has a first and a last line even for an empty store";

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

/// Prints the whole store.
pub(super) async fn export(mut client: Client) -> Result<(), Failure> {
    client.export(&mut io::stdout()).await.map_err(|error| failure_of(&error))
}

/// Imports an export from a file, or from stdin. Prints the number of keys written, and names each
/// line that was left out. Fails if the input is empty, or the peer reports an error.
pub(super) async fn import(
    mut client: Client,
    file: Option<&Path>,
    style: Style,
) -> Result<(), Failure> {
    let has_object = Arc::new(AtomicBool::new(false));
    let input = Input { file: Box::new(decoded(open(file)?)), has_object: Arc::clone(&has_object) };

    // An import may take long, so it fails only if the peer stops answering probes.
    let probed = client.clone();
    let import = async { client.import(input).await.map_err(|error| failure_of(&error)) };
    let answer = unless_silent(probed, import).await?;

    // A failed export leaves an empty file, and the peer accepts that without an error. So this
    // side refuses an input in which it has seen no JSON object.
    let is_empty = !has_object.load(Ordering::Relaxed);
    if is_empty && answer["error"].is_null() {
        return Err(Failure { text: EMPTY.to_owned(), is_mistake: false });
    }

    let expired =
        answer.get("expired").map(|count| format!(" expired={count}")).unwrap_or_default();
    let _ = match style {
        Style::People => writeln!(io::stdout(), "imported written={}{expired}", answer["written"]),
        _ => writeln!(io::stdout(), "{}", printable(&answer.to_string())),
    };

    if answer["copies"] == 1
        && let Some(warning) = about_one_copy(&client)
    {
        warn("peer", &warning);
    }

    // The answer's error names the first refused line, so only the others get a warning.
    for refused in answer["refused"].as_array().into_iter().flatten().skip(1) {
        let reason = refused["error"].as_str().unwrap_or_default();
        warn("peer", &format!("line {}: {reason}", refused["line"]));
    }

    match answer["error"].as_str() {
        Some(text) => Err(Failure { text: text.to_owned(), is_mistake: false }),
        None => Ok(()),
    }
}

/// Opens the file to import. No file, or `-`, stands for stdin.
fn open(file: Option<&Path>) -> Result<Box<dyn Read + Send>, Failure> {
    let Some(path) = file.filter(|path| *path != Path::new("-")) else {
        return Ok(Box::new(io::stdin()));
    };
    let unreadable = |error: io::Error| {
        Failure::mistake(format!("cannot read {path:?}: {error}; name a file of export"))
    };

    let file = File::open(path).map_err(unreadable)?;
    if file.metadata().map_err(unreadable)?.is_dir() {
        return Err(unreadable(io::ErrorKind::IsADirectory.into()));
    }
    Ok(Box::new(file))
}
