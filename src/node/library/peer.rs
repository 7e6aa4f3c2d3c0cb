//! Starts a peer in a program, and lets it leave.

use std::sync::Arc;

use tokio::sync::oneshot;

use super::handle::{Handle, Node, Stopped};
#[cfg(feature = "durable")]
use super::handle::{Loaded, StartError};
use crate::net::secure::Security;
#[cfg(feature = "durable")]
use crate::node::callers::tag_keeper::TagKeeper;
#[cfg(feature = "durable")]
use crate::node::host::disk::Disk;
use crate::node::host::inbox::Hosted;
#[cfg(feature = "durable")]
use crate::node::host::kept_files;
use crate::node::host::listener::Port;
use crate::node::host::named_contacts::follow_names;
use crate::node::host::platform::Platform;
use crate::proto::base::address::Addr;
#[cfg(feature = "durable")]
use crate::proto::kv::request::StoreChange;
use crate::proto::kv::store::StoreState;
use crate::proto::machine::commands::LeaveReport;
use crate::proto::machine::config::{InvalidConfig, PeerConfig};
use crate::proto::machine::network::notes::SeedNotes;
#[cfg(feature = "durable")]
use crate::proto::machine::network::{Network, notes::Descent};
use crate::proto::membership::tags::TagMap;
use crate::proto::peer::PeerMachine;
#[cfg(feature = "durable")]
use crate::storage::{
    AddressesFile, Directory, LastKeys, LineageFile, LoggedFile, SeedNotesFile, TagsFile,
    foreign_data,
};

/// A running peer.
///
/// It has all the methods of a [`PeerHandle`], plus those that stop the peer. Dropping it does not
/// stop the peer, which runs until its runtime shuts down.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let peer = rumormill::Setup::at("127.0.0.1:0").peer().await?;
/// peer.ready().await?;
/// assert!(peer.status().await?.members.contains(&peer.address()));
/// peer.leave().await;
/// # Ok(()) }
/// ```
pub type Peer = Node<PeerMachine>;

/// A handle for using a [`Peer`] from any task. Cheap to clone.
///
/// It has all the methods of the peer, except those that start or stop it.
///
/// ```
#[doc = include_str!("../../example_setup.txt")]
/// let handle = peer.handle();
/// let task = tokio::spawn(async move { handle.publish("news", "from another task").await });
/// task.await??;
/// # Ok(()) }
/// ```
pub type PeerHandle = Handle<PeerMachine>;

/// The state that a peer without a data directory takes to another address.
#[derive(Default)]
pub(crate) struct CarriedState {
    store: Option<StoreState>,
    tags: Option<TagMap>,
    lineage: String,
    neighbours: Vec<Addr>,
    notes: Option<SeedNotes>,
    /// The numbers of the messages that it has logged.
    logged: Option<String>,
}

#[cfg(feature = "programs")]
impl CarriedState {
    /// Reads all of this state except the store. Call it before the peer ends, because its tags and
    /// links end with a leave.
    pub(crate) fn of(machine: &PeerMachine, me: Addr) -> Self {
        Self {
            store: None,
            tags: machine.tags_of(&me).cloned(),
            lineage: machine.lineage(),
            neighbours: machine.neighbours(),
            notes: Some(machine.network().notes()),
            logged: Some(machine.logged_text()),
        }
    }

    /// Adds the store of the peer that has ended, so that it has each confirmed write.
    pub(crate) fn with_store_of(self, machine: &PeerMachine) -> Self {
        Self { store: Some(machine.replica().store().clone()), ..self }
    }
}

/// Makes a peer, which signs its messages if the links of this port are encrypted.
fn machine(
    config: PeerConfig,
    platform: &Platform,
    security: Option<&Security>,
    notes: Option<SeedNotes>,
) -> PeerMachine {
    let has_seeds = config.network.has_seeds();
    let mut machine = PeerMachine::new(config, platform.random());

    // The identities that this node has pinned for its seeds.
    let mut pins = Vec::new();
    if let Some(security) = security {
        pins = security.known_seeds();
        machine = machine.signing(Arc::new(security.clone()));
    }

    if has_seeds { machine.recalling(notes, pins) } else { machine }
}

/// Whether the stored notes are older than the last run. Up to 0.1.8 a peer without seeds left
/// those of an earlier run with seeds in place, beside its lineage.
#[cfg(feature = "durable")]
fn are_outdated(notes: &SeedNotes, network: &Network, dir: &Directory) -> Result<bool, StartError> {
    let has_lost_seeds = !network.has_seeds() && !notes.all_seeds().is_empty();
    Ok(has_lost_seeds && !LineageFile::open(dir)?.1.is_empty())
}

