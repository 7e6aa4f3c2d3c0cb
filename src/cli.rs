//! Entry points of the `seed` and `peer` programs. They parse arguments, start the node, handle
//! signals, and return an exit code. Needs the feature `programs`.
//!
//! Every failure is one line on stderr that says what is wrong and what to do. The exit code is 1
//! for a failure while running, and 2 for a mistake in the arguments, CONFIG, the key file or the
//! HTTP token file (docs/reference/programs.md).

use std::ffi::OsString;
use std::future::Future;
use std::io::{self, Write};
use std::net::SocketAddr;
use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use clap::CommandFactory;
use tokio::net::TcpListener;

use self::exit_reason::{ExitReason, finish, parse, parse_node, told, warn, watch_panics};
pub use self::free_memory::give_memory_back_with;
use self::signals::{SignalRequest, Signals};
use self::startup::{Starting, Startup, bind};
use self::threads::Threads;
use crate::client::Client;
use crate::config::advertise::Advertise;
use crate::config::fleet_args::{AttachSyntax, ConsoleArgs, FleetArgs};
use crate::config::{
    AttachArgs, CLAIM_FENCE, CLAIM_TOKEN, Common, LockArgs, LogLevel, NodeOptions, PeerArgs,
    PeerOptions, SeedOptions, Token, may_list, read_seeds, read_token, unknown_variables,
};
use crate::console::{self, AnyCommand, Command, Commands, Console, Failure, Style};
use crate::http::{self, Gate, Origins};
use crate::logging::{self, LogHandle, Screen};
use crate::net::secure::{NetworkKey, NetworkKeys};
use crate::node::own_entry::{self, ListedTwice, Memory};
use crate::node::{self, Belongings, NodeLog, StartError};
use crate::proto::base::address::Addr;
use crate::proto::machine::config::{InvalidConfig, PeerConfig, SeedConfig};
use crate::proto::machine::event::Severity;
use crate::proto::machine::network::Network;
use crate::proto::message::Role;
use crate::storage::{
    Directory, OpenReplica, OpenStore, has_secret, keep_own_name, open_secret, secret_file,
};
use crate::{maelstrom, os};

mod backup;
mod data_dir;
mod exit_reason;
mod feed;
mod followed_state;
mod free_memory;
mod handlers;
mod help;
mod input_check;
mod job;
mod lock;
mod one_command;
mod own_address;
mod publish_lines;
mod service_status;
mod signals;
mod spellings;
mod startup;
mod state_handlers;
mod supervisor;
mod terminal;
mod threads;

/// Number of threads that run the node. With a second one, each input would pass from one thread to the other, which
/// costs more than reading it.
const WORKERS: usize = 1;

/// Timeout for flushing the console log at exit, in case its reader is stuck.
const FLUSH_LIMIT: Duration = Duration::from_millis(200);

/// Timeout for the last lines of the log file, in case its volume is frozen.
const FILE_FLUSH_LIMIT: Duration = Duration::from_secs(2);

/// How long `peer --attach` retries a failed request. Zero, because a user is waiting.
const ATTACH_RETRY_TIME: Duration = Duration::ZERO;

/// Runs the program `seed` with the arguments of this process.
pub fn seed_main() -> ExitCode {
    seed_main_from(std::env::args_os())
}

/// Runs the program `peer` with the arguments of this process.
pub fn peer_main() -> ExitCode {
    peer_main_from(std::env::args_os())
}

/// Runs the program `seed` with these arguments, the first of which is the program's name. It can
/// run only once in a process, because the process has one log.
pub fn seed_main_from(args: impl IntoIterator<Item = OsString>) -> ExitCode {
    let mut args: Vec<OsString> = args.into_iter().collect();
    spellings::split_address(&mut args, &SeedOptions::command());
    watch_panics();
    warn_of_variables("seed");
    finish(
        "seed",
        parse_node(args, |options: &mut SeedOptions| (&mut options.args.common, &mut options.node))
            .and_then(|mut options| {
                // Printing the identity opens no port, so it needs no key.
                options.args.common.insecure |= options.args.print_identity;
                let (args, config) = (&options.args, options.resolve().map_err(ExitReason::usage)?);
                let dir = args.common.state_dir("seed", args.common.port);
                let memory = Memory::read(dir.as_deref().map(Directory::from).as_ref())?;
                if options.node.advertise.ip().is_some() {
                    check_listed(&options, &config, &memory, config.me)?;
                }
                if args.print_identity {
                    return print_identity(&args.common);
                }
                let keys = args.common.keys().map_err(ExitReason::usage)?;
                let gate = gate(&args.common, &options.node)?;
                run(&args.common, Screen::Stdout, |signals, log| {
                    seed(&options, config, &memory, keys, gate, signals, log)
                })
            }),
    )
}

