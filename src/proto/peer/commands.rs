//! The start of a peer, and the commands of its program.

use bytes::Bytes;

use super::holder_store::HolderRequest;
use super::membership::authority::Authority;
use super::{PeerMachine, inspect};
use crate::proto::base::time::Time;
use crate::proto::base::version_vector::VersionVector;
use crate::proto::kv::request::StoreError;
use crate::proto::machine::RequestId;
use crate::proto::machine::commands::{
    AboutSeeds, PeerCommand, PublishError, ToHost, ToPeerMachine,
};
use crate::proto::machine::event::Event;
use crate::proto::machine::operator::{OperatorCommand, OperatorReply, Topic};
use crate::proto::message::id::MessageId;

impl PeerMachine {
    pub(super) fn start(&mut self) {
        self.update_rank();
        let cx = &mut self.cx;
        self.lifecycle.start(cx);
        let (now, incarnation) = (cx.now(), cx.own.incarnation());
        self.gossip.start(now, incarnation);
        self.data.start(cx, self.replica.store());
        if !self.replica.store().context().is_empty() {
            // The Lamport time follows the wall clock.
            let age = cx.wall().since(Time::from_micros(self.replica.store().lamport()));
            self.claims.note_known(now.saturating_sub(age));
        }
        if cx.config.store.replicates {
            let name = format!("{}@{incarnation}", cx.me());
            self.replica.start(&mut cx.turn(), name.into());
            self.replica.hold_requests();
        }
        self.needs.start(cx, self.gossip.checks_signatures());
        self.detector.mark_awake(now);
        self.contact.reset(now);
        cx.turn().log(Event::PeerListening { incarnation });
        self.order.start(now);
        self.tags.change(cx, cx.config.tags.clone(), Some(self.replica.own_past()));
        self.pings.start(cx);
        self.sync_rounds.start(cx);
        if let Authority::Nobody = self.authority {
            // A fixed member may never start, so its tags are not waited for.
            self.tags.skip_fetch();
        }
        self.authority.start(cx, &mut self.lifecycle);
    }

    pub(super) fn command(&mut self, command: ToPeerMachine) {
        match command {
            ToPeerMachine::Base(command) => self.base_command(command),
            ToPeerMachine::Claim(command) => self.claims.command(&mut self.cx, command),
            ToPeerMachine::Call(command) => {
                self.calls.command(&mut self.cx, command, self.replica.own_past())
            }
            ToPeerMachine::StoreAsHolder { held, token, request, seen } => {
                self.store_as_holder(HolderRequest { held, token, request: Some(request), seen })
            }
            ToPeerMachine::GiveUpLostWrites { held, token } => {
                self.give_up_lost_writes(&held, token)
            }
            ToPeerMachine::Leave { posted } => self.begin_stop(posted),
            ToPeerMachine::KeepStore => self.keeps_store = true,
            ToPeerMachine::Restore { token, .. } | ToPeerMachine::GiveUpAllLostWrites { token }
                if !self.cx.config.store.replicates =>
            {
                self.cx.turn().stored(token, Err(StoreError::NoReplica));
            }
            ToPeerMachine::Restore { token, values, adds } => {
                self.replica.restore(&mut self.cx.turn(), token, values, adds);
            }
            ToPeerMachine::GiveUpAllLostWrites { token } => {
                self.replica.write_off(&mut self.cx.turn(), token)
            }
            ToPeerMachine::LeaveNow => self.leave(false),
            ToPeerMachine::AwaitCopies { request, writes, copies, within } => {
                self.copies.wait(
                    &mut self.cx,
                    self.replica.store(),
                    request,
                    (writes, copies),
                    within,
                );
            }
            ToPeerMachine::Seeds(news) => self.seeds_changed(news),
            ToPeerMachine::Resolved { name, addresses } => {
                if let Authority::Peers(seedless) = &mut self.authority {
                    seedless.resolved(&mut self.cx, name, addresses);
                }
            }
            ToPeerMachine::PublishUnordered { token, payload } => {
                self.publish(token, payload, None)
            }
            ToPeerMachine::PublishAll { request, payloads, is_ordered } => {
                self.publish_all(request, payloads, is_ordered)
            }
            ToPeerMachine::TagUnordered(tags) => self.tags.change(&mut self.cx, tags, None),
            ToPeerMachine::NewSince(time) => self.order.set_new_since(&mut self.cx, time),
            ToPeerMachine::Watch { prefix, resumes } => {
                self.replica.watch(prefix);
                if resumes {
                    self.replica.mark_all_shown();
                }
            }
            ToPeerMachine::Unwatch(prefix) => self.replica.unwatch(&prefix),
            ToPeerMachine::FollowMembers => self.follow_members(),
        }
    }

