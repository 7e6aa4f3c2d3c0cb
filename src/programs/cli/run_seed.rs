//! The seed of the program `seed`, from the binding of its port to its stop.
//!
//! A seed is known by its [entry](crate::proto::machine::network::listed::SeedEntry) in the seed
//! list. If a stale DNS answer has given it the wrong name, it ends, and a new seed starts in the
//! same process.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use super::exit_reason::ExitReason;
use super::own_address::{self, OwnAddress};
use super::signals::{self, SignalRequest, Signals};
use super::startup::{Starting, Startup, bind};
use super::{data_dir, service_status};
use crate::http::{self, Gate};
use crate::net::secure::NetworkKeys;
use crate::node::host::own_entry::{self, ListedTwice, StoredEntry};
use crate::node::{Port, Seed, SeedHandle, StartError};
use crate::programs::config::{SeedArgs, read_seeds};
use crate::programs::shared_log::LogHandle;
use crate::proto::base::address::Addr;
use crate::proto::machine::config::SeedConfig;
use crate::proto::message::Role;
use crate::setup::Launch;
use crate::storage::{Directory, OpenStore};

/// Runs the seed until a signal stops it, until it is removed from the seed list, or until it
/// fails.
///
/// The arguments have been checked, and the log and the signal handlers are installed.
/// `stored_entry` has the name and the last seed list from the data directory.
pub(super) async fn run(
    options: &SeedArgs,
    config: SeedConfig,
    stored_entry: &StoredEntry,
    keys: Option<NetworkKeys>,
    gate: Gate,
    signals: Signals,
    log: LogHandle,
) -> Result<(), ExitReason> {
    let (mut process, mut port) =
        SeedProcess::open_ports(options, config, keys, gate, signals, log).await?;

    let Some(found) = process.wait_for_entry(stored_entry, &port).await? else { return Ok(()) };
    process.adopt_entry(found)?;

    // Each round runs one seed. A stale DNS answer may have given it the wrong one of the listed
    // host names. If DNS corrects that, a further round starts it under the right name.
    loop {
        let mut seed = process.start_seed(port).await?;
        let handle = seed.handle();
        process.attach(&seed);

        let new_name = match process.wait_while_running(&mut seed, &handle).await {
            Outcome::StopRequested => {
                // The API stops before the seed, so that open requests are still answered. A second
                // signal aborts the stop. The empty future means that a seed logs no undone work
                // then.
                let (api, node_log) = process.startup.begin_stop();
                let stop = api.stop_before(seed.end());
                return process
                    .signals
                    .wait_for_stop(&process.log, &node_log, stop, async {})
                    .await;
            }
            Outcome::Ended(result) => {
                // A seed that was removed from the list has logged that. Only the API is left to
                // stop.
                let (api, _node_log) = process.startup.begin_stop();
                api.stop_before(async {}).await;
                return result.map_err(ExitReason::running);
            }
            Outcome::NameCorrected(new_name) => new_name,
        };

        port =
            process.startup.begin_move(new_name, "DNS has corrected the name of this address")?;
        seed.halt().await.map_err(ExitReason::running)?;
        process.configure_for(new_name);
    }
}

/// The parts of the program that outlast a seed that starts again under another name.
struct SeedProcess<'a> {
    startup: Startup,
    log: LogHandle,
    signals: Signals,
    /// The network keys, until the first seed takes them. The port keeps them for later seeds.
    keys: Option<NetworkKeys>,
    /// Whether links are encrypted. False before the entry is known.
    has_key: bool,
    config: SeedConfig,
    options: &'a SeedArgs,
    /// The address to which the port is bound. It may be `0.0.0.0`.
    listen: SocketAddr,
    /// The seed's data directory. None with `--ephemeral`, and before the entry is known.
    dir: Option<PathBuf>,
    /// As [`FoundEntry::looked_up`].
    looked_up: Option<Addr>,
}

/// This seed's entry in the seed list.
struct FoundEntry {
    /// An IP address or a host name, with the port.
    entry: Addr,
    /// The seed's IP address, if only DNS connects it with the name in `entry`. DNS may still
    /// correct such a name. None if the entry is an IP address, or a name that the disk has.
    looked_up: Option<Addr>,
}

/// The event that ends the ordinary work of a seed.
enum Outcome {
    StopRequested,
    /// The seed has ended by itself.
    Ended(Result<(), String>),
    /// DNS now leads this other listed name to the seed's address.
    NameCorrected(Addr),
}

