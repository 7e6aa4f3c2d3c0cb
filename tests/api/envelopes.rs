//! The messages that versions 11 to 16 have added keep their bytes, and their meaning in earlier versions.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use rumormill::net::codec::{
    self, EncodeError, HEADER, Numbering, ProtocolVersion, VERSION_9, VERSION_10, VERSION_11,
    VERSION_12, VERSION_13, VERSION_14, VERSION_15, VERSION_16, VersionRange,
};
use rumormill::proto::base::identity::Identity;
use rumormill::proto::base::signature::Signature;
use rumormill::proto::base::time::Time;
use rumormill::proto::base::version_vector::Dot;
use rumormill::proto::membership::seed_list::SeedList;
use rumormill::proto::message::burst::Burst;
use rumormill::proto::message::call::{Call, CallKind, Undelivered};
use rumormill::proto::message::claims::{
    ClaimVote, FencingToken, LineState, NamedClaim, Report, ReportedVote, ToClaimant, ToVoter,
    VoteRequest,
};
use rumormill::proto::message::custody::{Custody, PeerState, ReplicaState};
use rumormill::proto::message::inquiry::{Inquiry, Sighting};
use rumormill::proto::message::last_holders::{
    Gap, LastHolders, LastHolders13, NeededWrites, Release, Release13,
};
use rumormill::proto::message::lineage::{Founding, Introduction, Origin};
use rumormill::proto::message::needs::{Need, NeedyMember};
use rumormill::proto::message::order::{Cargo, Notice, Ordered, TagOrder};
use rumormill::proto::message::poll::{PollStep, RelayedPoll};
use rumormill::proto::message::progress::{AnchorChain, Progress};
use rumormill::proto::message::seed_lists::{Intent, ListLookup, ListNews};
use rumormill::proto::message::signal::{Answer, Evicted, Exchange, Intake, Offer, Signal};
use rumormill::proto::message::slowness::{SlowReport, Slowness};
use rumormill::proto::message::tags::TagSync;
use rumormill::proto::message::{Broadcast, Envelope, Greeting, Hello, Members, Response, Tags};

use crate::wire::{addr, assert_recorded, clock, golden, gossip, hello, only, record, tagged};

/// Names all kinds of messages. A missing kind does not compile, and a kind without an example fails a
/// test.
macro_rules! kinds {
    ($($name:literal $pattern:pat $(if $guard:expr)?,)*) => {
        const KINDS: &[&str] = &[$($name),*];

        fn kind(message: &Envelope) -> &'static str {
            match message {
                Envelope::Base(_) | Envelope::Expiring(..) => unreachable!("wire.rs has these"),
                $($pattern $(if $guard)? => $name,)*
                Envelope::Ordered(_) => unreachable!("a kind is missing"),
            }
        }
    };
}

