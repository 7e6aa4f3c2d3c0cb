//! Keeps a seed in line with CONFIG and with the seed list in force (docs/design/seed-list.md).
//!
//! CONFIG lists the seeds that an operator wants. This seed compares it with the list in force,
//! connects with the seeds of both, and retires when it is removed. `agreement.rs` decides on the
//! next list, and `adoption.rs` takes those that are in force at other nodes.

use std::collections::BTreeSet;
use std::time::Duration;

use super::adoption::{self, Adoption};
use super::agreement::Agreement;
use super::bootstrap::Bootstrap;
use super::context::SeedContext;
use super::electorate::Electorate;
use super::event::SeedEvent;
use super::goals::{broadcast_intent, course_of};
use super::pending_writes::PendingWrite;
use crate::proto::base::address::Addr;
use crate::proto::base::advice;
use crate::proto::base::identity::Identity;
use crate::proto::base::ignored_in_eq::IgnoredInEq;
use crate::proto::base::time::{Time, track_since};
use crate::proto::machine::Conn;
use crate::proto::machine::commands::{ConfiguredSeeds, KeptLists};
use crate::proto::machine::event::Severity;
use crate::proto::machine::network::Course;
use crate::proto::membership::change::BootstrapStage;
use crate::proto::membership::seed_list::SeedList;
use crate::proto::message::seed_lists::ListNews;
use crate::proto::message::{Hello, Reconfiguration, Role, ToPeer};

/// Maximum number of connected processes that are no seeds, and are dialled back.
const MAX_APPLICANTS: usize = 64;
/// Time without a quorum after which a seed logs a warning. Until then the other seeds may still be
/// starting, or waiting for their SIGHUP.
const ALONE: Duration = Duration::from_secs(5);

/// Time for which a removed seed waits to be added again, if its CONFIG was written anew with the
/// same seeds.
const RETURN_TIME: Duration = Duration::from_secs(10);

/// Flag bit in the stored modification time of CONFIG. It is set if this seed was removed from the
/// list while using that file. If the process is restarted with the same file, it does not apply to
/// become a seed again.
const REMOVED: u64 = 1 << 63;

/// The seed lists in CONFIG and in force, and the agreement on the next one.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct SeedListChanges {
    /// The modification time of CONFIG. It matters only to a removed seed, which returns with a
    /// file of the same content.
    written: u64,
    /// Whether CONFIG was written between the last run of this seed and this one.
    was_rewritten: bool,
    /// Whether this seed was removed from the list while it had this version of the file.
    was_removed: bool,
    /// Whether it was removed with an earlier version. The others may then add it.
    may_return: bool,
    /// Whether it waits to be added only for [`RETURN_TIME`], whatever its CONFIG requests. A file
    /// that was restored from a backup looks newly written too, and only the other seeds can tell
    /// that from an edit.
    awaits_invitation: bool,
    /// Time since which it waits to be added.
    waits_since: IgnoredInEq<Option<Time>>,
    agreement: Agreement,
    adoption: Adoption,
    /// Processes that are connected as seeds of a newer list, and are not in this seed's list.
    applicants: BTreeSet<Addr>,
    /// Time since which this seed has not reached a quorum.
    alone_since: IgnoredInEq<Option<Time>>,
    /// Time since which no quorum has this seed's CONFIG, although that requests a change.
    unshared_since: IgnoredInEq<Option<Time>>,
}

impl SeedListChanges {
    pub(crate) fn new(written: u64, rng_seed: u64) -> Self {
        Self {
            written,
            was_rewritten: false,
            was_removed: false,
            may_return: false,
            awaits_invitation: false,
            waits_since: IgnoredInEq(None),
            agreement: Agreement::new(rng_seed),
            adoption: Adoption::default(),
            applicants: BTreeSet::new(),
            alone_since: IgnoredInEq(None),
            unshared_since: IgnoredInEq(None),
        }
    }

    /// Sets the state that was on disk.
    pub(crate) fn recover(&mut self, kept: &KeptLists) {
        self.agreement.paxos.recover(kept.vow.clone());

        // A seed that retires deletes its lists, and stores the time of its CONFIG with a flag.
        let removed = kept.config.filter(|written| written & REMOVED != 0 && kept.lists.is_empty());
        self.was_removed = removed == Some(self.written | REMOVED);
        self.may_return = removed.is_some() && !self.was_removed;
        self.was_rewritten = kept.config.is_some_and(|last| last < self.written);
    }

