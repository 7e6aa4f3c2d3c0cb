//! The change of the seed list, one seed at a time (docs/design/seed-list.md).
//!
//! CONFIG lists the seeds that an operator wants. This seed compares it with the list in force,
//! proposes the next list by `paxos.rs`, and judges the lists that others propose. It also finds
//! out which list is in force at the other seeds.
//!
//! A seed accepts the next list only after it has compared its registry with a quorum under the
//! present one. So every quorum of the list in force has all granted changes.

use std::time::Duration;

use super::bootstrap::Bootstrap;
use super::context::SeedContext;
use super::electorate::{ConfigTrust, Electorate};
use super::event::SeedEvent;
use super::paxos::{Paxos, PaxosQuestion};
use super::pending_writes::PendingWrite;
use crate::proto::base::address::Addr;
use crate::proto::base::ignored_in_eq::IgnoredInEq;
use crate::proto::base::planted::Flaw;
use crate::proto::base::signature::Signature;
use crate::proto::base::sorted::SortedSet;
use crate::proto::base::time::Time;
use crate::proto::machine::Conn;
use crate::proto::machine::commands::ConfiguredSeeds;
use crate::proto::machine::event::Severity;
use crate::proto::machine::network::{BEHIND_ADVICE, Network};
use crate::proto::machine::turn::SeedTurn;
use crate::proto::membership::change::BootstrapStage;
use crate::proto::membership::registry::MAX_AHEAD_MILLIS;
use crate::proto::membership::seed_list::{Difference, SeedList};
use crate::proto::message::seed::{AcceptorState, Round};
use crate::proto::message::{Hello, Reconfiguration, Role, ToPeer};

/// Maximum number of processes that wait to become seeds. They are added one at a time.
const MAX_APPLICANTS: usize = 4;
/// How far in the future a proposed list's timestamp may be.
const MAX_AHEAD: Duration = Duration::from_secs(86_400);
/// Time without a quorum after which a seed logs a warning. Until then the other seeds may still be
/// starting.
const ALONE: Duration = Duration::from_secs(5);

/// Flag bit in the stored modification time of CONFIG. It is set if this seed was removed from the
/// list while using that file. If the process is restarted with the same file, it does not apply to
/// become a seed again.
const REMOVED: u64 = 1 << 63;

/// The objection of a seed to a list that differs from its CONFIG.
const CONFIG_LACKS: &str = "its own CONFIG does not say so; update it, and send it SIGHUP";

/// How the seeds in CONFIG differ from the list in force.
#[derive(Clone, Debug, PartialEq, Eq)]
enum ConfigState {
    /// CONFIG matches the list in force.
    InForce,
    /// CONFIG holds an earlier list, and has not been edited since.
    Outdated,
    /// CONFIG adds, removes or replaces one seed. Carries the seeds of the next list to propose.
    Wants(Vec<Addr>),
    /// CONFIG differs by more than one change.
    TooFar,
}

/// CONFIG as it was last read.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Config {
    read: ConfiguredSeeds,
    /// Whether the file has changed since this seed last read it, possibly before a restart. `None`
    /// if this seed has never read one.
    is_new: Option<bool>,
    /// Whether this seed was removed from the list while it had this version of the file.
    was_removed: bool,
}

impl Config {
    fn set(&mut self, read: ConfiguredSeeds) {
        if read != self.read {
            *self = Self { read, is_new: Some(true), was_removed: false };
        }
    }

    /// Restores the value that [`Config::to_keep`] returned before a restart.
    fn recover(&mut self, kept: Option<u64>) {
        let written = kept.map(|kept| kept & !REMOVED);
        // A newer file may still be older than the list in force. `state` checks that.
        self.is_new = (written == Some(self.read.written)).then_some(false);
        self.was_removed = kept == Some(self.read.written | REMOVED);
    }

    /// The value to persist: the file's modification time, plus the `REMOVED` flag if it applies.
    fn to_keep(&self) -> u64 {
        self.read.written | if self.was_removed { REMOVED } else { 0 }
    }

