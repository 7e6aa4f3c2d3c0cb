//! The addresses that may have the data of a network without seeds, and from which no report has
//! arrived.
//!
//! Without seeds, silence is enough for a death. So the list of members does not show who may have
//! the data, and a replica that finds no synced one needs an answer from each of its contacts: a
//! report, or a refused connection. Until then it has a [`Doubt`] about that address.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::proto::base::address::Addr;
use crate::proto::base::time::Time;
use crate::proto::machine::{OpenError, OpenResult};
use crate::proto::message::{Purpose, Refused};
use crate::proto::peer::connections::Dial;
use crate::proto::peer::context::Context;

/// Pause before an address is dialled again.
const CALL_AGAIN: Duration = Duration::from_secs(1);
/// Time for which an empty peer without seeds waits to be found by its old network. It is no longer
/// than a request waits by default. A peer that has contacts and a link waits half as long.
const LOOK_TIME: Duration = Duration::from_secs(1);
/// Time for which an empty peer waits for its contacts before a network that it does not name may
/// take it in. Two more rounds of the search fit into the rest of [`LOOK_TIME`].
const CONTACTS_FIRST: Duration = Duration::from_millis(400);

/// Why an address may still have the data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Doubt {
    /// The address has not been reached yet, or has not reported yet.
    Untried,
    /// A dial has timed out, or the member there has died by silence.
    Silent,
    /// The process there runs with another key or protocol version, or with this peer's address.
    Refuses(Refused),
    /// A peer answers there, and advertises this other address. It may not be reachable at that.
    LeadsTo(Addr),
}

/// The addresses for which a starting replica without seeds may have to wait.
#[derive(Debug, Default)]
pub(super) struct Contacts {
    doubts: BTreeMap<Addr, Doubt>,
    /// The members that had reported writes, and have died by silence.
    lost: BTreeSet<Addr>,
    /// The addresses and host names for which an operator has ended the wait.
    given_up: BTreeSet<Addr>,
    /// Whether this peer is one of its own contacts. Then it may be the first of a network whose
    /// others never start.
    names_itself: bool,
    /// Whether a contact has closed a connection without an answer, just after this peer's start.
    has_one_closed: bool,
    /// Whether a process has probed this peer. Its old network may be about to open a link.
    was_probed: bool,
    /// Whether the replica was never synced. No time limit then ends its wait for a silent
    /// address.
    is_new: bool,
    /// The end of the wait for addresses that are not reached.
    patience: Time,
    started: Time,
    next_call: Time,
}

/// The contacts in this peer's settings.
fn named(cx: &Context) -> &[Addr] {
    cx.config.membership.contacts()
}

impl Contacts {
    pub(crate) fn new(cx: &Context, is_new: bool) -> Self {
        // A host name is awaited once it has led to an address.
        let others = named(cx).iter().filter(|peer| **peer != cx.me() && !peer.is_of_name());
        Self {
            doubts: others.map(|peer| (*peer, Doubt::Untried)).collect(),
            lost: BTreeSet::new(),
            given_up: BTreeSet::new(),
            names_itself: named(cx).contains(&cx.me()),
            has_one_closed: false,
            was_probed: false,
            is_new,
            started: cx.now(),
            patience: cx.now() + cx.config.detection.suspect_timeout,
            next_call: cx.now(),
        }
    }

    /// Updates `doubts` by the result of any dial. Those are the addresses that may have the data
    /// of the network, and for whose answers a starting replica waits. At first they are the peers
    /// that the settings name.
    pub(crate) fn dial_ended(&mut self, cx: &Context, dial: Dial, result: &OpenResult) {
        let to = dial.address();
        let before = self.doubts.get(&to).copied();
        let is_awaited_or_name = before.is_some() || matches!(dial, Dial::Name(_));
        if self.given_up.contains(&to) || (!is_awaited_or_name && !named(cx).contains(&to)) {
            return;
        }

        match result {
            // A peer runs there, and its report is still needed. For a host name or an alias, the
            // peer's own address takes its place. A failure at that address does not show that the
            // peer is gone, so a new replica also remembers where it has answered.
            Ok(welcome) if is_awaited_or_name => {
                self.doubts.remove(&to);
                if self.is_new {
                    self.doubts.insert(to, Doubt::LeadsTo(welcome.from));
                }
                self.doubts.insert(welcome.from, Doubt::Untried);
            }
            // The process runs with other settings, and may well have the data.
            Err(OpenError::Refused(refusal)) if needs_operator(cx, refusal.reason) => {
                self.doubts.insert(to, Doubt::Refuses(refusal.reason));
            }
            Err(OpenError::Refused(refusal)) => match refusal.reason {
                // The peer runs, and only takes no further link. Any other refusal ends the wait.
                // `Myself` shows that the address is this peer's own.
                Refused::AlreadyLinked | Refused::Full => {}
                reason => {
                    self.names_itself |= reason == Refused::Myself;
                    self.doubts.remove(&to);
                }
            },
            Err(_) if self.keeps_refusal(&to) => {}
            Err(OpenError::TimedOut) => {
                self.doubts.insert(to, Doubt::Silent);
            }
            // No peer of this network runs there.
            Err(OpenError::Unreachable | OpenError::Garbage) => {
                self.doubts.remove(&to);
            }
            // A name without an address may still lead to the data, because DNS may have failed.
            Ok(_) | Err(OpenError::Local | OpenError::Unresolved) => {}
        }
    }