    /// Handles the start of the process.
    pub(crate) fn start(&mut self, cx: &mut SeedContext<'_>) {
        self.agreement.start(cx);

        // A removed seed has missed the lists that renewed the identities of other seeds.
        if self.was_removed || self.may_return {
            cx.electorate.network_mut().forget_pins_outside_config();
        }

        self.persist_config(cx);
        self.check_config(cx);
    }

    /// Begins again with an empty disk and the seeds of CONFIG.
    pub(crate) fn restart(&mut self, electorate: &mut Electorate) {
        electorate.assume_config();
        self.agreement.paxos.restart();
        *self.alone_since = None;
    }

    /// Continues after [`Self::restart`] as a removed seed that waits for the others to add it.
    pub(crate) fn apply_again(&mut self, cx: &mut SeedContext<'_>) {
        self.may_return = true;
        self.awaits_invitation = true;
        self.was_rewritten = false;

        self.start(cx);
        self.connect(cx);
    }

    /// Whether CONFIG requests the return of this seed, which has just learned of its removal.
    ///
    /// An operator may go from three seeds to two and back while the third is stopped. Its file
    /// then has the old content, and only its time shows the request. That time is compared with
    /// the clock of another seed, so the file also has to be newer than the one of the last run.
    fn is_return_requested(&self, cx: &SeedContext<'_>) -> bool {
        self.was_rewritten
            && self.written > cx.electorate.list().since
            && cx.electorate.network().configured().contains(&cx.electorate.me())
            && course_of(cx).is_request()
    }

    // CONFIG.

    /// Handles a CONFIG that was read again while this seed runs. It lists the `seeds` that the
    /// operator wants, and was modified at the time `written`.
    pub(crate) fn configure(
        &mut self,
        cx: &mut SeedContext<'_>,
        ConfiguredSeeds { seeds, written }: ConfiguredSeeds,
        identities: Option<Vec<(Addr, Identity)>>,
    ) {
        // A removal holds only for the file that this seed had at the time.
        let is_same_file = written == self.written && seeds == cx.electorate.network().configured();
        self.was_removed &= is_same_file;
        self.written = written;

        let is_named = seeds.contains(&cx.electorate.me());
        cx.electorate.network_mut().configure(seeds, identities);

        // Until a list in force has arrived, CONFIG alone decides which processes are seeds.
        if cx.electorate.network().is_assumed() {
            if !is_named {
                return self.retire(cx);
            }
            cx.electorate.assume_config();
        }

        self.persist_config(cx);
        self.connect(cx);
        broadcast_intent(cx);
        self.check_config(cx);
    }

    /// Writes to disk which CONFIG was read last.
    pub(crate) fn persist_config(&self, cx: &mut SeedContext<'_>) {
        let flag = if self.was_removed { REMOVED } else { 0 };
        cx.persist(vec![PendingWrite::Config(self.written | flag)]);
    }