    /// Compares the file with the list in force. A file that has changed since the last comparison
    /// requests a change of the list. The request stays open until the list matches, because a
    /// replacement takes two steps: add, then remove.
    fn state(&mut self, me: &Addr, network: &Network) -> ConfigState {
        let (list, seeds) = (network.list(), &self.read.seeds);
        let difference = list.difference(seeds);
        if difference.is_none() {
            self.is_new = Some(false);
            return ConfigState::InForce;
        }
        let is_newer = || !network.has_had(seeds) || list.since < self.read.written;
        let is_new = self.is_new.unwrap_or_else(is_newer);
        self.is_new = Some(is_new);
        // An unlisted process is assumed to be joining as a new seed, even if its file is old. The
        // exception is a removed seed that was restarted automatically.
        let was_removed = self.was_removed && network.has_had(seeds);
        let is_additional = !list.contains(me) && difference.removed.is_empty() && !was_removed;
        if !is_new && !is_additional {
            ConfigState::Outdated
        } else if list.is_near(seeds) {
            // For a replacement the new seed is added first, so that there are never fewer seeds.
            let mut next = list.seeds.clone();
            match difference.added.first() {
                Some(added) => next.push(*added),
                None => next.retain(|seed| !difference.removed.contains(seed)),
            }
            next.sort_unstable();
            ConfigState::Wants(next)
        } else {
            ConfigState::TooFar
        }
    }
}

/// The seed lists in CONFIG and in force, and the agreement on the next one.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct SeedListChanges {
    config: Config,
    paxos: Paxos,
    /// Processes that have connected as seeds and are not in the list.
    applicants: SortedSet<Addr>,
    /// Time since which this seed has not reached a quorum.
    alone_since: IgnoredInEq<Option<Time>>,
}

impl SeedListChanges {
    pub fn new(read: ConfiguredSeeds, rng_seed: u64) -> Self {
        Self {
            config: Config { read, is_new: None, was_removed: false },
            paxos: Paxos::new(rng_seed),
            applicants: SortedSet::new(),
            alone_since: IgnoredInEq(None),
        }
    }

    /// Sets the state that was on disk.
    pub fn recover(&mut self, state: AcceptorState, config: Option<u64>) {
        self.paxos.recover(state);
        self.config.recover(config);
    }

    /// Begins again with an empty disk and the seeds of CONFIG.
    pub fn restart(&mut self, electorate: &mut Electorate) {
        electorate.assume(&self.config.read.seeds);
        self.paxos.restart();
        self.config.is_new = None;
        *self.alone_since = None;
    }

    // CONFIG.

    /// Handles a CONFIG that was read again.
    pub fn configure(&mut self, cx: &mut SeedContext<'_>, read: ConfiguredSeeds) {
        if cx.electorate.network().is_assumed() {
            if !read.seeds.contains(&cx.electorate.me()) {
                self.retire(cx);
                return;
            }
            cx.electorate.assume(&read.seeds);
        }
        self.config.set(read);
        self.persist_config(cx);
        self.connect(cx);
        self.check_config(cx);
    }

    /// Writes to disk which CONFIG was read last.
    pub fn persist_config(&self, cx: &mut SeedContext<'_>) {
        cx.persist(vec![PendingWrite::Config(self.config.to_keep())]);
    }

    /// Compares CONFIG with the list in force, and acts on the difference.
    pub fn check_config(&mut self, cx: &mut SeedContext<'_>) {
        let network = cx.electorate.network();
        if network.is_assumed() {
            return;
        }
        let me = cx.electorate.me();
        let state = self.config.state(&me, network);
        let is_under_way = self.is_under_way(cx.electorate);
        let (may_be_seed, configured) = (self.may_be_seed(cx.electorate), &self.config.read.seeds);
        let was_replaced = state == ConfigState::Outdated && network.has_had(configured);
        if !may_be_seed && (was_replaced || !configured.contains(&me)) {
            self.retire(cx);
            return;
        }
        match &state {
            ConfigState::InForce | ConfigState::Wants(_) => {}
            ConfigState::Outdated => self.warn_of_config(cx, "CONFIG is behind", BEHIND_ADVICE),
            // CONFIG may be right, and this seed may lack a newer list.
            ConfigState::TooFar if is_under_way || is_alone(cx) => {
                if self.was_left_alone(cx.turn.now) {
                    let advice = "no quorum of the seeds in force answers, and without them no list \
                                  changes: start them, or if they are lost for good, see --force-new-network";
                    self.warn_of_config(cx, "seed list refused", advice);
                }
                self.paxos.retry_late(cx.turn.now);
            }
            ConfigState::TooFar => {
                let advice = "change one seed at a time: one more, one less, or one for another; \
                              to replace the only seed, add the new one first";
                self.warn_of_config(cx, "seed list refused", advice);
                self.config.is_new = Some(false);
            }
        }
        self.connect(cx);
        if is_under_way || matches!(state, ConfigState::Wants(_)) {
            self.paxos.retry_soon(cx.turn.now);
        }
    }

