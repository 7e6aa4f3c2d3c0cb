//! The wire format does not change, and no bytes from the network cause a panic or an allocation
//! beyond the limits.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use proptest::prelude::*;
use rumormill::internals::net::codec::{
    self, DecodeError, EncodeError, HIGHEST, ProtocolVersion, VersionRange,
    decode_envelope as decode,
};
use rumormill::internals::proto::base::address::Addr;
use rumormill::internals::proto::base::identity::Identity;
use rumormill::internals::proto::base::signature::Signature;
use rumormill::internals::proto::base::time::Time;
use rumormill::internals::proto::base::version_vector::{Dot, Seen, VersionVector};
use rumormill::internals::proto::kv::store::MAX_KEY;
use rumormill::internals::proto::kv::value::{MAX_VALUE, Value};
use rumormill::internals::proto::kv::write::Write;
use rumormill::internals::proto::machine::network::Network;
use rumormill::internals::proto::membership::change::{
    BootstrapStage, CastVote, Change, ChangeKind, Decision, LinkReport,
};
use rumormill::internals::proto::membership::registry::{Record, Status};
use rumormill::internals::proto::membership::seed_list::SeedList;
use rumormill::internals::proto::message::claims::{Claims, TableRow};
use rumormill::internals::proto::message::tags::TaggedMember;
use rumormill::internals::proto::message::{
    Answer, AntiEntropy, Broadcast, Council, Detection, Envelope, Gossip, Hello, Inspection,
    Members, Message, Parting, Parts, Prefix, Purpose, Ranges, Reconfiguration, Refusal, Refused,
    Role, Round, StoreSync, Tags, ToPeer, ToSeed, Welcome,
};

use crate::envelopes::examples;
use crate::support::fixtures;

pub fn addr(port: u16) -> Addr {
    ([127, 0, 0, 1], port).into()
}

pub fn record() -> Record {
    Record::plain(300, Status::Dead, 7, vec![0, 2])
}

fn prefix(depth: u8, nibbles: u64) -> Prefix {
    Prefix::new(depth, nibbles).unwrap()
}

pub fn tagged() -> TaggedMember {
    TaggedMember {
        member: addr(6000),
        incarnation: 5,
        number: 7,
        tags: [("role".into(), "web".into())].into(),
    }
}

pub fn gossip() -> Gossip {
    Gossip {
        origin: addr(6000),
        life: 1_795_250_907_430,
        number: 9,
        offset: 5_000,
        age: 3,
        payload: Bytes::from_static(b"hi"),
        signature: Some(Box::new(Signature::from_bytes(&[0x5a; 64]))),
        batch: None,
    }
}

pub fn clock() -> VersionVector {
    [("127.0.0.1:6002@300".into(), 1), ("elsewhere".into(), 2)].into_iter().collect()
}

fn seal() -> Write {
    Write {
        dot: Dot { replica: "127.0.0.1:6001@7!".into(), count: 2 },
        past: Seen::of([("127.0.0.1:6002@300!".into(), 1)].into_iter().collect()),
        own: 1,
        lamport: 3,
        at: Time::from_micros(251),
        key: "".into(),
        replaces: vec![Dot { replica: "127.0.0.1:6002@9".into(), count: 251 }],
        value: None,
        more: false,
    }
}

pub fn write() -> Write {
    let dot = |count| Dot { replica: "127.0.0.1:6001@7".into(), count };
    let mut past = Seen::of(clock());
    past.extra = vec![Dot { replica: "elsewhere".into(), count: 4 }];
    past.floor = [("127.0.0.1:6003@8".into(), 5)].into_iter().collect();
    Write {
        dot: dot(2),
        past,
        own: 1,
        lamport: 3,
        at: Time::from_micros(251),
        key: "k".into(),
        replaces: vec![dot(1)],
        value: Some(Value::new(&serde_json::json!(["ü"])).unwrap()),
        more: false,
    }
}