    /// Compares the seeds in CONFIG with the list in force, and acts on the difference. This seed
    /// retires if it has no place in the list, warns of a CONFIG that cannot take effect, or
    /// schedules a proposal of the next list.
    pub(crate) fn check_config(&mut self, cx: &mut SeedContext<'_>) {
        let network = cx.electorate.network();
        let course = course_of(cx);
        if network.is_assumed() {
            // No list in force has arrived yet.
            return;
        }

        // A seed that was removed retires again after a restart. `was_removed` holds only while
        // CONFIG is the file that it had at its removal. If the list in force here names this seed,
        // that list is taken to be older than the removal, unless the operator has forced it.
        let is_forced_back = network.list().is_forced() && cx.electorate.is_listed();
        let stays_removed = self.was_removed && !is_forced_back;

        // A process keeps running if it is in the list or has accepted a next list that names it
        // (`may_be_seed`), or while it applies for a place. It applies if its CONFIG names it, and
        // is not an outdated list (`Behind`).
        //
        // A removed seed's CONFIG may have been written anew with the old seeds. It is outdated
        // then, but the operator may want this seed back. So `may_return` gives the others
        // `RETURN_TIME` to add it.
        let applies = (course != Course::Behind || self.may_return)
            && network.configured().contains(&cx.electorate.me());
        let has_no_place = !applies && !self.may_be_seed(cx.electorate);
        if stays_removed || has_no_place {
            return self.retire(cx);
        }

        // Warn if CONFIG has an outdated list (`Behind`), or shares no seed with the list in force
        // (`Foreign`). The advice for the latter is a change in two steps, which needs a quorum. A
        // listed seed that lacks one gets other advice from `check_request`.
        match course {
            Course::Behind => self.warn_of_config(
                cx,
                "CONFIG is behind",
                &advice::or_begin_afresh(
                    advice::LIST_BEHIND.words(cx.electorate.reader()),
                    cx.electorate.reader(),
                ),
            ),
            Course::Foreign if !lacks_quorum(cx) => {
                let advice = advice::or_begin_afresh(
                    advice::KEEP_ONE_SEED.words(cx.electorate.reader()),
                    cx.electorate.reader(),
                );
                self.warn_of_config(cx, "seed list refused", &advice);
            }
            _ => {}
        }

        // Dial the seeds that CONFIG adds. Then finish a change that has begun, or begin the next.
        self.connect(cx);
        self.agreement.schedule(cx);
    }

    /// Warns of a CONFIG that cannot be reached without the operator.
    fn check_request(&mut self, cx: &mut SeedContext<'_>) {
        let now = cx.turn.now;
        let course = course_of(cx);

        // A change needs the same CONFIG at a quorum of the old list and of the new one.
        let is_shared = self.agreement.goals.shared_step(cx).is_some();
        let is_unshared = course.is_reachable() && !is_shared && !lacks_quorum(cx);
        track_since(&mut self.unshared_since, is_unshared, now);

        let advice = if course.is_request() && self.has_long_lacked_quorum(now) {
            advice::OLD_SEEDS_SILENT.words(cx.electorate.reader())
        } else if self.unshared_since.is_some_and(|since| now.since(since) >= ALONE) {
            advice::LIST_NOT_SHARED.words(cx.electorate.reader())
        } else {
            return;
        };
        self.warn_of_config(cx, "seed list refused", advice);
    }

    /// Retires a removed seed that waits to be added again (`may_return`), if the others do not add
    /// it within [`RETURN_TIME`]. It waits because its CONFIG file has a new modification time,
    /// which may be an operator's request for its return.
    fn check_return(&mut self, cx: &mut SeedContext<'_>) {
        // Until a list in force has arrived, this seed assumes that of its own CONFIG. Being in
        // that one shows nothing.
        let is_back = !cx.electorate.network().is_assumed() && cx.electorate.is_listed();
        self.may_return &= !is_back;
        self.awaits_invitation &= self.may_return;

        if self.awaits_invitation {
            // This seed was removed while it was stopped. Its file may only look new because it is
            // from a backup, so it does not wait for ever.
            //
            // The time runs only while they could add it but have not begun to: a quorum is
            // connected, this seed has their registry, and it has accepted no list that names it.
            let can_be_added =
                !lacks_quorum(cx) && cx.voting.may_vote && !self.may_be_seed(cx.electorate);
            track_since(&mut self.waits_since, can_be_added, cx.turn.now);
            if self.waits_since.is_some_and(|since| cx.turn.now.since(since) >= RETURN_TIME) {
                self.retire(cx);
            }
        } else if self.may_return && course_of(cx) == Course::Behind {
            // The file is new, but its seeds are those of a list that is no longer in force. So
            // only `may_return` keeps `check_config` from retiring this seed.
            let since = *self.waits_since.get_or_insert(cx.turn.now);
            if cx.turn.now.since(since) >= RETURN_TIME {
                self.may_return = false;
                self.check_config(cx);
            }
        }
    }

    fn warn_of_config(&self, cx: &mut SeedContext<'_>, what: &'static str, advice: &str) {
        let in_force = Addr::join(cx.electorate.seeds());
        let outcome = format!("{in_force} {advice}");
        cx.warn_once(what, cx.electorate.me(), &outcome, |cx| {
            vec![
                ("number", cx.electorate.list().number.to_string()),
                ("in-force", in_force),
                ("config", Addr::join(cx.electorate.network().configured())),
                ("advice", advice.to_owned()),
            ]
        });
    }