    fn base_command(&mut self, command: PeerCommand) {
        match command {
            PeerCommand::Store { token, request, seen } => self.store_request(token, request, seen),
            PeerCommand::Publish { token, payload } => {
                self.publish(token, payload, Some(self.replica.own_past()))
            }
            PeerCommand::Follow => self.replica.watch(Some("".into())),
            PeerCommand::Tag(tags) => {
                self.tags.change(&mut self.cx, tags, Some(self.replica.own_past()))
            }
            PeerCommand::Operate { token, order } => self.operate(token, order),
            PeerCommand::Configure(read) => {
                self.seeds_changed(AboutSeeds::Config { read, identities: None })
            }
            // These have successors.
            PeerCommand::Claim { .. }
            | PeerCommand::Release { .. }
            | PeerCommand::CancelClaim { .. }
            | PeerCommand::Claims { .. }
            | PeerCommand::Call { .. }
            | PeerCommand::TakeCalls
            | PeerCommand::Leave
            | PeerCommand::Reply { .. } => self.command(command.into()),
        }
    }

    fn seeds_changed(&mut self, news: AboutSeeds) {
        let Authority::Seeds(seeds) = &mut self.authority else { return };
        match news {
            AboutSeeds::Config { read, identities } => {
                seeds.configure(&mut self.cx, read.seeds, identities)
            }
            AboutSeeds::Reached { seed, at } => seeds.lists.reached(&mut self.cx, seed, at),
        }
    }

    /// Publishes a message of the program. Without a past it does without the order.
    fn publish(&mut self, token: u64, payload: Bytes, past: Option<VersionVector>) {
        let result = self.accept_message(payload, past);
        self.cx.turn().reply(ToHost::Published { token, result });
    }

    fn publish_all(&mut self, request: RequestId, payloads: Vec<Bytes>, is_ordered: bool) {
        let mut ids = Vec::with_capacity(payloads.len());
        let rest = payloads.into_iter().try_for_each(|payload| {
            // The caller waits for room, so this is no flood.
            if self.gossip.is_over_rate(self.cx.now()) {
                return Err(PublishError::Busy);
            }
            let past = is_ordered.then(|| self.replica.own_past());
            self.accept_message(payload, past).map(|id| ids.push(id))
        });
        self.cx.turn().reply(ToHost::Accepted { request, ids, rest });
    }

    fn accept_message(
        &mut self,
        payload: Bytes,
        past: Option<VersionVector>,
    ) -> Result<MessageId, PublishError> {
        let result = if !self.takes_messages() {
            Err(PublishError::Leaving)
        } else if !self.can_keep(self.cx.now(), payload.len(), past.is_some()) {
            Err(PublishError::Busy)
        } else {
            self.gossip.publish(&mut self.cx.turn(), payload, past)
        };
        if let (Ok(_), Some(hand_over)) = (&result, &mut self.hand_over) {
            hand_over.posted_published();
        }
        result
    }

    /// Executes an operator's command.
    fn operate(&mut self, token: u64, order: OperatorCommand) {
        let outcome = match order {
            OperatorCommand::Ask { peer, topic } if peer == self.cx.me() => {
                if matches!(topic, Topic::Key(_) | Topic::Keys) {
                    self.replica.mark_all_shown();
                }
                let list = self.gossip.list();
                let holding = inspect::holding(self.cx.now(), topic, &self.replica, list);
                self.replica.operated(
                    &mut self.cx.turn(),
                    token,
                    OperatorReply::Asked(Ok(holding)),
                );
                return;
            }
            OperatorCommand::Ask { peer, topic } => {
                if self.inspector.ask(&mut self.cx, RequestId(token), peer, topic) {
                    return;
                }
                OperatorReply::Asked(Err("too many questions are under way".to_owned()))
            }
            OperatorCommand::Sync => OperatorReply::Synced(self.start_sync_round()),
            OperatorCommand::Admit(peer) => match &mut self.authority {
                Authority::Peers(seedless) => seedless.admit(&mut self.cx, peer),
                _ => OperatorReply::NotOurs,
            },
            OperatorCommand::Remove(peer) => match &mut self.authority {
                Authority::Peers(seedless) => {
                    let outcome = seedless.remove(&mut self.cx, peer);
                    if self.data.dismiss(&peer) { OperatorReply::Removed } else { outcome }
                }
                _ => OperatorReply::NotOurs,
            },
        };
        self.cx.turn().operated(token, outcome);
    }
}