kinds! {
    "Flow::Hello" Envelope::Flow(Signal::Hello),
    "Flow::Mark" Envelope::Flow(Signal::Mark { .. }),
    "Flow::Receipt" Envelope::Flow(Signal::Receipt(..)),
    "Flow::Offer" Envelope::Flow(Signal::Offer(_)),
    "Flow::Answer" Envelope::Flow(Signal::Answer(_)),
    "Flow::Fetching" Envelope::Flow(Signal::Fetching(..)),
    "Exchange::Offer" Envelope::Exchange(Exchange::Offer(_)),
    "Exchange::Accept" Envelope::Exchange(Exchange::Accept(_)),
    "Exchange::Decline" Envelope::Exchange(Exchange::Decline(_)),
    "Exchange::End" Envelope::Exchange(Exchange::End),
    "ToVoter::Read" Envelope::ToVoter { message: ToVoter::Read { .. }, .. },
    "ToVoter::List" Envelope::ToVoter { message: ToVoter::List { .. }, .. },
    "ToVoter::Wait" Envelope::ToVoter { message: ToVoter::Wait { .. }, .. },
    "ToVoter::Request" Envelope::ToVoter { message: ToVoter::Request(_), .. },
    "ToVoter::Release" Envelope::ToVoter { message: ToVoter::Release { .. }, .. },
    "ToClaimant::Report" Envelope::ToClaimant(ToClaimant::Report(_)),
    "ToClaimant::Line" Envelope::ToClaimant(ToClaimant::Line { .. }),
    "ToClaimant::Vote" Envelope::ToClaimant(ToClaimant::Vote { .. }),
    "ToClaimant::Released" Envelope::ToClaimant(ToClaimant::Released { .. }),
    "ToClaimant::Free" Envelope::ToClaimant(ToClaimant::Free { .. }),
    "ToClaimant::NoRival" Envelope::ToClaimant(ToClaimant::NoRival { .. }),
    "ToClaimant::Unready" Envelope::ToClaimant(ToClaimant::Unready { .. }),
    "Members" Envelope::Members { .. },
    "ProbeMe" Envelope::ProbeMe { .. },
    "Call::Request" Envelope::Call(Call::Request { .. }),
    "Call::Reply" Envelope::Call(Call::Reply { .. }),
    "Custody::State" Envelope::Custody(Custody::State(_)),
    "Custody::Question" Envelope::Custody(Custody::Question { .. }),
    "Custody::Answer" Envelope::Custody(Custody::Answer { .. }),
    "Custody::AwaitCopy" Envelope::Custody(Custody::AwaitCopy(_)),
    "Custody::Copied" Envelope::Custody(Custody::Copied(_)),
    "DiskStalled" Envelope::DiskStalled(_),
    "Progress::Raised" Envelope::Progress(Progress::Raised(_)),
    "Progress::Heads" Envelope::Progress(Progress::Heads { .. }),
    "Progress::Anchors" Envelope::Progress(Progress::Anchors(_)),
    "Progress::Size" Envelope::Progress(Progress::Size { .. }),
    "Progress::AskSize" Envelope::Progress(Progress::AskSize),
    "Needs" Envelope::Needs(_),
    "Numbered" Envelope::Numbered(_),
    "TagSync::Have" Envelope::TagSync(TagSync::Have(_)),
    "TagSync::Want" Envelope::TagSync(TagSync::Want(_)),
    "TagSync::Parts" Envelope::TagSync(TagSync::Parts(_)),
    "TagSync::WantParts" Envelope::TagSync(TagSync::WantParts(_)),
    "TagSync::End" Envelope::TagSync(TagSync::End),
    "MemberSum" Envelope::MemberSum(_),
    "KeyProof" Envelope::KeyProof(_),
    "Call::Dropped" Envelope::Call(Call::Dropped { .. }),
    "Burst" Envelope::Burst(_),
    "NotReached" Envelope::NotReached { .. },
    "SyncDeclined" Envelope::SyncDeclined,
    "Flow::Busy" Envelope::Flow(Signal::Busy),
    "Flow::RoundTrip" Envelope::Flow(Signal::RoundTrip(_)),
    "ListNews::Forgotten" Envelope::ListNews(ListNews::Forgotten(_)),
    "ListNews::Intent" Envelope::ListNews(ListNews::Intent(_)),
    "ListNews::Earlier" Envelope::ListNews(ListNews::Earlier { .. }),
    "ListNews::Addresses" Envelope::ListNews(ListNews::Addresses(_)),
    "ListLookup::Request" Envelope::ListLookup(ListLookup::Request { .. }),
    "ListLookup::Lists" Envelope::ListLookup(ListLookup::Lists(_)),
    "Inquiry::Question" Envelope::Inquiry(Inquiry::Question { .. }),
    "Inquiry::Answer" Envelope::Inquiry(Inquiry::Answer { .. }),
    "EarlierRun" Envelope::EarlierRun { .. },
    "Flow::Evicted" Envelope::Flow(Signal::Evicted(_)),
    "Exchange::NoSnapshot" Envelope::Exchange(Exchange::NoSnapshot(_)),
    "Flow::Stream" Envelope::Flow(Signal::Stream(_)),
    "ToVoter::Try" Envelope::ToVoter { message: ToVoter::Try(_), .. },
    "ToClaimant::NotFree" Envelope::ToClaimant(ToClaimant::NotFree { .. }),
    "Ordered::Gossip" Envelope::Ordered(it) if matches!(**it, Ordered::Gossip(..)),
    "Ordered::Call" Envelope::Ordered(it) if matches!(**it, Ordered::Call(..)),
    "Ordered::Tags" Envelope::Ordered(it) if matches!(**it, Ordered::Tags(_)),
    "Ordered::AskStart" Envelope::Ordered(it) if matches!(**it, Ordered::AskStart(_)),
    "Ordered::Start" Envelope::Ordered(it) if matches!(**it, Ordered::Start(..)),
    "Ordered::Moving" Envelope::Ordered(it) if matches!(**it, Ordered::Moving(_)),
    "ToVoter::ReleaseAfter" Envelope::ToVoter { message: ToVoter::ReleaseAfter { .. }, .. },
    "ToClaimant::VoteAfter" Envelope::ToClaimant(ToClaimant::VoteAfter { .. }),
    "ToVoter::ReleaseWith" Envelope::ToVoter { message: ToVoter::ReleaseWith { .. }, .. },
    "ToClaimant::VoteWith" Envelope::ToClaimant(ToClaimant::VoteWith { .. }),
    "Ordered::Unordered" Envelope::Ordered(it) if matches!(**it, Ordered::Unordered(_)),
    "Ordered::PromptTags" Envelope::Ordered(it) if matches!(**it, Ordered::PromptTags(_)),
    "Ordered::FirstNew" Envelope::Ordered(it) if matches!(**it, Ordered::FirstNew(..)),
    "ToVoter::ReleaseUnconfirmed" Envelope::ToVoter { message: ToVoter::ReleaseUnconfirmed { .. }, .. },
    "ToClaimant::VoteUnconfirmed" Envelope::ToClaimant(ToClaimant::VoteUnconfirmed { .. }),
    "Custody::Blocked" Envelope::Custody(Custody::Blocked(_)),
    "Custody::Unconfirmed" Envelope::Custody(Custody::Unconfirmed(_)),
    "Custody::Recovered" Envelope::Custody(Custody::Recovered),
    "Poll" Envelope::Poll(_),
    "Slow" Envelope::Slow(_),
    "EarlierIncarnation" Envelope::EarlierIncarnation(_),
    "Custody::History" Envelope::Custody(Custody::History(_)),
    "Ordered::WantsNew" Envelope::Ordered(it) if matches!(**it, Ordered::WantsNew(_)),
}

