//! The peer of the program `peer`, from its port to its stop. It starts anew if the machine's address changes.

use tokio::net::TcpListener;

use super::exit_reason::ExitReason;
use super::signals::{self, SignalRequest, Signals};
use super::startup::{Starting, Startup, bind};
use super::{data_dir, own_address, service_status};
use crate::config::advertise::Advertise;
use crate::config::{Common, PeerOptions, may_list};
use crate::console::{Commands, Console};
use crate::http::{self, Gate};
use crate::logging::LogHandle;
use crate::net::secure::NetworkKeys;
use crate::node::{self, Belongings, StartError};
use crate::proto::base::address::Addr;
use crate::proto::machine::config::{InvalidConfig, PeerConfig};
use crate::proto::machine::event::Severity;
use crate::proto::machine::network::Network;
use crate::proto::message::Role;
use crate::setup::Launch;
use crate::storage::Directory;

pub(super) async fn run(
    options: &PeerOptions,
    mut config: PeerConfig,
    mut keys: Option<NetworkKeys>,
    gate: Gate,
    mut commands: Option<Commands>,
    mut signals: Signals,
    log: LogHandle,
) -> Result<(), ExitReason> {
    let (args, advertise) = (&options.args, &options.node.advertise);
    let contacts = |network: &Network| args.peers.clone().unwrap_or(network.seeds().to_vec());
    let needs_ipv6 = own_address::needs_ipv6(advertise, &contacts(&config.network));
    let listener = bind_peer(&args.common, advertise, &config, needs_ipv6).await?;
    let listen = listener.local_addr()?;
    let (me, seeds) = (advertise.address(listen), config.network.seeds().len());
    let starting = Starting { role: Role::Peer, me, seeds, has_console: commands.is_some() };
    let (mut startup, mut port) =
        Startup::begin(&args.common, listener, starting, gate, &log).await?;
    config.me = loop {
        let listed = contacts(&config.network);
        let asked = tokio::select! {
            biased;
            me = own_address::find(advertise, listen, &listed, &startup) => break me?,
            asked = signals.asked(&log, &startup.log) => asked,
        };
        if asked == SignalRequest::Stop {
            return Ok(());
        }
        signals::replace_keys(&args.common, &mut keys, &startup.log);
        if args.config.is_some() {
            let read = options.resolve();
            signals::log_config(read.as_ref().map(|read| read.network.seeds()), &startup.log);
            config = read.unwrap_or(config);
        }
    };
    args.check_address(&config.network, config.me).map_err(ExitReason::usage)?;
    config.check().map_err(ExitReason::usage)?;
    let dir = args.common.state_dir("peer", listen.port());
    startup.known_as(config.me, dir.is_some());
    if let Some(dir) = &dir {
        data_dir::warn_of_former(dir, "peer", listen, &startup.log);
    }
    let may_move = own_address::may_change(advertise, listen, config.me);
    let (mut belongings, mut timed_tags, mut console) = (Belongings::default(), Vec::new(), None);
    loop {
        let (me, contacts) = (config.me, contacts(&config.network));
        let launch = Launch {
            keys: keys.take(),
            dir: dir.as_deref().map(Directory::from),
            ..Launch::default()
        };
        let prepared = launch.peer(port, config.clone(), belongings).await.map_err(not_started)?;
        signals.rereads_keys(&prepared.port, &args.common, &startup.log);
        if may_move {
            startup.keep_port(&prepared.port)?;
        }
        let mut peer = prepared.run().map_err(not_started)?;
        peer.handle().resume_timed_tags(timed_tags).await;
        if let Some(config) = &args.config {
            signals.rereads(config, &peer.handle());
        }
        let routes =
            startup.sinks.followed.clone().map(|log| http::peer_routes(peer.handle(), log));
        startup.runs(peer.handle(), routes, service_status::of_peer);
        if let Some(commands) = commands.take() {
            let foreground = signals.foreground.clone();
            console = Some(Console::start(commands, peer.handle(), startup.client(), foreground)?);
        }
        let quit = async {
            match &mut console {
                Some(console) => console.ended().await,
                None => std::future::pending().await,
            }
        };
        let mut has_quit = false;
        let moved = tokio::select! {
            () = signals.stop_requested(&log, &startup.log) => None,
            () = quit => { has_quit = true; None }
            ended = peer.ended() => return ended.map_err(ExitReason::running),
            to = own_address::changed(advertise, listen, &contacts, me), if may_move => Some(to),
        };
        let Some(to) = moved else {
            let (api, voice) = startup.stops();
            if has_quit || signals.was_interrupted {
                let advice = "this is a leave; kill -9 shows a death";
                voice.note(
                    Severity::Info,
                    "stopped by the user",
                    vec![("advice", advice.to_owned())],
                );
            }
            let handle = peer.handle();
            let left = api.before(peer.leave_checked());
            return signals.stopped(&log, &voice, left, handle.leave_now()).await;
        };
        let is_deprecated = own_address::is_on_interface(me.ip());
        let reason = if is_deprecated {
            "the address of the peer is deprecated"
        } else {
            "this machine has lost the address of the peer"
        };
        port = startup.moves(to, reason)?;
        timed_tags = peer.handle().timed_tags().await.unwrap_or_default();
        belongings = end_for_move(peer, me, is_deprecated, dir.is_some()).await?;
        config = options.resolve().unwrap_or(config);
        config.me = to;
        startup.known_as(to, dir.is_some());
    }
}

/// Ends a peer that gives up the address `me`. Returns its state, unless its data directory keeps that.
async fn end_for_move(
    peer: node::Peer,
    me: Addr,
    is_deprecated: bool,
    has_dir: bool,
) -> Result<Belongings, ExitReason> {
    let read = peer.look(move |machine| (!has_dir).then(|| Belongings::of(machine, me)));
    let before = read.await.ok().flatten();
    let taken = peer.look_at_end(|machine| Some(before?.with_store_of(machine))).await;
    // A deprecated address usually still works. Its neighbours would take closed links for a death.
    let ended = if is_deprecated { peer.leave_to_move().await } else { peer.halt().await };
    ended.map_err(ExitReason::running)?;
    Ok(taken.await.ok().flatten().unwrap_or_default())
}

fn not_started(error: StartError) -> ExitReason {
    const ADVICE: &str = "start without the new --tag, and use `tag unset`";
    match error {
        StartError::Config(InvalidConfig::Tags(_)) => {
            ExitReason::usage(format!("with those of `tag set`, {error}; {ADVICE}"))
        }
        error => error.into(),
    }
}

/// Binds the peer's port. Port 0 picks any free port, except one that belongs to a listed seed. A
/// seed's port is free while that seed is down.
async fn bind_peer(
    common: &Common,
    advertise: &Advertise,
    config: &PeerConfig,
    needs_ipv6: bool,
) -> Result<TcpListener, ExitReason> {
    let mut of_seeds = Vec::new(); // kept bound, so that the next bind picks another port
    loop {
        let listener = bind(common.listen(), needs_ipv6).await?;
        let me = advertise.address(listener.local_addr()?);
        let is_chosen = common.port != 0 || advertise.port.is_some();
        if is_chosen || !may_list(&config.network, me) {
            return Ok(listener);
        }
        of_seeds.push(listener);
    }
}
