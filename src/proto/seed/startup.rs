//! Starts the parts of a seed: when its process starts, and when it begins again with an empty
//! disk.

use super::SeedParts;
use super::claims::ClaimVotes;
use super::context::SeedContext;
use super::event::SeedEvent;
use super::pending_writes::PendingWrite;
use super::reconfiguration::{note_forced, warn_of_even_number};
use crate::proto::base::address::Addr;
use crate::proto::base::planted::Flaw;
use crate::proto::machine::event::{Event, Severity};
use crate::proto::membership::change::BootstrapStage;
use crate::proto::membership::seed_list::SeedList;

impl SeedParts {
    /// Starts all parts, once the state on disk has been restored. The seed dials the other seeds,
    /// begins the bootstrap that decides when it may vote, and probes the members that it has
    /// restored.
    pub(super) fn start(&mut self, cx: &mut SeedContext<'_>) {
        let now = cx.turn.now;
        self.proposals.start(now);
        self.history.start(now);
        self.claims.start(cx);

        let quorum = cx.electorate.network().quorum();
        cx.turn.log(Event::SeedListening { quorum, of: cx.electorate.count() });
        warn_of_even_number(cx);
        // The operator has started this seed with `--force-new-network`, to go on without a quorum
        // that is lost. That is logged, and the new seed list is stored.
        if cx.electorate.has_forced() {
            note_forced(cx);
        }

        // The data of a seed that was removed lacks all later changes. A copy is kept, and the disk
        // is cleared.
        let is_outdated = cx.writes.is_outdated();
        if is_outdated {
            let copy = PendingWrite::Backup(cx.turn.wall().millis());
            cx.persist(vec![copy, PendingWrite::ClearDisk { stop: false }]);
        }

        self.lists.start(cx);
        cx.connections.dial_all(&mut cx.turn, cx.electorate);

        // A voting seed that has no stored list, and only assumes that of CONFIG, has data from a
        // version that did not store seed lists. The seeds of its CONFIG become the first list.
        if cx.voting.stage == BootstrapStage::Voting && cx.electorate.network().is_assumed() {
            let first = vec![cx.electorate.list().clone()];
            cx.persist(vec![PendingWrite::Lists(first)]);
        }

        if cx.electorate.flaw() == Flaw::EmptyVoter {
            // A defect that only tests plant: the seed votes without a registry.
            self.bootstrap.write_stage(cx, BootstrapStage::Voting);
        } else {
            self.bootstrap.start(cx);
            self.bootstrap.follow_list(cx);
        }

        // A seed that was removed knows that a network exists, and must not found a second one with
        // other empty seeds. So it waits for a seed that has the registry. That network may have
        // added it again while it was down.
        if self.lists.is_removed_and_lacks_list(cx.electorate) || is_outdated {
            self.bootstrap.wait_for_registry(now);
        }
        self.advance(cx);

        self.deaths.start(cx);
        // This starts the periodic removal of expired records.
        cx.events.push(SeedEvent::RemovalDue);
    }

    /// Takes the next bootstrap step. The first one puts CONFIG in force if no list was received. A
    /// removed seed stops instead, because a second network would grant the same locks again.
    pub(super) fn advance(&mut self, cx: &mut SeedContext<'_>) {
        match self.bootstrap.advance(cx) {
            Some(_) if self.lists.is_removed_and_lacks_list(cx.electorate) => self.lists.retire(cx),
            Some(stage) => self.bootstrap.write_stage(cx, stage),
            None => {}
        }
    }

    /// Abandons this seed's network for that of the seed `holder`, which was founded earlier or
    /// forced by an operator. This seed keeps a copy of its disk, begins again empty, and adopts
    /// that network's seed `lists`. The registry follows with the next comparison.
    pub(super) fn give_up_network(
        &mut self,
        cx: &mut SeedContext<'_>,
        holder: Addr,
        lists: Vec<SeedList>,
    ) {
        // The time names the copy of the disk.
        let number = cx.turn.wall().millis();
        let keys = vec![
            ("seed", holder.to_string()),
            ("records", cx.registry.len().to_string()),
            ("copy", format!("registry-{number}.redb in the data directory")),
            ("advice", "members that joined since come back by themselves".to_owned()),
        ];
        let what = if lists.last().is_some_and(SeedList::is_forced) {
            "new network given up for a forced one"
        } else {
            "new network given up for an earlier one"
        };
        cx.turn.note(Severity::Warn, what, keys);

        self.restart_empty(cx, number);
        self.lists.persist_config(cx);
        self.lists.take_over(cx, holder, &lists);
        // The restart has cleared the timers and closed the connections. The registry is empty, so
        // `remove_expired` only sets its periodic timer again.
        self.sync.remove_expired(cx);
        cx.connections.dial_all(&mut cx.turn, cx.electorate);
    }

    /// Applies as a new seed, because the registry has missed the changes since this seed's
    /// removal.
    pub(super) fn apply_again(&mut self, cx: &mut SeedContext<'_>) {
        let number = cx.turn.wall().millis();
        let keys = vec![
            ("in-force", Addr::join(cx.electorate.seeds())),
            ("copy", format!("registry-{number}.redb in the data directory")),
        ];
        cx.turn.note(Severity::Info, "removed seed applies again", keys);

        self.restart_empty(cx, number);
        self.lists.apply_again(cx);
        self.sync.remove_expired(cx);
        cx.connections.dial_all(&mut cx.turn, cx.electorate);
    }

    /// Makes the running seed begin again as if it had an empty disk, because its data is outdated
    /// or of an abandoned network. A copy of the disk is kept under this `number`. The seed then
    /// waits for another one that has the registry, instead of founding a network.
    fn restart_empty(&mut self, cx: &mut SeedContext<'_>, number: u64) {
        cx.persist(vec![PendingWrite::Backup(number), PendingWrite::ClearDisk { stop: false }]);

        cx.writes.restart();
        cx.connections.restart(&mut cx.turn);
        self.lists.restart(cx.electorate);
        *cx.registry = Default::default();
        *cx.log = Default::default();
        *cx.voting = Default::default();

        self.proposals = Default::default();
        self.judge = Default::default();
        self.deaths = Default::default();
        self.bootstrap = Default::default();
        self.sync = Default::default();
        self.requests = Default::default();
        self.history = Default::default();
        self.accusations = Default::default();
        self.links = Default::default();
        self.claims = ClaimVotes::default();

        self.proposals.start(cx.turn.now);
        self.history.start(cx.turn.now);
        self.bootstrap.wait_for_registry(cx.turn.now);
    }
}
