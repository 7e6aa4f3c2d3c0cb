//! The messages outside `Envelope::Base` keep their bytes.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use rumormill::internals::net::codec::{
    self, EncodeError, HEADER, Numbering, ProtocolVersion, VersionRange,
};
use rumormill::internals::proto::base::identity::Identity;
use rumormill::internals::proto::base::signature::Signature;
use rumormill::internals::proto::base::time::Time;
use rumormill::internals::proto::base::version_vector::Dot;
use rumormill::internals::proto::kv::write::Write;
use rumormill::internals::proto::membership::change::{CastVote, Change, ChangeKind, Decision};
use rumormill::internals::proto::membership::seed_list::SeedList;
use rumormill::internals::proto::message::call::{Call, CallKind, Undelivered};
use rumormill::internals::proto::message::claims::{
    ClaimVote, FencingToken, LineState, NamedClaim, Report, ReportedLine, ReportedVote, ToClaimant,
    ToVoter, VoteRequest,
};
use rumormill::internals::proto::message::custody::{
    Custody, Digest, KeyRange, PeerState, Recap, ReplicaState, VersionList,
};
use rumormill::internals::proto::message::data_disks::DataDisks;
use rumormill::internals::proto::message::inquiry::{Inquiry, Sighting};
use rumormill::internals::proto::message::last_holders::{Gap, LastHolders, NeededWrites, Release};
use rumormill::internals::proto::message::lineage::{Founding, Introduction, Origin};
use rumormill::internals::proto::message::needs::{Need, NeedyMember};
use rumormill::internals::proto::message::order::{Cargo, Notice, Ordered, TagOrder};
use rumormill::internals::proto::message::poll::{PollStep, RelayedPoll};
use rumormill::internals::proto::message::progress::{AnchorChain, Progress};
use rumormill::internals::proto::message::seed::{DeathVote, Rejection};
use rumormill::internals::proto::message::seed_lists::{Intent, ListLookup, ListNews};
use rumormill::internals::proto::message::signal::{
    Answer, BatchPart, Evicted, Exchange, Intake, Offer, RateLimit, Signal,
};
use rumormill::internals::proto::message::slowness::{SlowReport, Slowness};
use rumormill::internals::proto::message::tags::TagSync;
use rumormill::internals::proto::message::{Burst, Gossip};
use rumormill::internals::proto::message::{Envelope, Hello, Members, Response, StoreSync};

use crate::wire::{
    addr, assert_recorded, clock, golden, gossip, hello, only, record, tagged, write,
};

