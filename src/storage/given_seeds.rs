//! The seeds that an application has given its running node, in a JSON file in the data directory.
//!
//! The programs find such a list in CONFIG at their next start. An application may start with its
//! old settings, and the seeds would take those for a request to undo the change. So the file also
//! has the settings of that time. As for tags, the later decision wins: the list of the running
//! node, unless the settings have changed since.

use std::sync::Mutex;

use serde::{Deserialize, Serialize};

use super::StorageError;
use super::small_file::{Directory, SmallFile};
use crate::proto::base::mutex::lock;

/// The content of the file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Lists {
    /// The seeds in the settings at the time when the other list was given.
    settings: Vec<String>,
    given: Vec<String>,
}

#[derive(Debug)]
pub(crate) struct GivenSeedsFile {
    file: Mutex<SmallFile>,
    /// The seeds in the settings of this run, sorted.
    settings: Vec<String>,
}

impl GivenSeedsFile {
    /// Opens the file, and decides with which seeds the node starts. `settings` is the
    /// application's list for this start. The file has the list that was `given` to the running
    /// node earlier, if any, with the settings of that time. The more recent of the two decisions
    /// wins.
    pub(crate) fn open(
        dir: &Directory,
        mut settings: Vec<String>,
    ) -> Result<(Self, Vec<String>), StorageError> {
        settings.sort();
        let file = SmallFile::new(dir, "given-seeds.json");
        let kept = file
            .read(|text| serde_json::from_str::<Lists>(text).map_err(|error| error.to_string()))?;
        let opened = Self { file: Mutex::new(file), settings: settings.clone() };

        match kept {
            // The settings are unchanged, so the given list is the later decision.
            Some(kept) if kept.settings == settings => return Ok((opened, kept.given)),
            // The settings have changed, and win. The file is overwritten, so that a later return
            // to the old settings does not revive the old given list.
            Some(_) => opened.keep(settings.clone())?,
            None => {}
        }
        Ok((opened, settings))
    }

    /// Stores a list, and returns once it is on disk.
    pub(crate) fn keep(&self, given: Vec<String>) -> Result<(), StorageError> {
        let file = lock(&self.file);
        let text = serde_json::to_string(&Lists { settings: self.settings.clone(), given });
        let written = text.map_err(Into::into).and_then(|text| file.replace(&text));
        written.map_err(|source| StorageError::Disk { file: file.path(), source })
    }
}
