//! Entry points of the `seed` and `peer` programs. They parse arguments, start the node, handle
//! signals, and return an exit code. Requires the `programs` feature.
//!
//! Every failure prints one line to stderr that says what is wrong and what to do. The exit code is
//! 1 for a runtime failure, and 2 for an error in the arguments, CONFIG, the key file or the HTTP
//! token file (docs/reference/programs.md).

use std::ffi::OsString;
use std::future::Future;
use std::io::{self, Write};
use std::net::SocketAddr;
use std::process::ExitCode;
use std::time::Duration;

use clap::CommandFactory;

use self::exit_reason::{ExitReason, finish, of_clap_error, parse_node, watch_panics};
pub use self::free_memory::{Allocator, give_memory_back_with};
use self::signals::Signals;
use self::threads::Threads;
use super::warning::warn;
use crate::http::{Gate, Origins};
use crate::net::secure::NetworkKey;
use crate::node::host::own_entry::StoredEntry;
use crate::programs::config::{
    AttachArgs, Common, LogLevel, PeerArgs, SeedArgs, unknown_variables,
};
use crate::programs::shared_log::{self, LogHandle, Screen};
use crate::proto::base::address::Addr;
use crate::proto::machine::event::Severity;
use crate::secret_files::Token;
use crate::storage::{Directory, has_secret, open_secret, secret_file};
use crate::{node, os, programs::console, programs::maelstrom};

mod address_choice;
mod answerer;
mod attach;
mod backup;
mod data_dir;
mod exit_reason;
mod followed_prefix;
mod followed_state;
mod free_memory;
mod give_up;
mod handlers;
mod help;
mod input_check;
mod job;
mod line_blocks;
mod lock;
mod one_command;
mod own_address;
mod publish_lines;
mod run_peer;
mod run_seed;
mod service_status;
mod signals;
mod spellings;
mod startup;
mod state_handlers;
mod supervisor;
mod terminal;
mod threads;

/// Number of threads that run the node. With a second one, each input would pass from one thread to
/// the other, which costs more than reading it.
const WORKERS: usize = 1;

/// Timeout for flushing the console log at exit, in case its reader is stuck.
const FLUSH_LIMIT: Duration = Duration::from_millis(200);

/// Timeout for the last lines of the log file, in case its volume is frozen.
const FILE_FLUSH_LIMIT: Duration = Duration::from_secs(2);

/// Runs the `seed` program with this process's arguments.
pub fn seed_main() -> ExitCode {
    seed_main_from(std::env::args_os())
}

/// Runs the `peer` program with this process's arguments.
pub fn peer_main() -> ExitCode {
    peer_main_from(std::env::args_os())
}

/// Runs the `seed` program with these arguments, the first of which is the program's name. It can
/// run only once per process, because a process has only one logger.
pub fn seed_main_from(args: impl IntoIterator<Item = OsString>) -> ExitCode {
    let mut args: Vec<OsString> = args.into_iter().collect();
    spellings::split_address(&mut args, &SeedArgs::command());
    watch_panics();
    warn_of_variables("seed");
    finish("seed", start_seed(args))
}

/// Checks a seed's arguments and files, and runs the seed until it ends. With `--print-identity` it
/// only prints the identity.
fn start_seed(args: Vec<OsString>) -> Result<(), ExitReason> {
    let mut options: SeedArgs = parse_node(args)?;

    // Printing the identity opens no port. `insecure` skips the check that an open port has a key.
    options.common.insecure |= options.print_identity;
    let common = &options.common;
    let config = options.resolve().map_err(ExitReason::usage)?;

    // The seed has to be in CONFIG, or in the last list on its disk. An address that needs a lookup
    // is checked after that lookup.
    let dir = common.state_dir("seed", common.port);
    let stored_entry = StoredEntry::read(dir.as_deref().map(Directory::from).as_ref())?;
    if options.common.advertise().ip().is_some() {
        run_seed::check_listed(&options, &config, &stored_entry, config.me)
            .map_err(ExitReason::usage)?;
    }

    if options.print_identity {
        return print_identity(common);
    }

    let keys = common.keys().map_err(ExitReason::usage)?;
    let gate = gate(common)?;
    run(common, Screen::Stdout, |signals, log| {
        run_seed::run(&options, config, &stored_entry, keys, gate, signals, log)
    })
}