impl<'a> SeedProcess<'a> {
    /// Binds the seed's port, and begins to serve HTTP before the seed has started. `gate` has the
    /// access rules for HTTP. Also returns the port, which the seed takes when it starts.
    async fn open_ports(
        options: &'a SeedArgs,
        config: SeedConfig,
        keys: Option<NetworkKeys>,
        gate: Gate,
        signals: Signals,
        log: LogHandle,
    ) -> Result<(Self, Port), ExitReason> {
        let common = &options.common;
        let seeds = config.network.seeds();

        let needs_ipv6 =
            own_address::needs_ipv6(&options.common.advertise(), common.ip, seeds).await;
        let listener = bind(common.listen(), needs_ipv6).await?;
        let listen = listener.local_addr()?;

        let starting =
            Starting { role: Role::Seed, me: config.me, seeds: seeds.len(), has_console: false };
        let (startup, port) = Startup::begin(common, listener, starting, gate, &log).await?;

        // `adopt_entry` sets `has_key`, `dir` and `looked_up`, once the seed has found itself in
        // the seed list.
        let process = Self {
            startup,
            log,
            signals,
            keys,
            has_key: false,
            config,
            options,
            listen,
            dir: None,
            looked_up: None,
        };
        Ok((process, port))
    }

    /// Waits until this seed knows its [entry](crate::proto::machine::network::listed::SeedEntry)
    /// in the seed list. That may need DNS or a route. Returns `None` if a signal stops the process
    /// first.
    async fn wait_for_entry(
        &mut self,
        stored_entry: &StoredEntry,
        port: &Port,
    ) -> Result<Option<FoundEntry>, ExitReason> {
        let node_log = &self.startup.log;
        loop {
            let search = find_entry(
                self.options,
                &self.config,
                stored_entry,
                self.listen,
                port,
                &self.startup,
            );
            let request = tokio::select! {
                request = self.signals.next_request(&self.log, node_log) => request,
                found = search => return found.map(Some),
            };
            if request == SignalRequest::Stop {
                return Ok(None);
            }

            // SIGHUP rereads the key file and CONFIG, and the search begins again with the new
            // seeds. A faulty file changes nothing.
            signals::replace_keys(&self.options.common, &mut self.keys, node_log);
            let reread = self.options.resolve();
            signals::log_config(reread.as_ref().map(|config| config.network.seeds()), node_log);
            if let Ok(config) = reread {
                self.config = config;
            }
        }
    }

    /// Gives the first seed its entry, and chooses the data directory. Fails if
    /// `--force-new-network` finds no seed list there.
    fn adopt_entry(&mut self, found: FoundEntry) -> Result<(), ExitReason> {
        let common = &self.options.common;

        self.config.me = found.entry;
        self.looked_up = found.looked_up;
        self.has_key = self.keys.is_some();

        self.dir = common.state_dir("seed", common.port);
        self.startup.set_address(found.entry, self.dir.is_some());
        if let Some(dir) = &self.dir {
            data_dir::warn_of_former(dir, "seed", common.listen(), &self.startup.log);
        }

        if self.config.forces_new_network {
            check_was_seed(self.dir.as_deref())?;
        }
        Ok(())
    }

    /// Loads a seed, and starts it at `port`.
    async fn start_seed(&mut self, port: Port) -> Result<Seed, ExitReason> {
        let is_new_name = self.looked_up.is_some();
        let launch = Launch {
            keys: self.keys.take(),
            dir: self.dir.as_deref().map(Directory::from),
            ..Launch::default()
        };
        let prepared =
            launch.seed(port, self.config.clone(), is_new_name).await.map_err(not_started)?;

        self.signals.reread_keys_for(&prepared.port, &self.options.common, &self.startup.log);

        // DNS may still correct a new name, and the next seed then needs the port.
        if is_new_name {
            self.startup.keep_port(&prepared.port)?;
        }

        prepared.run().map_err(not_started)
    }

    /// Connects a running seed to SIGHUP, to the HTTP API and to the reports for systemd.
    fn attach(&mut self, seed: &Seed) {
        self.signals.reread_config_for(&self.options.config, &seed.handle());

        // There is an event log only with `--http`, and only that needs routes.
        let event_log = self.startup.sinks.followed.clone();
        let routes = event_log.map(|event_log| http::seed_routes(seed.handle(), event_log));
        self.startup.attach_node(seed.handle(), routes, service_status::of_seed);
    }

