//! Each item, method, field and variant that was public in the builds with protocol 9 still exists under its name.
//!
//! This file only has to compile. Its list was written from rustdoc's JSON of that commit. Where it has
//! a `match`, a program may have matched every variant, so no variant can be added.
#![allow(clippy::unneeded_struct_pattern, unused_imports)]

mod patterns;

#[test]
#[rustfmt::skip] // a list, as short as it can be
fn cli() {
    let _ = rumormill::cli::seed_main;
    let _ = rumormill::cli::peer_main;
}

#[test]
#[rustfmt::skip] // a list, as short as it can be
fn client() {
    { use rumormill::client::ClientError as T; let _ = |x: &T| matches!(x, T::Unreachable{..} |
        T::Unanswered{..} | T::Refused{..} | T::Nonsense{..}); let _ = T::status; }
    { use rumormill::client::Event as T; let _ = |x: &T| { let _ = &x.id; let _ = &x.kind; let _ =
        &x.data; }; }
    { use rumormill::client::Events as T; let _ = T::next; }
    { use rumormill::client::Attempt as T; let _ = |x: &T| match x { T::Done{..} | T::Holds{..} => () };
        }
    { use rumormill::client::Client as T; let _ = T::token; let _ = T::patience; let _ = T::forget;
        let _ = T::get; let _ = T::delete; let _ = T::keys; let _ = T::ask; let _ = T::follow; let _
        = T::watch; let _ = T::saw; }
    { use rumormill::client::Found as T; let _ = |x: &T| { let _ = &x.value; let _ = &x.siblings;
        let _ = &x.tag; }; }
    { use rumormill::client::Written as T; let _ = |x: &T| { let _ = &x.created; let _ = &x.tag; };
        }
    { use rumormill::client::Change as T; let _ = |x: &T| { let _ = &x.key; let _ = &x.values; }; }
    { use rumormill::client::Watch as T; let _ = T::next; }
}

#[test]
#[rustfmt::skip] // a list, as short as it can be
fn config() {
    { use rumormill::config::ArgsError as T; let _ = |x: &T| match x { T::Config{..} | T::Keys{..}
        | T::Token{..} | T::Insecure{..} | T::InsecureHttp{..} | T::NoAdvertise{..} |
        T::BadAdvertise{..} | T::SeedPort{..} | T::NotListed{..} | T::IsSeed{..} |
        T::SeedsAndPeers{..} | T::NobodyNamed{..} | T::Ping{..} | T::Links{..} => () }; }
    { use rumormill::config::Common as T; let _ = |x: &T| { let _ = &x.ip; let _ = &x.port; let _ =
        &x.log_file; let _ = &x.log_level; let _ = &x.data_dir; let _ = &x.ephemeral; let _ =
        &x.key_file; let _ = &x.network; let _ = &x.advertise; let _ = &x.insecure; let _ = &x.http;
        let _ = &x.http_token_file; let _ = &x.http_allow_origin; let _ = &x.probe_timeout; }; let _
        = T::listen; let _ = T::me; let _ = T::keys; let _ = T::log_options; let _ = T::http_token;
        let _ = T::shares_port; let _ = T::state_dir; }
    { use rumormill::config::LogLevel as T; let _ = |x: &T| match x { T::Error{..} | T::Warn{..} |
        T::Info{..} | T::Debug{..} | T::Trace{..} => () }; }
    { use rumormill::config::PeerArgs as T; let _ = |x: &T| { let _ = &x.common; let _ = &x.config;
        let _ = &x.peers; let _ = &x.gossip_interval; let _ = &x.gossip_count; let _ =
        &x.unsigned_gossip; let _ = &x.ping_interval; let _ = &x.suspect_timeout; let _ =
        &x.sync_interval; let _ = &x.fanout; let _ = &x.causal_wait; let _ = &x.max_store_bytes; let
        _ = &x.max_key_bytes; let _ = &x.links; let _ = &x.max_links; let _ = &x.exponent; let _ =
        &x.console; let _ = &x.attach; let _ = &x.json; let _ = &x.generate_key; let _ =
        &x.maelstrom; let _ = &x.batch; let _ = &x.workload; }; let _ = T::resolve; }
    { use rumormill::config::SeedArgs as T; let _ = |x: &T| { let _ = &x.common; let _ = &x.config;
        let _ = &x.suspect_timeout; let _ = &x.max_members; let _ = &x.max_members_per_source; let _
        = &x.force_new_network; let _ = &x.print_identity; }; let _ = T::resolve; }
    let _ = rumormill::config::may_list;
    { use rumormill::config::AttachArgs as T; let _ = |x: &T| { let _ = &x.attach; let _ =
        &x.command; let _ = &x.json; let _ = &x.http_token_file; }; let _ = T::token; }
    { use rumormill::config::KeyFileError as T; let _ = |x: &T| match x { T::Unreadable{..} |
        T::Exposed{..} | T::Bad{..} => () }; }
    let _ = rumormill::config::read_keys;
    { use rumormill::config::Token as T; let _ = T::text; }
    { use rumormill::config::TokenError as T; let _ = |x: &T| match x { T::Unreadable{..} |
        T::Exposed{..} | T::Bad{..} => () }; }
    let _ = rumormill::config::MAX_CONFIG;
    { use rumormill::config::ConfigError as T; let _ = |x: &T| match x { T::Unreadable{..} |
        T::TooLong{..} | T::BadLine{..} | T::Twice{..} | T::NoSeed{..} => () }; }
    { use rumormill::config::ListedSeed as T; let _ = |x: &T| { let _ = &x.address; let _ =
        &x.identity; let _ = &x.line; }; }
    let _ = rumormill::config::read_network;
    let _ = rumormill::config::read_again;
    let _ = rumormill::config::written;
    let _ = rumormill::config::read_seeds;
    let _ = rumormill::config::parse_seeds;
}

#[test]
#[rustfmt::skip] // a list, as short as it can be
fn console() {
    { use rumormill::console::Style as T; let _ = |x: &T| match x { T::Lines{..} | T::Screen{..} |
        T::Json{..} | T::People{..} => () }; }
    { use rumormill::console::Command as T; let _ = |x: &T| matches!(x, T::Nothing{..} | T::Help{..}
        | T::Quit{..} | T::Put{..} | T::Get{..} | T::Delete{..} | T::Keys{..} | T::GetPeer{..} |
        T::Members{..} | T::Member{..} | T::Seeds{..} | T::Ready{..} | T::Topology{..} |
        T::Watch{..} | T::Events{..} | T::Publish{..} | T::Messages{..} | T::Sync{..}); let _ =
        T::parse; let _ = T::of_words; let _ = T::is_stream; let _ = T::asks_only; }
    { use rumormill::console::Failure as T; let _ = |x: &T| { let _ = &x.text; let _ =
        &x.is_mistake; }; }
    { use rumormill::console::Commands as T; let _ = |x: &T| match x { T::Terminal{..} |
        T::Lines{..} => () }; }
    let _ = rumormill::console::prepare;
    { use rumormill::console::Foreground as T; let _ = T::end; }
    { use rumormill::console::Console as T; let _ = T::start; let _ = T::ended; }
    let _ = rumormill::console::attached;
    let _ = rumormill::console::run_one;
}

#[test]
#[rustfmt::skip] // a list, as short as it can be
fn http() {
    { use rumormill::http::OverLimit as _T; }
    { use rumormill::http::NoOrigin as _T; }
    { use rumormill::http::Origin as _T; }
    { use rumormill::http::Origins as T; let _ = T::allow; let _ = T::mark; }
    { use rumormill::http::Gate as T; let _ = T::new; let _ = T::open_to; }
    let _ = rumormill::http::description;
    let _ = rumormill::http::peer_routes;
    let _ = rumormill::http::seed_routes;
    { use rumormill::http::Source as T; let _ = |x: &T| match x { T::Own{..} | T::Shared{..} => () }; }
    let _ = rumormill::http::within;
}

#[test]
#[rustfmt::skip] // a list, as short as it can be
fn json() {
    let _ = rumormill::json::rfc3339;
    let _ = rumormill::json::member;
    let _ = rumormill::json::seeds;
    let _ = rumormill::json::link;
    let _ = rumormill::json::message;
    let _ = rumormill::json::version;
    let _ = rumormill::json::clock;
    { use rumormill::json::NotExactly as T; let _ = |x: &T| match x { T::NotJson{..} |
        T::Number{..} => () }; }
    let _ = rumormill::json::exactly;
    let _ = rumormill::json::printable;
}