/// Runs the program `peer` with these arguments, the first of which is the program's name. It can
/// run only once in a process, because the process has one log.
pub fn peer_main_from(args: impl IntoIterator<Item = OsString>) -> ExitCode {
    let mut args: Vec<OsString> = args.into_iter().collect();
    watch_panics();
    if args.get(1).is_some_and(|first| first == job::GUARD_FLAG) {
        return finish("peer", job::guard(&args[2..]));
    }
    warn_of_variables("peer");
    if wants(&args, "maelstrom") {
        return finish("peer", maelstrom_node(args));
    }
    if wants(&args, "generate-key") {
        return finish("peer", generate_key(&args));
    }
    if wants_to_attach(&args) {
        return finish("peer", attach(args));
    }
    finish("peer", peer_of(&mut args))
}

/// Warns about each environment variable that looks like a misspelt option.
fn warn_of_variables(program: &str) {
    // `seed` and `peer` may share an environment file, so accept the variables of both.
    let commands = [SeedOptions::command(), PeerOptions::command(), AttachArgs::command()];
    for unknown in unknown_variables(&commands) {
        warn(program, &unknown);
    }
}

fn peer_of(args: &mut Vec<OsString>) -> Result<(), ExitReason> {
    if args.len() <= 1 {
        args.extend(implied_by_environment()?);
    }
    spellings::expand_port_option(args)?;
    spellings::join_peers(args, &PeerOptions::command());
    spellings::split_address(args, &PeerOptions::command());
    let options = parse_node(args.drain(..), |options: &mut PeerOptions| {
        (&mut options.args.common, &mut options.node)
    })?;
    let (args, config) = (&options.args, options.resolve().map_err(ExitReason::usage)?);
    let keys = args.common.keys().map_err(ExitReason::usage)?;
    let gate = gate(&args.common, &options.node)?;
    let (commands, screen) = console::prepare(args.console);
    run(&args.common, screen, |signals, log| {
        peer(&options, config, keys, gate, commands, signals, log)
    })
}

/// Reads the HTTP token and builds the access rules. Called before the node starts.
fn gate(common: &Common, node: &NodeOptions) -> Result<Gate, ExitReason> {
    let token = common.http_token().map_err(ExitReason::usage)?;
    let listen = common.http.unwrap_or(common.listen());
    let gate = Gate::new(token.as_ref().map(Token::text), listen.ip());
    let gate = gate.named(&node.http_allow_host);
    Ok(gate.open_to(Origins::new(common.http_allow_origin.iter().cloned())))
}

