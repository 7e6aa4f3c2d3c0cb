//! `peer --attach ADDR export` and `import`.

use std::fs::File;
use std::io::{self, Write};
use std::path::Path;

use super::exit_reason::warn;
use crate::client::Client;
use crate::console::fleet::failure_of;
use crate::console::{Failure, Style};
use crate::json::printable;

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
    let answer = match file.filter(|path| *path != Path::new("-")) {
        None => client.import(io::stdin()).await,
        Some(path) => {
            let file = File::open(path).and_then(|file| match file.metadata()?.is_dir() {
                true => Err(io::ErrorKind::IsADirectory.into()),
                false => Ok(file),
            });
            let unreadable = |error| {
                Failure::mistake(format!("cannot read {path:?}: {error}; name a file of export"))
            };
            client.import(file.map_err(unreadable)?).await
        }
    };
    let answer = answer.map_err(|error| failure_of(&error))?;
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