#[test]
#[rustfmt::skip] // a list, as short as it can be
fn logging() {
    let _ = rumormill::logging::CONSOLE_LINE_LIMIT;
    let _ = rumormill::logging::FILE_LINE_LIMIT;
    { use rumormill::logging::LogError as T; let _ = |x: &T| match x { T::Open{..} |
        T::Console{..} | T::Twice{..} => () }; }
    { use rumormill::logging::LogHandle as T; let _ = T::reopen; let _ = T::flush; }
    { use rumormill::logging::LogOptions as T; let _ = |x: &T| { let _ = &x.file; let _ = &x.level;
        let _ = &x.screen; }; }
    { use rumormill::logging::Screen as T; let _ = |x: &T| match x { T::Stdout{..} | T::Stderr{..}
        | T::Prompt{..} => () }; }
    let _ = rumormill::logging::init;
    let _ = rumormill::logging::TARGET;
    let _ = rumormill::logging::AT;
    { use rumormill::logging::Sink as _T; }
    { use rumormill::logging::LogCrate as _T; }
}

#[test]
#[rustfmt::skip] // a list, as short as it can be
fn maelstrom() {
    let _ = rumormill::maelstrom::DEFAULT_BATCH;
    { use rumormill::maelstrom::Node as T; let _ = T::new; let _ = T::line; let _ = T::tick; let _ =
        T::wake_at; let _ = T::known; let _ = T::end; let _ = T::has_unsaid; }
    { use rumormill::maelstrom::Options as T; let _ = |x: &T| { let _ = &x.batch; let _ =
        &x.workload; let _ = &x.peer; }; let _ = T::new; }
    { use rumormill::maelstrom::Out as T; let _ = |x: &T| match x { T::Message{..} |
        T::Complaint{..} | T::Event{..} => () }; }
    let _ = rumormill::maelstrom::run;
    { use rumormill::maelstrom::Workload as T; let _ = |x: &T| match x { T::Broadcast{..} |
        T::GSet{..} | T::GCounter{..} | T::PnCounter{..} | T::UniqueIds{..} | T::Echo{..} => () }; }
}

#[test]
#[rustfmt::skip] // a list, as short as it can be
fn net() {
    let _ = rumormill::net::codec::HIGHEST;
    let _ = rumormill::net::codec::LOWEST;
    { use rumormill::net::codec::Version as T; let _ = T::number; }
    { use rumormill::net::codec::Versions as T; let _ = T::ours; let _ = T::new; let _ = T::common;
        let _ = T::each; }
    let _ = rumormill::net::codec::MAX_FRAME;
    let _ = rumormill::net::codec::MAX_OPENING;
    let _ = rumormill::net::codec::MAGIC;
    let _ = rumormill::net::codec::SEALED_MAGIC;
    let _ = rumormill::net::codec::HEADER;
    let _ = rumormill::net::codec::NO_VERSION;
    let _ = rumormill::net::codec::SHARED;
    { use rumormill::net::codec::DecodeError as T; let _ = |x: &T| match x { T::Format{..} |
        T::LeftOver{..} | T::Magic{..} | T::NoVersion{..} | T::Version{..} | T::TooLong{..} => () }; }
    { use rumormill::net::codec::EncodeError as T; let _ = |x: &T| matches!(x, T::Format{..} |
        T::TooLong{..}); }
    let _ = rumormill::net::codec::frames;
    let _ = rumormill::net::codec::opening_frames;
    let _ = rumormill::net::codec::next_frame;
    let _ = rumormill::net::codec::said_in;
    let _ = rumormill::net::codec::encode;
    { use rumormill::net::codec::Frame as T; let _ = |x: &T<'_>| { let _ = &x.before; let _ =
        &x.shared; let _ = &x.after; }; let _ = T::len; }
    { use rumormill::net::codec::Encoder as T; let _ = T::encode; }
    let _ = rumormill::net::codec::encode_hello;
    let _ = rumormill::net::codec::prologue;
    let _ = rumormill::net::codec::encode_sealed_opening;
    let _ = rumormill::net::codec::encode_sealed_reply;
    let _ = rumormill::net::codec::encode_sealed_hello;
    let _ = rumormill::net::codec::encode_inner_hello;
    let _ = rumormill::net::codec::encode_answer;
    let _ = rumormill::net::codec::decode;
    { use rumormill::net::codec::Opening as T; let _ = |x: &T<'_>| { let _ = &x.speaks; let _ =
        &x.is_sealed; let _ = &x.said; }; let _ = T::hello; }
    let _ = rumormill::net::codec::decode_opening;
    let _ = rumormill::net::codec::decode_inner_hello;
    let _ = rumormill::net::codec::take_identity;
    let _ = rumormill::net::codec::sealed_reply;
    let _ = rumormill::net::codec::decode_answer;
    let _ = rumormill::net::handshake::accept;
    let _ = rumormill::net::handshake::open;
    { use rumormill::net::handshake::AcceptError as T; let _ = |x: &T| match x { T::TimedOut{..} |
        T::Closed{..} | T::NoLink{..} | T::Decode{..} | T::NoVersion{..} | T::Refused{..} |
        T::Impostor{..} | T::Io{..} => () }; let _ = T::is_silent; }
    let _ = rumormill::net::handshake::HELLO_PATIENCE;
    { use rumormill::net::handshake::Opened as T; let _ = |x: &T| { let _ = &x.stream; let _ =
        &x.rest; let _ = &x.session; let _ = &x.version; }; }
    let _ = rumormill::net::handshake::answer_bytes;
    let _ = rumormill::net::handshake::is_link;
    let _ = rumormill::net::names::look_up;
    { use rumormill::net::secure::BadKeys as T; let _ = |x: &T| match x { T::Line{..} |
        T::Empty{..} | T::TooMany{..} => () }; }
    let _ = rumormill::net::secure::KEY;
    let _ = rumormill::net::secure::MAX_KEYS;
    { use rumormill::net::secure::NetworkKey as T; let _ = T::fresh; let _ = T::line; }
    { use rumormill::net::secure::NetworkKeys as T; let _ = T::parse; let _ = T::of; let _ =
        T::count; }
    { use rumormill::net::secure::KnownSeeds as T; let _ = T::of; let _ = T::known; let _ =
        T::answered; }
    { use rumormill::net::secure::NotKept as _T; }
    { use rumormill::net::secure::Accepting as T; let _ = T::begin; let _ = T::finish; }
    { use rumormill::net::secure::Dialling as T; let _ = T::begin; let _ = T::answered; let _ =
        T::finish; }
    { use rumormill::net::secure::Heard as T; let _ = |x: &T| match x { T::Question{..} |
        T::Reply{..} => () }; }
    let _ = rumormill::net::secure::MAX_RECORD;
    { use rumormill::net::secure::NoiseError as T; let _ = |x: &T| match x { T::NoKey{..} |
        T::Undecipherable{..} | T::Length{..} | T::Unable{..} => () }; }
    { use rumormill::net::secure::Opener as T; let _ = T::open; }
    { use rumormill::net::secure::Sealer as T; let _ = T::seal; }
    { use rumormill::net::secure::Session as T; let _ = |x: &T| { let _ = &x.sealer; let _ =
        &x.opener; }; let _ = T::is_with; }
    { use rumormill::net::secure::Secret as T; let _ = T::fresh; let _ = T::parse; let _ = T::line;
        let _ = T::identity; }
    { use rumormill::net::secure::SecretError as _T; }
    { use rumormill::net::secure::Security as T; let _ = T::new; let _ = T::identity; let _ =
        T::replace_keys; let _ = T::is_the_seed; let _ = T::objection_to; }
}