    /// Whether this seed was removed, was started again with the same CONFIG, and has not received
    /// the list in force yet. The others have the registry, so it must not found a network with a
    /// seed that has lost its disk.
    pub(crate) fn is_removed_and_lacks_list(&self, electorate: &Electorate) -> bool {
        self.was_removed && electorate.network().is_assumed()
    }

    /// Whether this process is a seed, or has accepted a list that makes it one. Such a list may be
    /// in force already, and then the other seeds rely on this one.
    pub(crate) fn may_be_seed(&self, electorate: &Electorate) -> bool {
        let accepted = self.agreement.list_under_way(electorate);
        electorate.is_listed() || accepted.is_some_and(|list| list.contains(&electorate.me()))
    }

    /// Stops this process, because it is no seed any more. It keeps a copy of its data and deletes
    /// the original, which would miss every later change.
    pub(crate) fn retire(&self, cx: &mut SeedContext<'_>) {
        if cx.writes.has_retired() {
            return;
        }

        let network = cx.electorate.network();
        let in_force =
            if network.is_assumed() { "unknown".to_owned() } else { Addr::join(network.seeds()) };
        let mut keys = vec![("number", network.told_number().to_string()), ("in-force", in_force)];
        let mut writes = Vec::new();
        if !cx.registry.is_empty() {
            let number = cx.turn.wall().millis();
            keys.push(("copy", format!("registry-{number}.redb in the data directory")));
            writes.push(PendingWrite::Backup(number));
        }
        keys.push((
            "advice",
            advice::or_begin_afresh(
                advice::MAKE_SEED_AGAIN.words(cx.electorate.reader()),
                cx.electorate.reader(),
            ),
        ));
        cx.turn.note(Severity::Warn, "no seed any more", keys);

        // The disk keeps only the modification time of CONFIG, with the flag `REMOVED`. After a
        // restart with the same file, this process then does not apply to become a seed again.
        writes.push(PendingWrite::ClearDisk { stop: true });
        writes.push(PendingWrite::Config(self.written | REMOVED));
        cx.persist(writes);
    }

    // Connections.

    /// Connects with the seeds in force and with all candidates. Candidates are the seeds in
    /// CONFIG, those in a list that may come next, and the applicants. After a long absence a seed
    /// may reach only those in its CONFIG.
    fn connect(&self, cx: &mut SeedContext<'_>) {
        let accepted =
            self.agreement.paxos.accepted_list().into_iter().flat_map(|list| &list.seeds);
        let coming = accepted.chain(self.adoption.awaited_seeds());
        let configured = cx.electorate.network().configured().iter();
        let candidates = configured.chain(coming).chain(&self.applicants).copied().collect();

        cx.connections.follow_list(&mut cx.turn, cx.electorate, candidates);
        cx.connections.follow_pins(&mut cx.turn, cx.electorate.network_mut());
    }

    /// Whether a process may connect as a seed although it is not in the list.
    ///
    /// A seed with an outdated list is admitted, so that it can receive the newer lists. An
    /// *applicant* is admitted and also dialled, because only then do its messages count. That is a
    /// process with a newer list. A new seed is not admitted here: CONFIG has to name it.
    pub(crate) fn admits(&mut self, cx: &mut SeedContext<'_>, hello: &Hello) -> bool {
        // `hello.list` and `told_number` are the numbers of the lists in force there and here. They
        // are 0 at a process that has no list yet, and only assumes the seeds of its CONFIG.
        let network = cx.electorate.network();
        if hello.list != 0 && hello.list < network.told_number() {
            return true;
        }

        // A removed seed has deleted its lists, but its CONFIG matches a past list. That cannot be
        // the list in force, because a seed's CONFIG names the seed itself. It is admitted, so that
        // it receives the list in force.
        let was_seed =
            hello.list == 0 && hello.config != network.seeds() && network.has_had(&hello.config);

        let has_newer_list = hello.list > network.told_number();
        let is_applicant = has_newer_list && self.add_applicant(hello.from);
        if is_applicant {
            self.connect(cx);
        }

        is_applicant || was_seed
    }