fn founding() -> Founding {
    Founding { at: 1_795_250_907_430, by: addr(6001) }
}

fn of_flow() -> Vec<Envelope> {
    let (tag, intake) = ([7; 8], Intake { rate: 125_000, is_backlogged: true });
    let (runs, declined) = (vec![(3, 2), (9, 1)], vec![(5, 4)]);
    vec![
        Signal::Hello.into(),
        Signal::Mark { serial: 70_000, served: 2 }.into(),
        Signal::Receipt(70_000, intake).into(),
        Signal::Offer(Offer { tag, held_from: 3, dropped_from: 1, bytes: 9, runs: runs.clone() })
            .into(),
        Signal::Answer(Answer { tag, serial: 1, intake, wanted: runs, declined }).into(),
        Signal::Fetching(tag, 4).into(),
        Exchange::Offer(clock()).into(),
        Exchange::Accept(clock()).into(),
        Exchange::Decline(clock()).into(),
        Exchange::End.into(),
    ]
}

fn vote_request() -> VoteRequest {
    let (token, lease, sent) = (FencingToken(8), Duration::from_secs(5), Time::from_micros(300));
    VoteRequest { name: "job".into(), token, lease, sent, holds: true, waits: false }
}

fn of_claims() -> Vec<Envelope> {
    let name = || Arc::from("job");
    let (token, by, sent) = (FencingToken(8), addr(6001), Time::from_micros(300));
    let to_voter = |list, message| Envelope::ToVoter { list, message };
    let vote = |is_renewed| {
        let claim = NamedClaim { name: name(), token: 8, holder: Some(by), lease: 4_000 };
        ReportedVote { claim, is_renewed }
    };
    let report =
        |free, votes| ToClaimant::Report(Report { number: 4, free, last_ticket: 6, votes });
    let line = |state| ToClaimant::Line { name: name(), ticket: 7, state }.into();
    vec![
        to_voter(2, ToVoter::Read { name: name(), number: 4, watches: true }),
        to_voter(0, ToVoter::List { number: 4 }),
        to_voter(2, ToVoter::Wait { name: name(), ticket: 7, stands: true }),
        to_voter(2, ToVoter::Request(vote_request())),
        to_voter(0, ToVoter::Release { name: name(), token, held: true }),
        report(None, vec![vote(true), vote(false)]).into(),
        report(Some(name()), Vec::new()).into(),
        line(LineState::Turn { least: 9 }),
        line(LineState::Behind { by }),
        line(LineState::Voted { by, token }),
        line(LineState::Opening),
        line(LineState::Full),
        line(LineState::Unready),
        ToClaimant::Vote { name: name(), token, sent, vote: ClaimVote::Granted }.into(),
        ToClaimant::Released { name: name(), token }.into(),
        ToClaimant::Free { name: name(), place: 1 }.into(),
        ToClaimant::NoRival { name: name(), number: 4 }.into(),
        ToClaimant::Unready { name: name(), number: 4 }.into(),
    ]
}