/// Returns the arguments that `SOCKET_ADDRESS` and `VIEW` imply: one port for links and HTTP, no
/// seeds, and the replicas in `VIEW` as `--peers`. Empty if `SOCKET_ADDRESS` is not set.
fn implied_by_environment() -> Result<Vec<OsString>, ExitReason> {
    let (address, view) = match (std::env::var("SOCKET_ADDRESS"), std::env::var("VIEW")) {
        (Err(_), _) => return Ok(Vec::new()),
        (Ok(address), Ok(view)) => (address, view),
        (Ok(_), Err(_)) => {
            let what = "SOCKET_ADDRESS is set and VIEW is not; set VIEW=IP:PORT,... to the replicas, \
                        or give <IP> <PORT> <CONFIG>";
            return Err(ExitReason::usage(what));
        }
    };
    let own = address.trim().parse::<SocketAddr>().ok().filter(|addr| addr.port() != 0);
    let me = own.ok_or_else(|| {
        let what = format!("SOCKET_ADDRESS names {:?}", address.trim());
        ExitReason::usage(format!("{what}; write IP:PORT, such as 127.0.0.1:8085"))
    })?;
    let listed = |peer: &str| {
        let peer = peer.trim();
        Addr::listed(peer)
            .map_err(|why| ExitReason::usage(format!("VIEW names {peer:?}, which {why}")))
    };
    let named = view.split(',').filter(|peer| !peer.trim().is_empty());
    let mut peers = named.map(listed).collect::<Result<Vec<_>, _>>()?;
    if peers.is_empty() {
        peers.push(me.into()); // the first peer of a network lists itself
    }
    let peers: Vec<String> = peers.iter().map(ToString::to_string).collect();
    let implied = [
        me.ip().to_string(),
        me.port().to_string(),
        format!("--peers={}", peers.join(",")),
        format!("--http={me}"),
        "--gossip-count=0".to_owned(),
        "--insecure".to_owned(),
    ];
    // An argument would override the variable.
    let is_unset = std::env::var_os("RUMORMILL_EPHEMERAL").is_none_or(|value| value.is_empty());
    let ephemeral = is_unset.then(|| "--ephemeral".to_owned());
    Ok(implied.into_iter().chain(ephemeral).map(OsString::from).collect())
}

/// Whether the flag `option` is set in the arguments or the environment. Flags such as
/// `--maelstrom` make IP, PORT and CONFIG unnecessary, so they are checked before clap runs.
fn wants(args: &[OsString], option: &str) -> bool {
    let is_yes = |text: &str| {
        matches!(text.to_lowercase().as_str(), "true" | "t" | "yes" | "y" | "on" | "1")
    };
    // The words after `--` belong to a command.
    let own = args.split(|arg| arg == "--").next().unwrap_or_default();
    let said = own.iter().rev().filter_map(|arg| arg.to_str()).find_map(|arg| {
        let value = arg.strip_prefix("--")?.strip_prefix(option)?;
        if value.is_empty() { Some(true) } else { value.strip_prefix('=').map(is_yes) }
    });
    let name = format!("RUMORMILL_{}", option.to_uppercase().replace('-', "_"));
    said.unwrap_or_else(|| std::env::var(name).is_ok_and(|text| is_yes(&text)))
}

/// Whether the arguments or the environment request the console of another process. An IP address or
/// `--port` as the first argument always starts a peer.
fn wants_to_attach(args: &[OsString]) -> bool {
    let mut said = args.iter().filter_map(|arg| arg.to_str()).take_while(|arg| *arg != "--");
    let first = args.get(1).and_then(|arg| arg.to_str()?.split('=').next());
    let is_a_peers = spellings::begins_with_ip(args) || first == Some("--port");
    said.any(|arg| arg == "--attach" || arg.starts_with("--attach="))
        || (std::env::var_os("RUMORMILL_ATTACH").is_some_and(|at| !at.is_empty()) && !is_a_peers)
}

fn attach(args: Vec<OsString>) -> Result<(), ExitReason> {
    match AttachSyntax::of(&args) {
        AttachSyntax::Console => attached(&parse(args)?).map_err(ExitReason::of_failure),
        AttachSyntax::Lock => {
            let lock: LockArgs = parse(args.clone())?;
            lock::run(&lock, &args, || client_of(&lock.attach, lock.http_token_file.as_deref()))
        }
        AttachSyntax::Fleet => {
            let has_command = args.iter().any(|arg| arg == "--")
                || !args.iter().any(|arg| arg == "on" || arg == "answer");
            let fleet: FleetArgs = parse(args).map_err(|error| match error {
                ExitReason::Usage(text) if !has_command => {
                    ExitReason::Usage(format!("{text}; the command to run follows --"))
                }
                error => error,
            })?;
            let address = fleet.attach.as_deref().unwrap_or_default();
            let client = client_of(address, fleet.http_token_file.as_deref());
            handlers::run(&fleet, client.map_err(ExitReason::of_failure)?)
        }
    }
}