#[test]
#[rustfmt::skip] // a list, as short as it can be
fn node() {
    { use rumormill::node::Received as T; let _ = |x: &T| match x { T::Message{..} |
        T::Missed{..} => () }; }
    { use rumormill::node::EventLog as T; let _ = T::new; let _ = T::next; let _ = T::from; let _ =
        T::follow; }
    { use rumormill::node::Logged as T; let _ = |x: &T| { let _ = &x.at; let _ = &x.role; let _ =
        &x.me; let _ = &x.event; }; }
    { use rumormill::node::StartError as T; let _ = |x: &T| matches!(x, T::Config{..} |
        T::Storage{..}); }
    { use rumormill::node::Handle as T; let _ = T::<rumormill::proto::peer::PeerMachine>::address;
        let _ = T::<rumormill::proto::peer::PeerMachine>::configure; let _ =
        T::<rumormill::proto::peer::PeerMachine>::publisher; let _ =
        T::<rumormill::proto::peer::PeerMachine>::store; let _ =
        T::<rumormill::proto::peer::PeerMachine>::member_events; let _ =
        T::<rumormill::proto::peer::PeerMachine>::ready; let _ =
        T::<rumormill::proto::peer::PeerMachine>::operate; let _ =
        T::<rumormill::proto::peer::PeerMachine>::status; }
    { use rumormill::node::Node as T; let _ = T::<rumormill::proto::peer::PeerMachine>::address; let
        _ = T::<rumormill::proto::peer::PeerMachine>::handle; let _ =
        T::<rumormill::proto::peer::PeerMachine>::kill; let _ =
        T::<rumormill::proto::peer::PeerMachine>::ended; let _ =
        T::<rumormill::proto::peer::PeerMachine>::publisher; let _ =
        T::<rumormill::proto::peer::PeerMachine>::store; let _ =
        T::<rumormill::proto::peer::PeerMachine>::messages; let _ =
        T::<rumormill::proto::peer::PeerMachine>::events; let _ =
        T::<rumormill::proto::peer::PeerMachine>::status; let _ =
        T::<rumormill::proto::peer::PeerMachine>::leave; let _ =
        T::<rumormill::proto::peer::PeerMachine>::status; let _ =
        T::<rumormill::proto::seed::SeedMachine>::records; let _ =
        T::<rumormill::proto::seed::SeedMachine>::member; let _ =
        T::<rumormill::proto::seed::SeedMachine>::topology; let _ =
        T::<rumormill::proto::seed::SeedMachine>::stop; }
    { use rumormill::node::Stopped as _T; }
    { use rumormill::node::Port as T; let _ = T::with_log; let _ = T::with_sink; let _ =
        T::with_security; let _ = T::shared; }
    { use rumormill::node::MemberEvents as T; let _ = T::next; }
    { use rumormill::node::Messages as T; let _ = T::next; let _ = T::next_many; }
    { use rumormill::node::Peer as _T; }
    { use rumormill::node::PeerHandle as _T; }
    { use rumormill::node::PeerStatus as T; let _ = |x: &T| { let _ = &x.registered; let _ =
        &x.incarnation; let _ = &x.members; let _ = &x.neighbours; let _ = &x.messages; let _ =
        &x.counters; }; }
    { use rumormill::node::Publisher as T; }
    { use rumormill::node::Follower as T; let _ = T::<u8>::number; let _ = T::<u8>::next; }
    { use rumormill::node::Missed as T; let _ = |x: &T| match x { T::Nothing{..} | T::Some{..} |
        T::Unknown{..} => () }; }
    { use rumormill::node::News as T; let _ = |x: &T<u8>| { let _ = &x.missed; let _ = &x.items; };
        }
    { use rumormill::node::Seed as _T; }
    { use rumormill::node::SeedHandle as _T; }
    { use rumormill::node::SeedStatus as T; let _ = |x: &T| { let _ = &x.has_quorum; let _ =
        &x.standing; let _ = &x.voting; let _ = &x.members; let _ = &x.records; }; }
    { use rumormill::node::Found as T; let _ = |x: &T| { let _ = &x.versions; let _ = &x.seen; }; }
    { use rumormill::node::Store as T; let _ = T::edit_all; let _ = T::list; let _ = T::changes; }
    { use rumormill::node::Written as T; let _ = |x: &T| { let _ = &x.created; let _ = &x.tag; let _
        = &x.seen; }; }
    let _ = rumormill::node::bind;
}