    fn warn_of_config(&self, cx: &mut SeedContext<'_>, what: &'static str, advice: &str) {
        let in_force = Addr::join(cx.electorate.seeds());
        let outcome = format!("{in_force} {advice}");
        cx.warn_once(what, cx.electorate.me(), &outcome, |cx| {
            vec![
                ("number", cx.electorate.list().number.to_string()),
                ("in-force", in_force),
                ("config", Addr::join(&self.config.read.seeds)),
                ("advice", advice.to_owned()),
            ]
        });
    }

    /// Whether this seed was removed, was started again with the same CONFIG, and has not received the
    /// list in force yet. The others have the registry, so it must not found a network with a seed that
    /// has lost its disk.
    pub fn awaits_list(&self, electorate: &Electorate) -> bool {
        self.config.was_removed && electorate.network().is_assumed()
    }

    fn is_under_way(&self, electorate: &Electorate) -> bool {
        self.paxos.is_under_way(electorate.list().number)
    }

    /// Whether this process is a seed, or has accepted a list that makes it one. Such a list may be
    /// in force already, and then the other seeds rely on this one.
    pub fn may_be_seed(&self, electorate: &Electorate) -> bool {
        let accepted = self.paxos.accepted_list().filter(|_| self.is_under_way(electorate));
        electorate.is_listed() || accepted.is_some_and(|list| list.contains(&electorate.me()))
    }

    /// Retires this seed. It backs up its data and deletes the original, which would miss every
    /// later change.
    pub fn retire(&self, cx: &mut SeedContext<'_>) {
        if cx.writes.has_retired() {
            return;
        }
        let network = cx.electorate.network();
        let in_force =
            if network.is_assumed() { "unknown".to_owned() } else { Addr::join(network.seeds()) };
        let mut keys = vec![("number", network.told_number().to_string()), ("in-force", in_force)];
        let mut last = Vec::new();
        if !cx.registry.is_empty() {
            let number = cx.turn.wall().millis();
            keys.push(("copy", format!("registry-{number}.redb in the data directory")));
            last.push(PendingWrite::SetAside(number));
        }
        let advice = "to make it a seed again, write its CONFIG anew with the seeds in force and \
                      itself (alone it would found a second network); with a key, also give those \
                      seeds that CONFIG and SIGHUP";
        keys.push(("advice", advice.to_owned()));
        cx.turn.note(Severity::Warn, "no seed any more", keys);
        last.push(PendingWrite::Retire { stop: true });
        last.push(PendingWrite::Config(self.config.read.written | REMOVED));
        cx.persist(last);
    }

    // Connections.

    /// Connects with the seeds in force and with all candidates. Candidates are the seeds in
    /// CONFIG, those in an accepted list, and the applicants. After a long absence a seed may reach
    /// only those in its CONFIG.
    fn connect(&self, cx: &mut SeedContext<'_>) {
        let accepted = self.paxos.accepted_list().into_iter().flat_map(|list| &list.seeds);
        let candidates = self.config.read.seeds.iter().chain(accepted).chain(&self.applicants);
        let candidates = candidates.copied().collect();
        cx.connections.follow_list(&mut cx.turn, cx.electorate, candidates);
    }

    /// Whether a process may connect as a seed although it is not in the list.
    ///
    /// A seed with an outdated list is admitted, so that it can receive the newer lists. A process
    /// that wants to become a seed may apply over plain links. Over encrypted links the CONFIG of
    /// the seeds has to name it.
    pub fn admits(&mut self, cx: &mut SeedContext<'_>, hello: &Hello) -> bool {
        let network = cx.electorate.network();
        if hello.list != 0 && hello.list < network.told_number() {
            return true;
        }
        // A removed seed has deleted its lists. Recognise it by a CONFIG that matches a past list.
        let was_seed =
            hello.list == 0 && hello.config != network.seeds() && network.has_had(&hello.config);
        // If both processes have only their CONFIG, neither can send the other a list.
        let knows_list = !network.is_assumed() || hello.list > 0;
        let applies = !cx.electorate.is_signing() && knows_list && self.applies(hello.from);
        if applies {
            self.connect(cx);
        }
        applies || was_seed
    }

    fn applies(&mut self, applicant: Addr) -> bool {
        self.applicants.contains(&applicant)
            || self.applicants.len() < MAX_APPLICANTS && self.applicants.insert(applicant)
    }