/// The client for `peer --attach`.
fn client_of(address: &str, token_file: Option<&Path>) -> Result<Client, Failure> {
    let client = Client::new([address]).retry_for(ATTACH_RETRY_TIME).explaining();
    let client = match (std::env::var(CLAIM_FENCE), std::env::var(CLAIM_TOKEN)) {
        (Ok(name), Ok(token)) if !name.is_empty() => client.fenced(&name, &token),
        _ => client,
    };
    let Some(file) = token_file else { return Ok(client) };
    let token = read_token(file).map_err(|error| Failure::mistake(error.to_string()))?;
    client.token(token.text()).map_err(|error| Failure::mistake(error.to_string()))
}

/// Runs the one command of `peer --attach`, or starts its prompt (docs/reference/console.md). This
/// starts no part of a node, so a single command takes a few milliseconds.
fn attached(console: &ConsoleArgs) -> Result<(), Failure> {
    let (ConsoleArgs { args, wait, .. }, command) = (console, one_command::command_of(console)?);
    let mut client = client_of(&args.attach, args.http_token_file.as_deref())?;
    let style = if args.json { Style::Json } else { Style::People };
    let running = |error: std::io::Error| Failure { text: error.to_string(), is_mistake: false };
    let mut runtime = tokio::runtime::Builder::new_multi_thread();
    let runtime = runtime.worker_threads(1).enable_all().build().map_err(running)?;
    if let Command::Get(key) = &command
        && console.raw
    {
        return runtime.block_on(one_command::print_raw(client, key));
    }
    if command != Command::Nothing {
        let command = match (command, console.ttl) {
            (Command::Put(key, value), Some(ttl)) => AnyCommand::PutFor(key, value, ttl),
            (command, _) => AnyCommand::Basic(command),
        };
        return runtime.block_on(one_command::run(client, &command, style, *wait));
    }
    // Check `/health` first, so that an unreachable process is reported before the prompt appears.
    let health = runtime.block_on(client.ask("GET", "/health", &serde_json::Value::Null));
    match health {
        Ok(_) => console::attached(runtime.handle().clone(), client, style).map_err(running),
        Err(error) => Err(Failure::from(&error)),
    }
}

/// Prints a new key for a key file.
fn generate_key(args: &[OsString]) -> Result<(), ExitReason> {
    if args.len() > 2 {
        return Err(ExitReason::usage("--generate-key takes nothing else; leave the rest out"));
    }
    print_line(&NetworkKey::fresh()?.line())
}

/// Prints the identity stored in the seed's data directory, creating one if there is none. Creating
/// one prints a warning, because the user may have given the wrong directory.
fn print_identity(common: &Common) -> Result<(), ExitReason> {
    let Some(dir) = common.state_dir("seed", common.port) else {
        return Err(ExitReason::usage(
            "with --ephemeral a seed has another identity at each start; leave it out",
        ));
    };
    let is_new = !has_secret(&dir);
    let identity = open_secret(&dir)?.identity();
    if is_new {
        // The administrator runs this as root, and the service as the owner of the data directory.
        for made in [&secret_file(&dir), &dir] {
            os::give_to_owner_of(&common.data_dir, made)?;
        }
        let mut advice = "if the seed has run before, give its IP, PORT and --data-dir".to_owned();
        if let Some(former) = data_dir::former(&dir, "seed", common.listen()) {
            advice += &format!(", or put {} in its place", former.display());
        }
        warn("seed", &format!("made a new identity in {}; {advice}", dir.display()));
    }
    print_line(&identity.to_string())
}

fn print_line(line: &str) -> Result<(), ExitReason> {
    Ok(writeln!(io::stdout(), "{line}")?)
}

/// Runs a Maelstrom node. Stdout is reserved for messages, so the log goes to stderr. By default
/// only warnings and errors are logged.
fn maelstrom_node(args: Vec<OsString>) -> Result<(), ExitReason> {
    let (args, options) = PeerArgs::parse_maelstrom(args).map_err(told::<PeerArgs>)?;
    let least = match args.common.log_level {
        LogLevel::Debug | LogLevel::Trace => Severity::Debug,
        LogLevel::Error | LogLevel::Warn | LogLevel::Info => Severity::Warn,
    };
    maelstrom::run(options, node::random_seed(), least).map_err(|error| {
        ExitReason::running(format!("cannot go on: {error}; is Maelstrom still there?"))
    })
}