#[test]
#[rustfmt::skip] // a list, as short as it can be
fn proto() {
    { use rumormill::proto::address::Incarnation as _T; }
    { use rumormill::proto::address::Addr as T; let _ = T::join; let _ = T::named; let _ =
        T::listed; let _ = T::name; let _ = T::is_of_name; let _ = T::is_for_peers; let _ =
        T::socket; let _ = T::ip; let _ = T::port; }
    { use rumormill::proto::address::BadAddr as _T; }
    { use rumormill::proto::change::Standing as T; let _ = |x: &T| match x { T::Fresh{..} |
        T::Founding{..} | T::Voting{..} => () }; let _ = T::words; }
    { use rumormill::proto::change::Fingerprint as _T; }
    { use rumormill::proto::change::Decision as T; let _ = |x: &T| { let _ = &x.change; let _ =
        &x.proposer; let _ = &x.decided; let _ = &x.votes; let _ = &x.committed; }; }
    { use rumormill::proto::change::CastVote as T; let _ = |x: &T| { let _ = &x.seed; let _ =
        &x.accept; let _ = &x.reason; }; }
    { use rumormill::proto::change::LinkReport as T; let _ = |x: &T| { let _ = &x.peer; let _ =
        &x.incarnation; let _ = &x.number; let _ = &x.neighbours; }; }
    { use rumormill::proto::change::ChangeKind as T; let _ = |x: &T| match x { T::Join{..} |
        T::Leave{..} | T::Dead{..} => () }; let _ = T::words; let _ = T::to; let _ = T::status; }
    { use rumormill::proto::change::Change as T; let _ = |x: &T| { let _ = &x.kind; let _ = &x.peer;
        let _ = &x.incarnation; let _ = &x.at; let _ = &x.reporters; let _ = &x.identity; }; let _ =
        T::is_move; }
    { use rumormill::proto::clocks::Clocks as T; let _ = T::worst; }
    let _ = rumormill::proto::config::DEFAULT_NETWORK;
    { use rumormill::proto::config::Network as T; let _ = |x: &T| { let _ = &x.name; }; let _ =
        T::with_identity; let _ = T::meet; let _ = T::identity; let _ = T::has_seeds; let _ =
        T::seeds; let _ = T::quorum; let _ = T::digest; let _ = T::list; let _ = T::list_of; let _ =
        T::is_assumed; let _ = T::told_number; let _ = T::has_had; let _ = T::lists_after; let _ =
        T::is_continued_by; let _ = T::follow; let _ = T::proven; let _ = T::hello; let _ =
        T::objection; }
    { use rumormill::proto::config::Overlay as T; let _ = |x: &T| matches!(x, T::ScaleFree{..} |
        T::Hub{..} | T::Full{..}); }
    { use rumormill::proto::config::Membership as T; let _ = |x: &T| matches!(x, T::Voted{..} |
        T::Fixed{..} | T::Open{..}); }
    let _ = rumormill::proto::config::MAX_WAIT;
    let _ = rumormill::proto::config::MAX_SEEDS;
    { use rumormill::proto::config::InvalidConfig as T; let _ = |x: &T| matches!(x, T::Address{..} |
        T::Name{..} | T::NotASeed{..} | T::IsSeed{..} | T::NoSeeds{..} | T::SeedsUnasked{..} |
        T::TooManySeeds{..} | T::Duration{..} | T::Ping{..} | T::Links{..} | T::Zero{..} |
        T::Key{..} | T::Exponent{..}); }
    let _ = rumormill::proto::config::MAX_MEMBERS;
    let _ = rumormill::proto::config::MAX_MEMBERS_PER_SOURCE;
    { use rumormill::proto::config::SeedConfig as T; let _ = |x: &T| { let _ = &x.me; let _ =
        &x.network; let _ = &x.written; let _ = &x.forces_new_network; let _ = &x.probe_timeout; let
        _ = &x.suspect_timeout; let _ = &x.max_members; let _ = &x.max_members_per_source; }; let _
        = T::new; let _ = T::check; }
    { use rumormill::proto::config::DetectionConfig as T; let _ = |x: &T| { let _ =
        &x.probe_timeout; let _ = &x.ping_interval; let _ = &x.suspect_timeout; }; }
    { use rumormill::proto::config::BroadcastConfig as T; let _ = |x: &T| { let _ =
        &x.gossip_interval; let _ = &x.gossip_count; let _ = &x.gather; let _ = &x.signed; }; }
    { use rumormill::proto::config::SyncConfig as T; let _ = |x: &T| { let _ = &x.sync_interval; let
        _ = &x.fanout; }; }
    { use rumormill::proto::config::TopologyConfig as T; let _ = |x: &T| { let _ = &x.overlay; let _
        = &x.links; let _ = &x.max_links; let _ = &x.exponent; }; }
    { use rumormill::proto::config::StoreConfig as T; let _ = |x: &T| { let _ = &x.replicates; let _
        = &x.causal_wait; let _ = &x.seal_from; let _ = &x.max_bytes; let _ = &x.max_key; }; }
    { use rumormill::proto::config::PeerConfig as T; let _ = |x: &T| { let _ = &x.me; let _ =
        &x.network; let _ = &x.membership; let _ = &x.detection; let _ = &x.broadcast; let _ =
        &x.sync; let _ = &x.topology; let _ = &x.store; }; let _ = T::new; let _ = T::probe_timeout;
        let _ = T::ping_interval; let _ = T::suspect_timeout; let _ = T::gossip_interval; let _ =
        T::gossip_count; let _ = T::gather; let _ = T::signed; let _ = T::sync_interval; let _ =
        T::fanout; let _ = T::overlay; let _ = T::links; let _ = T::max_links; let _ = T::exponent;
        let _ = T::replicates; let _ = T::causal_wait; let _ = T::seal_from; let _ = T::max_key; let
        _ = T::max_store_bytes; let _ = T::membership; let _ = T::check; }
    { use rumormill::proto::event::Severity as T; let _ = |x: &T| match x { T::Error{..} |
        T::Warn{..} | T::Info{..} | T::Debug{..} => () }; }
    { use rumormill::proto::event::Event as T; let _ = |x: &T| match x { T::SeedListening{..} |
        T::PeerListening{..} | T::RegistrationProposed{..} | T::Vote{..} |
        T::RegistrationCommitted{..} | T::RegistrationRejected{..} | T::DeadNodeProposed{..} |
        T::DeadNodeCommitted{..} | T::DeadNodeRejected{..} | T::LeaveCommitted{..} |
        T::LeaveRejected{..} | T::PeerList{..} | T::Registered{..} | T::PeerListReceived{..} |
        T::NeighbourUp{..} | T::NeighbourDown{..} | T::GossipSent{..} | T::GossipReceived{..} |
        T::Suspected{..} | T::SuspectNotice{..} | T::SuspicionRefuted{..} |
        T::PeerLevelConsensus{..} | T::DeadNodeMessage{..} | T::DeadNodeConfirmed{..} |
        T::ClockSkew{..} | T::OverLimit{..} | T::Aside{..} | T::Note{..} => () }; let _ = T::told_if; let _
        = T::counted; let _ = T::to_keep; let _ = T::severity; let _ = T::words; let _ = T::fields;
        }
    { use rumormill::proto::event::Field as T; let _ = |x: &T<'_>| matches!(x, T::Plain{..} |
        T::Number{..} | T::Votes{..} | T::Text{..} | T::Addrs{..} | T::Payload{..}); let _ =
        T::text; }
    { use rumormill::proto::event::Named as _T; }
    { use rumormill::proto::gossip::index::Key as _T; }
    { use rumormill::proto::gossip::index::IdIndex as T; let _ = T::insert; let _ = T::remove; let _
        = T::len; let _ = T::is_empty; let _ = T::digest; let _ = T::count; let _ = T::prints; }
    let _ = rumormill::proto::gossip::index::print;
    { use rumormill::proto::gossip::list::Origin as T; let _ = |x: &T| { let _ = &x.addr; let _ =
        &x.life; let _ = &x.tag; let _ = &x.seen; }; let _ = T::ahead; }
    let _ = rumormill::proto::gossip::list::MAX_MESSAGES;
    { use rumormill::proto::gossip::list::Entry as T; let _ = |x: &T<'_>| { let _ = &x.id; let _ =
        &x.origin; }; let _ = T::payload; let _ = T::bytes; let _ = T::received; let _ =
        T::published_here; let _ = T::outgoing; }
    { use rumormill::proto::gossip::list::Refusal as T; let _ = |x: &T| match x { T::Old{..} |
        T::Long{..} | T::Nonsense{..} | T::Dropped{..} | T::Crowded{..} | T::Unknown{..} |
        T::Forged{..} | T::Former{..} | T::Flood{..} => () }; }
    { use rumormill::proto::gossip::list::Offer as T; let _ = |x: &T| match x { T::New{..} |
        T::Known{..} | T::Refused{..} => () }; }
    { use rumormill::proto::gossip::list::MessageList as T; let _ = T::expire; let _ = T::entry; let
        _ = T::find; let _ = T::iter; let _ = T::places_in; let _ = T::first_place; let _ =
        T::next_place; let _ = T::origin; let _ = T::ahead; let _ = T::by_tag; let _ = T::len; let _
        = T::is_empty; let _ = T::settle; let _ = T::settled_before; let _ = T::has_said_enough; let
        _ = T::take_dropped; let _ = T::index; let _ = T::floor; }
    { use rumormill::proto::gossip::message::Gossip as T; let _ = |x: &T| { let _ = &x.origin; let _
        = &x.life; let _ = &x.number; let _ = &x.offset; let _ = &x.age; let _ = &x.payload; let _ =
        &x.signature; }; }
    { use rumormill::proto::gossip::message::Tag as _T; }
    { use rumormill::proto::gossip::message::Runs as _T; }
    let _ = rumormill::proto::gossip::message::FANOUT;
    { use rumormill::proto::gossip::message::Print as _T; }
    { use rumormill::proto::gossip::message::Salt as _T; }
    { use rumormill::proto::gossip::message::Prefix as T; let _ = T::ALL; let _ = T::DEEPEST; let _
        = T::new; let _ = T::depth; let _ = T::nibbles; let _ = T::nibble; let _ = T::below; let _ =
        T::range; }
    { use rumormill::proto::gossip::message::Parts as T; let _ = |x: &T| { let _ = &x.splits; let _
        = &x.lists; let _ = &x.wants; }; let _ = T::is_empty; let _ = T::is_question; }
    { use rumormill::proto::gossip::message::Ranges as T; let _ = |x: &T| { let _ = &x.to; let _ =
        &x.round; let _ = &x.salt; let _ = &x.floor; let _ = &x.parts; }; }
    { use rumormill::proto::gossip::message::Broadcast as T; let _ = |x: &T| match x {
        T::Gossip{..} | T::Have{..} | T::Prune{..} | T::Graft{..} | T::Want{..} | T::Distance{..} => () };
        }
    { use rumormill::proto::gossip::message::AntiEntropy as T; let _ = |x: &T| match x {
        T::Digest{..} | T::Ranges{..} | T::Matched{..} => () }; }
    { use rumormill::proto::gossip::reconcile::Findings as T; let _ = |x: &T| { let _ = &x.lacking;
        let _ = &x.common; let _ = &x.compared; let _ = &x.reply; let _ = &x.cut; }; }
    let _ = rumormill::proto::gossip::reconcile::open;
    let _ = rumormill::proto::gossip::reconcile::answer;
    let _ = rumormill::proto::gossip::reconcile::is_sane;
    { use rumormill::proto::gossip::rumors::Flow as T; let _ = |x: &T| { let _ = &x.since; let _ =
        &x.pushes; let _ = &x.parent; let _ = &x.congested; let _ = &x.round_trip; }; }
    { use rumormill::proto::gossip::rumors::Rumors as T; let _ = T::new; let _ = T::start; let _ =
        T::counters; let _ = T::list; let _ = T::flow; let _ = T::wake_at; let _ = T::is_gathering;
        }
    { use rumormill::proto::gossip::runs::RunSet as T; let _ = T::contains; let _ = T::has_room_for;
        let _ = T::gaps; let _ = T::insert; let _ = T::to_wire; }
    let _ = rumormill::proto::gossip::runs::is_sane;
    let _ = rumormill::proto::gossip::MAX_PAYLOAD;
    let _ = rumormill::proto::gossip::MAX_AGE;
    let _ = rumormill::proto::gossip::AGE_ERROR;
    { use rumormill::proto::gossip::MessageId as _T; }
    let _ = rumormill::proto::gossip::message_id;
    let _ = rumormill::proto::gossip::statement;
    let _ = rumormill::proto::gossip::tag;
    let _ = rumormill::proto::gossip::published;
    { use rumormill::proto::gossip::Counters as T; let _ = |x: &T| { let _ = &x.received; let _ =
        &x.duplicates; let _ = &x.payloads_sent; let _ = &x.prunes; let _ = &x.grafts; let _ =
        &x.wants; let _ = &x.announced; let _ = &x.forged; let _ = &x.refused; let _ = &x.resent;
        let _ = &x.sync; }; let _ = T::anti_entropy; }
    { use rumormill::proto::gossip::SyncCounters as T; let _ = |x: &T| { let _ = &x.rounds; let _ =
        &x.matched; let _ = &x.compared; let _ = &x.sent; let _ = &x.bytes; let _ = &x.saved; }; }
    { use rumormill::proto::hex::Hex as _T; }
    let _ = rumormill::proto::hex::parse;
    let _ = rumormill::proto::identity::IDENTITY;
    { use rumormill::proto::identity::Identity as _T; }
    { use rumormill::proto::identity::NoIdentity as _T; }
    { use rumormill::proto::kv::clock::Replica as _T; }
    { use rumormill::proto::kv::clock::Dot as T; let _ = |x: &T| { let _ = &x.replica; let _ =
        &x.count; }; let _ = T::is_sane; }
    { use rumormill::proto::kv::clock::Clock as T; let _ = T::new; let _ = T::get; let _ =
        T::contains; let _ = T::raise; let _ = T::without; let _ = T::add; let _ = T::merge; let _ =
        T::covers; let _ = T::iter; let _ = T::total; let _ = T::len; let _ = T::is_empty; let _ =
        T::is_sane; let _ = T::size; let _ = T::has_room_for; }
    { use rumormill::proto::kv::clock::Seen as T; let _ = |x: &T| { let _ = &x.clock; let _ =
        &x.extra; let _ = &x.floor; }; let _ = T::of; let _ = T::contains; let _ = T::is_sane; let _
        = T::is_within; let _ = T::bound; let _ = T::to_json; }
    let _ = rumormill::proto::kv::clock::MAX_EXTRA;
    let _ = rumormill::proto::kv::clock::MAX_SHOWN;
    let _ = rumormill::proto::kv::clock::MAX_CLOCK;
    { use rumormill::proto::kv::clock::MetadataError as T; let _ = |x: &T| match x {
        T::NoObject{..} | T::NoCount{..} | T::TooMany{..} | T::UnknownReplica{..} => () }; }
    let _ = rumormill::proto::kv::clock::is_name;
    { use rumormill::proto::kv::list::Listing as T; let _ = |x: &T| { let _ = &x.prefix; let _ =
        &x.after; let _ = &x.limit; let _ = &x.values; }; }
    { use rumormill::proto::kv::list::Entry as _T; }
    { use rumormill::proto::kv::message::StoreSync as T; let _ = |x: &T| match x { T::Write{..} |
        T::Context{..} | T::Writes{..} | T::SnapshotOffer{..} | T::SnapshotAsk{..} |
        T::SnapshotPart{..} => () }; }
    { use rumormill::proto::kv::message::Inspection as T; let _ = |x: &T| match x { T::Ask{..} |
        T::Versions{..} | T::Keys{..} | T::AskWrites{..} | T::Writes{..} | T::AskArrival{..} |
        T::Arrival{..} => () }; }
    { use rumormill::proto::kv::replica::Paths as T; let _ = |x: &T| { let _ = &x.eager; let _ =
        &x.all; }; }
    { use rumormill::proto::kv::replica::Done as T; let _ = |x: &T| { let _ = &x.edited; let _ =
        &x.versions; let _ = &x.entries; let _ = &x.seen; }; }
    { use rumormill::proto::kv::replica::Edit as T; let _ = |x: &T| { let _ = &x.key; let _ =
        &x.value; }; }
    { use rumormill::proto::kv::replica::Edited as T; let _ = |x: &T| match x { T::Created{..} |
        T::Replaced{..} | T::Deleted{..} | T::Absent{..} => () }; let _ = T::dot; }
    { use rumormill::proto::kv::replica::KeyChange as T; let _ = |x: &T| { let _ = &x.key; let _ =
        &x.versions; let _ = &x.seen; }; let _ = T::size; }
    { use rumormill::proto::kv::replica::KeyError as T; let _ = |x: &T| match x { T::TooLong{..} |
        T::Reserved{..} => () }; }
    let _ = rumormill::proto::kv::replica::MAX_EDITS;
    { use rumormill::proto::kv::replica::Reply as _T; }
    { use rumormill::proto::kv::replica::Request as T; let _ = |x: &T| matches!(x, T::Get{..} |
        T::Edit{..} | T::All{..} | T::List{..} | T::Relayed{..}); let _ = T::writes; let _ =
        T::check; }
    { use rumormill::proto::kv::replica::StoreChange as T; let _ = |x: &T| match x { T::Named{..}
        | T::Write{..} | T::Versions{..} | T::Seen{..} => () }; }
    { use rumormill::proto::kv::replica::StoreCounters as T; let _ = |x: &T| { let _ = &x.written;
        let _ = &x.received; let _ = &x.duplicates; let _ = &x.repaired; let _ = &x.seals; let _ =
        &x.snapshots; let _ = &x.behind; let _ = &x.refused; }; }
    { use rumormill::proto::kv::replica::StoreError as T; let _ = |x: &T| matches!(x,
        T::NotFound{..} | T::Unseen{..} | T::Changed{..} | T::OneOf{..} | T::TooManyEdits{..} |
        T::SameKey{..} | T::TooManySiblings{..} | T::TooManyReplicas{..} | T::Full{..} |
        T::Behind{..} | T::Key{..} | T::Stopped{..}); let _ = T::seen; }
    let _ = rumormill::proto::kv::replica::check_key;
    let _ = rumormill::proto::kv::replica::seen_of;
    { use rumormill::proto::kv::replica::Replication as T; let _ = T::new; let _ = T::store; let _ =
        T::counters; let _ = T::wake_at; }
    let _ = rumormill::proto::kv::request::MAX_EDITS;
    { use rumormill::proto::kv::request::Edit as _T; }
    { use rumormill::proto::kv::request::Edited as _T; }
    { use rumormill::proto::kv::request::Request as _T; }
    { use rumormill::proto::kv::request::Reply as _T; }
    { use rumormill::proto::kv::request::Done as _T; }
    { use rumormill::proto::kv::request::StoreError as _T; }
    { use rumormill::proto::kv::request::KeyError as _T; }
    let _ = rumormill::proto::kv::request::check_key;
    let _ = rumormill::proto::kv::request::seen_of;
    { use rumormill::proto::kv::request::KeyChange as _T; }
    { use rumormill::proto::kv::request::StoreChange as _T; }
    { use rumormill::proto::kv::request::StoreCounters as _T; }
    { use rumormill::proto::kv::seal::Seals as T; let _ = T::len; let _ = T::is_empty; let _ =
        T::lives; }
    { use rumormill::proto::kv::snapshot::Snapshot as T; let _ = |x: &T| { let _ = &x.context; let _
        = &x.lamport; let _ = &x.seals; let _ = &x.standing; let _ = &x.versions; }; let _ =
        T::is_sane; }
    { use rumormill::proto::kv::snapshot::Merged as T; let _ = |x: &T| { let _ = &x.changed; let _ =
        &x.seals; }; }
    { use rumormill::proto::kv::store::Version as T; let _ = |x: &T| { let _ = &x.dot; let _ =
        &x.past; let _ = &x.own; let _ = &x.lamport; let _ = &x.at; let _ = &x.value; }; let _ =
        T::clock; }
    { use rumormill::proto::kv::store::Write as T; let _ = |x: &T| { let _ = &x.dot; let _ =
        &x.past; let _ = &x.own; let _ = &x.lamport; let _ = &x.at; let _ = &x.key; let _ =
        &x.replaces; let _ = &x.value; }; let _ = T::version; let _ = T::is_seal; }
    let _ = rumormill::proto::kv::store::MAX_KEY;
    let _ = rumormill::proto::kv::store::RESERVED_KEY;
    { use rumormill::proto::kv::store::Receipt as T; let _ = |x: &T| match x { T::Applied{..} |
        T::Held{..} | T::Known{..} | T::Dropped{..} => () }; }
    { use rumormill::proto::kv::store::WriteError as T; let _ = |x: &T| match x { T::Value{..} |
        T::Key{..} | T::Metadata{..} | T::Replica{..} => () }; }
    { use rumormill::proto::kv::store::Store as T; let _ = T::edit_within; let _ = T::seal; let _ =
        T::list; let _ = T::seen_with_list; let _ = T::bytes; let _ = T::snapshot; let _ =
        T::snapshot_without_seals; let _ = T::merge; let _ = T::new; let _ = T::name; let _ =
        T::rename; let _ = T::context; let _ = T::seals; let _ = T::count; let _ = T::has; let _ =
        T::covers; let _ = T::is_as_far_as; let _ = T::is_covered_by; let _ = T::is_as_far; let _ =
        T::is_known_with; let _ = T::context_for; let _ = T::lamport; let _ = T::keys; let _ =
        T::iter; let _ = T::get; let _ = T::seen_with; let _ = T::put; let _ = T::has_room_to_write;
        let _ = T::has_room_for_sibling; let _ = T::delete; let _ = T::receive; let _ = T::since;
        let _ = T::is_waiting; }
    { use rumormill::proto::kv::tag::Tag as T; let _ = T::of; }
    { use rumormill::proto::kv::tag::NoTag as _T; }
    { use rumormill::proto::kv::tag::Tags as T; let _ = |x: &T| match x { T::Any{..} | T::Of{..} => () };
        let _ = T::name; }
    { use rumormill::proto::kv::tag::Condition as T; let _ = |x: &T| { let _ = &x.is; let _ =
        &x.is_not; }; let _ = T::holds; }
    let _ = rumormill::proto::kv::value::MAX_DEPTH;
    let _ = rumormill::proto::kv::value::MAX_VALUE;
    { use rumormill::proto::kv::value::Cid as _T; }
    { use rumormill::proto::kv::value::Value as T; let _ = T::new; let _ = T::check; let _ =
        T::json; let _ = T::text; let _ = T::cid; let _ = T::from_parts; }
    { use rumormill::proto::kv::value::ValueError as T; let _ = |x: &T| match x { T::NotJson{..} |
        T::TooDeep{..} | T::TooLong{..} | T::WrongCid{..} => () }; }
    { use rumormill::proto::kv::write::Version as _T; }
    { use rumormill::proto::kv::write::Write as _T; }
    { use rumormill::proto::limits::Limit as T; let _ = |x: &T| matches!(x, T::HalfOpen{..} |
        T::OfAddress{..} | T::OfIdentity{..} | T::Connections{..} | T::Unserved{..} | T::Queue{..} |
        T::Forwarded{..} | T::Own{..} | T::Guests{..} | T::Inquirers{..} | T::Brief{..} |
        T::Origins{..} | T::Flood{..} | T::Early{..} | T::Announced{..} | T::Messages{..} |
        T::Unfetched{..} | T::Gone{..} | T::Held{..} | T::Unwritten{..} | T::Seals{..} |
        T::Replicas{..} | T::Waiting{..} | T::StoreBytes{..} | T::Suspicions{..} | T::Notices{..} |
        T::Doubts{..} | T::Records{..} | T::Members{..} | T::MembersOfSource{..} | T::Ballots{..} |
        T::Requests{..} | T::Judgements{..} | T::Cases{..} | T::Reports{..} | T::Neighbours{..} |
        T::HttpConnections{..} | T::Body{..} | T::Followers{..} | T::SlowFollower{..}); let _ =
        T::ALL; let _ = T::label; let _ = T::words; }
    { use rumormill::proto::limits::Drops as T; let _ = T::count; let _ = T::all; }
    { use rumormill::proto::machine::Conn as _T; }
    { use rumormill::proto::machine::Input as T; let _ = |x: &T<u8>| matches!(x, T::Start{..} |
        T::Incoming{..} | T::Opened{..} | T::OpenFailed{..} | T::Received{..} | T::Closed{..} |
        T::Congested{..} | T::Relieved{..} | T::Tick{..} | T::Persisted{..} | T::Command{..}); }
    { use rumormill::proto::machine::Batch as _T; }
    { use rumormill::proto::machine::OpenError as T; let _ = |x: &T| match x { T::Unreachable{..}
        | T::TimedOut{..} | T::Refused{..} | T::Garbage{..} | T::Local{..} | T::Unresolved{..} => () }; let
        _ = T::proves_nothing; }
    { use rumormill::proto::machine::Effect as T; let _ = |x: &T<u8, u8>| matches!(x, T::Open{..} |
        T::Answer{..} | T::Send{..} | T::SendMany{..} | T::Close{..} | T::Persist{..} | T::Reply{..}
        | T::Log{..} | T::Stopped{..}); }
    { use rumormill::proto::machine::EffectOf as _T; }
    { use rumormill::proto::machine::Machine as _T; }
    { use rumormill::proto::message::Addr as _T; }
    { use rumormill::proto::message::BadAddr as _T; }
    { use rumormill::proto::message::Incarnation as _T; }
    { use rumormill::proto::message::CastVote as _T; }
    { use rumormill::proto::message::Change as _T; }
    { use rumormill::proto::message::ChangeKind as _T; }
    { use rumormill::proto::message::Decision as _T; }
    { use rumormill::proto::message::Fingerprint as _T; }
    { use rumormill::proto::message::LinkReport as _T; }
    { use rumormill::proto::message::Standing as _T; }
    { use rumormill::proto::message::AntiEntropy as _T; }
    { use rumormill::proto::message::Broadcast as _T; }
    let _ = rumormill::proto::message::FANOUT;
    { use rumormill::proto::message::Gossip as _T; }
    { use rumormill::proto::message::Parts as _T; }
    { use rumormill::proto::message::Prefix as _T; }
    { use rumormill::proto::message::Print as _T; }
    { use rumormill::proto::message::Ranges as _T; }
    { use rumormill::proto::message::Runs as _T; }
    { use rumormill::proto::message::Salt as _T; }
    { use rumormill::proto::message::Tag as _T; }
    { use rumormill::proto::message::Identity as _T; }
    { use rumormill::proto::message::Inspection as _T; }
    { use rumormill::proto::message::StoreSync as _T; }
    { use rumormill::proto::message::Detection as T; let _ = |x: &T| match x {
        T::SuspectNotice{..} | T::Witness{..} | T::Refute{..} => () }; }
    { use rumormill::proto::message::Members as T; let _ = |x: &T| match x { T::Handshake{..} |
        T::Peers{..} | T::Changed{..} | T::Digest{..} => () }; }
    { use rumormill::proto::message::Parting as T; let _ = |x: &T| match x { T::Leaving{..} |
        T::Unlink{..} => () }; }
    { use rumormill::proto::message::Council as T; let _ = |x: &T| match x { T::Propose{..} |
        T::Vote{..} | T::Commit{..} | T::Committed{..} | T::Compare{..} | T::Branches{..} |
        T::Leaves{..} | T::Holdings{..} | T::Records{..} | T::Expire{..} | T::Expired{..} |
        T::Forget{..} | T::LinkReports{..} => () }; }
    { use rumormill::proto::message::Reconfiguration as T; let _ = |x: &T| match x {
        T::InForce{..} | T::Prepare{..} | T::Promise{..} | T::Accept{..} | T::Accepted{..} |
        T::Declined{..} => () }; }
    { use rumormill::proto::message::Records as _T; }
    { use rumormill::proto::message::Round as T; let _ = |x: &T| { let _ = &x.number; let _ = &x.by;
        }; }
    { use rumormill::proto::message::ToPeer as T; let _ = |x: &T| match x { T::Granted{..} |
        T::Denied{..} | T::List{..} | T::Unchanged{..} | T::Update{..} | T::NoMember{..} |
        T::SeedLists{..} | T::News{..} | T::Told{..} => () }; }
    { use rumormill::proto::message::ToSeed as T; let _ = |x: &T| match x { T::Register{..} |
        T::Leave{..} | T::Refresh{..} | T::DeadNode{..} | T::Links{..} | T::Since{..} => () }; }
    { use rumormill::proto::message::Role as T; let _ = |x: &T| match x { T::Seed{..} |
        T::Peer{..} => () }; }
    { use rumormill::proto::message::Purpose as T; let _ = |x: &T| match x { T::Probe{..} |
        T::Link{..} | T::Membership{..} | T::Council{..} | T::Errand{..} | T::Sync{..} |
        T::Ask{..} => () }; }
    { use rumormill::proto::message::Hello as T; let _ = |x: &T| { let _ = &x.network; let _ =
        &x.list; let _ = &x.seeds; let _ = &x.config; let _ = &x.role; let _ = &x.from; let _ =
        &x.incarnation; let _ = &x.purpose; let _ = &x.clock; let _ = &x.identity; }; }
    { use rumormill::proto::message::Answer as T; let _ = |x: &T| match x { T::Welcome{..} |
        T::Refused{..} => () }; }
    { use rumormill::proto::message::Welcome as T; let _ = |x: &T| { let _ = &x.role; let _ =
        &x.from; let _ = &x.incarnation; let _ = &x.leaving; let _ = &x.clock; let _ = &x.identity;
        }; let _ = T::is_of; }
    { use rumormill::proto::message::Refusal as T; let _ = |x: &T| { let _ = &x.reason; let _ =
        &x.others; }; }
    { use rumormill::proto::message::Refused as T; let _ = |x: &T| match x { T::Version{..} |
        T::Network{..} | T::SeedList{..} | T::Full{..} | T::AlreadyLinked{..} | T::Leaving{..} |
        T::WrongRole{..} | T::Myself{..} | T::NotMember{..} | T::Plain{..} | T::Encrypted{..} |
        T::WrongKey{..} | T::WrongIdentity{..} | T::UnknownIdentity{..} => () }; let _ =
        T::is_of_a_stranger; let _ = T::words; }
    { use rumormill::proto::message::Message as T; let _ = |x: &T| matches!(x, T::Ping{..} |
        T::Pong{..} | T::Parting{..} | T::Broadcast{..} | T::AntiEntropy{..} | T::Detection{..} |
        T::ToSeed{..} | T::ToPeer{..} | T::Council{..} | T::StoreSync{..} | T::Members{..} |
        T::Inspection{..} | T::Reconfiguration{..}); let _ = T::goes_ahead; }
    { use rumormill::proto::message::Breach as _T; }
    let _ = rumormill::proto::network::MAX_LISTS;
    let _ = rumormill::proto::network::MAX_NAMED;
    { use rumormill::proto::network::Network as _T; }
    let _ = rumormill::proto::network::DEFAULT_NETWORK;
    { use rumormill::proto::order::Order as T; let _ = |x: &T| match x { T::Ask{..} | T::Sync{..}
        | T::Admit{..} | T::Remove{..} => () }; }
    { use rumormill::proto::order::Topic as T; let _ = |x: &T| matches!(x, T::Keys{..} | T::Key{..}
        | T::Writes{..} | T::Message{..}); }
    { use rumormill::proto::order::Outcome as T; let _ = |x: &T| match x { T::Asked{..} |
        T::Synced{..} | T::Admitted{..} | T::AlreadyMember{..} | T::Removed{..} | T::NoMember{..} |
        T::NotOurs{..} => () }; }
    { use rumormill::proto::order::Holding as T; let _ = |x: &T| matches!(x, T::Versions{..} |
        T::Keys{..} | T::Writes{..} | T::Arrival{..}); }
    { use rumormill::proto::order::Arrival as T; let _ = |x: &T| { let _ = &x.received; let _ =
        &x.now; }; }
    { use rumormill::proto::peer::message::Parting as _T; }
    { use rumormill::proto::peer::message::Detection as _T; }
    { use rumormill::proto::peer::message::Members as _T; }
    { use rumormill::proto::peer::SharedMembers as _T; }
    { use rumormill::proto::peer::Readiness as T; let _ = |x: &T| { let _ = &x.ready; let _ =
        &x.reason; let _ = &x.seeds_reachable; let _ = &x.of; }; }
    { use rumormill::proto::peer::PeerMachine as T; let _ = T::neighbours; let _ = T::links; let _ =
        T::is_removed; let _ = T::seeds_reachable; let _ = T::new; let _ = T::signing; let _ =
        T::sharing; let _ = T::incarnation; let _ = T::is_registered; let _ = T::is_ready; let _ =
        T::readiness; let _ = T::causal_wait; let _ = T::network; let _ = T::list_at; let _ =
        T::has_seeds; let _ = T::recovered; let _ = T::replica; let _ = T::suspects; let _ =
        T::members; let _ = T::counters; let _ = T::clocks; let _ = T::rumors; }
    let _ = rumormill::proto::registry::MAX_RISE_MILLIS;
    let _ = rumormill::proto::registry::MAX_AHEAD_MILLIS;
    let _ = rumormill::proto::registry::RETENTION;
    { use rumormill::proto::registry::Status as T; let _ = |x: &T| match x { T::Alive{..} |
        T::Left{..} | T::Dead{..} => () }; }
    { use rumormill::proto::registry::Record as T; let _ = T::unsigned; let _ = T::can_be; let _ =
        T::same_transition; }
    { use rumormill::proto::registry::Places as _T; }
    { use rumormill::proto::registry::Facts as T; let _ = |x: &T| { let _ = &x.incarnation; let _ =
        &x.status; let _ = &x.at; let _ = &x.list; let _ = &x.voters; let _ = &x.identity; let _ =
        &x.signatures; }; }
    { use rumormill::proto::registry::Registry as T; let _ = T::new; let _ = T::merge; let _ =
        T::get; let _ = T::alive; let _ = T::lives_of; let _ = T::moved_to; let _ = T::lives_on; let
        _ = T::iter; let _ = T::members; let _ = T::size; let _ = T::len; let _ = T::is_empty; let _
        = T::sum; let _ = T::status_digest; }
    { use rumormill::proto::registry::Merge as T; let _ = |x: &T| match x { T::Transition{..} |
        T::Detail{..} | T::Nothing{..} => () }; }
    { use rumormill::proto::roles::PeerCommand as T; let _ = |x: &T| matches!(x, T::Publish{..} |
        T::Store{..} | T::Follow{..} | T::Operate{..} | T::Leave{..} | T::Configure{..}); }
    { use rumormill::proto::roles::PeerReply as T; let _ = |x: &T| matches!(x, T::Published{..} |
        T::Stored{..} | T::Changed{..} | T::Operated{..} | T::Deliver{..} | T::Member{..} |
        T::Members{..}); }
    { use rumormill::proto::roles::SeedCommand as T; let _ = |x: &T| match x { T::Stop{..} |
        T::Configure{..} => () }; }
    { use rumormill::proto::roles::ConfiguredSeeds as T; let _ = |x: &T| { let _ = &x.seeds; let _ =
        &x.written; }; }
    { use rumormill::proto::roles::KeptLists as T; let _ = |x: &T| { let _ = &x.lists; let _ =
        &x.vow; let _ = &x.config; }; }
    { use rumormill::proto::roles::Keep as T; let _ = |x: &T| matches!(x, T::Record{..} |
        T::Forget{..} | T::Standing{..} | T::Founders{..} | T::SetAside{..} | T::Lists{..} |
        T::Vow{..} | T::Config{..} | T::Retire{..}); }
    { use rumormill::proto::roles::PublishError as T; let _ = |x: &T| match x { T::TooLong{..} |
        T::Leaving{..} | T::Busy{..} => () }; }
    { use rumormill::proto::roles::Delivery as T; let _ = |x: &T| { let _ = &x.id; let _ =
        &x.gossip; let _ = &x.from; }; }
    { use rumormill::proto::roles::MemberEvent as T; let _ = |x: &T| match x { T::Registered{..} |
        T::Joined{..} | T::Left{..} | T::Dead{..} | T::Forgotten{..} | T::Suspected{..} |
        T::Refuted{..} | T::NeighbourUp{..} | T::NeighbourDown{..} => () }; let _ = T::peer; }
    { use rumormill::proto::seed::message::Records as _T; }
    { use rumormill::proto::seed::message::ToSeed as _T; }
    { use rumormill::proto::seed::message::ToPeer as _T; }
    { use rumormill::proto::seed::message::Council as _T; }
    { use rumormill::proto::seed::message::Round as _T; }
    { use rumormill::proto::seed::message::Vow as T; let _ = |x: &T| { let _ = &x.list; let _ =
        &x.promised; let _ = &x.accepted; }; }
    { use rumormill::proto::seed::message::Reconfiguration as _T; }
    { use rumormill::proto::seed::Held as _T; }
    { use rumormill::proto::seed::SeedMachine as T; let _ = T::history; let _ = T::decisions; let _
        = T::proposals; let _ = T::remembers_since; let _ = T::held_by; let _ = T::seed_list; let _
        = T::is_list_assumed; let _ = T::list_at; let _ = T::identity_of; let _ = T::votes_for; let
        _ = T::clocks; let _ = T::topology; let _ = T::standing; let _ = T::is_voting; let _ =
        T::has_quorum; let _ = T::seeds_reachable; let _ = T::seeds_configured; let _ = T::new; let
        _ = T::with_lists; let _ = T::registry; }
    let _ = rumormill::proto::seed_list::FORCED_STEP;
    { use rumormill::proto::seed_list::SeedList as T; let _ = |x: &T| { let _ = &x.number; let _ =
        &x.since; let _ = &x.before; let _ = &x.seeds; let _ = &x.names; let _ = &x.identities; let
        _ = &x.accepts; }; let _ = T::quorum; let _ = T::contains; let _ = T::is_same; let _ =
        T::place; let _ = T::forced; let _ = T::difference; let _ = T::is_near; let _ = T::admits;
        let _ = T::follows; let _ = T::newly_named; let _ = T::digest; let _ = T::statement; }
    let _ = rumormill::proto::seed_list::names_of;
    { use rumormill::proto::seed_list::Difference as T; let _ = |x: &T| { let _ = &x.added; let _ =
        &x.removed; }; let _ = T::is_none; }
    let _ = rumormill::proto::signature::SIGNATURE;
    { use rumormill::proto::signature::Signature as T; let _ = T::from_bytes; let _ = T::to_bytes; }
    { use rumormill::proto::signature::Statement as _T; }
    { use rumormill::proto::signature::Signer as _T; }
    { use rumormill::proto::time::Time as T; let _ = T::from_micros; let _ = T::from_millis; let _ =
        T::micros; let _ = T::millis; let _ = T::since; }
    let _ = rumormill::proto::time::offset_words;
    { use rumormill::proto::timers::Timers as T; let _ = T::<u8>::set; let _ = T::<u8>::is_set; let
        _ = T::<u8>::set_if_unset; let _ = T::<u8>::set_earlier; let _ = T::<u8>::hurry; let _ =
        T::<u8>::cancel; let _ = T::<u8>::due; let _ = T::<u8>::next; }
    { use rumormill::proto::topology::Node as T; let _ = |x: &T| { let _ = &x.address; let _ =
        &x.degree; let _ = &x.status; }; }
    { use rumormill::proto::topology::Topology as T; let _ = |x: &T| { let _ = &x.nodes; let _ =
        &x.links; }; let _ = T::to_json; let _ = T::to_dot; }
}

