//! The tags that an operator has given a running peer, in a JSON file in its data directory.
//!
//! The file also has the tags of the settings at that time. At a start, a tag whose setting has
//! changed since takes the new setting, and every other tag stays as the operator left it. So the
//! later decision wins, wherever it was made.

use std::io;

use serde::{Deserialize, Serialize};

use super::StorageError;
use super::small_file::{Directory, SmallFile};
use crate::proto::machine::config::check_tags;
use crate::proto::membership::tags::{MAX_TAGS, TagMap, check_name, size_of};

/// Name of the file.
const FILE: &str = "tags.json";

/// The content of the file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct KeptTags {
    /// The tags in the settings of the peer's last start.
    settings: TagMap,
    /// The tags in force, with the operator's changes.
    tags: TagMap,
}

impl KeptTags {
    /// Parses the file. An operator may have edited it, so its tags are checked as those of a
    /// request.
    fn parse(text: &str) -> Result<Self, String> {
        let kept: Self = serde_json::from_str(text).map_err(|error| error.to_string())?;

        for name in kept.tags.keys() {
            if !kept.settings.contains_key(name) {
                check_name(name)?;
            }
        }
        check_tags(&kept.tags).map_err(|error| error.to_string())?;
        Ok(kept)
    }

    /// The tags after a start with these settings. Each tag whose setting was added, changed or
    /// removed follows that setting. The others stay.
    fn with_settings(&self, settings: TagMap) -> Self {
        let mut tags = self.tags.clone();
        for name in settings.keys().chain(self.settings.keys()) {
            let setting = settings.get(name);
            if setting == self.settings.get(name) {
                continue;
            }

            match setting {
                Some(value) => tags.insert(name.clone(), value.clone()),
                None => tags.remove(name),
            };
        }
        Self { settings, tags }
    }
}

/// The file with the tags of one peer.
#[derive(Clone, Debug)]
pub(crate) struct TagsFile {
    file: SmallFile,
    kept: KeptTags,
}

impl TagsFile {
    /// Reads the file in this data directory, if there is one, and combines it with the tags in the
    /// settings. A damaged file is an error, because a drained peer would otherwise serve again.
    pub fn open(dir: impl Into<Directory>, settings: TagMap) -> Result<Self, StorageError> {
        let file = SmallFile::new(dir, FILE);
        let kept = file.read(KeptTags::parse)?;
        let kept =
            kept.unwrap_or_else(|| KeptTags { tags: settings.clone(), settings: settings.clone() });
        let opened = Self { file, kept: kept.with_settings(settings) };

        // Tags over the limit are not stored. The caller refuses to start with them.
        let has_changed = opened.kept != kept;
        if has_changed && size_of(opened.tags()) <= MAX_TAGS {
            // A peer starts on a full disk too. The next start then comes to the same result.
            let _ = opened.write();
        }
        Ok(opened)
    }

    pub fn tags(&self) -> &TagMap {
        &self.kept.tags
    }

    /// Stores these tags, and returns the changed file once they are on disk.
    pub fn replaced(self, tags: TagMap) -> io::Result<Self> {
        let mut new = self.clone();
        new.kept.tags = tags;

        let may_differ = new.kept != self.kept || self.file.is_in_doubt();
        if !may_differ {
            return Ok(new);
        }

        if let Err(error) = new.write() {
            // The file may have the new tags despite the error. The next start must not bring back
            // a change that was refused, so the old tags are written again.
            if self.file.is_in_doubt() {
                let _ = self.write();
            }
            return Err(error);
        }
        Ok(new)
    }

    fn write(&self) -> io::Result<()> {
        self.file.replace(&serde_json::to_string(&self.kept)?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tags(text: &str) -> TagMap {
        let pairs = text.split(' ').filter_map(|tag| tag.split_once('='));
        pairs.map(|(name, value)| (name.into(), value.into())).collect()
    }

    #[test]
    fn the_later_of_a_setting_and_an_operators_change_wins() {
        let dir = tempfile::tempdir().unwrap();
        let start = |settings| TagsFile::open(dir.path(), tags(settings)).unwrap();
        start("role=web state=up v=1").replaced(tags("state=drained v=1 rack=7")).unwrap();
        assert_eq!(*start("role=web state=up v=1").tags(), tags("state=drained v=1 rack=7"));
        assert_eq!(*start("role=db state=up").tags(), tags("role=db state=drained rack=7"));
        assert_eq!(*start("role=web state=up").tags(), tags("role=web state=drained rack=7"));
    }

    #[test]
    fn an_edited_file_may_have_a_byte_order_mark_and_its_tags_are_checked() {
        let dir = tempfile::tempdir().unwrap();
        let open = |name: &str| {
            let text =
                format!("\u{feff}{{\"settings\": {{}}, \"tags\": {{\"{name}\": \"1\"}}}}\r\n");
            std::fs::write(dir.path().join(FILE), text).unwrap();
            TagsFile::open(dir.path(), TagMap::new()).map(|file| file.tags().clone())
        };
        assert_eq!(open("a").unwrap(), tags("a=1"));
        assert!(["", "a=b", &"a".repeat(MAX_TAGS)].into_iter().all(|name| open(name).is_err()));
    }

    #[test]
    fn a_damaged_file_is_an_error_that_names_it() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join(FILE), "{\"tags\"").unwrap();
        let error = TagsFile::open(dir.path(), TagMap::new()).unwrap_err().to_string();
        assert!(error.contains("tags.json is damaged"), "{error}");
    }
}