    /// Notes a process that has to be dialled back. Returns false if there is no room for it.
    fn add_applicant(&mut self, applicant: Addr) -> bool {
        if self.applicants.len() < MAX_APPLICANTS {
            self.applicants.insert(applicant);
        }
        self.applicants.contains(&applicant)
    }

    /// Removes the application of a process that has disconnected.
    pub(crate) fn caller_gone(&mut self, cx: &mut SeedContext<'_>, seed: &Addr) {
        if cx.connections.is_calling(seed) {
            return;
        }
        let was_applicant = self.applicants.remove(seed);
        if was_applicant {
            self.connect(cx);
        }
    }

    /// Warns of what keeps the next seed list from coming into force, and ends the waits that have
    /// lasted too long. It is called with each comparison of registries.
    pub(crate) fn check_obstacles(&mut self, cx: &mut SeedContext<'_>) {
        self.check_quorum(cx);
        self.check_request(cx);
        self.check_return(cx);

        let are_lists_given_up = self.adoption.check_waiting(cx);
        if are_lists_given_up {
            self.connect(cx);
        }
    }

    /// Warns while this seed is connected with less than a quorum. It can then grant no request,
    /// and its own log may be the only place that shows this.
    fn check_quorum(&mut self, cx: &mut SeedContext<'_>) {
        if !lacks_quorum(cx) || !cx.electorate.is_listed() {
            *self.alone_since = None;
            return;
        }

        // At first the other seeds may still be starting.
        self.alone_since.get_or_insert(cx.turn.now);
        if !self.has_long_lacked_quorum(cx.turn.now) {
            return;
        }

        let unconnected = cx.connections.unconnected();
        let (missing, why): (Vec<Addr>, Vec<String>) =
            unconnected.map(|(seed, why)| (seed, format!("{seed}: {why}"))).unzip();
        let missing = Addr::join(&missing);

        // `warn_once` repeats the warning after a minute, or at once if other seeds are missing.
        cx.warn_once("no quorum of seeds", cx.electorate.me(), &missing, |cx| {
            vec![
                ("reached", cx.connections.connected().to_string()),
                ("quorum", cx.electorate.network().quorum().to_string()),
                ("missing", missing.clone()),
                ("why", why.join("; ")),
                (
                    "advice",
                    "through this seed nobody joins, leaves or is voted out until it reaches them"
                        .to_owned(),
                ),
            ]
        });
    }

    /// Whether this seed has lacked a quorum for at least [`ALONE`].
    fn has_long_lacked_quorum(&self, now: Time) -> bool {
        self.alone_since.is_some_and(|since| now.since(since) >= ALONE)
    }

    // Lists in force.

    /// Handles a seed that has reported its state.
    pub(crate) fn seed_reported(&mut self, cx: &mut SeedContext<'_>) {
        self.adoption.advance(cx);
    }

    /// Handles seed lists that are or were in force at another seed. If this seed does not know the
    /// sender, it may have lost these lists in a wipe or a restore. They then take a stricter path,
    /// and wait until a quorum of their seeds answers.
    fn lists_received(
        &mut self,
        cx: &mut SeedContext<'_>,
        bootstrap: &Bootstrap,
        seed: Addr,
        lists: Vec<SeedList>,
    ) {
        let network = cx.electorate.network();
        let is_known = cx.electorate.is_seed(&seed) || network.configured().contains(&seed);
        // A new seed on plain links has neither a list nor signatures by which to judge a sender.
        let trusts_any_sender = network.is_assumed() && !cx.electorate.is_signing();
        // This seed has voted for the newest list itself, so any process may report it as chosen.
        let confirms_accepted = match (self.agreement.paxos.accepted_list(), lists.last()) {
            (Some(ours), Some(theirs)) => ours.is_same(theirs),
            _ => false,
        };

        if is_known || trusts_any_sender || confirms_accepted {
            adoption::lists_received(cx, bootstrap, seed, lists);
        } else {
            self.forgotten_received(cx, &lists);
        }
    }

    /// Handles lists that this seed may have forgotten.
    pub(crate) fn forgotten_received(&mut self, cx: &mut SeedContext<'_>, lists: &[SeedList]) {
        let are_waiting = self.adoption.forgotten_received(cx, lists);
        if are_waiting {
            self.connect(cx);
            self.adoption.advance(cx);
        }
    }