/// Reloads the key file of a node that has not started yet. An invalid file leaves the old keys in place.
fn reread_keys(common: &Common, keys: &mut Option<NetworkKeys>, voice: &NodeLog) {
    if let Some(file) = &common.key_file
        && let Some(read) = signals::reread_keys(file, voice)
    {
        *keys = Some(read);
    }
}

/// Refuses an address that neither CONFIG nor the seed's last list has.
fn check_listed(
    options: &SeedOptions,
    config: &SeedConfig,
    memory: &Memory,
    me: Addr,
) -> Result<(), ExitReason> {
    let was_listed = !config.forces_new_network && memory.former_entry(me).is_some();
    let checked = options.args.check_address(&config.network, me);
    checked.or_else(|error| was_listed.then_some(()).ok_or(error)).map_err(ExitReason::usage)
}

/// Formats the error as `FILE:LINE: message`, pointing at the later of the two entries.
fn in_file(error: &ListedTwice, path: &Path) -> String {
    let lines = read_seeds(path).unwrap_or_default().into_iter();
    match lines.rev().find(|seed| [error.0, error.1].contains(&seed.address)) {
        Some(seed) => format!("{}:{}: {error}", path.display(), seed.line),
        None => format!("{}: {error}", path.display()),
    }
}

async fn seed(
    options: &SeedOptions,
    mut config: SeedConfig,
    memory: &Memory,
    mut keys: Option<NetworkKeys>,
    gate: Gate,
    mut signals: Signals,
    log: LogHandle,
) -> Result<(), ExitReason> {
    let (args, advertise) = (&options.args, &options.node.advertise);
    let listener =
        bind(args.common.listen(), own_address::needs_ipv6(advertise, config.network.seeds()))
            .await?;
    let (listen, seeds) = (listener.local_addr()?, config.network.seeds().len());
    let starting = Starting { role: Role::Seed, me: config.me, seeds, has_console: false };
    let (mut startup, port) = Startup::begin(&args.common, listener, starting, gate, &log).await?;
    // The second address is the one that DNS has given the name, unless the disk has it.
    let (entry, looked_up) = loop {
        let find = async {
            if let Some(name) = memory.name_in(&config.network, advertise.address(listen)) {
                return Ok((name, None));
            }
            let me = own_address::find(advertise, listen, config.network.seeds(), &startup).await?;
            check_listed(options, &config, memory, me)?;
            let former = if config.forces_new_network { None } else { memory.former_entry(me) };
            let (transport, show_wait) = (&port.platform.transport, |why: &str| startup.waits(why));
            let listed = own_entry::find_myself(
                transport,
                me,
                &config.network,
                former,
                &startup.log,
                show_wait,
            )
            .await;
            let entry = listed.map_err(|why| ExitReason::usage(in_file(&why, &args.config)))?;
            let is_new_name = entry != me && Some(entry) != former;
            Ok::<_, ExitReason>((entry, is_new_name.then_some(me)))
        };
        tokio::select! {
            asked = signals.asked(&log, &startup.log) => match asked {
                SignalRequest::Stop => return Ok(()),
                SignalRequest::Reread => {
                    reread_keys(&args.common, &mut keys, &startup.log);
                    let read = options.resolve();
                    signals::log_config(read.as_ref().map(|read| read.network.seeds()), &startup.log);
                    config = read.unwrap_or(config);
                }
            },
            found = find => break found?,
        }
    };
    config.me = entry;
    let (dir, has_key) = (args.common.state_dir("seed", args.common.port), keys.is_some());
    startup.known_as(config.me, dir.is_some());
    if let Some(dir) = &dir {
        data_dir::warn_of_former(dir, "seed", args.common.listen(), &startup.log);
    }
    // Opening the store locks it, so that no other process creates an identity there.
    let mut store = dir.as_deref().map(OpenStore::open).transpose()?;
    if config.forces_new_network
        && store.as_ref().is_none_or(|store| store.lists().lists.is_empty())
    {
        return Err(ExitReason::usage(
            "--force-new-network needs a seed that was one before: start one that still has its data directory",
        ));
    }
    let mut port =
        signals.secure(port, keys, &args.common, dir.as_deref(), &config.network, &startup.log)?;
    loop {
        if looked_up.is_some() {
            if let Some(dir) = dir.as_deref() {
                keep_own_name(dir, config.me)?;
            }
            startup.keep_port(&port)?;
        }
        let mut seed = match store {
            Some(store) => node::Seed::start_durable(port, config.clone(), store)?,
            None => node::Seed::start(port, config.clone()).map_err(ExitReason::usage)?,
        };
        let handle = seed.handle();
        signals.rereads(&args.config, &handle);
        let routes =
            startup.sinks.followed.clone().map(|log| http::seed_routes(seed.handle(), log));
        startup.runs(seed.handle(), routes, service_status::of_seed);
        // With a key, the other seeds have pinned this one under the name with which it has a quorum.
        let may_change =
            async || !has_key || handle.status().await.is_ok_and(|status| !status.has_quorum);
        let corrected = async {
            let Some(me) = looked_up else { return std::future::pending().await };
            own_entry::corrected_name((me, config.me), &config.network, may_change).await
        };
        let name = tokio::select! {
            () = signals.stop_requested(&log, &startup.log) => {
                let (api, voice) = startup.stops();
                return signals.stopped(&log, &voice, api.before(seed.end()), async {}).await;
            }
            ended = seed.ended() => {
                // The seed has been removed from the list and has logged that.
                startup.stops().0.before(async {}).await;
                return ended.map_err(ExitReason::running);
            }
            name = corrected => name,
        };
        port = startup.moves(name, "DNS has corrected the name of this address")?;
        seed.halt().await.map_err(ExitReason::running)?;
        config = options.resolve().unwrap_or(config);
        config.me = name;
        startup.known_as(name, dir.is_some());
        store = dir.as_deref().map(OpenStore::open).transpose()?;
    }
}