#[test]
#[rustfmt::skip] // a list, as short as it can be
fn storage() {
    let _ = rumormill::storage::open_known_seeds;
    let _ = rumormill::storage::open_secret;
    { use rumormill::storage::OpenStore as T; let _ = T::open; let _ = T::standing; let _ =
        T::founders; let _ = T::lists; let _ = T::records; }
    { use rumormill::storage::RegistryStore as _T; }
    { use rumormill::storage::OpenReplica as T; let _ = T::open; let _ = T::store; let _ =
        T::take_store; }
    { use rumormill::storage::ReplicaStore as _T; }
    { use rumormill::storage::StorageError as T; let _ = |x: &T| match x { T::Directory{..} |
        T::InUse{..} | T::Damaged{..} | T::Exposed{..} | T::Version{..} | T::Disk{..} |
        T::Thread{..} => () }; }
    { use rumormill::storage::Writer as T; let _ = T::<u8>::submit; let _ =
        T::<u8>::submit_together; let _ = T::<u8>::finish; }
}

#[test]
#[rustfmt::skip] // a list, as short as it can be
fn views() {
    { use rumormill::views::MemberView as T; let _ = |x: &T| { let _ = &x.address; let _ =
        &x.record; let _ = &x.suspected; let _ = &x.neighbour; }; }
    { use rumormill::views::MessageView as T; let _ = |x: &T| { let _ = &x.id; let _ = &x.payload;
        let _ = &x.origin; let _ = &x.received; }; }
    let _ = rumormill::views::members;
    let _ = rumormill::views::messages;
    let _ = rumormill::views::message;
    { use rumormill::views::LinkView as T; let _ = |x: &T| { let _ = &x.address; let _ = &x.conn;
        let _ = &x.picked; let _ = &x.flow; }; }
    let _ = rumormill::views::links;
    let _ = rumormill::views::registry;
    { use rumormill::views::SeedView as T; let _ = |x: &T| { let _ = &x.address; let _ =
        &x.identity; let _ = &x.reachable; let _ = &x.number; }; }
    { use rumormill::views::SeedsView as T; let _ = |x: &T| { let _ = &x.number; let _ = &x.seeds;
        }; }
    let _ = rumormill::views::seeds_of_seed;
    let _ = rumormill::views::seeds_of_peer;
    { use rumormill::views::HistoryView as T; let _ = |x: &T| { let _ = &x.member; let _ =
        &x.identity; let _ = &x.votes; let _ = &x.history; let _ = &x.since; }; }
    let _ = rumormill::views::history;
    { use rumormill::views::VotesView as T; let _ = |x: &T| { let _ = &x.held; let _ = &x.open; let
        _ = &x.decisions; }; }
    let _ = rumormill::views::votes;
    let _ = rumormill::views::seed_readiness;
}