/// A message of every kind. The fixture of the highest version has their bytes in this order.
pub fn golden() -> Vec<Message> {
    let tag = [1, 2, 3, 4, 5, 6, 7, 8];
    let peer = addr(6001);
    let change = Change {
        kind: ChangeKind::Dead,
        peer,
        incarnation: 300,
        at: 7,
        reporters: vec!["[::1]:6002".parse().unwrap()],
        identity: None,
    };
    vec![
        Message::Ping(1),
        Message::Pong(251),
        Message::Parting(Parting::Leaving),
        Message::Parting(Parting::Unlink),
        Message::Broadcast(Broadcast::Gossip(gossip())),
        Message::Broadcast(Broadcast::Have(vec![(tag, vec![(3, 2)])])),
        Message::Broadcast(Broadcast::Prune),
        Message::Broadcast(Broadcast::Graft),
        Message::Broadcast(Broadcast::Want(vec![(tag, vec![(3, 2)])])),
        Message::AntiEntropy(AntiEntropy::Digest {
            round: 4,
            count: 2,
            digest: [0xab; 32],
            fresh: true,
        }),
        Message::AntiEntropy(AntiEntropy::Ranges(Box::new(Ranges {
            to: 4,
            round: 5,
            salt: [6; 8],
            floor: 7,
            parts: Parts {
                splits: vec![(prefix(0, 0), [[8; 6]; 16])],
                lists: vec![(prefix(1, 9), vec![[10; 6]])],
                wants: vec![(prefix(3, 0x123), vec![[11; 6], [12; 6]])],
            },
        }))),
        Message::Detection(Detection::SuspectNotice { peer, incarnation: 3 }),
        Message::Detection(Detection::Witness { peer, incarnation: 3 }),
        Message::Detection(Detection::Refute { peer, incarnation: 4 }),
        Message::ToSeed(ToSeed::Register { request: 1, incarnation: 5 }),
        Message::ToSeed(ToSeed::Leave { request: 2, incarnation: 5 }),
        Message::ToSeed(ToSeed::Refresh { request: 3, digest: [1; 32], list: 1 }),
        Message::ToSeed(ToSeed::DeadNode { peer, incarnation: 3, text: "Dead".to_owned() }),
        Message::ToPeer(ToPeer::Granted { request: 1, votes: 2 }),
        Message::ToPeer(ToPeer::Denied { request: 1, votes: 0, reason: "no".to_owned(), known: 9 }),
        Message::ToPeer(ToPeer::List {
            request: 1,
            records: [(peer, record())].into(),
            more: false,
        }),
        Message::ToPeer(ToPeer::Unchanged { request: 1 }),
        Message::ToPeer(ToPeer::Update([(peer, record())].into())),
        Message::Council(Council::Propose { ballot: 1, change: change.clone(), list: 1 }),
        Message::Council(Council::Vote {
            ballot: 1,
            accept: true,
            reason: "ok".to_owned(),
            known: 0,
            signature: Some(Signature::from_bytes(&[0xa5; 64])),
            list: 1,
        }),
        Message::Council(Council::Commit {
            ballot: 1,
            peer,
            record: record().with(|facts| {
                facts.identity = Some(Identity([6; 32]));
                facts.signatures = vec![Signature::from_bytes(&[0xa5; 64]); 2].into();
            }),
            decision: Box::new(decision(change)),
        }),
        Message::Council(Council::Committed { ballot: 1, list: 1 }),
        Message::Council(Council::Compare {
            count: 1,
            digest: [2; 32],
            standing: BootstrapStage::Voting,
            founders: vec![5],
            list: 1,
        }),
        Message::Council(Council::Branches(vec![[3; 12]])),
        Message::Council(Council::Leaves(vec![(1, vec![[3; 12]])])),
        Message::Council(Council::Holdings { leaves: vec![(300, vec![[3; 12]])], more: true }),
        Message::Council(Council::Records {
            records: vec![(peer, record())],
            wanted: vec![(300, vec![[3; 12]])],
            done: Some(BootstrapStage::Founding),
        }),
        Message::Council(Council::Expire { round: 1, records: vec![(peer, record())] }),
        Message::Council(Council::Expired { round: 1 }),
        Message::Council(Council::Forget(vec![(peer, 3)])),
        Message::ToSeed(ToSeed::Links { number: 1, neighbours: vec![peer] }),
        Message::Council(Council::LinkReports(vec![LinkReport {
            peer,
            incarnation: 3,
            number: 1,
            neighbours: vec![peer],
        }])),
        Message::AntiEntropy(AntiEntropy::Matched(4)),
        Message::StoreSync(StoreSync::Write(Arc::new(write()))),
        Message::StoreSync(StoreSync::Context { context: clock(), answer: true }),
        Message::StoreSync(StoreSync::Writes(vec![Arc::new(write())])),
        Message::StoreSync(StoreSync::SnapshotOffer),
        Message::StoreSync(StoreSync::SnapshotAsk { round: 4, seen: None }),
        Message::StoreSync(StoreSync::SnapshotAsk { round: 4, seen: Some(clock()) }),
        Message::StoreSync(StoreSync::SnapshotPart {
            round: 4,
            part: 1,
            context: clock(),
            lamport: 3,
            seals: vec![Arc::new(seal())],
            standing: vec![("[::1]:6002@300".into(), vec![(1, 2), (251, 1)])],
            entries: vec![("k".into(), write().version().into_iter().collect())],
            more: false,
        }),
        Message::Members(Members::Handshake(vec![(peer, record())])),
        Message::Members(Members::Peers {
            records: vec![(peer, record())],
            context: clock(),
            caught_up: true,
        }),
        Message::Members(Members::Changed(vec![(peer, record())])),
        Message::Inspection(Inspection::Ask(Some("k".into()))),
        Message::Inspection(Inspection::Ask(None)),
        Message::Inspection(Inspection::Versions {
            versions: write().version().into_iter().collect(),
            more: false,
        }),
        Message::Inspection(Inspection::Keys { keys: vec!["k".into(), "l".into()], more: true }),
        Message::Inspection(Inspection::AskWrites),
        Message::Inspection(Inspection::Writes(clock())),
        Message::Inspection(Inspection::AskArrival([6; 32])),
        Message::Inspection(Inspection::Arrival { received: Some(7), now: 300 }),
        Message::ToPeer(ToPeer::NoMember { peer: addr(6001) }),
        Message::ToPeer(ToPeer::SeedLists(vec![seed_list()])),
    ]
    .into_iter()
    .chain(reconfiguration())
    .chain(news())
    .chain(claims_and_tags())
    .collect()
}

