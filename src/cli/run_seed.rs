//! The seed of the program `seed`, from its port to its stop. It starts anew if DNS corrects its name.

use std::path::Path;

use super::exit_reason::ExitReason;
use super::signals::{self, SignalRequest, Signals};
use super::startup::{Starting, Startup, bind};
use super::{data_dir, own_address, service_status};
use crate::config::{SeedOptions, read_seeds};
use crate::http::{self, Gate};
use crate::logging::LogHandle;
use crate::net::secure::NetworkKeys;
use crate::node::StartError;
use crate::node::host::own_entry::{self, ListedTwice, Memory};
use crate::proto::base::address::Addr;
use crate::proto::machine::config::SeedConfig;
use crate::proto::message::Role;
use crate::setup::Launch;
use crate::storage::{Directory, OpenStore};

/// Refuses an address that neither CONFIG nor the seed's last list has.
pub(super) fn check_listed(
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

pub(super) async fn run(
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
    let (mut startup, mut port) =
        Startup::begin(&args.common, listener, starting, gate, &log).await?;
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
                    signals::replace_keys(&args.common, &mut keys, &startup.log);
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
    if config.forces_new_network {
        check_was_seed(dir.as_deref())?;
    }
    loop {
        let launch = Launch {
            keys: keys.take(),
            dir: dir.as_deref().map(Directory::from),
            ..Launch::default()
        };
        let prepared =
            launch.seed(port, config.clone(), looked_up.is_some()).await.map_err(not_started)?;
        signals.rereads_keys(&prepared.port, &args.common, &startup.log);
        if looked_up.is_some() {
            startup.keep_port(&prepared.port)?;
        }
        let mut seed = prepared.run().map_err(not_started)?;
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
    }
}

fn not_started(error: StartError) -> ExitReason {
    match error {
        StartError::Config(error) => ExitReason::usage(error),
        error => error.into(),
    }
}

/// Refuses `--force-new-network` for a seed that has no list on its disk.
fn check_was_seed(dir: Option<&Path>) -> Result<(), ExitReason> {
    let store = dir.map(OpenStore::open).transpose()?;
    if store.is_none_or(|store| store.lists().lists.is_empty()) {
        return Err(ExitReason::usage(
            "--force-new-network needs a seed that was one before: start one that still has its data directory",
        ));
    }
    Ok(())
}
