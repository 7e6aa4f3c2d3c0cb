//! The peer of the program `peer`, from the binding of its port to its stop.
//!
//! Members are known by their address. So a peer that needs another one
//! [moves](super::own_address::Move): it ends, and a new peer starts in the same process, with the
//! same port and data.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;

use tokio::net::TcpListener;

use super::exit_reason::ExitReason;
use super::own_address::{self, Cause, Move, OwnAddress};
use super::signals::{self, SignalRequest, Signals};
use super::startup::{Starting, Startup, bind};
use super::{data_dir, service_status};
use crate::http::{self, Gate};
use crate::net::partners::Partners;
use crate::net::secure::NetworkKeys;
use crate::node::{self, CarriedState, Port, StartError};
use crate::programs::config::advertise::Advertise;
use crate::programs::config::{Common, PeerArgs};
use crate::programs::console::{Commands, Console, Failure};
use crate::programs::shared_log::LogHandle;
use crate::proto::base::address::Addr;
use crate::proto::machine::config::{InvalidConfig, PeerConfig};
use crate::proto::machine::event::Severity;
use crate::proto::message::Role;
use crate::setup::Launch;
use crate::storage::Directory;

/// Runs the peer until a signal or the console stops it, or until it fails.
///
/// The arguments have been checked, and the log and the signal handlers are installed. `commands`
/// is the input of the console, if there is one.
pub(super) async fn run(
    options: &PeerArgs,
    config: PeerConfig,
    keys: Option<NetworkKeys>,
    gate: Gate,
    commands: Option<Commands>,
    signals: Signals,
    log: LogHandle,
) -> Result<(), ExitReason> {
    let (mut process, mut port) =
        PeerProcess::open_ports(options, config, keys, gate, commands, signals, log).await?;

    let Some(me) = process.wait_for_address().await else { return Ok(()) };
    process.adopt_address(me)?;

    // Each round runs one peer. A further round follows only if the peer needs another address. The
    // next peer then gets the state and the expiring tags of the last one.
    let mut carried_state = CarriedState::default();
    let mut timed_tags = Vec::new();
    let mut console = None;
    loop {
        let mut peer = process.start_peer(port, carried_state).await?;
        peer.handle().resume_timed_tags(timed_tags).await;
        process.attach(&peer, &mut console)?;

        let Move { to, cause } = match process.wait_while_running(&mut peer, &mut console).await {
            Outcome::ConsoleEnded(script) => {
                leave(peer, true, process.startup, &mut process.signals, &process.log).await?;
                return script.map_err(ExitReason::from);
            }
            Outcome::StopRequested { by_user } => {
                process.signals.foreground.skip_input();
                return leave(peer, by_user, process.startup, &mut process.signals, &process.log)
                    .await;
            }
            Outcome::Ended(result) => return result.map_err(ExitReason::running),
            Outcome::AddressChanged(change) => change,
        };

        port = process.startup.begin_move(to, cause.words())?;
        timed_tags = peer.handle().timed_tags().await.unwrap_or_default();
        carried_state = end_for_move(peer, process.config.me, cause, process.dir.is_some()).await?;
        process.configure_for(to);
    }
}

/// The parts of the program that outlast a peer that moves to another address.
struct PeerProcess<'a> {
    startup: Startup,
    log: LogHandle,
    signals: Signals,
    /// The input of the console, until the console has started.
    commands: Option<Commands>,
    /// The network keys, until the first peer takes them. The port keeps them for later peers.
    keys: Option<NetworkKeys>,
    config: PeerConfig,
    options: &'a PeerArgs,
    /// The address to which the port is bound. It may be `0.0.0.0`.
    listen: SocketAddr,
    /// The peer's data directory. None with `--ephemeral`, and before the address is known.
    dir: Option<PathBuf>,
    /// Whether the peer's address may change. False before the address is known.
    may_move: bool,
}

/// The event that ends the ordinary work of a peer.
enum Outcome {
    /// The process has to stop. `by_user` is true after Ctrl-C.
    StopRequested { by_user: bool },
    /// The input of the console has ended, with this result of its script.
    ConsoleEnded(Result<(), Failure>),
    /// The peer has ended by itself.
    Ended(Result<(), String>),
    /// The peer needs another address of this machine.
    AddressChanged(Move),
}

