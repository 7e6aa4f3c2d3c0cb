//! The bytes of a member's record in the registry's file.

use crate::proto::base::identity::{IDENTITY, Identity};
use crate::proto::base::signature::{SIGNATURE, Signature};
use crate::proto::membership::registry::{Facts, Record, Status};

/// Set in the status byte if an identity follows the time.
const HAS_IDENTITY: u8 = 0x80;
/// Set in the status byte if the voters' signatures follow the voters.
const HAS_SIGNATURES: u8 = 0x40;
/// Set in the status byte if the number of the seed list follows the time. Otherwise the list
/// number is 1.
const HAS_LIST: u8 = 0x20;
/// Bytes of a voter's number.
const VOTER: usize = 2;

/// Encodes a member's record for the disk, little-endian: incarnation, status, time, number of the
/// seed list, identity, the voters, and, if the record is signed, one signature per voter.
pub(super) fn encode(record: &Record) -> Vec<u8> {
    // A record has a signature of each voter or none at all.
    let is_signed = !record.signatures.is_empty() && record.signatures.len() == record.voters.len();
    // Seed lists are numbered, and the number of the first one is not stored.
    let has_list = record.list != 1;

    // The high bits of the status byte show which optional fields follow.
    let mut status: u8 = match record.status {
        Status::Alive => 0,
        Status::Left => 1,
        Status::Dead => 2,
    };
    status |= if record.identity.is_some() { HAS_IDENTITY } else { 0 };
    status |= if is_signed { HAS_SIGNATURES } else { 0 };
    status |= if has_list { HAS_LIST } else { 0 };

    // Each record starts with these 17 bytes.
    let mut bytes = Vec::with_capacity(
        17 + IDENTITY + VOTER * record.voters.len() + SIGNATURE * record.signatures.len(),
    );
    bytes.extend_from_slice(&record.incarnation.to_le_bytes());
    bytes.push(status);
    bytes.extend_from_slice(&record.at.to_le_bytes());

    if has_list {
        bytes.extend_from_slice(&record.list.to_le_bytes());
    }
    if let Some(identity) = &record.identity {
        bytes.extend_from_slice(&identity.0);
    }

    // The number of voters is not stored, because it follows from the length.
    for voter in &record.voters {
        bytes.extend_from_slice(&voter.to_le_bytes());
    }
    if is_signed {
        for signature in &record.signatures {
            bytes.extend_from_slice(&signature.to_bytes());
        }
    }
    bytes
}

/// Decodes a member's record as [`encode`] has written it to the disk. None if the bytes are
/// malformed.
pub(super) fn decode(bytes: &[u8]) -> Option<Record> {
    let (incarnation, rest) = bytes.split_first_chunk::<8>()?;
    let (status, rest) = rest.split_first()?;
    let (at, rest) = rest.split_first_chunk::<8>()?;

    // The high bits of the status byte show which optional fields follow. The default seed list is
    // the first one.
    let (list, rest) = if status & HAS_LIST == 0 {
        (1, rest)
    } else {
        let (list, rest) = rest.split_first_chunk()?;
        (u64::from_le_bytes(*list), rest)
    };
    let (identity, rest) = if status & HAS_IDENTITY == 0 {
        (None, rest)
    } else {
        let (identity, rest) = rest.split_first_chunk()?;
        (Some(Identity(*identity)), rest)
    };

    // The rest has the voters, and then one signature for each voter or none. So their number
    // follows from the length.
    let voter_bytes = if status & HAS_SIGNATURES == 0 {
        rest.len()
    } else {
        rest.len() / (VOTER + SIGNATURE) * VOTER
    };
    let (voters, signatures) = rest.split_at_checked(voter_bytes)?;
    let voters = voters.chunks(VOTER).map(|voter| Some(u16::from_le_bytes(voter.try_into().ok()?)));
    let signatures = signatures
        .chunks(SIGNATURE)
        .map(|signature| Some(Signature::from_bytes(signature.try_into().ok()?)));

    let status = match status & !(HAS_IDENTITY | HAS_SIGNATURES | HAS_LIST) {
        0 => Status::Alive,
        1 => Status::Left,
        2 => Status::Dead,
        _ => return None,
    };

    let facts = Facts {
        incarnation: u64::from_le_bytes(*incarnation),
        status,
        at: u64::from_le_bytes(*at),
        list,
        voters: voters.collect::<Option<_>>()?,
        identity,
        signatures: signatures.collect::<Option<_>>()?,
    };
    Some(facts.into())
}