    /// Removes the application of a process that has disconnected.
    pub fn caller_gone(&mut self, cx: &mut SeedContext<'_>, seed: &Addr) {
        if !cx.connections.is_calling(seed) && self.applicants.remove(seed) {
            self.connect(cx);
        }
    }

    /// Logs a warning once a minute while this seed does not reach a quorum. It grants nothing
    /// then, and no other process may notice.
    pub fn check_quorum(&mut self, cx: &mut SeedContext<'_>) {
        if !is_alone(cx) || !cx.electorate.is_listed() {
            *self.alone_since = None;
            return;
        }
        self.alone_since.get_or_insert(cx.turn.now);
        if !self.was_left_alone(cx.turn.now) {
            return;
        }
        let unconnected = cx.connections.unconnected();
        let (missing, why): (Vec<Addr>, Vec<String>) =
            unconnected.map(|(seed, why)| (seed, format!("{seed}: {why}"))).unzip();
        let missing = Addr::join(&missing);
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

    fn was_left_alone(&self, now: Time) -> bool {
        self.alone_since.is_some_and(|since| now.since(since) >= ALONE)
    }

    // Lists in force.

    /// Handles lists that are or were in force at another seed.
    pub fn lists_received(
        &mut self,
        cx: &mut SeedContext<'_>,
        bootstrap: &Bootstrap,
        seed: &Addr,
        lists: Vec<SeedList>,
    ) {
        // Over encrypted links lists are signed, so any process may send them. Over plain links
        // this seed accepts lists only from seeds that are in its own list or in its CONFIG. There
        // is one exception: any process may confirm the list that this seed has accepted itself.
        let accepted = self.paxos.accepted_list().zip(lists.last());
        let may_send = cx.electorate.is_signing()
            || cx.electorate.is_seed(seed)
            || self.config.read.seeds.contains(seed)
            || accepted.is_some_and(|(ours, theirs)| ours.is_same(theirs));
        let network = cx.electorate.network();
        // Over encrypted links the history of all seeds may begin late (see `accepted_lists`).
        let is_history = cx.electorate.is_signing() && network.is_assumed() && lists.len() > 1;
        if !may_send && !network.is_assumed() || !is_history && !network.is_continued_by(&lists) {
            return;
        }
        let newest = lists.last().map_or(0, |list| list.number);
        let config = &self.config.read;
        let trust = if network.is_assumed() || cx.voting.stage == BootstrapStage::Fresh {
            ConfigTrust::Near
        } else if cx.connections.connected_up_to(network.told_number()) < network.quorum() {
            // No quorum is left under this seed's list, so it could decide nothing there.
            ConfigTrust::Same
        } else {
            ConfigTrust::None
        };
        let accepted = cx.electorate.accepted_lists(seed, lists.clone(), config, trust);
        if !accepted.is_empty() {
            cx.persist(vec![PendingWrite::Lists(accepted)]);
        } else if bootstrap.gives_way_to(cx, &config.seeds, seed, &lists) {
            cx.events.push(SeedEvent::GiveUpNetwork { holder: *seed, lists });
        } else if newest > network.told_number() {
            let reason = "no quorum of known seeds has signed it; write the seeds in force into CONFIG, \
                          and start with an empty data directory";
            cx.warn_once("seed list refused", *seed, reason, |_| {
                vec![
                    ("from", seed.to_string()),
                    ("number", newest.to_string()),
                    ("reason", reason.to_owned()),
                ]
            });
        }
    }

    /// Adopts the forced lists for which this seed has given up its network. Other empty seeds may
    /// still send the earlier list.
    pub fn take_forced(&self, cx: &mut SeedContext<'_>, seed: &Addr, lists: Vec<SeedList>) {
        let lists = cx.electorate.accepted_lists(seed, lists, &self.config.read, ConfigTrust::Near);
        cx.persist(vec![PendingWrite::Lists(lists)]);
    }

    /// Handles lists that have become durable. If another list is in force now, sends the new ones
    /// to all connected processes.
    pub fn lists_persisted(&mut self, cx: &mut SeedContext<'_>, lists: Vec<SeedList>) {
        let was_seed = cx.electorate.is_listed() && !cx.electorate.network().is_assumed();
        let known = cx.electorate.network().told_number();
        if !cx.electorate.follow(lists) {
            return;
        }
        let list = cx.electorate.list();
        if list.number > 1 {
            let keys = vec![
                ("number", list.number.to_string()),
                ("quorum", list.quorum().to_string()),
                ("seeds", Addr::join(&list.seeds)),
            ];
            cx.turn.note(Severity::Info, "seed list in force", keys);
        }
        self.applicants.retain(|applicant| !list.contains(applicant));
        self.paxos.decided(cx.turn.now);
        let new = cx.electorate.network().lists_after(known);
        cx.broadcast(Reconfiguration::InForce(new.clone()));
        cx.turn.send_many(cx.connections.peers().collect(), ToPeer::SeedLists(new));
        if was_seed && !cx.electorate.is_listed() {
            self.retire(cx);
            return;
        }
        self.connect(cx);
        cx.writes.list_changed();
        cx.events.push(SeedEvent::ListChanged);
    }

    // Agreement on the next list.

    /// Time of the next attempt, or of the next check of CONFIG.
    pub fn wake_at(&self) -> Option<Time> {
        self.paxos.wake_at()
    }

    /// Repeats an open request, or proposes the next list if there is something to change.
    pub fn wake(&mut self, cx: &mut SeedContext<'_>) {
        if !self.paxos.due(cx.turn.now) {
            return;
        }
        if let Some(question) = self.paxos.repeat(cx.turn.now) {
            self.ask(cx, question);
            return;
        }
        let (me, network) = (cx.electorate.me(), cx.electorate.network());
        if network.is_assumed() || !cx.electorate.is_listed() && cx.electorate.is_signing() {
            return;
        }
        let state = self.config.state(&me, network);
        if state == ConfigState::TooFar {
            self.check_config(cx);
            return;
        }
        // Finish an already accepted list first, since it may have been chosen. CONFIG comes next.
        let accepted = self.paxos.accepted_list().filter(|list| list.follows(network.list()));
        let seeds = match (accepted, state) {
            (Some(accepted), _) => accepted.seeds.clone(),
            (None, ConfigState::Wants(seeds)) => seeds,
            (None, _) => return,
        };
        let next = cx.electorate.next_list(cx.turn.wall().millis(), seeds);
        if let Some(reason) = self.objection(cx, &next) {
            note_delay(cx, &next, me, &reason);
            self.paxos.retry_soon(cx.turn.now);
            return;
        }
        let question = self.paxos.propose(cx.turn.now, cx.turn.wall(), me, next);
        self.ask(cx, (question, SortedSet::new()));
    }

    /// Sends a request to all seeds that have not answered it. The other seeds get it only once the
    /// round is on this seed's disk.
    fn ask(&mut self, cx: &mut SeedContext<'_>, asked: PaxosQuestion) {
        let (question, answered) = asked;
        if self.paxos.is_round_durable() {
            let others = cx.connections.seeds_and_candidates();
            let others: Vec<Addr> = others.filter(|seed| !answered.contains(seed)).collect();
            for seed in others {
                cx.send(&seed, question.clone());
            }
        }
        let me = cx.electorate.me();
        if !answered.contains(&me) {
            self.question_received(cx, me, question);
        }
    }

    /// Handles a message of another seed about seed lists.
    pub fn received(
        &mut self,
        cx: &mut SeedContext<'_>,
        bootstrap: &Bootstrap,
        seed: Addr,
        message: Reconfiguration,
    ) {
        match message {
            Reconfiguration::InForce(lists) => self.lists_received(cx, bootstrap, &seed, lists),
            Reconfiguration::Prepare { .. } | Reconfiguration::Accept { .. } => {
                self.question_received(cx, seed, message);
            }
            Reconfiguration::Promise { .. }
            | Reconfiguration::Accepted { .. }
            | Reconfiguration::Declined { .. } => self.answer_received(cx, seed, message),
        }
    }

    /// Handles the request of a proposer, which may be this seed.
    fn question_received(
        &mut self,
        cx: &mut SeedContext<'_>,
        seed: Addr,
        question: Reconfiguration,
    ) {
        let (number, round) = match &question {
            Reconfiguration::Prepare { list, round } => (*list, *round),
            Reconfiguration::Accept { list, round } => (list.number, *round),
            _ => return,
        };
        if round.number > greatest_round(&cx.turn) {
            let reason = "the two clocks are decades apart: look at them".to_owned();
            self.decline(cx, seed, number, round, Ok(reason));
            return;
        }
        // Only seeds may propose. Over plain links that cannot be checked, because any process may
        // claim to be a seed.
        let may_propose = cx.electorate.is_seed(&seed) || !cx.electorate.is_signing();
        if number != cx.electorate.list().number + 1 || !may_propose {
            return;
        }
        let result = match question {
            Reconfiguration::Accept { list, .. } => {
                if let Some(reason) = self.objection(cx, &list) {
                    self.decline(cx, seed, number, round, Ok(reason));
                    return;
                }
                let signature = cx.electorate.sign_list(&list);
                let state = self.paxos.accept(round, list);
                if state.is_ok() {
                    // The proposer may crash before it has sent the list to the others. Then this
                    // seed finishes the attempt.
                    self.paxos.retry_late(cx.turn.now);
                }
                state.map(|state| {
                    (state, Reconfiguration::Accepted { list: number, round, signature })
                })
            }
            _ => self.paxos.promise(number, round).map(|state| {
                let accepted = state.accepted.clone();
                (state, Reconfiguration::Promise { list: number, round, accepted })
            }),
        };
        match result {
            Ok((state, answer)) => {
                let (state, answer) = (Box::new(state), Box::new(answer));
                cx.persist(vec![PendingWrite::Acceptor { state, to: seed, answer }]);
            }
            Err(promised) => self.decline(cx, seed, number, round, Err(promised)),
        }
    }

    /// Declines a request, for a reason or because a later round was promised.
    fn decline(
        &mut self,
        cx: &mut SeedContext<'_>,
        seed: Addr,
        list: u64,
        round: Round,
        why: Result<String, Round>,
    ) {
        let (reason, promised) = match why {
            Ok(reason) => (reason, None),
            Err(promised) => ("has promised a later round".to_owned(), Some(promised)),
        };
        let declined = Reconfiguration::Declined { list, round, promised, reason };
        self.answer(cx, seed, declined);
    }

    /// Sends an answer to the proposer, which may be this seed.
    pub fn answer(&mut self, cx: &mut SeedContext<'_>, to: Addr, answer: Reconfiguration) {
        if to == cx.electorate.me() {
            self.answer_received(cx, to, answer);
        } else {
            cx.send(&to, answer);
        }
    }

    /// Handles the answer of a seed to this seed's request.
    fn answer_received(&mut self, cx: &mut SeedContext<'_>, seed: Addr, answer: Reconfiguration) {
        match answer {
            Reconfiguration::Promise { round, accepted, .. } => {
                let (in_force, now) = (cx.electorate.list(), cx.turn.wall().millis());
                let renew = |seeds| cx.electorate.next_list(now, seeds);
                let question = self.paxos.promised(seed, round, accepted, in_force, renew);
                let is_first = seed == cx.electorate.me() && self.paxos.round_persisted(round);
                if let Some(question) = question {
                    self.ask(cx, (question, SortedSet::new()));
                } else if is_first
                    && let Some((question, mut answered)) = self.paxos.repeat(cx.turn.now)
                {
                    answered.insert(seed);
                    self.ask(cx, (question, answered));
                }
            }
            Reconfiguration::Accepted { round, signature, .. } => {
                self.accepted(cx, seed, (round, signature));
            }
            Reconfiguration::Declined { round, promised: Some(promised), .. }
                if promised.number <= greatest_round(&cx.turn) =>
            {
                self.paxos.preempted(cx.turn.now, round, promised);
            }
            Reconfiguration::Declined { promised: None, reason, .. } => {
                let list = self.paxos.proposed_list().unwrap_or(cx.electorate.list()).clone();
                note_delay(cx, &list, seed, &reason);
            }
            _ => {}
        }
    }

    /// Counts an accept of the list that this seed proposes.
    fn accepted(
        &mut self,
        cx: &mut SeedContext<'_>,
        seed: Addr,
        accept: (Round, Option<Signature>),
    ) {
        let is_signed = |list| cx.electorate.has_signed_list(&seed, list, accept.1.as_ref());
        if !self.paxos.proposed_list().is_none_or(is_signed) {
            return; // other seeds could not verify this accept
        }
        let ignores_next_quorum = cx.electorate.flaw() == Flaw::OldQuorumAlone;
        let list = self.paxos.accepted(seed, accept, cx.electorate.list(), ignores_next_quorum);
        let Some(list) = list else { return };
        if cx.electorate.is_listed() && !list.contains(&cx.electorate.me()) {
            // This seed retires only once another one has stored the list and sent it back. If this
            // message is lost, the others may need this seed's vote again.
            cx.broadcast(Reconfiguration::InForce(vec![list]));
        } else {
            cx.persist(vec![PendingWrite::Lists(vec![list])]);
        }
    }

    /// Returns this seed's objection to the next list.
    fn objection(&mut self, cx: &mut SeedContext<'_>, next: &SeedList) -> Option<String> {
        let (me, list) = (cx.electorate.me(), cx.electorate.list());
        if !next.follows(list) {
            return Some("it is not the list in force with one seed more or one less".to_owned());
        }
        if !cx.voting.may_vote {
            return Some("has no registry yet that it can rely on".to_owned());
        }
        if cx.electorate.flaw() == Flaw::EmptyVoter {
            return None;
        }
        if !cx.connections.has_compared_with_quorum(list.number, list.quorum()) {
            return Some("has not compared with a quorum since the last change".to_owned());
        }
        let Difference { added, removed } = list.difference(&next.seeds);
        if next.since > (cx.turn.wall() + MAX_AHEAD).millis() {
            return Some(
                "it is from the future, and no CONFIG would ever be newer: look at the clocks"
                    .to_owned(),
            );
        }
        let has_another_identity = |seed: &Addr| {
            let (named, known) = (next.identities.get(seed), cx.electorate.identity(seed));
            named.copied().zip(known).is_some_and(|(named, known)| named != known)
        };
        if let Some(seed) = added.iter().find(|seed| has_another_identity(seed)) {
            return Some(format!("it says that another process is at {seed}"));
        }
        if cx.electorate.is_signing() {
            let configured = &self.config.read.seeds;
            let agrees = added.iter().all(|seed| configured.contains(seed))
                && !removed.iter().any(|seed| configured.contains(seed));
            if !agrees {
                return Some(CONFIG_LACKS.to_owned());
            }
        }
        let absent = added.iter().find(|seed| **seed != me && !cx.connections.is_voting(seed))?;
        // Connect to the new seed before accepting it. An unreachable seed would only make a quorum
        // harder to form.
        if self.applies(*absent) {
            self.connect(cx);
        }
        Some(format!("does not hear {absent} yet, or that seed lacks the registry"))
    }
}

/// The highest plausible round number, given that rounds are clock times. Without this limit, one
/// seed could use `u64::MAX` and block all later changes.
fn greatest_round(turn: &SeedTurn<'_>) -> u64 {
    turn.wall().millis().saturating_add(MAX_AHEAD_MILLIS).saturating_mul(1_000)
}

/// Whether this seed is connected with less than a quorum.
fn is_alone(cx: &SeedContext<'_>) -> bool {
    cx.connections.connected() < cx.electorate.network().quorum()
}

/// Logs why the next list is not in force yet. If a seed's CONFIG lacks the change, an operator has
/// to update it. All other reasons resolve on their own.
fn note_delay(cx: &mut SeedContext<'_>, next: &SeedList, by: Addr, reason: &str) {
    let keys = vec![
        ("number", next.number.to_string()),
        ("seeds", Addr::join(&next.seeds)),
        ("by", by.to_string()),
        ("reason", reason.to_owned()),
    ];
    let severity = if reason == CONFIG_LACKS { Severity::Warn } else { Severity::Info };
    cx.note_change(severity, "seed list waits", by, reason, keys);
}

/// Sends a caller the lists that it lacks.
pub(super) fn send_lists(cx: &mut SeedContext<'_>, conn: Conn, hello: &Hello) {
    let network = cx.electorate.network();
    if network.told_number() > hello.list {
        let lists = network.lists_after(hello.list);
        match hello.role {
            Role::Seed => cx.turn.send(conn, Reconfiguration::InForce(lists)),
            Role::Peer => cx.turn.send(conn, ToPeer::SeedLists(lists)),
        }
    }
}

/// Warns of an even number of seeds, which is no better than one seed fewer.
pub(super) fn warn_of_even_number(cx: &mut SeedContext<'_>) {
    let (quorum, of) = (cx.electorate.network().quorum(), cx.electorate.count());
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

/// Logs that an operator has forced the list in force, and keeps a copy of what was on disk.
pub(super) fn note_forced(cx: &mut SeedContext<'_>) {
    let (list, number) = (cx.electorate.list().clone(), cx.turn.wall().millis());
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
    cx.persist(vec![PendingWrite::SetAside(number)]);
    cx.persist(vec![PendingWrite::Lists(vec![list])]);
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::proto::base::signature::toy::Toy;
    use crate::proto::machine::interface::Effect;
    use crate::proto::seed::tests::fixture::Fixture;

    fn seed(port: u16) -> Addr {
        ([127, 0, 0, 1], port).into()
    }

    /// A network with these lists in force one after another, written at 0, 100, 200 and so on.
    fn network(lists: &[&[u16]]) -> Network {
        let mut network = Network::new("test", lists[0].iter().copied().map(seed));
        let lists = (1..).zip(lists).map(|(number, ports)| {
            let seeds = ports.iter().copied().map(seed);
            SeedList { number, since: 100 * (number - 1), ..SeedList::first(seeds) }
        });
        network.follow(lists.collect());
        network
    }

    fn read(ports: &[u16], written: u64) -> ConfiguredSeeds {
        ConfiguredSeeds { seeds: ports.iter().copied().map(seed).collect(), written }
    }

    /// The other seeds may lack the first lists, too.
    #[test]
    fn a_new_seed_with_a_key_accepts_a_truncated_history() {
        let mut fixture = Fixture::new(2);
        fixture.electorate.sign_with(Arc::new(Toy(0)), []);
        let seeds = fixture.electorate.seeds().to_vec();
        let list = |number| SeedList { number, ..SeedList::first(seeds.clone()) };
        let mut changes =
            SeedListChanges::new(ConfiguredSeeds { seeds: seeds.clone(), written: 0 }, 1);
        for (lists, is_stored) in [(vec![list(5)], false), (vec![list(4), list(5)], true)] {
            let mut cx = fixture.context(Time::default());
            changes.lists_received(&mut cx, &Bootstrap::default(), &seeds[1], lists);
            let is_write = |effect: &_| matches!(effect, Effect::Persist { .. });
            assert_eq!(fixture.effects.iter().any(is_write), is_stored);
        }
    }

    fn wants(ports: &[u16]) -> ConfigState {
        ConfigState::Wants(ports.iter().copied().map(seed).collect())
    }

    #[test]
    fn a_new_config_requests_a_change_and_a_superseded_one_is_outdated() {
        let (two, three, four) = (&[1, 2][..], &[1, 2, 3][..], &[1, 2, 3, 4][..]);
        let network = network(&[two, three]);
        for (what, before, now, expected) in [
            ("the list in force", None, read(three, 1), ConfigState::InForce),
            ("never read, and older than the list", None, read(two, 99), ConfigState::Outdated),
            ("never read, and newer", None, read(two, 101), wants(two)),
            ("never read, and never in force", None, read(four, 1), wants(four)),
            ("read before", Some(read(two, 500)), read(two, 500), ConfigState::Outdated),
            ("written since", Some(read(two, 50)), read(two, 51), wants(two)),
            ("one for another", Some(read(two, 50)), read(&[1, 2, 4], 51), wants(four)),
            ("too much", Some(read(two, 50)), read(&[1, 2, 3, 4, 5], 51), ConfigState::TooFar),
        ] {
            let mut config = Config { read: now.clone(), is_new: None, was_removed: false };
            if let Some(before) = before {
                config = Config { read: before, is_new: Some(false), was_removed: false };
                config.set(now);
            }
            assert_eq!(config.state(&seed(1), &network), expected, "{what}");
        }
    }

    #[test]
    fn an_old_config_can_add_a_starting_seed_but_replace_none() {
        let (two, three, other) = (&[1, 2][..], &[1, 2, 3][..], &[1, 2, 4][..]);
        let state = |lists: &[&[u16]], read, me| {
            let mut config = Config { read, is_new: None, was_removed: false };
            config.state(&seed(me), &network(lists))
        };
        assert_eq!(state(&[two, three, two], read(three, 1), 3), wants(three));
        assert_eq!(state(&[two, three, two], read(three, 1), 1), ConfigState::Outdated);
        let replaced = [three, &[1, 2, 3, 4], other];
        assert_eq!(state(&replaced, read(three, 1), 3), ConfigState::Outdated);
        assert_eq!(state(&replaced, read(three, 201), 3), wants(&[1, 2, 3, 4]));
    }

    #[test]
    fn a_replacement_stays_pending_until_both_of_its_lists_were_in_force() {
        let mut config = Config { read: read(&[1, 2, 3], 301), is_new: None, was_removed: false };
        let (me, four) = (seed(3), &[1, 2, 3, 4][..]);
        let lists = [&[1, 2, 3][..], four, &[1, 2, 4], four, &[1, 2, 3]];
        assert_eq!(config.state(&me, &network(&lists[..3])), wants(four));
        assert_eq!(config.state(&me, &network(&lists[..4])), wants(&[1, 2, 3]));
        assert_eq!(config.state(&me, &network(&lists)), ConfigState::InForce);
        assert_eq!(config.state(&me, &network(&lists[..4])), ConfigState::Outdated);
    }
}