/// The keys and the addresses by which a later start recognises this peer's network.
#[cfg(feature = "durable")]
fn keys_and_addresses(config: &PeerConfig, security: Option<&Security>) -> LastKeys {
    LastKeys {
        fingerprints: security.map(Security::fingerprints).unwrap_or_default(),
        addresses: [&[config.me], config.membership.contacts(), config.network.seeds()].concat(),
    }
}

/// Fails if the data in `dir`, which was stored with these `notes`, is of another network than this
/// one with its `settings`. If only the seeds can show that, the peer starts and asks them.
#[cfg(feature = "durable")]
fn check_network(
    network: &mut Network,
    settings: &LastKeys,
    notes: &SeedNotes,
    dir: &Directory,
) -> Result<(), StartError> {
    if notes.network() != network.name {
        let difference = format!("which is named {:?} and not {:?}", notes.network(), network.name);
        return Err(StartError::Setup(foreign_data(dir, &difference)));
    }

    let former_seeds = notes.all_seeds();
    if former_seeds.is_empty()
        && let Some(members) = settings.foreign_members(dir)?
    {
        let difference =
            format!("which has another key and the peers {}", Addr::name_some(&members));
        return Err(StartError::Setup(foreign_data(dir, &difference)));
    }

    // A network without seeds may get some.
    if former_seeds.is_empty() || network.seeds().iter().any(|seed| former_seeds.contains(seed)) {
        return Ok(());
    }

    let refusal = foreign_data(dir, &format!("which has the seeds {}", Addr::join(&former_seeds)));
    if !network.has_seeds() {
        return Err(StartError::Setup(refusal));
    }
    network.require_descent(Descent { former_seeds, refusal, is_refuted: false });
    Ok(())
}

impl Peer {
    /// Starts a peer without a disk, with the state that this process's peer had at another
    /// address. The default is no state.
    pub(crate) fn start_with(
        port: Port,
        mut config: PeerConfig,
        CarriedState { store, tags, lineage, neighbours, notes, logged }: CarriedState,
    ) -> Result<Self, InvalidConfig> {
        config.tags = tags.unwrap_or(config.tags);
        config.check()?;

        let me = config.me;
        let network = config.network.clone();
        let membership = config.membership.clone();
        let mut machine = machine(config, &port.platform, port.security.as_ref(), notes);
        if let Some(store) = store {
            machine = machine
                .with_logged(logged.as_deref())
                .carrying(store)
                .with_lineage(&lineage)
                .linked_before(neighbours);
        }

        let peer = Self::run(machine.logging(port.log.costly_lines), port, me, network);
        follow_names(&peer.handle, &membership);
        Ok(peer)
    }

    /// The part of a start that reads the disk, and so blocks. Returns the rest of the start, which
    /// needs the port.
    #[cfg(feature = "durable")]
    pub(crate) fn load(
        mut config: PeerConfig,
        platform: &Platform,
        security: Option<&Security>,
        Disk { dir, state, start_writer }: Disk<StoreState, StoreChange>,
    ) -> Result<Loaded<PeerMachine>, StartError> {
        config.check()?;

        // The tags that an operator has stored are combined with those of the settings, so the
        // result is checked again.
        let (tag_keeper, tags) = TagKeeper::of(TagsFile::open(&dir, config.tags)?);
        config.tags = tags;
        config.check()?;

        let settings = keys_and_addresses(&config, security);
        let (mut notes_file, notes) = SeedNotesFile::open(&dir)?;
        if let Some(notes) = &notes
            && !state.context().is_empty()
            && !are_outdated(notes, &config.network, &dir)?
        {
            check_network(&mut config.network, &settings, notes, &dir)?;
        }

        let me = config.me;
        let network = config.network.clone();
        let membership = config.membership.clone();
        let (logged_file, logged) = LoggedFile::open(&dir);
        let mut files = vec![kept_files::logged(logged_file)];
        let mut machine = machine(config, platform, security, notes)
            .with_logged(logged.as_deref())
            .recovered(state);

        // Without seeds, a peer recognises its network by its lineage, and dials its last
        // neighbours.
        if !network.has_seeds() {
            // Its notes have only the name of the network, and never change. A full disk must not
            // stop the start.
            let _ = notes_file.keep(&network.notes());

            let (lineage_file, lineage) = LineageFile::open(&dir)?;
            let neighbours_file = AddressesFile::neighbours(&dir);
            machine = machine.with_lineage(&lineage).linked_before(neighbours_file.read()?);
            let stored_keys = LastKeys::read(&dir)?;
            files.extend([
                kept_files::last_keys(dir.clone(), stored_keys, settings, security.cloned()),
                kept_files::lineage(lineage_file, lineage),
                kept_files::neighbours(neighbours_file),
            ]);
        }

        Ok(Box::new(move |port: Port| {
            let machine = machine.logging(port.log.costly_lines);
            let peer = Self::run_durable(
                machine,
                port,
                me,
                network,
                Some(notes_file),
                files,
                start_writer,
            )?;

            // An operator's changes of the tags go to their file from now on.
            peer.handle.set_tag_keeper(tag_keeper);
            follow_names(&peer.handle, &membership);
            Ok(peer)
        }))
    }