/// Runs the `peer` program with these arguments, the first of which is the program's name. It can
/// run only once per process, because a process has only one logger.
pub fn peer_main_from(args: impl IntoIterator<Item = OsString>) -> ExitCode {
    let args: Vec<OsString> = args.into_iter().collect();
    watch_panics();

    // A handler (`on`, `answer`) starts this program again as the guard, which runs and watches the
    // handler's command.
    if args.get(1).is_some_and(|first| first == job::GUARD_FLAG) {
        return finish("peer", job::guard(&args[2..]));
    }

    warn_of_variables("peer");

    // A value of a command may look like one of the flags below.
    if wants_to_attach(&args) && attach::has_command(&args) {
        return finish("peer", attach::run(args));
    }

    // These uses need no IP, PORT and CONFIG, so they are recognised before clap demands those.
    if is_flag_set(&args, "maelstrom") {
        return finish("peer", maelstrom_node(args));
    }
    if is_flag_set(&args, "generate-key") {
        return finish("peer", generate_key(&args));
    }
    if wants_to_attach(&args) {
        return finish("peer", attach::run(args));
    }

    finish("peer", start_peer(args))
}

/// Warns about each environment variable that looks like a misspelt option.
fn warn_of_variables(program: &str) {
    // `seed` and `peer` may share an environment file, so accept the variables of both.
    let commands = [SeedArgs::command(), PeerArgs::command(), AttachArgs::command()];
    for unknown in unknown_variables(&commands) {
        warn(program, &unknown);
    }
}

/// Checks a peer's arguments and files, and runs the peer until it ends.
fn start_peer(mut args: Vec<OsString>) -> Result<(), ExitReason> {
    // Without any argument, `SOCKET_ADDRESS` and `VIEW` may describe the peer.
    if args.len() <= 1 {
        args.extend(implied_by_environment()?);
    }

    spellings::expand_port_option(&mut args)?;
    spellings::join_peers(&mut args, &PeerArgs::command());
    spellings::split_address(&mut args, &PeerArgs::command());
    let options: PeerArgs = parse_node(args)?;

    let common = &options.common;
    let config = options.resolve().map_err(ExitReason::usage)?;
    let keys = common.keys().map_err(ExitReason::usage)?;
    let gate = gate(common)?;

    let (commands, screen) = console::prepare(options.console);
    run(common, screen, |signals, log| {
        run_peer::run(&options, config, keys, gate, commands, signals, log)
    })
}

/// Reads the HTTP token and builds the access rules. Called before the node starts.
fn gate(common: &Common) -> Result<Gate, ExitReason> {
    let token = common.http_token().map_err(ExitReason::usage)?;
    let listen = common.http.unwrap_or(common.listen());
    let origins = Origins::new(common.http_allow_origin.iter().cloned());

    let gate = Gate::new(token.as_ref().map(Token::text), listen.ip());
    Ok(gate.named(&common.http_allow_host).open_to(origins))
}

/// Returns the arguments for a peer that is started without any, as in a container that sets only
/// `SOCKET_ADDRESS` (its own address) and `VIEW` (all replicas). They are a fixed preset: no seeds,
/// no generated messages, and one port for links and HTTP. Empty if `SOCKET_ADDRESS` is not set.
fn implied_by_environment() -> Result<Vec<OsString>, ExitReason> {
    let Ok(address) = std::env::var("SOCKET_ADDRESS") else { return Ok(Vec::new()) };
    let Ok(view) = std::env::var("VIEW") else {
        let text = "SOCKET_ADDRESS is set and VIEW is not; set VIEW=IP:PORT,... to the replicas, \
                    or give <IP> <PORT> <CONFIG>";
        return Err(ExitReason::usage(text));
    };

    let me = parse_socket_address(address.trim())?;
    let mut peers = parse_view(&view)?;
    if peers.is_empty() {
        // The first peer of a network lists itself.
        peers.push(me.into());
    }

    let peers: Vec<String> = peers.iter().map(ToString::to_string).collect();
    let mut implied = vec![
        me.ip().to_string(),
        me.port().to_string(),
        format!("--peers={}", peers.join(",")),
        format!("--http={me}"),
        "--gossip-count=0".to_owned(),
    ];

    // An argument would win against the environment, so these give way to it.
    let is_set = |name| std::env::var_os(name).is_some_and(|value| !value.is_empty());
    if !is_set("RUMORMILL_KEY_FILE") {
        implied.push("--insecure".to_owned());
    }
    if !is_set("RUMORMILL_DATA_DIR") && !is_set("RUMORMILL_EPHEMERAL") {
        implied.push("--ephemeral".to_owned());
    }
    if !is_set("RUMORMILL_MAX_KEY_BYTES") {
        // The clients of the course's store expect a longer key to be refused.
        implied.push("--max-key-bytes=50".to_owned());
    }

    Ok(implied.into_iter().map(OsString::from).collect())
}

/// Parses the value of `SOCKET_ADDRESS`: an IP address, and a port other than 0.
fn parse_socket_address(text: &str) -> Result<SocketAddr, ExitReason> {
    match text.parse::<SocketAddr>() {
        Ok(address) if address.port() != 0 => Ok(address),
        _ => Err(ExitReason::usage(format!(
            "SOCKET_ADDRESS names {text:?}; write IP:PORT, such as 127.0.0.1:8085"
        ))),
    }
}