fn of_version_13() -> Vec<Envelope> {
    let chain = AnchorChain {
        maker: "127.0.0.1:6000@1000000000000000005".into(),
        anchors: vec![(2, clock())],
    };
    let needs = [Need::PlainMetadata, Need::PackedMetadata, Need::Signatures];
    vec![
        Progress::Anchors(vec![chain]).into(),
        Envelope::Needs(
            needs.map(|need| NeedyMember { need, peer: addr(6001), incarnation: 5 }).into(),
        ),
        Ordered::AskStart([7; 8]).into(),
        Ordered::Start([7; 8], 3).into(),
        Ordered::Moving(vec![Notice { cargo: Cargo::Message([7; 8], 3), hops: 1 }]).into(),
        ListLookup::Request { known: 1 }.into(),
        ListLookup::Lists(vec![SeedList::first([addr(5000)])]).into(),
    ]
}

/// The messages that name a past, each with the one that an earlier version gets instead.
fn with_pasts() -> Vec<(Envelope, Envelope)> {
    let (name, token, sent) = (|| Arc::from("job"), FencingToken(8), Time::from_micros(300));
    let reply = || Call::Reply { number: 3, result: Ok("ho".into()) };
    let release = Release13 { token, past: clock(), is_whole: true, is_finished: true };
    let last = LastHolders13 {
        release: Some(release.clone()),
        lost: 3,
        unknown: 4,
        forgotten: clock(),
        is_partial: true,
    };
    let to_voter = |message| Envelope::ToVoter { list: 0, message };
    vec![
        (Ordered::Gossip(gossip(), clock()).into(), Broadcast::Gossip(gossip()).into()),
        (Ordered::Call(reply(), clock()).into(), reply().into()),
        (Ordered::Tags(vec![(tagged(), clock())]).into(), Tags::Changed(vec![tagged()]).into()),
        (
            to_voter(ToVoter::ReleaseAfter { name: name(), release }),
            to_voter(ToVoter::Release { name: name(), token, held: true }),
        ),
        (
            ToClaimant::VoteAfter { name: name(), token, sent, last: Box::new(last) }.into(),
            ToClaimant::Vote { name: name(), token, sent, vote: ClaimVote::Granted }.into(),
        ),
    ]
}