/// Messages about the news of the member list, and about distance.
fn news() -> [Message; 4] {
    let (records, dropped) = ([(addr(6001), record())].into(), [addr(6002)].into());
    [
        Message::ToSeed(ToSeed::Since { request: 4, news: 300, sum: 1 << 40, list: 1 }),
        Message::ToPeer(ToPeer::News { number: 300, records, dropped }),
        Message::ToPeer(ToPeer::Told { request: 4, news: 300 }),
        Message::Broadcast(Broadcast::Distance(Some(300))),
    ]
}

fn seed_list() -> SeedList {
    SeedList {
        number: 2,
        since: 7,
        before: [8; 32],
        names: [(addr(5000), "db1".to_owned())].into(),
        identities: [(addr(5000), Identity([6; 32]))].into(),
        accepts: [(addr(5001), Signature::from_bytes(&[0xa5; 64]))].into(),
        ..SeedList::first([addr(5000)])
    }
}

fn claims_and_tags() -> [Message; 3] {
    let row =
        TableRow { name: "leader".into(), last: 9, ended: 8, votes: vec![(addr(6000), 9, 5_000)] };
    [
        Claims::Table { request: None, floor: 3, rows: vec![row] }.into(),
        Tags::Sum(300).into(),
        Tags::Changed(vec![tagged()]).into(),
    ]
}

/// Messages between seeds about a change of their list.
fn reconfiguration() -> Vec<Message> {
    let round = Round { number: 3, by: addr(5001) };
    let all = [
        Reconfiguration::InForce(vec![seed_list()]),
        Reconfiguration::Prepare { list: 2, round },
        Reconfiguration::Promise { list: 2, round, accepted: Some((round, seed_list())) },
        Reconfiguration::Accept { round, list: seed_list() },
        Reconfiguration::Accepted { list: 2, round, signature: None },
        Reconfiguration::Declined {
            list: 2,
            round,
            promised: Some(round),
            reason: "no".to_owned(),
        },
    ];
    all.map(Message::Reconfiguration).into()
}

fn decision(change: Change) -> Decision {
    let seed = ([127, 0, 0, 1], 5000).into();
    let votes = vec![CastVote { seed, accept: true, reason: "ok".to_owned() }];
    Decision { change, proposer: seed, decided: 9, votes, committed: true }
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn plain(text: &str) -> String {
    text.chars().filter(char::is_ascii_hexdigit).collect()
}

/// Names all kinds of messages. A missing kind does not compile, and a kind without recorded bytes
/// fails the test.
macro_rules! kinds {
    ([$($bare:ident)*] $($protocol:ident [$($kind:ident)*])*) => {
        const KINDS: &[&str] = &[
            $(stringify!($bare),)*
            $($(concat!(stringify!($protocol), "::", stringify!($kind)),)*)*
        ];

        fn kind(message: &Message) -> &'static str {
            match message.clone() {
                $(Message::$bare { .. } => stringify!($bare),)*
                $($(Message::$protocol($protocol::$kind { .. }) => {
                    concat!(stringify!($protocol), "::", stringify!($kind))
                })*)*
            }
        }
    };
}

