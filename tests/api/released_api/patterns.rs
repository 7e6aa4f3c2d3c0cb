//! A full pattern of each exhaustive type and variant of the first build with protocol 10, hidden ones included.
//!
//! This file only has to compile. A new field or variant breaks it, as it would break a program with
//! the same pattern or struct literal. Do not adapt a pattern: give the type a successor. The list
//! was written from rustdoc's JSON of that commit.

/// Matches a type, which is called `T` in the patterns, without any `..`.
macro_rules! full {
    ($($segment:ident)::+ $(<$($argument:tt),+>)? = $($pattern:pat_param),+) => {{
        use rumormill::$($segment)::+ as T;
        let _ = |value: &T $(<$($argument),+>)?| match value {
            $($pattern => ()),+
        };
    }};
}

#[test]
#[rustfmt::skip] // a list, as short as it can be
fn no_exhaustive_type_has_grown() {
    full!(client::Attempt = T::Done(_), T::Holds(_));
    full!(client::ClientError = T::Unreachable { address: _, reason: _ }, T::Unanswered {
        address: _, reason: _ }, T::Refused { status: _, reason: _ }, T::Nonsense(_), _);
    full!(client::Event = T { id: _, kind: _, data: _ });
    full!(client::Found = T { value: _, siblings: _, tag: _ });
    full!(client::Written = T { created: _, siblings: _, tag: _ });
    full!(config::ArgsError = T::Config(_), T::Keys(_), T::Token(_), T::Insecure(_),
        T::InsecureHttp(_), T::NoAdvertise(_), T::BadAdvertise(_), T::SeedPort(_), T::NotListed {
        config: _, me: _ }, T::IsSeed { config: _, me: _ }, T::SeedsAndPeers, T::NobodyNamed,
        T::Ping { ping: _, suspect: _ }, T::Links { links: _, max_links: _ });
    full!(config::AttachArgs = T { attach: _, command: _, json: _, versions: _, http_token_file: _
        });
    full!(config::Common = T { ip: _, port: _, log_file: _, log_level: _, data_dir: _, ephemeral: _,
        key_file: _, network: _, advertise: _, insecure: _, http: _, http_token_file: _,
        http_allow_origin: _, probe_timeout: _ });
    full!(config::ConfigError = T::Unreadable { path: _, source: _ }, T::TooLong { path: _ },
        T::BadLine { path: _, line: _, text: _, why: _ }, T::Twice { path: _, line: _, seed: _,
        first: _ }, T::NoSeed { path: _, line: _ });
    full!(config::KeyFileError = T::Unreadable { path: _, source: _ }, T::Exposed { path: _, mode: _
        }, T::Bad { path: _, wrong: _ });
    full!(config::ListedSeed = T { address: _, identity: _, line: _ });
    full!(config::LogLevel = T::Error, T::Warn, T::Info, T::Debug, T::Trace);
    full!(config::PeerArgs = T { common: _, config: _, peers: _, tags: _, gossip_interval: _,
        gossip_count: _, unsigned_gossip: _, ping_interval: _, suspect_timeout: _, sync_interval: _,
        fanout: _, causal_wait: _, max_store_bytes: _, max_key_bytes: _, links: _, max_links: _,
        exponent: _, console: _, attach: _, json: _, generate_key: _, maelstrom: _, batch: _,
        workload: _ });
    full!(config::SeedArgs = T { common: _, config: _, suspect_timeout: _, max_members: _,
        max_members_per_source: _, force_new_network: _, print_identity: _ });
    full!(config::TokenError = T::Unreadable { path: _, source: _ }, T::Exposed { path: _, mode: _
        }, T::Bad { path: _, why: _ });
    full!(console::Command = T::Nothing, T::Help, T::Quit, T::Put(_, _), T::Get(_), T::Versions(_),
        T::Delete(_), T::Keys(_), T::GetPeer(_, _), T::Members, T::Member(_), T::Seeds, T::Ready,
        T::Topology, T::Watch(_), T::Events, T::Publish(_), T::Messages(_), T::Sync, T::Claim(_),
        T::Release(_), T::Claims);
    full!(console::Commands = T::Terminal(_, _), T::Lines);
    full!(console::Failure = T { text: _, is_mistake: _ });
    full!(console::Style = T::Lines, T::Screen, T::Json, T::People);
    full!(http::NoOrigin = T);
    full!(http::Source = T::Own(_), T::Shared(_));
    full!(json::NotExactly = T::NotJson(_), T::Number(_, _));
    full!(logging::LogCrate = T);
    full!(logging::LogError = T::Open { path: _, source: _ }, T::Console(_), T::Twice);
    full!(logging::LogOptions = T { file: _, level: _, screen: _ });
    full!(logging::Screen = T::Stdout, T::Stderr, T::Prompt(_));
    full!(maelstrom::Options = T { batch: _, workload: _, peer: _ });
    full!(maelstrom::Out = T::Message(_), T::Complaint(_), T::Event(_));
    full!(maelstrom::Workload = T::Broadcast, T::GSet, T::GCounter, T::PnCounter, T::UniqueIds,
        T::Echo);
    full!(net::codec::DecodeError = T::Format(_), T::LeftOver(_), T::Magic, T::NoVersion,
        T::Version(_), T::TooLong);
    full!(net::codec::EncodeError = T::Format(_), T::TooLong(_), T::Version(_));
    full!(net::codec::Frame<'_> = T { before: _, shared: _, after: _ });
    full!(net::codec::Opening<'_> = T { speaks: _, is_sealed: _, said: _ });
    full!(net::handshake::AcceptError = T::TimedOut, T::Closed, T::NoLink(_), T::Decode(_),
        T::NoVersion { theirs: _, ours: _, by: _ }, T::Refused(_, _), T::Impostor, T::Io(_));
    full!(net::handshake::Opened = T { stream: _, rest: _, session: _, version: _ });
    full!(net::secure::BadKeys = T::Line(_), T::Empty, T::TooMany);
    full!(net::secure::Heard = T::Question(_, _), T::Reply(_, _));
    full!(net::secure::NoiseError = T::NoKey, T::Undecipherable, T::Length(_), T::Unable);
    full!(net::secure::SecretError = T);
    full!(node::Found = T { versions: _, seen: _ });
    full!(node::Logged = T { at: _, role: _, me: _, event: _ });
    full!(node::Missed = T::Nothing, T::Some(_), T::Unknown);
    full!(node::News<()> = T { missed: _, items: _ });
    full!(node::PeerStatus = T { registered: _, incarnation: _, members: _, neighbours: _,
        messages: _, counters: _ });
    full!(node::Received = T::Message(_), T::Missed(_));
    full!(node::RequestError = T::TooLong(_), T::NoReply(_), T::Stopped, _);
    full!(node::SeedStatus = T { has_quorum: _, standing: _, voting: _, members: _, records: _ });
    full!(node::StartError = T::Config(_), T::Storage(_), _);
    full!(node::Stopped = T);
    full!(node::Written = T { created: _, siblings: _, tag: _, seen: _ });
    full!(proto::address::BadAddr = T(_));
    full!(proto::change::CastVote = T { seed: _, accept: _, reason: _ });
    full!(proto::change::Change = T { kind: _, peer: _, incarnation: _, at: _, reporters: _,
        identity: _ });
    full!(proto::change::ChangeKind = T::Join, T::Leave, T::Dead);
    full!(proto::change::Decision = T { change: _, proposer: _, decided: _, votes: _, committed: _
        });
    full!(proto::change::LinkReport = T { peer: _, incarnation: _, number: _, neighbours: _ });
    full!(proto::change::Standing = T::Fresh, T::Founding, T::Voting);
    full!(proto::claims::ClaimError = T::Held { by: _ }, T::NoQuorum, T::NoSeeds, T::Name, T::Lease,
        T::Leaving, _);
    full!(proto::claims::ClaimRequest = T { name: _, lease: _, wait: _ });
    full!(proto::claims::ClaimVote = T::Granted, T::Held { by: _, token: _ }, T::Low(_),
        T::Unready);
    full!(proto::claims::Claims = T::Request { name: _, token: _, lease: _, list: _, sent: _,
        waits: _, holds: _ }, T::Answer { name: _, token: _, sent: _, vote: _ }, T::Release {
        name: _, token: _, held: _ }, T::Free { name: _, place: _ }, T::List { request: _ },
        T::Table { request: _, floor: _, rows: _ });
    full!(proto::claims::NamedClaim = T { name: _, token: _, holder: _, lease: _ });
    full!(proto::claims::StoredClaim = T { name: _, token: _, holder: _, lease: _, others: _ });
    full!(proto::claims::TableRow = T { name: _, last: _, ended: _, votes: _ });
    full!(proto::commands::ConfiguredSeeds = T { seeds: _, written: _ });
    full!(proto::commands::Delivery = T { id: _, gossip: _, from: _ });
    full!(proto::commands::KeptLists = T { lists: _, vow: _, config: _ });
    full!(proto::commands::MemberEvent = T::Registered, T::Joined(_, _), T::Left(_), T::Dead(_),
        T::Forgotten(_), T::Suspected(_), T::Refuted(_), T::NeighbourUp(_), T::NeighbourDown(_));
    full!(proto::commands::PeerCommand = T::Publish { token: _, payload: _ }, T::Store { token: _,
        request: _, seen: _ }, T::Follow, T::Claim { token: _, request: _ }, T::Release { name: _,
        token: _ }, T::CancelClaim { token: _ }, T::Claims { token: _ }, T::Operate { token: _,
        order: _ }, T::Tag(_), T::Call { token: _, to: _, payload: _ }, T::TakeCalls, T::Reply {
        to: _, payload: _ }, T::Leave, T::Configure(_));
    full!(proto::commands::PeerReply = T::Tagged(_, _), T::Published { token: _, result: _ },
        T::Stored { token: _, reply: _ }, T::Changed { changes: _, missed: _ }, T::Claimed {
        token: _, result: _ }, T::ClaimLost { name: _, token: _ }, T::Claims { token: _, claims: _
        }, T::Operated { token: _, outcome: _ }, T::Replied { token: _, result: _ }, T::Called {
        reply_to: _, from: _, payload: _ }, T::Deliver(_), T::Member(_), T::Members { events: _,
        but: _ });
    full!(proto::commands::PublishError = T::TooLong(_), T::Leaving, T::Busy);
    full!(proto::commands::SeedChange = T::Record(_, _), T::Forget(_, _), T::Standing(_),
        T::Founders(_), T::SetAside(_), T::Lists(_), T::Vow(_), T::Config(_), T::Retire,
        T::Claim(_), T::ForgetClaim { name: _, floor: _ });
    full!(proto::commands::SeedCommand = T::Stop, T::Configure(_));
    full!(proto::commands::TopicError = T::Length, T::Publish(_), _);
    full!(proto::config::InvalidConfig = T::Address(_), T::Name(_), T::NotASeed(_), T::IsSeed(_),
        T::NoSeeds, T::SeedsUnasked, T::TooManySeeds(_), T::Duration { what: _, given: _ }, T::Ping
        { ping: _, suspect: _ }, T::Links { links: _, max_links: _ }, T::Zero(_), T::Key(_),
        T::Tags(_), T::Exponent(_), _);
    full!(proto::config::Membership = T::Voted, T::Fixed(_), T::Open(_), _);
    full!(proto::config::Overlay = T::ScaleFree, T::Hub, T::Full, _);
    full!(proto::event::Event = T::SeedListening { quorum: _, of: _ }, T::PeerListening {
        incarnation: _ }, T::RegistrationProposed { peer: _, incarnation: _ }, T::Vote { on: _,
        peer: _, accept: _, reason: _, incarnation: _ }, T::RegistrationCommitted { peer: _,
        incarnation: _, votes: _, of: _ }, T::RegistrationRejected { peer: _, votes: _, of: _,
        reason: _ }, T::DeadNodeProposed { peer: _, reporters: _, incarnation: _ },
        T::DeadNodeCommitted { peer: _, votes: _, of: _, incarnation: _ }, T::DeadNodeRejected {
        peer: _, votes: _, of: _, reason: _ }, T::LeaveCommitted { peer: _, votes: _, of: _,
        incarnation: _ }, T::LeaveRejected { peer: _, votes: _, of: _, reason: _ }, T::PeerList {
        size: _ }, T::Registered { seed: _, count: _, quorum: _ }, T::PeerListReceived { seed: _,
        frames: _ }, T::NeighbourUp { peer: _, degree: _ }, T::NeighbourDown { peer: _, degree: _ },
        T::GossipSent { message: _ }, T::GossipReceived { message: _, from: _ }, T::Suspected {
        peer: _, reason: _ }, T::SuspectNotice { peer: _, from: _ }, T::SuspicionRefuted { peer: _,
        by: _ }, T::PeerLevelConsensus { peer: _, witnesses: _ }, T::DeadNodeMessage { text: _ },
        T::DeadNodeConfirmed { peer: _, seed: _, votes: _, of: _ }, T::ClockSkew { peer: _, ahead: _
        }, T::OverLimit { limit: _, from: _, times: _ }, T::Aside(_), T::Note { severity: _,
        what: _, keys: _ });
    full!(proto::event::Field<'_> = T::Plain(_), T::Number(_), T::Votes(_, _), T::Text(_),
        T::Addrs(_), T::Payload(_));
    full!(proto::event::Severity = T::Error, T::Warn, T::Info, T::Debug);
    full!(proto::gossip::Counters = T { received: _, duplicates: _, payloads_sent: _, prunes: _,
        grafts: _, wants: _, announced: _, forged: _, refused: _, resent: _, sync: _ });
    full!(proto::gossip::MessageId = T(_));
    full!(proto::gossip::SyncCounters = T { rounds: _, matched: _, compared: _, sent: _, bytes: _,
        saved: _ });
    full!(proto::gossip::list::Offer = T::New(_), T::Known(_), T::Refused(_));
    full!(proto::gossip::list::Rejection = T::Old, T::Long, T::Nonsense, T::Dropped, T::Crowded,
        T::Unknown, T::Forged, T::Former, T::Flood);
    full!(proto::gossip::plumtree::Flow = T { since: _, pushes: _, parent: _, congested: _,
        round_trip: _ });
    full!(proto::gossip::reconcile::Findings = T { lacking: _, common: _, compared: _, reply: _,
        cut: _ });
    full!(proto::hex::Hex<'_> = T(_));
    full!(proto::identity::Identity = T(_));
    full!(proto::identity::NoIdentity = T);
    full!(proto::kv::clock::Dot = T { replica: _, count: _ });
    full!(proto::kv::clock::MetadataError = T::NoObject, T::NoCount(_), T::TooMany,
        T::UnknownReplica(_));
    full!(proto::kv::clock::Seen = T { clock: _, extra: _, floor: _ });
    full!(proto::kv::message::Inspection = T::Ask(_), T::Versions { versions: _, more: _ }, T::Keys
        { keys: _, more: _ }, T::AskWrites, T::Writes(_), T::AskArrival(_), T::Arrival {
        received: _, now: _ });
    full!(proto::kv::message::StoreSync = T::Write(_), T::Context { context: _, answer: _ },
        T::Writes(_), T::SnapshotOffer, T::SnapshotAsk { round: _, seen: _ }, T::SnapshotPart {
        round: _, part: _, context: _, lamport: _, seals: _, standing: _, entries: _, more: _ });
    full!(proto::kv::replica::Paths = T { eager: _, all: _ });
    full!(proto::kv::request::Condition = T { is: _, is_not: _ });
    full!(proto::kv::request::Done = T { edited: _, beside: _, versions: _, entries: _, seen: _ });
    full!(proto::kv::request::KeyChange = T { key: _, versions: _, seen: _ });
    full!(proto::kv::request::KeyError = T::TooLong, T::Reserved);
    full!(proto::kv::request::NoTag = T);
    full!(proto::kv::request::Request = T::Get(_), T::Edit(_, _), T::All(_), T::AllIf(_),
        T::List(_), T::Relayed(_, _, _));
    full!(proto::kv::request::StoreChange = T::Named(_), T::Write(_), T::Versions(_, _), T::Seen(_,
        _));
    full!(proto::kv::request::StoreCounters = T { written: _, received: _, duplicates: _,
        repaired: _, seals: _, snapshots: _, behind: _, refused: _ });
    full!(proto::kv::request::StoreError = T::NotFound(_), T::Unseen { versions: _, seen: _ },
        T::Changed { versions: _, seen: _ }, T::OneOf { key: _, error: _ }, T::TooManyEdits,
        T::SameKey, T::TooManySiblings, T::TooManyReplicas, T::Full, T::Behind, T::Joining,
        T::Key(_), T::Value(_), T::NoKey, T::Step, T::Stopped, _);
    full!(proto::kv::request::Tags = T::Any, T::Of(_));
    full!(proto::kv::snapshot::Merged = T { changed: _, seals: _ });
    full!(proto::kv::snapshot::Snapshot = T { context: _, lamport: _, seals: _, standing: _,
        versions: _ });
    full!(proto::kv::store::EditResult = T { writes: _, edited: _, seen: _ });
    full!(proto::kv::store::Listing = T { prefix: _, after: _, limit: _, values: _ });
    full!(proto::kv::store::ReceiveResult = T::Applied(_), T::Held, T::Known, T::Dropped);
    full!(proto::kv::store::WriteError = T::Value(_), T::Key, T::Metadata, T::Replica);
    full!(proto::kv::value::Cid = T(_));
    full!(proto::kv::value::ValueError = T::NotJson(_), T::TooDeep, T::TooLong, T::WrongCid);
    full!(proto::kv::write::Edit = T { key: _, value: _ });
    full!(proto::kv::write::Edited = T::Created(_), T::Replaced(_), T::Deleted(_), T::Absent);
    full!(proto::kv::write::Version = T { dot: _, past: _, own: _, lamport: _, at: _, value: _ });
    full!(proto::kv::write::Write = T { dot: _, past: _, own: _, lamport: _, at: _, key: _,
        replaces: _, value: _ });
    full!(proto::limits::Limit = T::HalfOpen, T::OfAddress, T::OfIdentity, T::Connections,
        T::Unserved, T::Queue, T::Forwarded, T::Own, T::Guests, T::Inquirers, T::Brief, T::Origins,
        T::Flood, T::Early, T::Announced, T::Messages, T::Unfetched, T::Gone, T::Held, T::Unwritten,
        T::Seals, T::Replicas, T::Waiting, T::StoreBytes, T::Suspicions, T::Notices, T::Doubts,
        T::Records, T::Members, T::MembersOfSource, T::Ballots, T::Requests, T::Judgements,
        T::Cases, T::Reports, T::Names, T::Neighbours, T::HttpConnections, T::Body, T::Followers,
        T::SlowFollower);
    full!(proto::machine::Effect<(), ()> = T::Open { conn: _, to: _, hello: _, within: _ },
        T::Answer { conn: _, answer: _ }, T::Send { conn: _, message: _ }, T::SendMany { conns: _,
        message: _ }, T::Close { conn: _ }, T::Persist { batch: _, changes: _ }, T::Reply(_),
        T::Log(_), T::Stopped);
    full!(proto::machine::Input<()> = T::Start, T::Incoming { conn: _, hello: _ }, T::Opened {
        conn: _, welcome: _ }, T::OpenFailed { conn: _, error: _ }, T::Received { conn: _,
        message: _ }, T::Closed { conn: _ }, T::Congested { conn: _ }, T::Relieved { conn: _ },
        T::Tick, T::Persisted { batch: _ }, T::Command(_));
    full!(proto::machine::OpenError = T::Unreachable, T::TimedOut, T::Refused(_), T::Garbage,
        T::Local, T::Unresolved);
    full!(proto::message::Answer = T::Welcome(_), T::Refused(_));
    full!(proto::message::Breach = T);
    full!(proto::message::Hello = T { network: _, list: _, seeds: _, config: _, role: _, from: _,
        incarnation: _, purpose: _, clock: _, identity: _ });
    full!(proto::message::Message = T::Ping(_), T::Pong(_), T::Parting(_), T::Broadcast(_),
        T::AntiEntropy(_), T::Detection(_), T::ToSeed(_), T::ToPeer(_), T::Council(_),
        T::StoreSync(_), T::Members(_), T::Inspection(_), T::Reconfiguration(_), T::Claims(_),
        T::Calls(_), T::Tags(_));
    full!(proto::message::Purpose = T::Probe, T::Link, T::Membership, T::Council, T::Errand,
        T::Sync, T::Ask);
    full!(proto::message::Refusal = T { reason: _, others: _ });
    full!(proto::message::Refused = T::Version, T::Network, T::SeedList, T::Full, T::AlreadyLinked,
        T::Leaving, T::WrongRole, T::Myself, T::NotMember, T::Plain, T::Encrypted, T::WrongKey,
        T::WrongIdentity, T::UnknownIdentity);
    full!(proto::message::Role = T::Seed, T::Peer);
    full!(proto::message::Welcome = T { role: _, from: _, incarnation: _, leaving: _, clock: _,
        identity: _ });
    full!(proto::message::gossip::AntiEntropy = T::Digest { round: _, count: _, digest: _, fresh: _
        }, T::Ranges(_), T::Matched(_));
    full!(proto::message::gossip::Broadcast = T::Gossip(_), T::Have(_), T::Prune, T::Graft,
        T::Want(_), T::Distance(_));
    full!(proto::message::gossip::Gossip = T { origin: _, life: _, number: _, offset: _, age: _,
        payload: _, signature: _ });
    full!(proto::message::gossip::Parts = T { splits: _, lists: _, wants: _ });
    full!(proto::message::gossip::Ranges = T { to: _, round: _, salt: _, floor: _, parts: _ });
    full!(proto::message::peer::Calls = T::Request { number: _, payload: _ }, T::Reply { number: _,
        result: _ });
    full!(proto::message::peer::Detection = T::SuspectNotice { peer: _, incarnation: _ }, T::Witness
        { peer: _, incarnation: _ }, T::Refute { peer: _, incarnation: _ });
    full!(proto::message::peer::Members = T::Handshake(_), T::Peers { records: _, context: _,
        caught_up: _ }, T::Changed(_), T::Digest(_));
    full!(proto::message::peer::Parting = T::Leaving, T::Unlink);
    full!(proto::message::seed::AcceptorState = T { list: _, promised: _, accepted: _ });
    full!(proto::message::seed::Council = T::Propose { ballot: _, change: _, list: _ }, T::Vote {
        ballot: _, accept: _, reason: _, known: _, signature: _, list: _ }, T::Commit { ballot: _,
        peer: _, record: _, decision: _ }, T::Committed { ballot: _, list: _ }, T::Compare {
        count: _, digest: _, standing: _, founders: _, list: _ }, T::Branches(_), T::Leaves(_),
        T::Holdings { leaves: _, more: _ }, T::Records { records: _, wanted: _, done: _ }, T::Expire
        { round: _, records: _ }, T::Expired { round: _ }, T::Forget(_), T::LinkReports(_));
    full!(proto::message::seed::Reconfiguration = T::InForce(_), T::Prepare { list: _, round: _ },
        T::Promise { list: _, round: _, accepted: _ }, T::Accept { round: _, list: _ }, T::Accepted
        { list: _, round: _, signature: _ }, T::Declined { list: _, round: _, promised: _, reason: _
        });
    full!(proto::message::seed::Round = T { number: _, by: _ });
    full!(proto::message::seed::ToPeer = T::Granted { request: _, votes: _ }, T::Denied {
        request: _, votes: _, reason: _, known: _ }, T::List { request: _, records: _, more: _ },
        T::Unchanged { request: _ }, T::Update(_), T::NoMember { peer: _ }, T::SeedLists(_), T::News
        { number: _, records: _, dropped: _ }, T::Told { request: _, news: _ });
    full!(proto::message::seed::ToSeed = T::Register { request: _, incarnation: _ }, T::Leave {
        request: _, incarnation: _ }, T::Refresh { request: _, digest: _, list: _ }, T::DeadNode {
        peer: _, incarnation: _, text: _ }, T::Links { number: _, neighbours: _ }, T::Since {
        request: _, news: _, sum: _, list: _ });
    full!(proto::operator::Arrival = T { received: _, now: _ });
    full!(proto::operator::Holding = T::Versions(_), T::Keys(_), T::Writes(_), T::Arrival(_));
    full!(proto::operator::OperatorCommand = T::Ask { peer: _, topic: _ }, T::Sync, T::Admit(_),
        T::Remove(_));
    full!(proto::operator::OperatorReply = T::Asked(_), T::Synced(_), T::Admitted, T::AlreadyMember,
        T::Removed, T::NoMember, T::NotOurs);
    full!(proto::operator::Topic = T::Keys, T::Key(_), T::Writes, T::Message(_));
    full!(proto::peer::Readiness = T { ready: _, reason: _, seeds_reachable: _, of: _ });
    full!(proto::registry::Facts = T { incarnation: _, status: _, at: _, list: _, voters: _,
        identity: _, signatures: _ });
    full!(proto::registry::Merge = T::Transition, T::Detail, T::Nothing);
    full!(proto::registry::Status = T::Alive, T::Left, T::Dead);
    full!(proto::seed_list::Difference = T { added: _, removed: _ });
    full!(proto::seed_list::SeedList = T { number: _, since: _, before: _, seeds: _, names: _,
        identities: _, accepts: _ });
    full!(proto::signature::Statement = T(_));
    full!(proto::tags::TaggedMember = T { member: _, incarnation: _, number: _, tags: _ });
    full!(proto::tags::Tags = T::Sum(_), T::Changed(_));
    full!(proto::topology::Topology = T { nodes: _, links: _ });
    full!(proto::topology::TopologyNode = T { address: _, degree: _, status: _ });
    full!(storage::StorageError = T::Directory { dir: _, source: _ }, T::InUse(_), T::Damaged {
        file: _, what: _ }, T::Exposed(_), T::Version { file: _, found: _, reads: _ }, T::Disk {
        file: _, source: _ }, T::Thread(_));
    full!(views::HistoryView = T { member: _, identity: _, votes: _, history: _, since: _ });
    full!(views::LinkView = T { address: _, conn: _, picked: _, flow: _ });
    full!(views::MemberView = T { address: _, record: _, suspected: _, neighbour: _, tags: _ });
    full!(views::MessageView = T { id: _, topic: _, payload: _, origin: _, received: _ });
    full!(views::SeedView = T { address: _, identity: _, reachable: _, number: _ });
    full!(views::SeedsView = T { number: _, seeds: _ });
    full!(views::VotesView = T { held: _, open: _, decisions: _ });
}