    /// Handles another seed's news about seed lists, other than the steps of Paxos and the lists in
    /// force.
    pub(crate) fn news_received(
        &mut self,
        cx: &mut SeedContext<'_>,
        bootstrap: &Bootstrap,
        seed: Addr,
        news: ListNews,
    ) {
        match news {
            // That seed had a network before this seed's was founded.
            ListNews::Earlier { founders, lists } => {
                adoption::earlier_received(cx, bootstrap, seed, &founders, lists);
            }

            // The addresses at which that seed has reached the seeds with host names.
            ListNews::Addresses(addresses) if cx.electorate.is_seed(&seed) => {
                let is_signing = cx.electorate.is_signing();
                cx.electorate.network_mut().add_reported(&addresses, is_signing);
            }
            ListNews::Addresses(_) => {}

            // The seeds had lost these lists in a wipe or a restore, and the sender has got them
            // back. This seed adopts them only when they are sent again as lists in force. But it
            // may have lost its votes on locks as well. So `LossNoticed` makes it call no waiter
            // for a lock until the holders have had time to renew theirs.
            ListNews::Forgotten(lists) => {
                let own_list = cx.electorate.network().told_number();
                let is_newer = lists.last().is_some_and(|list| list.number > own_list);
                if cx.electorate.is_seed(&seed) && is_newer {
                    cx.events.push(SeedEvent::LossNoticed);
                }
            }

            ListNews::Intent(intent) => self.agreement.intent_received(cx, seed, intent),
        }
    }

    /// Adopts the lists for which this seed has given up its network. They are in force at once,
    /// because the other seeds of that network may still send its list.
    pub(crate) fn take_over(&mut self, cx: &mut SeedContext<'_>, holder: Addr, lists: &[SeedList]) {
        let lists = adoption::check(cx, holder, lists).lists;
        cx.persist(vec![PendingWrite::Lists(lists.clone())]);
        self.lists_persisted(cx, lists);
    }

    /// Puts seed lists into force that have become durable. If that changes the list in force, all
    /// connected processes are sent the new lists. This seed then continues with the new seeds,
    /// unless it was removed.
    pub(crate) fn lists_persisted(&mut self, cx: &mut SeedContext<'_>, lists: Vec<SeedList>) {
        // `was_seed` is needed below, to detect this seed's removal. Being in a list that was only
        // assumed from CONFIG does not count. Nor does it for an applicant: a process with an empty
        // disk whose CONFIG requests a change of the list. It may receive the old lists in several
        // parts. If an old one names it and the next does not, that is no removal.
        let is_applicant = cx.voting.stage == BootstrapStage::Fresh && course_of(cx).is_request();
        let was_seed =
            cx.electorate.is_listed() && !cx.electorate.network().is_assumed() && !is_applicant;
        // The number of the list in force so far, or 0 if there was none.
        let known = cx.electorate.network().told_number();
        let has_changed = cx.electorate.follow(lists);
        if !has_changed {
            return;
        }

        // Only changes are logged. List 1 is the one with which the network was founded.
        let list = cx.electorate.list();
        if list.number > 1 {
            let keys = vec![
                ("number", list.number.to_string()),
                ("quorum", list.quorum().to_string()),
                ("seeds", Addr::join(&list.seeds)),
            ];
            cx.turn.note(Severity::Info, "seed list in force", keys);
        }

        // The Paxos round for this list is over, and the applicants in it have become seeds.
        self.applicants.retain(|applicant| !list.contains(applicant));
        self.agreement.paxos.decided(cx.turn.now);

        let new = cx.electorate.network().lists_after(known);
        cx.broadcast(Reconfiguration::InForce(cx.electorate.network().lists_for_seed(known)));
        cx.turn.send_many(cx.connections.peers().collect(), ToPeer::SeedLists(new));

        // A seed that was removed retires, unless a newer CONFIG requests its return.
        if was_seed && !cx.electorate.is_listed() {
            if !cx.writes.has_retired() && self.is_return_requested(cx) {
                cx.events.push(SeedEvent::ReturnRequested);
            } else {
                self.retire(cx);
            }
            return;
        }

        self.adoption.advance(cx);
        self.connect(cx);
        cx.writes.list_changed();
        cx.events.push(SeedEvent::ListChanged);
    }