    /// Whether the wait for a contact outlasts a failed dial. A process that has refused this peer
    /// and is unreachable now may only be restarting, and still have the data. So a replica that
    /// has never had data keeps waiting for it.
    fn keeps_refusal(&self, contact: &Addr) -> bool {
        self.is_new && matches!(self.doubts.get(contact), Some(Doubt::Refuses(_)))
    }

    /// Takes back the silence of a contact that has closed a connection without an answer. A port
    /// forwarder does that until the peer behind it listens. So a contact gets [`LOOK_TIME`] to
    /// begin answering, and only a later failure makes it silent.
    pub(crate) fn mark_opening(&mut self, now: Time, contact: Addr) {
        if now < self.started + LOOK_TIME && self.doubts.get(&contact) == Some(&Doubt::Silent) {
            self.doubts.insert(contact, Doubt::Untried);
            self.has_one_closed = true;
        }
    }

    pub(crate) fn mark_probed(&mut self) {
        self.was_probed = true;
    }

    /// The time by which the old network of an empty peer has dialled it.
    pub(crate) fn found_by(&self, cx: &Context, has_contacts: bool) -> Time {
        // A link does not end the wait, because the neighbour may be just as empty.
        let is_linked = !cx.neighbours.is_empty();
        let time = if self.has_one_closed && self.has_untried() {
            // The wait usually ends sooner, with the first dial of that contact after `LOOK_TIME`.
            LOOK_TIME * 2
        } else if is_linked && has_contacts {
            // This peer has contacts and a link, as when a program starts several new peers
            // together. Such a program writes to them within a second.
            LOOK_TIME / 2
        } else if !is_linked && self.was_probed {
            // The process that has probed this peer may be about to open a link.
            LOOK_TIME * 2
        } else {
            LOOK_TIME
        };
        self.started + time
    }

    /// Whether this peer has just started, and the answer of a contact is due.
    pub(crate) fn come_first(&self, now: Time, are_names_tried: bool) -> bool {
        let is_answer_due = self.has_untried() || !are_names_tried;
        is_answer_due && now < self.started + CONTACTS_FIRST
    }

    /// Whether this peer names itself, and no other address is known to have a peer or writes.
    pub(crate) fn may_be_first(&self, cx: &Context) -> bool {
        let has_lost_member = self.lost.iter().any(|peer| self.doubts.contains_key(peer));
        self.names_itself && !has_lost_member && !self.is_one_running(cx)
    }

    /// Whether a new replica may not begin without an answer from this address.
    pub(crate) fn is_required(&self, contact: &Addr) -> bool {
        self.is_new && !self.names_itself && self.doubts.contains_key(contact)
    }

    /// The addresses that do not answer.
    pub(crate) fn silent(&self) -> Vec<Addr> {
        let silent = self.doubts.iter().filter(|(_, doubt)| **doubt == Doubt::Silent);
        silent.map(|(contact, _)| *contact).collect()
    }

    /// Lets a new replica wait for an answer from a member that had writes, and has fallen silent.
    pub(crate) fn await_lost(&mut self, peer: Addr) {
        if self.is_new {
            self.doubts.insert(peer, Doubt::Silent);
            self.lost.insert(peer);
        }
    }

    /// Stops waiting for a peer that has reported its writes.
    pub(crate) fn dismiss(&mut self, peer: &Addr) {
        self.doubts.remove(peer);
    }

