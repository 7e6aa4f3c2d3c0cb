//! The released replies of a peer, and how they follow from the product's.

use std::sync::Arc;

use bytes::Bytes;

use super::version_10;
use crate::proto::base::address::Addr;
use crate::proto::kv::request::{KeyChange, Reply};
use crate::proto::machine::calls::{CallError, CallReply, ReplyTo};
use crate::proto::machine::claims::{ClaimError, ClaimReply};
#[cfg(doc)]
use crate::proto::machine::commands::PeerCommand;
use crate::proto::machine::commands::{PublishError, ToHost};
use crate::proto::machine::delivery::Delivery;
use crate::proto::machine::members::{MemberDiff, MemberEvent};
use crate::proto::machine::operator::OperatorReply;
use crate::proto::membership::tags::TagMap;
use crate::proto::message::claims::NamedClaim;
use crate::proto::message::id::MessageId;

/// A peer's reply to a command, or a notification for the embedding program. A reply carries the
/// `token` of its command.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum PeerReply {
    /// A member's tags have changed to this set. The member may be this peer.
    Tagged(Addr, TagMap),
    /// Answer to [`PeerCommand::Publish`]: the message's identity, or why it was not published.
    Published { token: u64, result: Result<MessageId, PublishError> },
    /// Answer to [`PeerCommand::Store`].
    Stored { token: u64, reply: Reply },
    /// Keys of the store have changed, in this order, and the changes are on disk. `missed` is the
    /// number of earlier changes that were left out because there are too many. Sent only after
    /// [`PeerCommand::Follow`].
    Changed { changes: Vec<KeyChange>, missed: u64 },
    /// Answer to [`PeerCommand::Claim`]: the fencing token, or why the name was not granted.
    Claimed { token: u64, result: Result<u64, ClaimError> },
    /// This peer has lost the claim on `name` that was granted with this fencing token.
    ClaimLost { name: Arc<str>, token: u64 },
    /// Answer to [`PeerCommand::Claims`]: the claims that members hold, in order of name, or why
    /// they are unknown.
    Claims { token: u64, claims: Result<Vec<NamedClaim>, ClaimError> },
    /// Answer to [`PeerCommand::Operate`].
    Operated { token: u64, outcome: OperatorReply },
    /// Answer to [`PeerCommand::Call`]: the reply, or why there is none.
    Replied { token: u64, result: Result<Bytes, String> },
    /// A request from another member's application. Answer it with [`PeerCommand::Reply`].
    Called { reply_to: ReplyTo, from: Addr, payload: Bytes },
    /// A gossip message for the application. Each message is delivered once in a run of the peer.
    Deliver(Delivery),
    /// Membership or neighbourhood changed.
    Member(MemberEvent),
    /// The membership changes caused by one seed message, sorted by address. The host must skip
    /// events about `but`, which is this peer's own address.
    Members { events: Arc<[MemberEvent]>, but: Addr },
}

/// The end of the reason for a failed request that has certainly not reached the other program.
pub(super) const NOT_DELIVERED: &str = "; the request was not delivered";

/// The reason for a failed request, as released types have it.
pub(super) fn reason_of(error: CallError) -> String {
    match error {
        CallError::Undelivered(why) => format!("{why}{NOT_DELIVERED}"),
        CallError::Unanswered(why) => why,
    }
}

/// Converts the replies of one turn.
pub(super) struct TurnReplies {
    /// With seeds, the joins and removals of a turn are one reply. None without seeds.
    membership: Option<Vec<MemberEvent>>,
}

impl TurnReplies {
    pub fn new(has_seeds: bool) -> Self {
        Self { membership: has_seeds.then(Vec::new) }
    }

    /// The released replies that follow at once from one reply of the machine.
    pub fn convert(&mut self, reply: ToHost) -> Vec<PeerReply> {
        match reply {
            ToHost::Member(diff) => self.convert_diff(&diff),
            reply => single_reply(reply).into_iter().collect(),
        }
    }

    /// Converts the change of one member: a reply for each of its events, and one if its tags have
    /// changed. With seeds, joins and removals are kept for [`TurnReplies::end`] instead.
    fn convert_diff(&mut self, diff: &MemberDiff) -> Vec<PeerReply> {
        let mut replies = Vec::new();
        for event in diff.events() {
            let is_about_suspicion =
                matches!(event, MemberEvent::Suspected(_) | MemberEvent::Refuted(_));
            match &mut self.membership {
                Some(collected) if !is_about_suspicion => collected.push(event),
                _ => replies.push(PeerReply::Member(event)),
            }
        }

        // The end of a member is no change of its tags.
        let has_ended = diff.before.alive().is_some() && diff.after.alive().is_none();
        if diff.before.tags != diff.after.tags && !has_ended {
            replies.push(PeerReply::Tagged(diff.address, diff.after.tags.clone()));
        }

        replies
    }