/// Parses the value of `VIEW`: addresses with commas between them. Empty entries are skipped.
fn parse_view(view: &str) -> Result<Vec<Addr>, ExitReason> {
    let entries = view.split(',').map(str::trim).filter(|entry| !entry.is_empty());
    entries
        .map(|entry| {
            Addr::listed(entry)
                .map_err(|why| ExitReason::usage(format!("VIEW names {entry:?}, which {why}")))
        })
        .collect()
}

/// Whether the flag `option` is set in the arguments or the environment. Flags such as
/// `--maelstrom` make IP, PORT and CONFIG unnecessary, so they are checked before clap runs.
fn is_flag_set(args: &[OsString], option: &str) -> bool {
    // The words after `--` belong to a command. Of several uses of the flag, the last one counts.
    let own_args = args.split(|arg| arg == "--").next().unwrap_or_default();
    let given = own_args.iter().rev().filter_map(|arg| arg.to_str()).find_map(|arg| {
        let rest = arg.strip_prefix("--")?.strip_prefix(option)?;
        if rest.is_empty() { Some(true) } else { rest.strip_prefix('=').map(is_yes) }
    });

    let variable = format!("RUMORMILL_{}", option.to_uppercase().replace('-', "_"));
    given.unwrap_or_else(|| std::env::var(variable).is_ok_and(|text| is_yes(&text)))
}

/// Whether the value of a flag turns it on.
fn is_yes(text: &str) -> bool {
    matches!(text.to_lowercase().as_str(), "true" | "t" | "yes" | "y" | "on" | "1")
}

/// Whether the arguments or the environment request the console of another process.
fn wants_to_attach(args: &[OsString]) -> bool {
    let mut own_args = args.iter().filter_map(|arg| arg.to_str()).take_while(|arg| *arg != "--");
    let has_option = own_args.any(|arg| arg == "--attach" || arg.starts_with("--attach="));
    let has_variable = std::env::var_os("RUMORMILL_ATTACH").is_some_and(|at| !at.is_empty());

    // An IP address or `--port` as the first argument starts a peer, whatever the variable has.
    let first = args.get(1).and_then(|arg| arg.to_str()?.split('=').next());
    let starts_peer = spellings::begins_with_ip(args) || first == Some("--port");

    has_option || (has_variable && !starts_peer)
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
        // The administrator may run this as root. The service runs as the owner of the data
        // directory, and has to be able to read the new files.
        for made in [&secret_file(&dir), &dir] {
            os::give_to_owner_of(&common.data_dir, made)?;
        }

        let mut advice = "if the seed has run before, give its IP, PORT and --data-dir".to_owned();
        if let Some(old_ip_dir) = data_dir::former(&dir, "seed", common.listen()) {
            advice += &format!(", or put {} in its place", old_ip_dir.display());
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
    let (args, options) = PeerArgs::parse_maelstrom(args).map_err(of_clap_error::<PeerArgs>)?;
    let least_severity = match args.common.log_level {
        LogLevel::Debug | LogLevel::Trace => Severity::Debug,
        LogLevel::Error | LogLevel::Warn | LogLevel::Info => Severity::Warn,
    };
    maelstrom::run(options, node::random_seed(), least_severity).map_err(|error| {
        ExitReason::running(format!("cannot go on: {error}; is Maelstrom still there?"))
    })
}

/// Prepares the process for a seed or a peer, runs `node` until it ends, and writes the last lines
/// of the log.
fn run<N, F>(common: &Common, screen: Screen, node: N) -> Result<(), ExitReason>
where
    N: FnOnce(Signals, LogHandle) -> F,
    F: Future<Output = Result<(), ExitReason>>,
{
    // HTTP clients could exhaust the usual limit of open files, so it is raised.
    os::allow_files();

    // If the log shares a nearly full volume with the data, it drops lines so that the data has
    // room.
    let log = shared_log::init(common.log_options(screen))?;
    if !common.ephemeral {
        log.give_way_to(common.data_dir.clone());
    }

    // A background thread gives freed memory back to the system, so that the process shrinks again.
    free_memory::start();
    let threads = Threads::start("node", WORKERS)?;
    let ended = threads.handle().block_on(async {
        // Signal handlers come first, so that no signal kills the node while it joins.
        node(Signals::install()?, log.clone()).await
    });
    drop(threads);

    // After a second signal the process ends at once, and does not wait for its log.
    if !matches!(ended, Err(ExitReason::SecondSignal)) {
        log.flush_file(FILE_FLUSH_LIMIT);

        // If the log has dropped lines, it adds a last warning about that, which needs another
        // flush.
        let is_flushed = log.flush(FLUSH_LIMIT);
        if is_flushed && log.report_last_drops() {
            log.flush(FLUSH_LIMIT);
        }
    }
    ended
}