kinds! {
    [Ping Pong]
    Parting [Leaving Unlink]
    Broadcast [Gossip Have Prune Graft Want Distance]
    AntiEntropy [Digest Ranges Matched]
    Detection [SuspectNotice Witness Refute]
    ToSeed [Register Leave Refresh DeadNode Links Since]
    ToPeer [Granted Denied List Unchanged Update NoMember SeedLists News Told]
    Council [
        Propose Vote Commit Committed Compare Branches Leaves Holdings Records Expire Expired Forget
        LinkReports
    ]
    StoreSync [Write Context Writes SnapshotOffer SnapshotAsk SnapshotPart]
    Members [Handshake Peers Changed]
    Claims [Table]
    Tags [Sum Changed]
    Inspection [Ask Versions Keys AskWrites Writes AskArrival Arrival]
    Reconfiguration [InForce Prepare Promise Accept Accepted Declined]
}

#[test]
fn every_kind_of_message_has_golden_bytes() {
    let golden: BTreeSet<&str> = golden().iter().map(kind).collect();
    let lacking: Vec<&&str> = KINDS.iter().filter(|kind| !golden.contains(*kind)).collect();
    assert!(lacking.is_empty(), "{lacking:?}");
}

/// The first bytes of a plain link for a process that speaks one version.
fn openings(version: ProtocolVersion) -> Vec<(&'static str, Vec<u8>)> {
    let mut said = Vec::new();
    codec::encode_greeting(&hello(), only(version), &mut said).unwrap();
    let welcome = |role, from, incarnation| {
        let clock = hello().clock;
        Answer::Welcome(Welcome { role, from, incarnation, leaving: false, clock, identity: None })
    };
    let refusal = Refusal { reason: Refused::Full, others: vec![addr(6002)] };
    let answers = [
        ("welcome-of-a-peer", welcome(Role::Peer, addr(6000), 5)),
        ("welcome-of-a-seed", welcome(Role::Seed, addr(5000), 0)),
        ("refusal", Answer::Refused(refusal)),
    ];
    let mut all = vec![("hello", said)];
    for (name, answer) in answers {
        let mut said = Vec::new();
        codec::encode_response(&answer.clone().into(), version, &mut said).unwrap();
        let heard = codec::decode_response(&said[4..], VersionRange::ours()).unwrap();
        assert_eq!(heard, (version, answer.into()));
        all.push((name, said));
    }
    all
}

/// Compares frames with a file in `tests/fixtures`. A failure prints the lines that the file would have.
pub fn assert_recorded(file: &str, said: &[(&str, Vec<u8>)]) {
    let lines: Vec<String> = said
        .iter()
        .map(|(name, said)| format!("{name} {}_{}", hex(&said[..4]), hex(&said[4..])))
        .collect();
    assert!(
        said == fixtures::frames(file),
        "tests/fixtures/{file} would be:
{}",
        lines.join(
            "
"
        )
    );
}

#[test]
fn each_version_keeps_the_bytes_of_the_basic_messages() {
    for version in VersionRange::ours().each() {
        let mut said = openings(version);
        for message in golden() {
            let mut encoded = Vec::new();
            encode(&message, version, &mut encoded).unwrap();
            assert_eq!(decode(&encoded[4..], version).unwrap(), message.clone().into());
            said.push((kind(&message), encoded));
        }
        assert_recorded(&format!("version-{version}.txt"), &said);
    }
}

#[test]
fn a_retired_message_is_malformed() {
    // `Claims::List` of version 10, with the request 4.
    assert!(decode(&[0, 13, 4, 4], HIGHEST).is_err());
}

fn encode(
    message: &Message,
    version: ProtocolVersion,
    buffer: &mut Vec<u8>,
) -> Result<(), EncodeError> {
    codec::encode_envelope(&message.clone().into(), version, buffer)
}

/// The network of the hello: one seed.
fn network() -> Network {
    Network::new("rumormill", [addr(5000)])
}

pub fn hello() -> Hello {
    let hello = network().hello(Role::Peer, addr(6000), 5, Purpose::Membership);
    Hello { clock: 1_795_250_907_430, ..hello }
}