/// The messages of version 14 that version 13 has another form for, each with that form.
fn narrowed() -> Vec<(Envelope, Envelope)> {
    let (name, token, sent) = (|| Arc::from("job"), FencingToken(8), Time::from_micros(300));
    let needed = NeededWrites {
        past: clock(),
        given_up: clock(),
        lost_holders: vec![addr(6001)],
        ..NeededWrites::default()
    };
    let release = Release { token, needed, is_finished: None };
    let release_13 = Release13 { token, past: clock(), is_whole: false, is_finished: true };
    let last = Box::new(LastHolders {
        release: Some(release.clone()),
        lost: 9,
        lost_holders: vec![(addr(6002), 9)],
        unknown: 4,
    });
    let gap = Some(Gap { age: Duration::from_secs(2), had_holders: true });
    let last_13 = Box::new(LastHolders13 {
        release: Some(release_13.clone()),
        lost: 9,
        unknown: 4,
        is_partial: true,
        ..LastHolders13::default()
    });
    let to_voter = |message| Envelope::ToVoter { list: 0, message };
    let line = |state| ToClaimant::Line { name: name(), ticket: 7, state }.into();
    let (by, order) = (addr(6001), TagOrder { past: clock(), prompt: vec!["state".into()] });
    vec![
        (Ordered::Unordered(gossip()).into(), Broadcast::Gossip(gossip()).into()),
        (
            Ordered::PromptTags(vec![(tagged(), order)]).into(),
            Ordered::Tags(vec![(tagged(), clock())]).into(),
        ),
        (
            to_voter(ToVoter::ReleaseWith { name: name(), release: Box::new(release) }),
            to_voter(ToVoter::ReleaseAfter { name: name(), release: release_13 }),
        ),
        (
            ToClaimant::VoteWith { name: name(), token, sent, last, gap }.into(),
            ToClaimant::VoteAfter { name: name(), token, sent, last: last_13 }.into(),
        ),
        (line(LineState::Candidate { by, token }), line(LineState::Voted { by, token })),
    ]
}

fn of_version_14() -> Vec<Envelope> {
    let new = [
        Ordered::FirstNew([7; 8], 3).into(),
        Ordered::WantsNew(Duration::from_secs(2)).into(),
        Progress::Size { bytes: 70_000, writes: clock() }.into(),
        Progress::AskSize.into(),
    ];
    narrowed().into_iter().map(|(message, _)| message).chain(new).collect()
}

/// The messages of version 15 that version 14 has another form for, each with that form.
fn with_unconfirmed() -> Vec<(Envelope, Envelope)> {
    let later = |earlier| match earlier {
        Envelope::ToVoter { list, message: ToVoter::ReleaseWith { name, release } } => {
            let message = ToVoter::ReleaseUnconfirmed { name, release, unconfirmed: clock() };
            Some(Envelope::ToVoter { list, message })
        }
        Envelope::ToClaimant(ToClaimant::VoteWith { name, token, sent, last, gap }) => {
            let unconfirmed = clock();
            Some(ToClaimant::VoteUnconfirmed { name, token, sent, last, gap, unconfirmed }.into())
        }
        _ => None,
    };
    narrowed()
        .into_iter()
        .filter_map(|(earlier, _)| Some((later(earlier.clone())?, earlier)))
        .collect()
}

fn of_version_15() -> Vec<Envelope> {
    let with_earlier_form = with_unconfirmed().into_iter().map(|(message, _)| message);
    let first = Dot { replica: "127.0.0.1:6000@5".into(), count: 3 };
    let new = [
        Custody::Blocked(true),
        Custody::Unconfirmed(first),
        Custody::History(Duration::from_secs(10)),
    ];
    with_earlier_form.chain(new.map(Envelope::from)).collect()
}

fn of_version_16() -> Vec<Envelope> {
    let (member, serial) = (addr(6001), (5, Time::from_micros(300)));
    let poll = |step| Envelope::Poll(Box::new(RelayedPoll { asker: addr(6000), serial, step }));
    let [lag, unsent, sync] = [9, 4, 1].map(Duration::from_secs);
    vec![
        Custody::Recovered.into(),
        poll(PollStep::Question(vec![member])),
        poll(PollStep::Answer {
            member,
            writes: clock(),
            unconfirmed: clock(),
            is_recovered: true,
        }),
        Envelope::Slow(Box::new(SlowReport {
            peer: member,
            serial,
            slowness: Slowness { lag, unsent, sync },
            hops: 2,
        })),
        Envelope::EarlierIncarnation(5),
    ]
}

