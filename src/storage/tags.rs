//! The tags that an operator has given a running peer, in a JSON file in its data directory.
//!
//! The file also has the tags of the settings at that time. At a start, a tag whose setting has
//! changed since takes the new setting, and every other tag stays as the operator left it. So the
//! later decision wins, wherever it was made.
//!
//! A tag with a time to live is stored only if it covers a lasting one. Otherwise a restart would
//! bring that one back too early, as if a drained peer were up.

use std::io;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use serde::{Deserialize, Serialize};

use super::StorageError;
use super::small_file::{Directory, SmallFile};
use crate::proto::machine::config::{MAX_WAIT, check_tags};
use crate::proto::membership::tags::{MAX_TAGS, TagMap, check_name, size_of};

/// Name of the file.
const FILE: &str = "tags.json";

/// The content of the file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct KeptTags {
    /// The tags in the settings of the peer's last start.
    settings: TagMap,
    /// The lasting tags, with the operator's changes.
    tags: TagMap,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    covers: Vec<Cover>,
}

/// A tag with a time to live that covers a lasting one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Cover {
    pub name: Arc<str>,
    pub value: Arc<str>,
    /// The time that it had left when it was stored.
    left: Duration,
    stored: SystemTime,
}

impl Cover {
    pub(crate) fn new(name: Arc<str>, value: Arc<str>, left: Duration) -> Self {
        Self { name, value, left, stored: SystemTime::now() }
    }

    /// The time that it has left now. If the clock was set back, no time has passed.
    pub(crate) fn left(&self) -> Duration {
        self.left.saturating_sub(self.stored.elapsed().unwrap_or_default()).min(MAX_WAIT)
    }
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

    /// Whether only the ends of the covers differ.
    fn is_renewal_of(&self, earlier: &Self) -> bool {
        let named = |kept: &Self| -> TagMap {
            kept.covers.iter().map(|cover| (cover.name.clone(), cover.value.clone())).collect()
        };
        !self.covers.is_empty() && self.tags == earlier.tags && named(self) == named(earlier)
    }

    /// The tags after a start with these settings. Each tag whose setting was added, changed or
    /// removed follows that setting. The others stay.
    fn with_settings(&self, settings: TagMap) -> Self {
        let mut tags = self.tags.clone();
        let mut covers = self.covers.clone();
        for name in settings.keys().chain(self.settings.keys()) {
            let setting = settings.get(name);
            if setting == self.settings.get(name) {
                continue;
            }

            covers.retain(|cover| cover.name != *name);
            match setting {
                Some(value) => tags.insert(name.clone(), value.clone()),
                None => tags.remove(name),
            };
        }

        covers.retain(|cover| tags.contains_key(&cover.name) && !cover.left().is_zero());
        Self { settings, tags, covers }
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
    pub(crate) fn open(dir: impl Into<Directory>, settings: TagMap) -> Result<Self, StorageError> {
        let file = SmallFile::new(dir, FILE);
        let kept = file.read(KeptTags::parse)?;
        let kept = kept.unwrap_or_else(|| KeptTags {
            tags: settings.clone(),
            settings: settings.clone(),
            covers: Vec::new(),
        });
        let opened = Self { file, kept: kept.with_settings(settings) };

        // Tags over the limit are not stored. The caller refuses to start with them.
        let has_changed = opened.kept != kept;
        if has_changed && size_of(opened.tags()) <= MAX_TAGS {
            // A peer starts on a full disk too. The next start then comes to the same result.
            let _ = opened.write();
        }
        Ok(opened)
    }

    pub(crate) fn tags(&self) -> &TagMap {
        &self.kept.tags
    }

    pub(crate) fn covers(&self) -> &[Cover] {
        &self.kept.covers
    }

    /// Stores these tags, and returns the changed file once they are on disk.
    pub(crate) fn replaced(self, tags: TagMap, covers: Vec<Cover>) -> io::Result<Self> {
        let mut new = self.clone();
        new.kept.tags = tags;
        new.kept.covers = covers;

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

            // A health check renews its tag also on a full disk. A restart then ends it earlier.
            return if new.kept.is_renewal_of(&self.kept) { Ok(self) } else { Err(error) };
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
        start("role=web state=up v=1")
            .replaced(tags("state=drained v=1 rack=7"), Vec::new())
            .unwrap();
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