/// A range with a single version.
pub fn only(version: ProtocolVersion) -> VersionRange {
    VersionRange::new(version.number(), version.number())
}

#[test]
fn an_identity_is_encoded_after_the_voters_of_a_record() {
    let identity = Some(Identity([0xa5; 32]));
    let record = record().with(|facts| (facts.status, facts.identity) = (Status::Alive, identity));
    let message = Message::ToPeer(ToPeer::Update([(addr(6001), record)].into()));
    let mut encoded = Vec::new();
    encode(&message, HIGHEST, &mut encoded).unwrap();
    let bytes =
        format!("00000037_00070401007f000001fb7117fb2c01000701020002_01{}_00", "a5".repeat(32));
    assert_eq!(hex(&encoded), plain(&bytes));
    assert_eq!(decode(&encoded[4..], HIGHEST).unwrap(), message.into());
}

#[test]
fn an_encrypted_opening_keeps_its_frames() {
    let first = codec::encode_sealed_opening(&[1, 2], VersionRange::new(8, 9)).unwrap();
    assert_eq!(hex(&first), plain("00000008_524d4958_08_09_0102"));
    let opening = codec::decode_opening(&first[4..]).unwrap();
    assert_eq!((opening.is_sealed, opening.said), (true, &[1, 2][..]));
    assert_eq!(codec::prologue(opening.speaks), first[4..10], "as said, so heard");
    let second = codec::encode_sealed_reply(&[3]).unwrap();
    assert_eq!(hex(&second), plain("00000002_ff_03"));
    assert_eq!(codec::sealed_reply(&second[4..]), Some(&[3][..]));
    assert_eq!(hex(&codec::encode_sealed_hello(&[4, 5]).unwrap()), plain("00000002_0405"));
    // The answer is never read as a second message.
    let refused = Answer::Refused(Refusal { reason: Refused::WrongKey, others: Vec::new() });
    let mut encoded = Vec::new();
    codec::encode_response(&refused.into(), HIGHEST, &mut encoded).unwrap();
    assert_eq!(hex(&encoded), plain("00000005_12_00010b00"));
    assert_eq!(codec::sealed_reply(&encoded[4..]), None);
    // Inside the encrypted part the identity comes before the hello.
    let identity = Identity([9; 32]);
    let inner = codec::encode_inner_greeting(&identity, &hello()).unwrap();
    let mut outer = Vec::new();
    codec::encode_greeting(&hello(), VersionRange::ours(), &mut outer).unwrap();
    assert_eq!(inner, [&[9; 32][..], &outer[10..]].concat());
    assert_eq!(codec::decode_inner_greeting(&inner).unwrap(), (identity, hello()));
}

#[test]
fn other_versions_and_other_protocols_are_told_apart() {
    let mut encoded = Vec::new();
    codec::encode_greeting(&hello(), VersionRange::new(11, 13), &mut encoded).unwrap();
    let body = &mut encoded[4..];
    let opening = codec::decode_opening(body).unwrap();
    assert_eq!((opening.speaks, opening.greeting().unwrap()), (VersionRange::new(11, 13), hello()));
    body[0] = b'G';
    assert!(matches!(codec::decode_opening(body), Err(DecodeError::Magic)));
    assert!(matches!(codec::decode_opening(b"RMIL\x08"), Err(DecodeError::Magic)));
    let mut answer = Vec::new();
    let refused = Answer::Refused(Refusal { reason: Refused::Full, others: Vec::new() });
    codec::encode_response(&refused.into(), HIGHEST, &mut answer).unwrap();
    let other = VersionRange::new(HIGHEST.number() + 1, HIGHEST.number() + 3);
    assert!(codec::decode_response(&answer[4..], other).is_err(), "that version was not offered");
    assert!(matches!(
        codec::decode_response(&codec::NO_VERSION[4..], other),
        Err(DecodeError::NoVersion)
    ));
}

#[test]
fn a_frame_is_consumed_to_its_last_byte() {
    let mut encoded = Vec::new();
    encode(&Message::Ping(1), HIGHEST, &mut encoded).unwrap();
    encoded.push(0);
    assert!(matches!(decode(&encoded[4..], HIGHEST), Err(codec::DecodeError::LeftOver(1))));
    assert!(decode(&encoded[4..5], HIGHEST).is_err(), "and not cut short");
}