#[test]
#[rustfmt::skip] // a list, as short as it can be
fn root() {
    { use rumormill::StartError as _T; }
    { use rumormill::EventLog as _T; }
    { use rumormill::Found as _T; }
    { use rumormill::Logged as _T; }
    { use rumormill::MemberEvents as _T; }
    { use rumormill::Messages as _T; }
    { use rumormill::Peer as _T; }
    { use rumormill::PeerHandle as _T; }
    { use rumormill::PeerStatus as _T; }
    { use rumormill::Port as _T; }
    { use rumormill::Publisher as _T; }
    { use rumormill::Received as _T; }
    { use rumormill::Seed as _T; }
    { use rumormill::SeedHandle as _T; }
    { use rumormill::SeedStatus as _T; }
    { use rumormill::Stopped as _T; }
    { use rumormill::Store as _T; }
    { use rumormill::Written as _T; }
    let _ = rumormill::bind;
    { use rumormill::Addr as _T; }
    { use rumormill::InvalidConfig as _T; }
    { use rumormill::Membership as _T; }
    { use rumormill::Network as _T; }
    { use rumormill::Overlay as _T; }
    { use rumormill::PeerConfig as _T; }
    { use rumormill::SeedConfig as _T; }
    { use rumormill::Event as _T; }
    { use rumormill::Severity as _T; }
    { use rumormill::Seen as _T; }
    { use rumormill::StoreError as _T; }
    { use rumormill::Value as _T; }
    { use rumormill::Delivery as _T; }
    { use rumormill::MemberEvent as _T; }
    { use rumormill::PublishError as _T; }
}

