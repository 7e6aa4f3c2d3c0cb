//! Messages that share one check of a signature.

use std::sync::atomic::{AtomicUsize, Ordering};

use super::*;
use crate::proto::base::identity::Identity;
use crate::proto::base::signature::toy::Toy;
use crate::proto::base::signature::{Signature, Signer, Statement};
use crate::proto::gossip::authenticity::KnownMembers;
use crate::proto::message::burst::{Stamp, stamp};
use crate::proto::message::id::message_id;

/// The link over which the messages are passed on.
const NEW: Conn = 5;
/// The link over which a relay gets the messages.
const SOURCE: Conn = 7;

/// A signer that counts its checks.
#[derive(Debug)]
struct Counting(Toy, AtomicUsize);

impl Signer for Counting {
    fn identity(&self) -> Identity {
        self.0.identity()
    }

    fn sign(&self, statement: &Statement) -> Signature {
        self.0.sign(statement)
    }

    fn has_signed(&self, who: &Identity, statement: &Statement, signature: &Signature) -> bool {
        self.1.fetch_add(1, Ordering::Relaxed);
        self.0.has_signed(who, statement, signature)
    }
}

/// Every address belongs to the first signer.
struct Members;

impl KnownMembers for Members {
    fn is_member(&self, _: &Addr, _: Incarnation) -> bool {
        true
    }

    fn identities(&self, _: &Addr, _: Incarnation) -> Vec<Identity> {
        vec![Toy(1).identity()]
    }

    fn may_be_new_incarnation(&self, _: &Addr, _: Incarnation) -> bool {
        false
    }

    fn is_former_incarnation(&self, _: &Addr, _: Incarnation) -> bool {
        false
    }
}

fn peer(number: u8, links: &[Conn]) -> (TestPeer, Arc<Counting>) {
    let config = PeerConfig::new(addr(number.into()), Network::new("test", [addr(100)]));
    let signer = Arc::new(Counting(Toy(number), 0.into()));
    let mut plumtree = Plumtree::new(&config);
    plumtree.author.sign_with(Some(signer.clone()));
    let mut peer = TestPeer::started(plumtree);
    for conn in links {
        peer.link_up(*conn, addr(*conn as u16), LinkKind::Neighbour);
    }
    (peer, signer)
}

/// The frames of messages that are published in one turn.
fn published(count: usize) -> Vec<Envelope> {
    let (mut origin, _) = peer(1, &[NEW]);
    (0..count).for_each(|_| origin.publish(10));
    origin.act(|plumtree, turn, flow| plumtree.send_due_burst(turn, flow));
    let frame = |effect| match effect {
        Effect::Send { message, .. } | Effect::SendMany { message, .. } => Some(message),
        _ => None,
    };
    origin.said.into_iter().filter_map(frame).collect()
}

/// A relay after these frames, and the number of its checks.
fn relay(links: &[Conn], frames: Vec<Envelope>) -> (TestPeer, usize) {
    let (mut relay, signer) = peer(2, &[links, &[SOURCE]].concat());
    for frame in frames {
        let heard = relay.act(|plumtree, turn, flow| match frame {
            Envelope::Burst(burst) => plumtree.links.on_burst(SOURCE, burst),
            Envelope::Base(Message::Broadcast(Broadcast::Gossip(it))) => {
                plumtree.on_gossip(turn, flow, SOURCE, it, Some(VersionVector::new()), &Members)
            }
            other => panic!("{other:?}"),
        });
        assert!(heard.is_ok());
    }
    (relay, signer.1.load(Ordering::Relaxed))
}

fn gossip_of(frame: &mut Envelope) -> &mut Gossip {
    let Envelope::Base(Message::Broadcast(Broadcast::Gossip(gossip))) = frame else { panic!() };
    gossip
}

#[test]
fn a_burst_takes_one_check_and_a_lone_message_has_no_burst() {
    assert_eq!(published(1).len(), 1);
    let (relay, checks) = relay(&[NEW], published(40));
    assert_eq!((relay.plumtree.counters.received, relay.pushed(NEW), checks), (40, 40, 1));
}

#[test]
fn a_message_that_is_not_of_its_burst_is_refused() {
    let mut frames = published(3);
    gossip_of(&mut frames[2]).payload = "forged".into();
    gossip_of(&mut frames[3]).signature = Some(Box::new(Signature::from_bytes(&[0; 64])));
    let (relay, _) = relay(&[NEW], frames);
    assert_eq!((relay.plumtree.counters.forged, relay.pushed(NEW)), (2, 1));
}

#[test]
fn a_burst_needs_the_signature_of_the_origin() {
    let mut frames = published(3);
    let Envelope::Burst(burst) = &mut frames[0] else { panic!() };
    Arc::make_mut(burst).signature = Signature::from_bytes(&[0; 64]);
    assert_eq!(relay(&[NEW], frames).0.plumtree.counters.received, 0);
}

/// The receiver would blame the relay.
#[test]
fn a_message_with_a_wrong_signature_of_its_own_is_not_sent_once_another_burst_hides_its_own() {
    let mut messages = published(4).split_off(1);
    gossip_of(&mut messages[2]).signature = Some(Box::new(Signature::from_bytes(&[0; 64])));
    let stamps: Vec<Stamp> = messages
        .iter_mut()
        .map(gossip_of)
        .map(|it| stamp(&message_id(it), it.signature.as_deref()))
        .collect();
    let burst = |first, stamps: &[Stamp]| {
        let signed = peer(1, &[]).0.plumtree.author.sign_burst(first, stamps.to_vec());
        Envelope::Burst(signed.unwrap().into())
    };
    // The second burst overlaps the first, and has another stamp for the third message.
    let (first, overlapping) = (burst(1, &stamps[..3]), burst(3, &[[0; 16], stamps[3]]));
    let mut frames = [vec![first], messages].concat();
    frames.insert(4, overlapping);
    let (mut relay, _) = relay(&[NEW], frames);
    assert_eq!(relay.pushed(NEW), 4);

    // A neighbour requests all four messages again.
    relay.said.clear();
    let positions: Vec<u64> = relay.plumtree.list.iter().map(|(position, _)| position).collect();
    for position in positions {
        relay.act(|plumtree, turn, _| {
            let gossip = plumtree.list.entry(position).unwrap().outgoing(turn.now);
            plumtree.send(turn, vec![NEW], position, gossip);
        });
    }
    assert_eq!(relay.pushed(NEW), 3);
}