    /// Hands this peer's writes and messages to a member that is staying, leaves the network, and
    /// stops. The port is then free.
    ///
    /// If there is nothing to hand over, or no member to take it, this takes up to 2 s. Otherwise
    /// it continues while the transfer makes progress, up to [`PeerConfig::drain_timeout`]. The
    /// peer logs a warning if any data is left.
    ///
    /// Once this future has been polled, the peer leaves even if the future is dropped. A
    /// [`Setup`](crate::Setup) with the same data directory waits for the leave to finish. Without
    /// a directory, the same applies to the address.
    pub async fn leave(self) {
        let _ = self.leave_with_report().await;
    }

    /// Like [`Peer::leave`], but returns how much could not be handed over.
    ///
    /// ```
    #[doc = include_str!("../../example_setup.txt")]
    /// let other = start_peer().await?;
    /// other.store().put("colour", rumormill::Value::new(&"blue".into())?, None).await?;
    /// assert!(other.leave_with_report().await?.is_complete());
    /// assert!(peer.store().find("colour", None).await?.is_some());
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    ///
    /// Fails if the peer failed before the hand-over finished. The reason is logged.
    pub async fn leave_with_report(self) -> Result<LeaveReport, Stopped> {
        let (report, ended) = self.begin_leave();
        let _ = ended.await;
        report.await.map_err(|_| Stopped)
    }

    /// As [`Peer::leave`]. It fails if the disk has failed meanwhile, or if members stay that may
    /// lack writes or messages. The log has both too.
    #[cfg(feature = "programs")]
    pub(crate) async fn leave_checked(self) -> Result<(), String> {
        let (report, ended) = self.begin_leave();
        ended.await?;

        let LeaveReport { writes, messages, may_others_stay } = report.await.unwrap_or_default();
        if may_others_stay && (writes > 0 || messages > 0) {
            return Err(format!(
                "stopped with {writes} writes and {messages} messages that no other member is known to have; \
                 to pass the writes on, start this peer again with its data directory where it reaches the others"
            ));
        }
        Ok(())
    }

    /// As [`Peer::leave`], for a peer that starts again at another address with its store. So it
    /// warns of no writes that are left. It fails if the disk has failed meanwhile.
    #[cfg(feature = "programs")]
    pub(crate) async fn leave_to_move(self) -> Result<(), String> {
        self.handle.post(|_| Some(crate::proto::machine::commands::PeerCommand::KeepStore));
        self.begin_leave().1.await
    }

    /// Makes the peer leave. Returns a receiver for the report of the hand-over, and a future for
    /// the end of the peer.
    fn begin_leave(
        self,
    ) -> (oneshot::Receiver<LeaveReport>, impl Future<Output = Result<(), String>>) {
        let (left, report) = oneshot::channel();
        // Further messages are refused, as are those that wait for room among the posted ones.
        self.handle.post_room().close();
        self.handle.post(|waiting| {
            waiting.left = Some(left);
            Some(PeerMachine::stop(waiting))
        });
        (report, self.ending(async {}))
    }
}

impl Peer {
    /// Same as [`PeerHandle::unordered`].
    pub fn unordered(&self) -> PeerHandle {
        self.handle.unordered()
    }
}

impl PeerHandle {
    /// Returns a handle whose lock requests, messages, requests and tag changes are independent of
    /// the store. They do not wait for writes, so other programs' data transfers do not delay them.
    ///
    /// - A message can also overtake this peer's earlier messages.
    /// - The reply to a request does not wait for writes either.
    /// - A lock passes earlier holders' writes on to the next holder, but not the writes made at
    ///   this peer. The grant [is incomplete](crate::Claim::is_incomplete) while this peer may be
    ///   missing earlier holders' writes.
    ///
    /// ```
    #[doc = include_str!("../../example_setup.txt")]
    /// let prompt = peer.unordered();
    /// prompt.set_tag("state", "drained").await?;
    /// prompt.publish("alarms", "disk full").await?;
    /// let leader = prompt.claim("leader").await?;
    /// # Ok(()) }
    /// ```
    #[must_use]
    pub fn unordered(&self) -> Self {
        self.with_order(false)
    }

    pub(crate) fn with_order(&self, is_ordered: bool) -> Self {
        let mut handle = self.clone();
        handle.is_ordered = is_ordered;
        handle
    }
}

#[cfg(feature = "programs")]
impl PeerHandle {
    /// Ends a hand-over at once, and waits until its warnings are logged.
    pub(crate) async fn leave_now(self) {
        let _ =
            self.command(|_| Some(crate::proto::machine::commands::PeerCommand::LeaveNow)).await;
        // The host flushes its log before each look.
        let _ = self.look(|_| ()).await;
    }
}
