//! `peer --attach ADDR export` and `import`.

use std::fs::File;
use std::io::{self, Read, Write};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use super::exit_reason::warn;
use crate::client::Client;
use crate::console::fleet::failure_of;
use crate::console::{Failure, Style, unless_silent};
use crate::json::printable;

const EMPTY: &str = "the export is empty, as after an export that has failed; use a whole copy, which has a first and a last line even for an empty store";

/// The input of an import. The peer accepts a body without lines, so this side has to notice one.
struct Input {
    file: Box<dyn Read + Send>,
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

/// Imports a file, or stdin. Names each line that was left out.
pub(super) async fn import(
    mut client: Client,
    file: Option<&Path>,
    style: Style,
) -> Result<(), Failure> {
    let file: Box<dyn Read + Send> = match file.filter(|path| *path != Path::new("-")) {
        None => Box::new(io::stdin()),
        Some(path) => {
            let file = File::open(path).and_then(|file| match file.metadata()?.is_dir() {
                true => Err(io::ErrorKind::IsADirectory.into()),
                false => Ok(file),
            });
            let unreadable = |error| {
                Failure::mistake(format!("cannot read {path:?}: {error}; name a file of export"))
            };
            Box::new(file.map_err(unreadable)?)
        }
    };
    let has_object = Arc::new(AtomicBool::new(false));
    let input = Input { file, has_object: Arc::clone(&has_object) };
    let probed = client.clone();
    let import = async { client.import(input).await.map_err(|error| failure_of(&error)) };
    let answer = unless_silent(probed, import).await?;
    if !has_object.load(Ordering::Relaxed) && answer["error"].is_null() {
        return Err(Failure { text: EMPTY.to_owned(), is_mistake: false });
    }
    let expired =
        answer.get("expired").map(|count| format!(" expired={count}")).unwrap_or_default();
    let _ = match style {
        Style::People => writeln!(io::stdout(), "imported written={}{expired}", answer["written"]),
        _ => writeln!(io::stdout(), "{}", printable(&answer.to_string())),
    };
    // The error names the first one.
    for refused in answer["refused"].as_array().into_iter().flatten().skip(1) {
        warn(
            "peer",
            &format!("line {}: {}", refused["line"], refused["error"].as_str().unwrap_or_default()),
        );
    }
    answer["error"]
        .as_str()
        .map_or(Ok(()), |text| Err(Failure { text: text.to_owned(), is_mistake: false }))
}
