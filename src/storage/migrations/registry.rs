//! The earlier formats of `registry.redb`.
//!
//! Format 1 has only records, whose form has not changed. Format 4 may lack the tables of claims
//! and of last holders, and has the last holders in another form.

use redb::{ReadableTable, WriteTransaction};
use serde::Deserialize;
use serde::de::DeserializeOwned;

use crate::clock::wall_clock;
use crate::proto::base::version_vector::VersionVector;
use crate::proto::machine::claims::StoredClaim;
use crate::proto::message::claims::FencingToken;
use crate::proto::message::last_holders::{LastHolders, NeededWrites, Release};
use crate::storage::META;
use crate::storage::registry::{
    CLAIMS, HoldersRow, LAST_HOLDERS, MISSED_TOKEN_KEY, MISSED_UNTIL_KEY, json,
};

/// The last holders of a name in format 4.
#[derive(Deserialize)]
struct EarlierRow {
    release: Option<EarlierRelease>,
    lost: u64,
    unknown: u64,
    /// The pasts of the names that the seed has forgotten, if this may be one of them.
    forgotten: VersionVector,
    /// The whole record, unless the fields above have all of it.
    exact: Option<LastHolders>,
    #[serde(default)]
    unconfirmed: VersionVector,
}

#[derive(Deserialize)]
struct EarlierRelease {
    token: FencingToken,
    past: VersionVector,
    /// Whether `past` is all that is needed. Otherwise each write of each member is.
    is_whole: bool,
    is_finished: bool,
}

impl EarlierRow {
    fn into_holders(self) -> LastHolders {
        let Self { release, lost, unknown, forgotten, exact, unconfirmed } = self;

        let release = match release {
            Some(EarlierRelease { token, past, is_whole, is_finished }) => {
                let needed = NeededWrites { past, all: !is_whole, ..NeededWrites::default() };
                Some(Release { token, needed, is_finished: Some(is_finished) })
            }
            None if forgotten.is_empty() => None,
            // The next holder needs the forgotten writes, so they become a release with token 0.
            None => Some(Release {
                token: FencingToken(0),
                needed: NeededWrites { past: forgotten, ..NeededWrites::default() },
                is_finished: None,
            }),
        };

        // These fields have no addresses of lost holders, so those all count as unknown.
        let unknown = unknown.max(lost);
        let holders = LastHolders { release, lost, lost_holders: Vec::new(), unknown };
        exact.unwrap_or(holders).with_unconfirmed(unconfirmed)
    }
}

/// Converts a registry of an earlier format to the current format.
pub(in crate::storage) fn migrate(transaction: &WriteTransaction) -> Result<(), redb::Error> {
    let mut table = transaction.open_table(LAST_HOLDERS)?;

    // Release 0.1.3 kept one row with an empty name for all locks that it had forgotten.
    if table.remove("")?.is_some() {
        note_all_holders_as_missed(transaction)?;
    }

    for (name, row) in read_rows::<EarlierRow>(&table)? {
        let row = HoldersRow::of(&row.into_holders());
        table.insert(name.as_str(), json(&row).as_slice())?;
    }
    Ok(())
}

/// Notes that the seed may lack the release of each holder so far. It reports that with its grants.
fn note_all_holders_as_missed(transaction: &WriteTransaction) -> Result<(), redb::Error> {
    let claims = read_rows::<StoredClaim>(&transaction.open_table(CLAIMS)?)?;
    let mut meta = transaction.open_table(META)?;
    let noted = meta.get(MISSED_TOKEN_KEY)?.map_or(0, |token| token.value());
    let greatest = claims.iter().map(|(_, claim)| claim.token).fold(noted, u64::max);

    meta.insert(MISSED_TOKEN_KEY, greatest)?;
    meta.insert(MISSED_UNTIL_KEY, wall_clock().micros())?;
    Ok(())
}

fn read_rows<T: DeserializeOwned>(
    table: &impl ReadableTable<&'static str, &'static [u8]>,
) -> Result<Vec<(String, T)>, redb::Error> {
    let mut rows = Vec::new();
    for entry in table.iter()? {
        let (name, row) = entry?;
        let name = name.value().to_owned();
        let Ok(row) = serde_json::from_slice(row.value()) else {
            return Err(redb::Error::Corrupted(format!("unreadable claim of {name:?}")));
        };
        rows.push((name, row));
    }
    Ok(rows)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::registry::{FORMAT, RegistryState};
    use crate::storage::{OpenStore, VERSION_KEY, open};

    // Seeds of 0.1.3 have written these rows.
    const RELEASED: &str = r#"{"release":{"token":1798681084643,"past":[["10.9.0.2:6000@1798681084573",1]],"is_whole":true,"is_finished":true},"lost":0,"unknown":0,"forgotten":[],"is_partial":false}"#;
    const LOST: &str =
        r#"{"release":null,"lost":1798681084647,"unknown":0,"forgotten":[],"is_partial":false}"#;

    /// The state of a registry of format 4 with these last holders, and a claim with the token 42.
    /// The second opening reads what the first one has converted.
    fn migrated(rows: &[(&str, &str)]) -> RegistryState {
        let dir = tempfile::tempdir().unwrap();
        let (database, _) = open(dir.path(), FORMAT.name).unwrap();
        let transaction = database.begin_write().unwrap();
        transaction.open_table(META).unwrap().insert(VERSION_KEY, 4).unwrap();
        let claim = br#"{"name":"job","token":42,"holder":null,"lease":42}"#;
        transaction.open_table(CLAIMS).unwrap().insert("job", &claim[..]).unwrap();
        for (name, row) in rows {
            transaction.open_table(LAST_HOLDERS).unwrap().insert(name, row.as_bytes()).unwrap();
        }
        transaction.commit().unwrap();
        drop(database);

        drop(OpenStore::open(dir.path()).unwrap());
        OpenStore::open(dir.path()).unwrap().take_state()
    }

    #[test]
    fn last_holders_keep_their_meaning() {
        let state = migrated(&[("a", RELEASED), ("b", LOST)]);
        let [(_, released), (_, lost)] = &state.last_holders[..] else { panic!("{state:?}") };

        let needed = &released.release.as_ref().unwrap().needed;
        assert!(needed.is_whole());
        assert_eq!(needed.past.get("10.9.0.2:6000@1798681084573"), 1);
        assert_eq!((lost.lost, lost.unknown), (1798681084647, 1798681084647));
        assert_eq!(state.missed_holders.token, 0);
    }

    #[test]
    fn lost_holders_and_unconfirmed_writes_are_kept() {
        let row = r#"{"release":null,"lost":9,"unknown":0,"forgotten":[],"is_partial":false,
            "exact":{"release":{"token":7,"needed":{"past":[["10.9.0.2:6000@1",3]],"given_up":[],
            "lost_holders":[],"all":false},"is_finished":null},"lost":9,
            "lost_holders":[["10.9.0.3:6000",9]],"unknown":0},"unconfirmed":[["10.9.0.2:6000@1",2]]}"#;
        let (_, holders) = migrated(&[("a", row)]).last_holders.remove(0);

        assert_eq!(holders.lost_holders, [("10.9.0.3:6000".parse().unwrap(), 9)]);
        assert_eq!(holders.release.unwrap().needed.unconfirmed.get("10.9.0.2:6000@1"), 2);
    }

    #[test]
    fn the_row_of_forgotten_locks_becomes_a_note_of_missed_holders() {
        let state = migrated(&[("", RELEASED)]);
        assert_eq!((state.last_holders.len(), state.missed_holders.token), (0, 42));
    }
}
