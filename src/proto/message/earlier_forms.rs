//! The forms that some messages have in protocol versions 11 to 14, for links to nodes of earlier
//! releases. Versions 9 and 10 need a further conversion (`compat::version_10`).

use super::claims::{ClaimVote, LineState, ToClaimant, ToVoter};
use super::last_holders::{LastHolders13, Release13};
use super::order::Ordered;
use super::{Broadcast, Envelope, Tags};
use crate::proto::base::protocol_version::{ProtocolVersion, VERSION_13, VERSION_14, VERSION_15};

impl Envelope {
    /// The form of this message in an earlier protocol version. None if that is the same, or if it
    /// has none.
    ///
    /// Each step converts the result of the step before it, and leaves other messages as they are.
    /// For version 12, a `VoteUnconfirmed` becomes a `VoteWith`, then a `VoteAfter`, and then a
    /// `Vote`.
    pub(crate) fn earlier_form(&self, version: ProtocolVersion) -> Option<Self> {
        let mut form = if version < VERSION_15 { self.in_version_14() } else { None };

        if version < VERSION_14
            && let Some(earlier) = form.as_ref().unwrap_or(self).in_version_13()
        {
            form = Some(earlier);
        }

        if version < VERSION_13
            && let Some(earlier) = form.as_ref().unwrap_or(self).without_pasts()
        {
            form = Some(earlier);
        }

        form
    }

    /// A message of protocol version 15 in the form of version 14, whose releases and votes name no
    /// unconfirmed writes. None if the message has no other form there.
    fn in_version_14(&self) -> Option<Self> {
        Some(match self {
            Self::ToVoter { list, message: ToVoter::ReleaseUnconfirmed { name, release, .. } } => {
                let message = ToVoter::ReleaseWith { name: name.clone(), release: release.clone() };
                Self::ToVoter { list: *list, message }
            }
            Self::ToClaimant(ToClaimant::VoteUnconfirmed {
                name, token, sent, last, gap, ..
            }) => Self::ToClaimant(ToClaimant::VoteWith {
                name: name.clone(),
                token: *token,
                sent: *sent,
                last: last.clone(),
                gap: *gap,
            }),
            _ => return None,
        })
    }

    /// A message of protocol version 14 in the form of version 13, for a node of an earlier
    /// release. None if the message has no other form there.
    fn in_version_13(&self) -> Option<Self> {
        Some(match self {
            // Version 13 cannot mark a message or tags as exempt from ordering. So the message is
            // sent as plain gossip, and tags keep only their pasts: the writes that they depend on.
            Self::Ordered(message) => match &**message {
                Ordered::Unordered(gossip) => Broadcast::Gossip(gossip.clone()).into(),
                Ordered::PromptTags(tagged) => Ordered::tags_with_pasts(tagged.clone()).into(),
                _ => return None,
            },

            // In version 13, a lock's release and a seed's vote cannot name the holders whose lease
            // has run out. `ReleaseAfter` and `VoteAfter` are the forms without that list.
            Self::ToVoter { list, message: ToVoter::ReleaseWith { name, release } } => {
                let release = Release13::from(&**release);
                let message = ToVoter::ReleaseAfter { name: name.clone(), release };
                Self::ToVoter { list: *list, message }
            }
            Self::ToClaimant(ToClaimant::VoteWith { name, token, sent, last, gap }) => {
                let last = Box::new(LastHolders13::of(last, *gap));
                let vote =
                    ToClaimant::VoteAfter { name: name.clone(), token: *token, sent: *sent, last };
                vote.into()
            }

            // `Line` reports a lock's state to a waiting peer. `Candidate` means that the seed has
            // voted for a peer whose program does not have the lock yet. Version 13 has only
            // `Voted`.
            Self::ToClaimant(ToClaimant::Line {
                name,
                ticket,
                state: LineState::Candidate { by, token },
            }) => {
                let state = LineState::Voted { by: *by, token: *token };
                ToClaimant::Line { name: name.clone(), ticket: *ticket, state }.into()
            }

            _ => return None,
        })
    }

    /// A message of protocol version 13 in the form of earlier versions. Those cannot carry a
    /// *past*: the writes that a receiver needs before its program gets the message, or the lock.
    /// None if the message has no past.
    fn without_pasts(&self) -> Option<Self> {
        Some(match self {
            Self::Ordered(message) => match &**message {
                Ordered::Gossip(gossip, _) => Broadcast::Gossip(gossip.clone()).into(),
                Ordered::Call(call, _) => call.clone().into(),
                Ordered::Tags(tagged) => {
                    Tags::Changed(tagged.iter().map(|(member, _)| member.clone()).collect()).into()
                }
                _ => return None,
            },

            // A plain release reports whether a program has `held` the lock. Only such a lock is
            // released with a past.
            Self::ToVoter { list, message: ToVoter::ReleaseAfter { name, release } } => {
                let message =
                    ToVoter::Release { name: name.clone(), token: release.token, held: true };
                Self::ToVoter { list: *list, message }
            }

            // `VoteAfter` has the past of the last holders, and is sent only to grant the lock.
            Self::ToClaimant(ToClaimant::VoteAfter { name, token, sent, .. }) => {
                let vote = ClaimVote::Granted;
                ToClaimant::Vote { name: name.clone(), token: *token, sent: *sent, vote }.into()
            }

            _ => return None,
        })
    }
}