    // Agreement on the next list.

    /// Time of the next attempt, or of the next check of CONFIG.
    pub(crate) fn wake_at(&self) -> Option<Time> {
        self.agreement.wake_at()
    }

    pub(crate) fn wake(&mut self, cx: &mut SeedContext<'_>) {
        self.agreement.wake(cx);
    }

    /// Sends the proposer an answer that has become durable.
    pub(crate) fn answer(&mut self, cx: &mut SeedContext<'_>, to: Addr, answer: Reconfiguration) {
        self.agreement.answer(cx, to, answer);
    }

    /// Handles a message of another seed about seed lists.
    pub(crate) fn received(
        &mut self,
        cx: &mut SeedContext<'_>,
        bootstrap: &Bootstrap,
        seed: Addr,
        message: Reconfiguration,
    ) {
        match message {
            Reconfiguration::InForce(lists) => self.lists_received(cx, bootstrap, seed, lists),
            Reconfiguration::Prepare { .. } | Reconfiguration::Accept { .. } => {
                self.agreement.question_received(cx, seed, message);
            }
            Reconfiguration::Promise { .. }
            | Reconfiguration::Accepted { .. }
            | Reconfiguration::Declined { .. } => self.agreement.answer_received(cx, seed, message),
        }
    }
}

/// Whether this seed is connected with less than a quorum.
fn lacks_quorum(cx: &SeedContext<'_>) -> bool {
    cx.connections.connected() < cx.electorate.network().quorum()
}

/// Sends a process that has just connected the seed lists that it lacks. It also gets the IP
/// addresses at which this seed reaches the seeds with host names, as a fallback for DNS.
pub(super) fn send_lists(cx: &mut SeedContext<'_>, conn: Conn, hello: &Hello) {
    let network = cx.electorate.network();
    match (hello.role, network.told_number()) {
        // Once the list has changed, even a seed that is not behind gets the latest lists. By
        // comparing them with its own, it can detect that it has founded a second network by
        // mistake.
        (Role::Seed, ours) if ours > hello.list || ours > 1 => {
            cx.turn.send(conn, Reconfiguration::InForce(network.lists_for_seed(hello.list)));
        }
        (Role::Peer, ours) if ours > hello.list => {
            cx.turn.send(conn, ToPeer::SeedLists(network.lists_after(hello.list)));
        }
        _ => {}
    }

    let connected = network.seeds().iter().filter(|seed| cx.connections.list_at(seed).is_some());
    let addresses: Vec<_> =
        connected.filter_map(|seed| Some((*seed, network.reached_at(seed)?))).collect();
    if !addresses.is_empty() {
        cx.turn.send(conn, ListNews::Addresses(addresses));
    }
}

/// Warns of an even number of seeds, which is no better than one seed fewer.
pub(super) fn warn_of_even_number(cx: &mut SeedContext<'_>) {
    let quorum = cx.electorate.network().quorum();
    let of = cx.electorate.count();
    if of.is_multiple_of(2) {
        let advice = format!(
            "a quorum of {of} is {quorum}, so {of} seeds survive the loss of {}, no more than {} \
             would: run {} or {}",
            of - quorum,
            of - 1,
            of - 1,
            of + 1
        );
        cx.turn.note(Severity::Warn, "even number of seeds", vec![("advice", advice)]);
    }
}

/// Handles a start with `--force-new-network`, by which an operator lets this seed go on without a
/// quorum that is lost. Logs that, keeps a copy of the disk, and stores the forced seed list.
pub(super) fn note_forced(cx: &mut SeedContext<'_>) {
    let list = cx.electorate.list().clone();
    let number = cx.turn.wall().millis();

    let keys = vec![
        ("number", list.number.to_string()),
        ("seeds", Addr::join(&list.seeds)),
        ("records", cx.registry.len().to_string()),
        ("copy", format!("registry-{number}.redb in the data directory")),
        (
            "advice",
            "what the lost seeds had answered for and this one had not heard is gone; members come \
             back by themselves"
                .into(),
        ),
    ];
    cx.turn.note(Severity::Warn, "new network forced", keys);

    cx.persist(vec![PendingWrite::Backup(number)]);
    cx.persist(vec![PendingWrite::Lists(vec![list])]);
}