impl<'a> PeerProcess<'a> {
    /// Binds the peer's port, and begins to serve HTTP before the peer has started. `gate` has the
    /// access rules for HTTP. Also returns the port, which the peer takes when it starts.
    async fn open_ports(
        options: &'a PeerArgs,
        config: PeerConfig,
        keys: Option<NetworkKeys>,
        gate: Gate,
        commands: Option<Commands>,
        signals: Signals,
        log: LogHandle,
    ) -> Result<(Self, Port), ExitReason> {
        let common = &options.common;
        let advertise = &options.common.advertise();

        let needs_ipv6 =
            own_address::needs_ipv6(advertise, common.ip, contacts(options, &config)).await;
        let listener = bind_peer(common, advertise, &config, needs_ipv6).await?;
        let listen = listener.local_addr()?;

        // The address is provisional if `--advertise` needs a lookup.
        let starting = Starting {
            role: Role::Peer,
            me: advertise.address(listen),
            seeds: config.network.seeds().len(),
            has_console: commands.is_some(),
        };
        let (startup, port) = Startup::begin(common, listener, starting, gate, &log).await?;

        let process = Self {
            startup,
            log,
            signals,
            commands,
            keys,
            config,
            options,
            listen,
            dir: None,
            may_move: false,
        };
        Ok((process, port))
    }

    /// Waits until the address to which others connect is known, which may need DNS or a route.
    /// Returns `None` if a signal stops the process first.
    async fn wait_for_address(&mut self) -> Option<Addr> {
        let args = &self.options;
        let node_log = &self.startup.log;

        loop {
            let address = own_address(self.options, &self.config, self.listen);
            let request = tokio::select! {
                biased;
                me = address.find(&self.startup, |_| Ok(())) => return Some(me),
                request = self.signals.next_request(&self.log, node_log) => request,
            };
            if request == SignalRequest::Stop {
                return None;
            }

            // SIGHUP rereads the key file and CONFIG, and the search begins again with the new
            // seeds. A faulty file changes nothing.
            signals::replace_keys(&args.common, &mut self.keys, node_log);
            if args.config.is_some() {
                let reread = self.options.resolve();
                signals::log_config(reread.as_ref().map(|config| config.network.seeds()), node_log);
                if let Ok(config) = reread {
                    self.config = config;
                }
            }
        }
    }

    /// Makes `me` the address of the first peer, and chooses the data directory. Fails if `me` is
    /// the address of a seed, if the settings are invalid, or if the peer has left its only store
    /// at another address.
    fn adopt_address(&mut self, me: Addr) -> Result<(), ExitReason> {
        let args = &self.options;

        self.config.me = me;
        args.check_address(&self.config.network, me).map_err(ExitReason::usage)?;
        self.config.check().map_err(ExitReason::usage)?;

        self.dir = args.common.state_dir("peer", self.listen.port());
        self.startup.set_address(me, self.dir.is_some());
        if let Some(dir) = &self.dir {
            data_dir::check_former_store(dir, self.listen, &self.config)?;
            data_dir::warn_of_former(dir, "peer", self.listen, &self.startup.log);
        }

        self.may_move = own_address(self.options, &self.config, self.listen).may_change(me);
        Ok(())
    }

    /// Loads a peer, and starts it at `port`: the first one, or its successor after a move. Without
    /// a data directory it begins with its predecessor's `carried_state`.
    async fn start_peer(
        &mut self,
        port: Port,
        carried_state: CarriedState,
    ) -> Result<node::Peer, ExitReason> {
        let launch = Launch {
            // Only the first peer needs the keys. The port keeps them for its successors.
            keys: self.keys.take(),
            dir: self.dir.as_deref().map(Directory::from),
            ..Launch::default()
        };
        let mut prepared =
            launch.peer(port, self.config.clone(), carried_state).await.map_err(not_started)?;

        self.signals.reread_keys_for(&prepared.port, &self.options.common, &self.startup.log);

        if self.may_move {
            // The port has to stay bound for a successor.
            self.startup.keep_port(&prepared.port)?;

            // The address has to suit the nodes that decide about the members.
            let role = if self.config.network.has_seeds() { Role::Seed } else { Role::Peer };
            prepared.port.platform.transport.partners = Some(Arc::new(Partners::with_role(role)));
        }

        prepared.run().map_err(not_started)
    }

    /// Connects a running peer to SIGHUP, to the HTTP API and to the reports for systemd. The first
    /// call also starts the console, if there is one.
    fn attach(
        &mut self,
        peer: &node::Peer,
        console: &mut Option<Console>,
    ) -> Result<(), ExitReason> {
        if let Some(path) = &self.options.config {
            self.signals.reread_config_for(path, &peer.handle());
        }

        // There is an event log only with `--http` or a console, and only those need routes.
        let event_log = self.startup.sinks.followed.clone();
        let routes = event_log.map(|event_log| http::peer_routes(peer.handle(), event_log));
        self.startup.attach_node(peer.handle(), routes, service_status::of_peer);

        if let Some(commands) = self.commands.take() {
            let foreground = self.signals.foreground.clone();
            *console =
                Some(Console::start(commands, peer.handle(), self.startup.client(), foreground)?);
        }
        Ok(())
    }