async fn peer(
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
    let (mut startup, port) = Startup::begin(&args.common, listener, starting, gate, &log).await?;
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
        reread_keys(&args.common, &mut keys, &startup.log);
        if args.config.is_some() {
            let read = options.resolve();
            signals::log_config(read.as_ref().map(|read| read.network.seeds()), &startup.log);
            config = read.unwrap_or(config);
        }
    };
    args.check_address(&config.network, config.me).map_err(ExitReason::usage)?;
    let dir = args.common.state_dir("peer", listen.port());
    startup.known_as(config.me, dir.is_some());
    if let Some(dir) = &dir {
        data_dir::warn_of_former(dir, "peer", listen, &startup.log);
    }
    let mut replica = dir.as_deref().map(OpenReplica::open).transpose()?;
    let mut port =
        signals.secure(port, keys, &args.common, dir.as_deref(), &config.network, &startup.log)?;
    let may_move = own_address::may_change(advertise, listen, config.me);
    let (mut belongings, mut timed_tags, mut console) = (Belongings::default(), Vec::new(), None);
    loop {
        if may_move {
            startup.keep_port(&port)?;
        }
        let (me, contacts) = (config.me, contacts(&config.network));
        let mut peer = match replica {
            Some(durable) => {
                node::Peer::start_durable(port, config.clone(), durable).map_err(not_started)?
            }
            None => node::Peer::start_with(port, config.clone(), belongings)
                .map_err(ExitReason::usage)?,
        };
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
        replica = dir.as_deref().map(OpenReplica::open).transpose()?;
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

/// Starts the log and the runtime, and runs a node until it ends.
fn run<N, F>(common: &Common, screen: Screen, node: N) -> Result<(), ExitReason>
where
    N: FnOnce(Signals, LogHandle) -> F,
    F: Future<Output = Result<(), ExitReason>>,
{
    os::allow_files();
    let log = logging::init(common.log_options(screen))?;
    if !common.ephemeral {
        log.give_way_to(common.data_dir.clone());
    }
    free_memory::start();
    let threads = Threads::start("node", WORKERS)?;
    let ended = threads.handle().block_on(async {
        // Signal handlers come first, so that no signal kills the node while it joins.
        node(Signals::install()?, log.clone()).await
    });
    drop(threads);
    if !matches!(ended, Err(ExitReason::SecondSignal)) {
        log.flush_file(FILE_FLUSH_LIMIT);
        if log.flush(FLUSH_LIMIT) && log.report_last_drops() {
            log.flush(FLUSH_LIMIT);
        }
    }
    ended
}