fn of_version_12() -> Vec<Envelope> {
    let dot = Dot { replica: "127.0.0.1:6000@5".into(), count: 3 };
    let state = |is_stopping, replica| Custody::State(PeerState { is_stopping, replica }).into();
    let numbers = || vec![([1, 2, 3, 4, 5, 6, 7, 8], vec![(3, 2)])];
    vec![
        state(true, ReplicaState::Absent),
        state(false, ReplicaState::Fetching),
        state(false, ReplicaState::Synced([(dot.replica.clone(), 3)].into_iter().collect())),
        Custody::Question { serial: 1, messages: numbers() }.into(),
        Custody::Answer { serial: 1, lacking: numbers() }.into(),
        Custody::AwaitCopy(dot.clone()).into(),
        Custody::Copied(dot).into(),
        Envelope::DiskStalled(true),
        Progress::Raised(clock()).into(),
        Progress::Heads { context: clock(), heads: clock() }.into(),
        TagSync::Have(vec![(addr(6001), 9)]).into(),
        TagSync::Want(vec![addr(6001)]).into(),
        TagSync::Parts(vec![7, 70_000]).into(),
        TagSync::WantParts(vec![false, true]).into(),
        TagSync::End.into(),
        Envelope::MemberSum(7),
        Envelope::KeyProof(vec![[7; 16]]),
        ListNews::Forgotten(vec![SeedList::first([addr(5000)])]).into(),
        ListNews::Intent(Intent {
            config: vec![addr(5000)],
            identities: [(addr(5000), Identity([7; 32]))].into(),
        })
        .into(),
        ListNews::Earlier { founders: vec![9], lists: Vec::new() }.into(),
        ListNews::Addresses(vec![(addr(5000), addr(5001))]).into(),
        Envelope::Burst(Arc::new(Burst {
            first: 3,
            stamps: vec![[1; 16], [2; 16]],
            signature: Signature::from_bytes(&[7; 64]),
        })),
        Envelope::NotReached { address: addr(6001), incarnation: 5 },
        Envelope::SyncDeclined,
        Signal::Busy.into(),
        Signal::RoundTrip(Duration::from_millis(100)).into(),
        Call::Dropped { number: 3 }.into(),
    ]
}

/// The messages of the store, as one link numbers them.
fn numbered() -> Vec<Envelope> {
    let all = golden().into_iter().map(Envelope::from).chain(of_flow()).chain(of_version_12());
    let mut link = Numbering::default();
    all.filter_map(|message| link.shorten(&message)).collect()
}

/// At least one example of each kind. A new one is added at the end.
pub fn examples() -> Vec<Envelope> {
    let limit = Duration::from_secs(2);
    let request = |kind| Call::Request { number: 3, limit, kind, payload: "hi".into() }.into();
    let reply = |result| Call::Reply { number: 3, result }.into();
    let message = Members::Changed(vec![(addr(6002), record())]);
    let others = vec![
        Envelope::Members { message, foundings: vec![founding()] },
        Envelope::ProbeMe { address: addr(6000), incarnation: 5 },
        request(CallKind::Program),
        request(CallKind::Query),
        reply(Ok("ho".into())),
        reply(Err(Undelivered::NotServed)),
        reply(Err(Undelivered::Other("busy".to_owned()))),
        Inquiry::Question { peer: addr(6001), within: limit }.into(),
        Inquiry::Answer { peer: addr(6001), sighting: Sighting::Reached }.into(),
        Envelope::EarlierRun { ended: limit },
        Signal::Evicted(Evicted {
            origin: addr(6001),
            life: 5,
            held_from: 9,
            groups: vec![(3, limit)],
        })
        .into(),
        Exchange::NoSnapshot(4).into(),
        Signal::Stream(true).into(),
        Envelope::ToVoter { list: 2, message: ToVoter::Try(vote_request()) },
        ToClaimant::NotFree { name: "job".into(), token: FencingToken(8) }.into(),
    ];
    let pasts = with_pasts().into_iter().map(|(message, _)| message).collect();
    [
        of_flow(),
        of_claims(),
        others,
        of_version_12(),
        numbered(),
        of_version_13(),
        pasts,
        of_version_14(),
        of_version_15(),
        of_version_16(),
    ]
    .concat()
}

