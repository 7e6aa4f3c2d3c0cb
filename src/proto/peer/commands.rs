//! The start of a peer, and the commands of its program.

use super::membership::authority::Authority;
use super::{PeerMachine, failure_detector, inspect};
#[cfg(feature = "http")]
use crate::proto::base::address::Addr;
use crate::proto::base::time::Time;
use crate::proto::kv::durability::DeferredAction;
use crate::proto::kv::request::StoreError;
use crate::proto::machine::RequestId;
use crate::proto::machine::commands::{AboutSeeds, PeerCommand};
use crate::proto::machine::event::Event;
use crate::proto::machine::operator::{OperatorCommand, OperatorReply, Topic};

impl PeerMachine {
    /// Starts all parts of the peer. It is the first input of a run.
    pub(super) fn start(&mut self) {
        self.update_rank();

        // The lifecycle chooses the incarnation, which the other parts need.
        let cx = &mut self.cx;
        self.lifecycle.start(cx);
        let now = cx.now();
        let incarnation = cx.own.incarnation();
        self.gossip.start(now, incarnation);
        self.data.start(cx, self.replica.store());

        // The claims have to notice seeds that were set up anew, because those do not know the
        // earlier holders of locks. Such seeds are younger than this peer's last write on the disk,
        // so the claims get the time of that write.
        if !self.replica.store().context().is_empty() {
            // The store's Lamport time is about the wall clock at its last write.
            let age = cx.wall().since(Time::from_micros(self.replica.store().lamport()));
            self.claims.note_known(now.saturating_sub(age));
        }

        // Requests of clients wait at first, because other replicas may hold newer writes.
        if cx.config.store.replicates {
            let name = format!("{}@{incarnation}", cx.me());
            self.replica.start(&mut cx.turn(), name.into());
            self.replica.hold_requests();
        }

        self.needs.start(cx, self.gossip.author.is_checking());
        self.detector.mark_awake(now);
        self.silence.reset(now);
        cx.turn().log(Event::PeerListening { incarnation });

        self.order.start(now);
        self.tags.change(cx, cx.config.tags.clone(), Some(self.replica.own_past()));
        self.pings.start(cx);
        self.sync_rounds.start(cx);
        if let Authority::Nobody = self.authority {
            // With a fixed list of members, some may never start. So their tags are not waited for.
            self.tags.skip_fetch();
        }

        // The peer now registers with the seeds, or dials its contacts if there are no seeds.
        self.authority.start(cx, &mut self.lifecycle);
    }

    /// Passes a command of the program to the part that executes it.
    pub(super) fn command(&mut self, command: PeerCommand) {
        match command {
            PeerCommand::Publish { token, payload } => self.publish(token, payload),
            // Tags carry the past of this peer: its writes, which receivers have to get first.
            PeerCommand::Tag(tags) => {
                self.tags.change(&mut self.cx, tags, Some(self.replica.own_past()))
            }
            PeerCommand::Operate { token, order } => self.operate(token, order),
            PeerCommand::Claim(command) => self.claims.command(&mut self.cx, command),
            PeerCommand::Call(command) => {
                self.calls.command(&mut self.cx, command, self.replica.own_past())
            }
            PeerCommand::Store(request) if request.fences.is_empty() => self.store_request(request),
            PeerCommand::Store(request) => self.store_as_holder(request),
            PeerCommand::StopAwaitingCopies(token) => self.copy_waits.cancel(token),
            PeerCommand::GiveUpLostWrites { held, token } => self.give_up_lost_writes(held, token),
            PeerCommand::Leave { posted } => {
                self.send_batch();
                self.begin_stop(posted);
            }
            // The store moves to another address, so the stop hands no writes over.
            PeerCommand::KeepStore => self.keeps_store = true,
            // Giving up all lost writes is a write, so it needs a replica.
            PeerCommand::GiveUpAllLostWrites { token } if !self.cx.config.store.replicates => {
                self.cx.turn().stored(token, Err(StoreError::NoReplica));
            }
            PeerCommand::GiveUpAllLostWrites { token } => {
                if self.replica.write_off(&mut self.cx.turn(), token) {
                    self.data.disks.give_up(&self.cx);
                }
            }
            // This ends a hand-over without waiting for the neighbours.
            PeerCommand::LeaveNow => {
                self.leave(false);
                if let Some(leave) = &mut self.leave_hand_over {
                    leave.hurry(self.cx.now());
                }
            }
            PeerCommand::Seeds(news) => self.seeds_changed(news),
            // The host has looked up the host name of a contact.
            PeerCommand::Resolved { name, addresses } => {
                if let Authority::Peers(seedless) = &mut self.authority {
                    seedless.resolved(&mut self.cx, name, addresses);
                }
            }
            PeerCommand::SendBatch => self.send_batch(),
            PeerCommand::PublishAll { request, payloads, is_ordered } => {
                self.publish_all(request, payloads, is_ordered)
            }
            PeerCommand::TagUnordered(tags) => self.tags.change(&mut self.cx, tags, None),
            PeerCommand::NewSince(time) => self.order.set_new_since(&mut self.cx, time),
            PeerCommand::Watch { prefix, resumes } => {
                self.replica.watch(prefix);
                // A client that resumes also gets earlier changes, so it may see any write. Later
                // releases of locks have to name all writes that a client may have seen.
                if resumes {
                    self.replica.mark_all_shown();
                }
            }
            PeerCommand::Unwatch(prefix) => self.replica.disk.shown.unwatch(&prefix),
            PeerCommand::FollowMembers => self.follow_members(),
        }
    }