    /// Waits until the peer has to stop, has to restart at another address of this machine, or has
    /// ended. Meanwhile it serves the signals that reread files or reopen the log.
    async fn wait_while_running(
        &mut self,
        peer: &mut node::Peer,
        console: &mut Option<Console>,
    ) -> Outcome {
        let console_ended = async {
            match console {
                Some(console) => console.ended().await,
                None => std::future::pending().await,
            }
        };

        let address = own_address(self.options, &self.config, self.listen);
        let handle = peer.handle();
        let next_move = address.next_move(self.config.me, &handle);

        tokio::select! {
            () = self.signals.stop_requested(&self.log, &self.startup.log) => {
                Outcome::StopRequested { by_user: self.signals.was_interrupted }
            }
            script = console_ended => Outcome::ConsoleEnded(script),
            result = peer.ended() => Outcome::Ended(result),
            change = next_move, if self.may_move => Outcome::AddressChanged(change),
        }
    }

    /// Prepares the settings of the peer that starts after a move. It reads CONFIG again, and keeps
    /// the old settings if that fails.
    fn configure_for(&mut self, new_address: Addr) {
        if let Ok(config) = self.options.resolve() {
            self.config = config;
        }
        self.config.me = new_address;
        self.startup.set_address(new_address, self.dir.is_some());
    }
}

/// The nodes through which this peer joins: those of `--peers`, or else the seeds.
fn contacts<'a>(options: &'a PeerArgs, config: &'a PeerConfig) -> &'a [Addr] {
    options.peers.as_deref().unwrap_or(config.network.seeds())
}

fn own_address<'a>(
    options: &'a PeerArgs,
    config: &'a PeerConfig,
    listen: SocketAddr,
) -> OwnAddress<'a> {
    let advertise = options.common.advertise();
    let given = options.common.ip;
    OwnAddress { advertise, given, listen, contacts: contacts(options, config) }
}

/// Stops the HTTP API, and lets the peer hand its data over and leave the network. A second signal
/// ends the hand-over at once.
async fn leave(
    peer: node::Peer,
    by_user: bool,
    startup: Startup,
    signals: &mut Signals,
    log: &LogHandle,
) -> Result<(), ExitReason> {
    let (api, node_log) = startup.begin_stop();

    // A student who stops a peer by hand would otherwise wait in vain for a report of its death.
    if by_user {
        let advice = "this is a leave; kill -9 shows a death";
        node_log.note(Severity::Info, "stopped by the user", vec![("advice", advice.to_owned())]);
    }

    let handle = peer.handle();
    let left = api.stop_before(peer.leave_checked());
    signals.wait_for_stop(log, &node_log, left, handle.leave_now()).await
}

/// Ends a peer that gives up the address `me`. Returns its state for the next peer. That state is
/// empty if a data directory keeps it.
async fn end_for_move(
    peer: node::Peer,
    me: Addr,
    cause: Cause,
    has_dir: bool,
) -> Result<CarriedState, ExitReason> {
    // The tags and links are read now, because they end with a leave. The store is read at the
    // peer's end, so that it has each confirmed write.
    let handle = peer.handle();
    let read = handle.look(move |machine| (!has_dir).then(|| CarriedState::of(machine, me)));
    let without_store = read.await.ok().flatten();
    let with_store = peer.look_at_end(|machine| Some(without_store?.with_store_of(machine))).await;

    // A deprecated address usually still works, so the peer leaves. Its neighbours would take
    // closed links for a death.
    let ended = match cause {
        Cause::Deprecated => peer.leave_to_move().await,
        Cause::Lost | Cause::Unreached => peer.halt().await,
    };
    ended.map_err(ExitReason::running)?;

    Ok(with_store.await.ok().flatten().unwrap_or_default())
}

/// Converts an error of the peer's start. The tags of the arguments were checked before, so an
/// error about tags involves those that the data directory keeps.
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
    // The ports of seeds stay bound meanwhile, so that the next attempt gets another port.
    let mut seed_ports = Vec::new();
    loop {
        let listener = bind(common.listen(), needs_ipv6).await?;
        let me = advertise.address(listener.local_addr()?);
        let is_port_given = common.port != 0 || advertise.port.is_some();
        if is_port_given || !config.network.may_list(me) {
            return Ok(listener);
        }
        seed_ports.push(listener);
    }
}