#[test]
fn a_short_frame_cannot_cause_a_large_allocation() {
    // A `Have` that claims 2^63 entries in ten bytes.
    let frame = [0, 3, 1, 253, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0x7f];
    assert!(decode(&frame, HIGHEST).is_err());
    // A length of four gigabytes without the payload.
    let mut frame = Vec::new();
    encode(&Message::Broadcast(Broadcast::Gossip(gossip())), HIGHEST, &mut frame).unwrap();
    let mut frame = frame[4..frame.len() - 3].to_vec();
    frame.extend_from_slice(&[252, 0xff, 0xff, 0xff, 0xff, b'h']);
    assert!(decode(&frame, HIGHEST).is_err());
}

#[test]
fn a_frame_over_the_limit_is_refused_by_its_header() {
    let mut frames = codec::frames();
    let mut buffer = BytesMut::from(&[0xff, 0xff, 0xff, 0xff, 0][..]);
    assert!(codec::next_frame(&mut frames, &mut buffer).is_err());
    let mut opening = codec::opening_frames();
    let mut buffer = BytesMut::from(&[0, 0, 0x10, 0, 0][..]);
    assert!(codec::next_frame(&mut opening, &mut buffer).is_err(), "4 KiB are no hello");
}

/// The largest version vector that is allowed.
fn full_clock(life: usize) -> VersionVector {
    let name = |port| format!("127.0.0.1:{port}@{life:0>100}");
    let (mut clock, mut port) = (VersionVector::new(), 1_000);
    while clock.has_room_for(&name(port)) {
        clock.raise(&name(port).into(), u64::from(u32::MAX));
        port += 1;
    }
    clock
}

#[test]
fn the_largest_version_fits_into_one_snapshot_part() {
    let mut past = Seen::of(full_clock(1));
    past.floor = full_clock(2);
    let text = "x".repeat(MAX_VALUE - 2);
    let value = Some(Value::new(&serde_json::json!(text)).unwrap());
    let version = Write { past, value, ..write() }.version().unwrap();
    let part = Message::StoreSync(StoreSync::SnapshotPart {
        round: 1,
        part: 0,
        context: full_clock(3),
        lamport: 1,
        seals: Vec::new(),
        standing: Vec::new(),
        entries: vec![("\u{10ffff}".repeat(MAX_KEY).into(), vec![version])],
        more: false,
    });
    let mut encoded = Vec::new();
    encode(&part, HIGHEST, &mut encoded).unwrap();
    assert_eq!(decode(&encoded[4..], HIGHEST).unwrap(), part.into());
}

#[test]
fn a_message_over_the_limit_is_not_sent_in_part() {
    let payload = Bytes::from(vec![0; codec::MAX_FRAME]);
    let mut buffer = b"before".to_vec();
    assert!(
        encode(
            &Message::Broadcast(Broadcast::Gossip(Gossip { payload, ..gossip() })),
            HIGHEST,
            &mut buffer
        )
        .is_err()
    );
    assert_eq!(buffer, b"before");
}

proptest! {
    #[test]
    fn garbage_never_panics(bytes in proptest::collection::vec(any::<u8>(), 0..300)) {
        for version in VersionRange::ours().each() {
            let _ = codec::decode_envelope(&bytes, version);
        }
        let _ = codec::decode_opening(&bytes).and_then(|opening| opening.greeting());
        let _ = codec::decode_response(&bytes, VersionRange::ours());
        let mut frames = codec::frames();
        let mut buffer = BytesMut::from(&bytes[..]);
        while let Ok(Some(frame)) = codec::next_frame(&mut frames, &mut buffer) {
            let _ = decode(&frame, HIGHEST);
        }
    }

    #[test]
    fn a_message_with_a_few_wrong_bytes_never_panics(
        which in any::<prop::sample::Index>(),
        hits in proptest::collection::vec((any::<usize>(), any::<u8>()), 1..4),
    ) {
        let all: Vec<Envelope> = golden().into_iter().map(Envelope::Base).chain(examples()).collect();
        for version in VersionRange::ours().each() {
            let mut encoded = Vec::new();
            // An older version has no form for some messages.
            if codec::encode_envelope(which.get(&all), version, &mut encoded).is_ok() {
                let mut body = encoded.split_off(4);
                for (place, byte) in &hits {
                    let place = place % body.len();
                    body[place] = *byte;
                }
                let _ = codec::decode_envelope(&body, version);
            }
        }
    }
}