/// Names all kinds of messages. A missing kind does not compile, and a kind without an example fails a
/// test.
macro_rules! kinds {
    ($($name:literal $pattern:pat $(if $guard:expr)?,)*) => {
        const KINDS: &[&str] = &[$($name),*];

        fn kind(message: &Envelope) -> &'static str {
            match message.clone() {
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
    "Flow::Standby" Envelope::Flow(Signal::Standby(_)),
    "ToVoter::Try" Envelope::ToVoter { message: ToVoter::Try(_), .. },
    "ToClaimant::NotFree" Envelope::ToClaimant(ToClaimant::NotFree { .. }),
    "Ordered::Gossip" Envelope::Ordered(it) if matches!(*it, Ordered::Gossip(..)),
    "Ordered::Call" Envelope::Ordered(it) if matches!(*it, Ordered::Call(..)),
    "Ordered::Tags" Envelope::Ordered(it) if matches!(*it, Ordered::Tags(_)),
    "Ordered::AskStart" Envelope::Ordered(it) if matches!(*it, Ordered::AskStart(_)),
    "Ordered::Start" Envelope::Ordered(it) if matches!(*it, Ordered::Start(..)),
    "Ordered::Moving" Envelope::Ordered(it) if matches!(*it, Ordered::Moving(_)),
    "ToVoter::ReleaseWith" Envelope::ToVoter { message: ToVoter::ReleaseWith { .. }, .. },
    "ToClaimant::VoteWith" Envelope::ToClaimant(ToClaimant::VoteWith { .. }),
    "Ordered::Unordered" Envelope::Ordered(it) if matches!(*it, Ordered::Unordered(_)),
    "Ordered::PromptTags" Envelope::Ordered(it) if matches!(*it, Ordered::PromptTags(_)),
    "Ordered::FirstNew" Envelope::Ordered(it) if matches!(*it, Ordered::FirstNew(..)),
    "ToVoter::ReleaseUnconfirmed" Envelope::ToVoter { message: ToVoter::ReleaseUnconfirmed { .. }, .. },
    "ToClaimant::VoteUnconfirmed" Envelope::ToClaimant(ToClaimant::VoteUnconfirmed { .. }),
    "Custody::Blocked" Envelope::Custody(Custody::Blocked(_)),
    "Custody::Unconfirmed" Envelope::Custody(Custody::Unconfirmed(_)),
    "Custody::Recovered" Envelope::Custody(Custody::Recovered),
    "Poll" Envelope::Poll(_),
    "Slow" Envelope::Slow(_),
    "EarlierIncarnation" Envelope::EarlierIncarnation(_),
    "Custody::History" Envelope::Custody(Custody::History(_)),
    "Flow::Limited" Envelope::Flow(Signal::Limited(_)),
    "DataDisks::Listed" Envelope::DataDisks(DataDisks::Listed(_)),
    "DataDisks::Add" Envelope::DataDisks(DataDisks::Add),
    "DataDisks::Remove" Envelope::DataDisks(DataDisks::Remove(_)),
    "DataDisks::Holds" Envelope::DataDisks(DataDisks::Holds { .. }),
    "DataDisks::LocksUsed" Envelope::DataDisks(DataDisks::LocksUsed),
    "Custody::Unheard" Envelope::Custody(Custody::Unheard(_)),
    "DeathVote" Envelope::DeathVote(_),
    "Rejection" Envelope::Rejection(_),
    "ToClaimant::Waiters" Envelope::ToClaimant(ToClaimant::Waiters { .. }),
    "Custody::AskTimeLeft" Envelope::Custody(Custody::AskTimeLeft(_)),
    "Custody::TimeLeft" Envelope::Custody(Custody::TimeLeft(_)),
    "Custody::Recap" Envelope::Custody(Custody::Recap(_)),
    "Custody::Digest" Envelope::Custody(Custody::Digest(_)),
    "Custody::Versions" Envelope::Custody(Custody::Versions(_)),
    "Custody::Newcomer" Envelope::Custody(Custody::Newcomer),
    "Custody::TakingSnapshot" Envelope::Custody(Custody::TakingSnapshot),
    "Custody::Unwritten" Envelope::Custody(Custody::Unwritten(_)),
    "Exchange::OfferedParts" Envelope::Exchange(Exchange::OfferedParts(_)),
    "Exchange::HeldParts" Envelope::Exchange(Exchange::HeldParts(_)),
    "Ordered::Batch" Envelope::Ordered(it) if matches!(*it, Ordered::Batch(..)),
    "Ordered::WantsNew" Envelope::Ordered(it) if matches!(*it, Ordered::WantsNew(_)),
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
    ]
}

fn of_version_17() -> Vec<Envelope> {
    let write = Dot { replica: "127.0.0.1:6000@5".into(), count: 3 };
    let vote = DeathVote { peer: addr(6001), incarnation: 5, accept: true, reason: "no".into() };
    let line = ReportedLine { name: "job".into(), length: 2, first: vec![(7, addr(6001))] };
    vec![
        Signal::Limited(Some(RateLimit { rate: 125_000, is_proven: true })).into(),
        Envelope::DataDisks(DataDisks::Listed(vec![addr(6001)])),
        Envelope::DataDisks(DataDisks::Add),
        Envelope::DataDisks(DataDisks::Remove(vec![addr(6001)])),
        Custody::AskTimeLeft(vec![("key".into(), write.clone())]).into(),
        Custody::TimeLeft(vec![Duration::from_secs(5)]).into(),
        Custody::Recap(Box::new(Recap { writes: vec![(write, 9)], messages: vec![(5, 2)] })).into(),
        Custody::Digest(Digest { context: 5, versions: 9 }).into(),
        Custody::Versions(Box::new(VersionList {
            context: [].into_iter().collect(),
            range: KeyRange { after: None, last: Some("key".into()) },
            checksums: vec![9],
            is_answer: true,
        }))
        .into(),
        numbered_batch(),
        Envelope::DeathVote(Box::new(vote)),
        ToClaimant::Waiters { number: 4, lines: vec![line] }.into(),
    ]
}

fn of_version_18() -> Vec<Envelope> {
    let change = Change {
        kind: ChangeKind::Dead,
        peer: addr(6001),
        incarnation: 5,
        at: 8,
        reporters: vec![addr(6002)],
        identity: None,
    };
    let votes = vec![CastVote { seed: addr(5000), accept: false, reason: "no".into() }];
    let decision = Decision { change, proposer: addr(5000), decided: 9, votes, committed: false };
    let dot = Dot { replica: "127.0.0.1:6000@5".into(), count: 3 };
    let part = BatchPart { last: dot.clone(), written: Time::from_micros(9) };
    vec![
        Envelope::Rejection(Box::new(Rejection { decision, reason: "no".into() })),
        Envelope::DataDisks(DataDisks::Holds {
            time_left: Some(Duration::from_secs(5)),
            has_had_data: true,
        }),
        Envelope::DataDisks(DataDisks::LocksUsed),
        Custody::Unheard(vec![addr(6001)]).into(),
        Custody::Newcomer.into(),
        Custody::TakingSnapshot.into(),
        Ordered::Batch(
            Gossip { payload: b"hiho\x02\0\0\0"[..].into(), ..gossip() },
            2.try_into().unwrap(),
            Default::default(),
        )
        .into(),
        Envelope::Needs(vec![NeedyMember {
            need: Need::SingleMessages,
            peer: addr(6001),
            incarnation: 5,
        }]),
        Custody::Unwritten(dot).into(),
        Exchange::OfferedParts(vec![part.clone()]).into(),
        Exchange::HeldParts(vec![part]).into(),
    ]
}

/// A message with one write of a batch, as the first one of a link.
fn numbered_batch() -> Envelope {
    let message = StoreSync::Writes(vec![Arc::new(Write { more: true, ..write() })]);
    Numbering::default().shorten(&message.into()).unwrap()
}

fn of_version_13() -> Vec<Envelope> {
    let chain = AnchorChain {
        maker: "127.0.0.1:6000@1000000000000000005".into(),
        anchors: vec![(2, clock())],
    };
    let needs = [Need::Retired0, Need::Retired1, Need::Signatures];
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

fn with_pasts() -> Vec<Envelope> {
    vec![
        Ordered::Gossip(gossip(), clock()).into(),
        Ordered::Call(Call::Reply { number: 3, result: Ok("ho".into()) }, clock()).into(),
        Ordered::Tags(vec![(tagged(), clock())]).into(),
    ]
}

fn release() -> Box<Release> {
    let needed = NeededWrites {
        past: clock(),
        given_up: clock(),
        lost_holders: vec![addr(6001)],
        ..NeededWrites::default()
    };
    Box::new(Release { token: FencingToken(8), needed, is_finished: None })
}

fn last_holders() -> Box<LastHolders> {
    let lost_holders = vec![(addr(6002), 9)];
    Box::new(LastHolders { release: Some(*release()), lost: 9, lost_holders, unknown: 4 })
}

const GAP: Option<Gap> = Some(Gap { age: Duration::from_secs(2), had_holders: true });

fn of_version_14() -> Vec<Envelope> {
    let (name, token, sent) = (|| Arc::from("job"), FencingToken(8), Time::from_micros(300));
    let order = TagOrder { past: clock(), prompt: vec!["state".into()] };
    let state = LineState::Candidate { by: addr(6001), token };
    vec![
        Ordered::Unordered(gossip()).into(),
        Ordered::PromptTags(vec![(tagged(), order)]).into(),
        Envelope::ToVoter {
            list: 0,
            message: ToVoter::ReleaseWith { name: name(), release: release() },
        },
        ToClaimant::VoteWith { name: name(), token, sent, last: last_holders(), gap: GAP }.into(),
        ToClaimant::Line { name: name(), ticket: 7, state }.into(),
        Ordered::FirstNew([7; 8], 3).into(),
        Ordered::WantsNew(Duration::from_secs(2)).into(),
        Progress::Size { bytes: 70_000, writes: clock() }.into(),
        Progress::AskSize.into(),
    ]
}

fn of_version_15() -> Vec<Envelope> {
    let (name, token, sent) = (|| Arc::from("job"), FencingToken(8), Time::from_micros(300));
    let message =
        ToVoter::ReleaseUnconfirmed { name: name(), release: release(), unconfirmed: clock() };
    let (last, unconfirmed) = (last_holders(), clock());
    let first = Dot { replica: "127.0.0.1:6000@5".into(), count: 3 };
    vec![
        Envelope::ToVoter { list: 0, message },
        ToClaimant::VoteUnconfirmed { name: name(), token, sent, last, gap: GAP, unconfirmed }
            .into(),
        Custody::Blocked(true).into(),
        Custody::Unconfirmed(first).into(),
        Custody::History(Duration::from_secs(10)).into(),
    ]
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
        Envelope::Burst(Box::new(Burst {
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
        Signal::Standby(true).into(),
        Envelope::ToVoter { list: 2, message: ToVoter::Try(vote_request()) },
        ToClaimant::NotFree { name: "job".into(), token: FencingToken(8) }.into(),
    ];
    [
        of_flow(),
        of_claims(),
        others,
        of_version_12(),
        numbered(),
        of_version_13(),
        with_pasts(),
        of_version_14(),
        of_version_15(),
        of_version_16(),
        of_version_17(),
        of_version_18(),
    ]
    .concat()
}

fn greeting_without_seeds() -> Hello {
    let introduction = Introduction::new(addr(6001), true, [founding()].into_iter());
    Hello { config: Vec::new(), introduction: Some(introduction), ..hello() }
}

/// The frames of the examples that this version has a form for. Each is read back.
fn frames(version: ProtocolVersion) -> Vec<(&'static str, Vec<u8>)> {
    let mut frames = Vec::new();
    let (greeting, mut frame) = (greeting_without_seeds(), Vec::new());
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
        match codec::encode_envelope(&message, version, &mut frame) {
            Err(EncodeError::Version(_)) => continue,
            result => result.unwrap(),
        }
        let read = codec::decode_envelope(&frame[HEADER..], version).unwrap();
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
fn each_message_keeps_its_bytes_in_each_version() {
    for version in VersionRange::ours().each() {
        assert_recorded(&format!("envelopes-{version}.txt"), &frames(version));
    }
}