    /// The last reply of the turn of the peer at `me`, with the joins and removals that were
    /// collected. None if there are none.
    pub fn end(self, me: Addr) -> Option<PeerReply> {
        let events = self.membership.filter(|events| !events.is_empty())?;
        Some(PeerReply::Members { events: events.into(), but: me })
    }
}

/// Converts a reply of the peer's machine for a host that uses the *released* interface, the public
/// API of earlier releases. None if that interface has no such reply, so that the host does not get
/// it.
fn single_reply(reply: ToHost) -> Option<PeerReply> {
    Some(match reply {
        ToHost::Published { token, result } => PeerReply::Published { token, result },
        ToHost::Stored { token, reply } => PeerReply::Stored { token, reply },
        ToHost::Changed { changes, missed } => PeerReply::Changed { changes, missed },
        ToHost::Operated { token, outcome } => PeerReply::Operated { token, outcome },
        ToHost::Registered => PeerReply::Member(MemberEvent::Registered),
        ToHost::Neighbour { peer, is_up } => PeerReply::Member(MemberEvent::of_link(peer, is_up)),

        // The machine may deliver a message several times, to different subscribers. The released
        // interface delivers it once, so `in_turn` picks the one delivery to those that want all
        // messages.
        ToHost::Delivered(delivered) => PeerReply::Deliver(delivered.in_turn()?.clone()),

        // Released replies have plain numbers in place of request ids and fencing tokens.
        ToHost::Claim(ClaimReply::Claimed { request, result }) => {
            PeerReply::Claimed { token: request.0, result: result.map(|token| token.0) }
        }
        ToHost::Claim(ClaimReply::Lost { name, token }) => {
            PeerReply::ClaimLost { name, token: token.0 }
        }
        ToHost::Claim(ClaimReply::Found { request, claims }) => {
            PeerReply::Claims { token: request.0, claims }
        }

        // The released error of a direct request is a plain text. A released request has no field
        // for its kind, so a query gets a special prefix in its payload.
        ToHost::Call(CallReply::Ended { request, result, .. }) => {
            PeerReply::Replied { token: request.0, result: result.map_err(reason_of) }
        }
        ToHost::Call(CallReply::Called { reply_to, from, kind, payload, .. }) => {
            PeerReply::Called { reply_to, from, payload: version_10::write_request(kind, payload) }
        }

        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::compat::machine::{Effect, Input, Machine};
    use crate::proto::base::time::Time;
    use crate::proto::machine::commands::PeerCommand;
    use crate::proto::machine::config::{Membership, PeerConfig};
    use crate::proto::machine::members::MemberState;
    use crate::proto::machine::network::Network;
    use crate::proto::machine::operator::OperatorCommand;
    use crate::proto::membership::registry::{Record, Status};
    use crate::proto::peer::PeerMachine;

    fn addr(port: u16) -> Addr {
        ([127, 0, 0, 1], port).into()
    }

    fn tags(value: &str) -> TagMap {
        [("role".into(), value.into())].into()
    }

    #[test]
    fn the_released_machine_reports_tags_and_members_without_being_asked() {
        let (me, other) = (addr(6000), addr(6001));
        let mut config = PeerConfig::new(me, Network::without_seeds("test"))
            .membership(Membership::Open(Vec::new()));
        config.tags = tags("web");
        let mut peer = PeerMachine::new(config, 1);
        let mut replies_to = |input| {
            let mut effects = Vec::new();
            Machine::handle(&mut peer, Time::from_millis(1 << 40), input, &mut effects);
            let reply = |effect| if let Effect::Reply(reply) = effect { Some(reply) } else { None };
            effects.into_iter().filter_map(reply).collect::<Vec<_>>()
        };
        assert!(replies_to(Input::Start).contains(&PeerReply::Tagged(me, tags("web"))));
        let replies = replies_to(Input::Command(PeerCommand::Tag(tags("db"))));
        assert_eq!(replies, [PeerReply::Tagged(me, tags("db"))]);
        let admit = PeerCommand::Operate { token: 1, order: OperatorCommand::Admit(other) };
        let joined = PeerReply::Member(MemberEvent::Joined(other, 0));
        assert!(replies_to(Input::Command(admit)).contains(&joined));
    }

    #[test]
    fn with_seeds_the_removals_of_a_turn_are_one_reply_and_change_no_tags() {
        let state = |status, tags| {
            let record = Some(Record::plain(7, status, 0, Vec::new()));
            MemberState { record, tags, ..MemberState::default() }
        };
        let mut turn = TurnReplies::new(true);
        for address in [addr(6001), addr(6002)] {
            let (before, after) =
                (state(Status::Alive, tags("web")), state(Status::Dead, TagMap::new()));
            let diff = MemberDiff { address, before, after, is_own_start: false };
            assert_eq!(turn.convert(ToHost::Member(Arc::new(diff))), []);
        }
        let events = [MemberEvent::Dead(addr(6001)), MemberEvent::Dead(addr(6002))].into();
        assert_eq!(turn.end(addr(6000)), Some(PeerReply::Members { events, but: addr(6000) }));
    }
}