    /// Ends the wait for an address or a host name at an operator's request. It is still dialled,
    /// but no result renews the wait. Returns whether it was awaited.
    pub(crate) fn give_up(&mut self, address: Addr) -> bool {
        let mut ended = Vec::new();
        for (contact, doubt) in self.doubts.iter() {
            match *doubt {
                // Either address stands for that peer.
                Doubt::LeadsTo(peer) if address == *contact || address == peer => {
                    ended.extend([*contact, peer]);
                }
                _ if address == *contact => ended.push(address),
                _ => {}
            }
        }

        self.doubts.retain(|contact, _| !ended.contains(contact));
        self.given_up.extend(&ended);
        !ended.is_empty()
    }

    /// A contact that refuses this peer for its settings, and that reason.
    pub(crate) fn refusal(&self) -> Option<(Addr, Refused)> {
        self.doubts.iter().find_map(|(peer, doubt)| match doubt {
            Doubt::Refuses(reason) => Some((*peer, *reason)),
            Doubt::Untried | Doubt::Silent | Doubt::LeadsTo(_) => None,
        })
    }

    /// A contact that has answered with another address, and that address, while there is no link
    /// to it.
    pub(crate) fn unreached(&self, cx: &Context) -> Option<(Addr, Addr)> {
        self.awaited(cx, false).find_map(|(contact, doubt)| match doubt {
            Doubt::LeadsTo(peer) if !cx.neighbours.contains_key(&peer) => Some((contact, peer)),
            _ => None,
        })
    }

    /// Whether a contact is known to run, although this peer has not joined it.
    pub(crate) fn is_one_running(&self, cx: &Context) -> bool {
        self.refusal().is_some() || self.unreached(cx).is_some()
    }

    fn has_untried(&self) -> bool {
        self.doubts.values().any(|doubt| *doubt == Doubt::Untried)
    }

    /// The time at which only a new replica still waits for silent addresses.
    pub(crate) fn patience(&self) -> Time {
        self.patience
    }

    /// The addresses that this replica waits for. With `skips_silent`, it waits for no silent one.
    pub(crate) fn awaited<'a>(
        &'a self,
        cx: &'a Context,
        skips_silent: bool,
    ) -> impl Iterator<Item = (Addr, Doubt)> + 'a {
        let doubts = self.doubts.iter().map(|(peer, doubt)| (*peer, *doubt));
        doubts.filter(move |(peer, doubt)| self.is_awaited(cx, peer, *doubt, skips_silent))
    }

    /// Whether this replica waits for an address about which it has this doubt.
    fn is_awaited(&self, cx: &Context, peer: &Addr, doubt: Doubt, skips_silent: bool) -> bool {
        // No time limit ends the wait for a process that refuses this peer, or for a member that
        // had reported writes.
        if matches!(doubt, Doubt::Refuses(_)) || self.lost.contains(peer) {
            return true;
        }

        // Nor does one end the wait for a contact that answers. Once its record has arrived, this
        // peer is in its network, and waits for it as for any other member.
        if let Doubt::LeadsTo(member) = doubt {
            return cx.members.get(&member).is_none_or(|record| record.incarnation == 0);
        }

        // A peer that names itself may be the first of a network whose other members never start.
        if doubt == Doubt::Silent && (self.names_itself || skips_silent) {
            return false;
        }

        // After the time limit only a new replica still waits, and only for the contacts in its
        // settings.
        cx.now() < self.patience || (self.is_new && named(cx).contains(peer))
    }

    /// Dials these addresses, unless that was done a moment ago. Returns the time of the next
    /// round.
    pub(crate) fn call(&mut self, cx: &mut Context, awaited: &[(Addr, Doubt)]) -> Time {
        if cx.now() >= self.next_call {
            self.next_call = cx.now() + CALL_AGAIN;
            for (peer, doubt) in awaited {
                call_one(cx, *peer, *doubt);
            }
        }
        self.next_call
    }
}

/// Whether a process refuses this peer until an operator has corrected a setting.
fn needs_operator(cx: &Context, reason: Refused) -> bool {
    let has_same_address = reason == Refused::Myself && !cx.connections.has_reached_itself;
    reason.needs_operator() || has_same_address
}

/// Dials an address to clear up a doubt about it.
fn call_one(cx: &mut Context, peer: Addr, doubt: Doubt) {
    match doubt {
        // The probe shows whether the contact still runs, and its answer leads to a new link.
        Doubt::LeadsTo(member) if cx.neighbours.contains_key(&member) => {}
        Doubt::LeadsTo(_) if cx.connections.is_dialling(Dial::Name(peer)) => {}
        Doubt::LeadsTo(_) => _ = cx.dial(peer, Purpose::Probe, Dial::Name(peer)),
        // Other host names are looked up again anyway.
        _ if peer.is_of_name() => {}
        _ => cx.link_to(peer),
    }
}