/// A value of any type, for calls that are compiled but never made.
fn any<T>() -> T {
    unreachable!("the calls of this file are not made")
}

/// Functions with generic arguments can only be named in a call.
#[test]
fn functions_with_generic_arguments() {
    use rumormill::proto::{self, gossip, kv};
    type Args = Vec<std::ffi::OsString>;
    let _ = || rumormill::cli::seed_main_from(any::<Args>());
    let _ = || rumormill::cli::peer_main_from(any::<Args>());
    let _ = || rumormill::config::PeerArgs::parse_maelstrom(any::<Args>());
    let _ = || rumormill::console::Failure::mistake("");

    let _ = || rumormill::client::Client::new(any::<Vec<String>>());
    let _ = async |client: &mut rumormill::client::Client| {
        drop(client.put("", "").await);
        drop(client.put_if("", "", any()).await);
        drop(client.write_all(any::<Vec<(String, Option<serde_json::Value>)>>()).await);
    };

    let _ = |node: &rumormill::node::SeedHandle| rumormill::http::over_limits_of(node);
    let _ = || rumormill::http::Origins::new(any::<Vec<rumormill::http::Origin>>());
    let _ = || rumormill::http::serve(any(), any(), any(), any(), async {});
    let _ = |keep: fn(_, &_) -> _| {
        rumormill::net::secure::KnownSeeds::new(any::<Vec<(rumormill::Addr, _)>>(), keep)
    };

    let _ = async |peer: &rumormill::PeerHandle| peer.look(|_| ()).await;
    let _ = || rumormill::Peer::start(any::<rumormill::Port>(), any());
    let _ = || rumormill::Peer::start_durable(any::<rumormill::Port>(), any(), any());
    let _ = || rumormill::Seed::start(any::<rumormill::Port>(), any());
    let _ = || rumormill::Seed::start_durable(any::<rumormill::Port>(), any(), any());
    let _ = async |peer: &rumormill::Peer| peer.publish("").await;
    let _ = async |publisher: &rumormill::Publisher| publisher.publish("").await;
    let _ = |publisher: &rumormill::Publisher| publisher.post("");
    let _ = async |store: &rumormill::Store| {
        drop(store.put("", any(), any()).await);
        drop(store.put_if(any(), "", any(), any()).await);
        drop(store.get("", any()).await);
        drop(store.delete("", any()).await);
        drop(store.delete_if(any(), "", any()).await);
        drop(store.relay("", any(), any()).await);
    };
    let _ = |store: rumormill::storage::OpenStore| store.start(|_| (), |_| ());
    let _ = |store: rumormill::storage::OpenReplica| store.start(|_| (), |_| ());

    type Addrs = Vec<rumormill::Addr>;
    let _ = || rumormill::Network::new("", any::<Addrs>());
    let _ = || rumormill::Network::without_seeds("");
    let _ = |network: &mut rumormill::Network| network.assume(any::<Addrs>());
    let _ = || proto::seed_list::SeedList::first(any::<Addrs>());
    let _ = |record: proto::registry::Record| record.with(|_| ());
    let _ = || proto::registry::Record::plain(any(), any(), any(), any::<Vec<u16>>());
    let _ = || proto::topology::Topology::of(any(), |_| &[]);
    let _ = |seed: proto::seed::SeedMachine| {
        let seed = seed.recovered(any(), any::<Vec<u64>>(), any::<Vec<_>>());
        seed.signing(any(), any::<Vec<_>>())
    };

    let _ = |index: &gossip::index::IdIndex| index.visit(any(), |_, _| any());
    let _ = |list: &mut gossip::list::MessageList| list.offer(any(), any(), |_, _| any());
    let _ = || gossip::runs::gather(any::<Vec<u64>>());
    let _ = || kv::clock::Seen::from_json(any(), |_| any());
    let _ = || kv::request::Request::put("", any());
    let _ = || kv::request::Request::delete("");
    let _ = || kv::store::Store::recovered(any(), any(), any(), any::<Vec<_>>(), any::<Vec<_>>());
    let _ = || kv::tag::Tag::of_dots(any::<&Vec<kv::clock::Dot>>());
}

/// Traits of the library can still be implemented, and their items called.
#[test]
fn traits() {
    fn _sink(sink: &dyn rumormill::logging::Sink) {
        let _ = || sink.write(any(), any(), any(), any());
    }
    fn _signer(signer: &dyn rumormill::proto::signature::Signer) {
        let _ = || (signer.identity(), signer.sign(any()), signer.has_signed(any(), any(), any()));
    }
    fn _machine<M: rumormill::proto::machine::Machine>(machine: &mut M) {
        let _: Option<(M::Command, M::Reply, M::Change)> = None;
        let _ = || machine.handle(any(), any(), any());
        let _ = || machine.wake_at();
    }
}

/// The compiler checks this. A new field can take such a trait away unnoticed.
const _: () = {
    const fn may_cross_a_panic<T: std::panic::UnwindSafe + std::panic::RefUnwindSafe>() {}
    may_cross_a_panic::<rumormill::Setup>();
};