    /// Waits until the seed has to stop or to take another name, or has ended. Meanwhile it serves
    /// the signals that reread files or reopen the log.
    async fn wait_while_running(&mut self, seed: &mut Seed, handle: &SeedHandle) -> Outcome {
        // With a key, the other seeds have pinned this seed's identity to the name under which it
        // has a quorum. So that name has to stay.
        let may_change =
            async || !self.has_key || handle.status().await.is_ok_and(|status| !status.has_quorum);
        let corrected = async {
            let Some(me) = self.looked_up else { return std::future::pending().await };
            own_entry::corrected_name(me, self.config.me, &self.config.network, may_change).await
        };

        tokio::select! {
            () = self.signals.stop_requested(&self.log, &self.startup.log) => Outcome::StopRequested,
            result = seed.ended() => Outcome::Ended(result),
            new_name = corrected => Outcome::NameCorrected(new_name),
        }
    }

    /// Prepares the settings of the seed that starts under a corrected name. It reads CONFIG again,
    /// and keeps the old settings if that fails.
    fn configure_for(&mut self, new_name: Addr) {
        if let Ok(config) = self.options.resolve() {
            self.config = config;
        }
        self.config.me = new_name;
        self.startup.set_address(new_name, self.dir.is_some());
    }
}

/// Finds this seed's [entry](crate::proto::machine::network::listed::SeedEntry) in the seed list.
/// Waits while the seed has no address that is listed, or to which a listed name leads.
async fn find_entry(
    options: &SeedArgs,
    config: &SeedConfig,
    stored_entry: &StoredEntry,
    listen: SocketAddr,
    port: &Port,
    startup: &Startup,
) -> Result<FoundEntry, ExitReason> {
    let advertise = options.common.advertise();
    let network = &config.network;

    // The name on the disk comes first, because a stale DNS answer could give this seed the name of
    // another one.
    if let Some(name) = stored_entry.name_in(network, advertise.address(listen)) {
        return Ok(FoundEntry { entry: name, looked_up: None });
    }

    let given = options.common.ip;
    let address = OwnAddress { advertise, given, listen, contacts: network.seeds() };
    let transport = &port.platform.transport;
    let show_wait = |why: &str| startup.show_wait(why);

    // No wait changes an address that the arguments have fixed.
    let check = |me| check_listed(options, config, stored_entry, me);
    if let Some(me) = address.fixed() {
        check(me).map_err(ExitReason::usage)?;
    }

    // Nor does it help if no entry has the advertised port.
    let provisional = address.advertise.address(listen);
    let mut entries = network.seeds().iter().chain(stored_entry.seeds());
    if entries.all(|entry| entry.port() != provisional.port()) {
        check(provisional).map_err(ExitReason::usage)?;
    }

    loop {
        let me = address.find(startup, check).await;

        // A seed that CONFIG has dropped uses its entry in the last list on its disk, because the
        // others need its vote for the new list. `--force-new-network` does not use that last list.
        let former = if config.forces_new_network { None } else { stored_entry.former_entry(me) };
        let search =
            own_entry::find_myself(transport, me, network, former, &startup.log, show_wait);

        // While the seed waits for its name, DNS or a new route may show that `me` was wrong.
        let listed = tokio::select! {
            biased;
            listed = search => listed,
            () = address.outdated(me) => continue,
        };
        let entry = listed.map_err(|error| ExitReason::usage(in_file(&error, &options.config)))?;

        // A name that only DNS links to this seed may be wrong. The caller needs `me` to check it
        // again later.
        let is_new_name = entry != me && Some(entry) != former;
        return Ok(FoundEntry { entry, looked_up: is_new_name.then_some(me) });
    }
}

/// Refuses an address that neither CONFIG nor the seed's last list has.
///
/// The last list counts because the other seeds need this seed to agree on a list without it.
pub(super) fn check_listed(
    options: &SeedArgs,
    config: &SeedConfig,
    stored_entry: &StoredEntry,
    me: Addr,
) -> Result<(), String> {
    let was_listed = !config.forces_new_network && stored_entry.former_entry(me).is_some();
    if was_listed {
        return Ok(());
    }
    options.check_address(&config.network, me).map_err(|error| error.to_string())
}

/// Formats the error as `FILE:LINE: message`, pointing at the later of the two entries.
fn in_file(error: &ListedTwice, path: &Path) -> String {
    let ListedTwice { one, other } = *error;
    let seeds = read_seeds(path).unwrap_or_default();
    match seeds.iter().rev().find(|seed| [one, other].contains(&seed.address)) {
        Some(seed) => format!("{}:{}: {error}", path.display(), seed.line),
        None => format!("{}: {error}", path.display()),
    }
}

/// Converts an error of the seed's start. Invalid settings are a mistake of the user (exit code 2).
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