    /// Handles the host's news about the seeds: a list that it has read, or the address of a seed.
    fn seeds_changed(&mut self, news: AboutSeeds) {
        let Authority::Seeds(seeds) = &mut self.authority else { return };
        match news {
            AboutSeeds::Config { read, identities } => {
                seeds.configure(&mut self.cx, read.seeds, identities)
            }
            AboutSeeds::Reached { seed, at } => seeds.lists.reached(&mut self.cx, seed, at),
        }
    }

    /// Executes an operator's command, and replies under `token`: at once, or when the data that
    /// the command requests is available.
    fn operate(&mut self, token: u64, order: OperatorCommand) {
        let outcome = match order {
            OperatorCommand::Ask { peer, topic } if peer == self.cx.me() => {
                return self.inspect_self(token, topic);
            }
            OperatorCommand::Ask { peer, topic } => {
                // The inspector replies when the other peer has answered.
                if self.inspector.ask(&mut self.cx, RequestId(token), peer, topic) {
                    return;
                }
                OperatorReply::Asked(Err("too many questions are under way".to_owned()))
            }
            OperatorCommand::Sync => OperatorReply::Synced(self.start_sync_round()),
            OperatorCommand::Accuse(peer) => failure_detector::accuse(&mut self.cx, peer),
            // Only in a network without seeds do peers admit and remove members.
            OperatorCommand::Admit(peer) => match &mut self.authority {
                Authority::Peers(seedless) => seedless.admit(&mut self.cx, peer),
                _ => OperatorReply::NotOurs,
            },
            OperatorCommand::Remove(peer) => match &mut self.authority {
                Authority::Peers(seedless) => {
                    let outcome = seedless.remove(&mut self.cx, peer);
                    // A starting replica may wait for an address that is no member. Ending that
                    // wait counts as a removal too.
                    let mut was_awaited = false;
                    for address in seedless.give_up(peer) {
                        was_awaited |= self.data.give_up(&mut self.cx, address);
                    }
                    if was_awaited { OperatorReply::Removed } else { outcome }
                }
                _ => OperatorReply::NotOurs,
            },
        };

        self.cx.turn().operated(token, outcome);
    }

    /// The contact in this peer's settings that has this `NAME:PORT`. The text may be untrusted,
    /// because no name is remembered for it.
    #[cfg(feature = "http")]
    pub(crate) fn contact_named(&self, text: &str) -> Option<Addr> {
        let (host, port) = text.rsplit_once(':')?;
        let host = host.strip_suffix('.').unwrap_or(host);
        self.cx.config.membership.contacts().iter().copied().find(|contact| {
            let has_name = contact.name().is_some_and(|name| name.eq_ignore_ascii_case(host));
            has_name && port.parse() == Ok(contact.port())
        })
    }

    /// Answers an operator's question about this peer's own data.
    fn inspect_self(&mut self, token: u64, topic: Topic) {
        // The answer shows data of the store, so later releases of locks have to name its writes.
        if matches!(topic, Topic::Key(_) | Topic::Keys) {
            self.replica.mark_all_shown();
        }

        let holding = inspect::holding(self.cx.now(), topic, &self.replica, self.gossip.list());
        let answer = DeferredAction::Operated(token, OperatorReply::Asked(Ok(holding)));
        self.replica.disk.when_durable(&mut self.cx.turn(), answer);
    }
}