/// The frames of the examples that this version has a form for. Each is read back.
fn frames(version: ProtocolVersion) -> Vec<(&'static str, Vec<u8>)> {
    let mut frames = Vec::new();
    let introduction = Introduction::new(addr(6001), true, [founding()].into_iter());
    let base = Hello { config: Vec::new(), ..hello() };
    let (greeting, mut frame) = (Greeting { base, introduction: Some(introduction) }, Vec::new());
    codec::encode_greeting(&greeting, only(version), &mut frame).unwrap();
    assert_eq!(codec::decode_opening(&frame[HEADER..]).unwrap().greeting().unwrap(), greeting);
    frames.push(("introduction", frame));

    let known = || vec![addr(6002)];
    let founded = Origin::Founded { founding: founding(), known: known() };
    for origin in [Origin::Undecided, Origin::Blank { known: known() }, founded] {
        let (response, mut frame) = (Response::Stranger(origin), Vec::new());
        codec::encode_response(&response, version, &mut frame).unwrap();
        let read = codec::decode_response(&frame[HEADER..], VersionRange::ours()).unwrap();
        assert_eq!(read, (version, response));
        frames.push(("stranger", frame));
    }

    for message in examples() {
        let mut frame = Vec::new();
        let is_among =
            |pairs: Vec<(Envelope, Envelope)>| pairs.iter().any(|(later, _)| *later == message);
        if version < VERSION_13 && is_among(with_pasts())
            || version < VERSION_14 && is_among(narrowed())
            || version < VERSION_15 && is_among(with_unconfirmed())
        {
            continue;
        }
        match codec::encode_envelope(&message, version, &mut frame) {
            Err(EncodeError::Version(_)) => continue,
            result => result.unwrap(),
        }
        let mut read = codec::decode_envelope(&frame[HEADER..], version, Some(addr(6000))).unwrap();
        // The receiver only repeats the number, so version 10 leaves the time limit in it.
        if let Envelope::Call(Call::Request { number, .. }) = &mut read {
            *number %= 1 << 44;
        }
        assert_eq!(read, message, "in version {version}");
        frames.push((kind(&message), frame));
    }
    frames
}

#[test]
fn every_kind_has_an_example() {
    let shown: BTreeSet<&str> = examples().iter().map(kind).collect();
    assert_eq!(shown, KINDS.iter().copied().collect());
}

#[test]
fn each_message_keeps_its_bytes_and_its_meaning_in_versions_10_to_16() {
    for version in
        [VERSION_10, VERSION_11, VERSION_12, VERSION_13, VERSION_14, VERSION_15, VERSION_16]
    {
        assert_recorded(&format!("envelopes-{version}.txt"), &frames(version));
    }
}

#[test]
fn version_9_has_no_form_for_claims_and_calls() {
    let is_later = |name: &str| ["To", "Call"].iter().any(|start| name.starts_with(start));
    let names = |version| frames(version).into_iter().map(|(name, _)| name);
    assert!(names(VERSION_9).eq(names(VERSION_10).filter(|name| !is_later(name))));
}

#[test]
fn an_earlier_version_gets_its_own_form_of_a_message() {
    for version in [VERSION_10, VERSION_11, VERSION_12, VERSION_13, VERSION_14] {
        let added = [
            (VERSION_13, with_pasts()),
            (VERSION_14, narrowed()),
            (VERSION_15, with_unconfirmed()),
        ];
        let later_ones = added.into_iter().filter(|(since, _)| version < *since);
        for (later, earlier) in later_ones.flat_map(|(_, pairs)| pairs) {
            let [later, earlier] = [later, earlier].map(|message| {
                let mut frame = Vec::new();
                codec::encode_envelope(&message, version, &mut frame).unwrap();
                frame
            });
            assert_eq!(later, earlier, "in version {version}");
        }
    }
}

/// A host of the released `Machine` would otherwise lose such a message, for example the release of a lock.
#[test]
fn the_released_type_of_messages_has_the_form_of_version_10_for_each_later_message() {
    for (later, _) in [with_pasts(), narrowed(), with_unconfirmed()].concat() {
        let [newest, in_10] = [VERSION_16, VERSION_10].map(|version| {
            let mut frame = Vec::new();
            codec::encode_envelope(&later, version, &mut frame).unwrap();
            codec::decode(&frame[HEADER..], version).unwrap()
        });
        assert_eq!(newest, in_10, "{later:?}");
    }
}
