//! Malicious peers: they register and answer probes like any peer, and report a healthy peer as
//! dead.

use std::collections::BTreeMap;
use std::time::Duration;

use rumormill::internals::proto::base::address::{Addr, Incarnation};
use rumormill::internals::proto::base::planted::Flaw;
use rumormill::internals::proto::base::time::Time;
use rumormill::internals::proto::machine::Conn;
use rumormill::internals::proto::machine::commands::{PeerCommand, ToHost};
use rumormill::internals::proto::machine::interface::{DialLimits, StateMachine};
use rumormill::internals::proto::machine::network::Network;
use rumormill::internals::proto::membership::change::ChangeKind;
use rumormill::internals::proto::membership::registry::{Record, Status};
use rumormill::internals::proto::message::{
    Answer, Detection, Envelope, Message, Parting, Purpose, Refusal, Refused, Role, ToPeer, ToSeed,
    Welcome,
};

use super::chaos::{Outcome, fast_config, finish, peer_addr, with_seeds};
use super::node::{Change, Effect, Input, Kind};
use super::world::World;

/// How often a malicious peer repeats its reports.
const EVERY: Duration = Duration::from_millis(400);

/// The identity that a malicious peer claims.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClaimedIdentity {
    /// Its own: it is a registered member.
    Member,
    /// The identity of another member.
    Posing(Addr),
    /// The identity of its victim, in whose name it leaves.
    Victim,
}

/// A malicious process that tries to have `victim` removed.
pub struct Liar {
    me: Addr,
    claimed: ClaimedIdentity,
    victim: Addr,
    network: Network,
    incarnation: Incarnation,
    accused: Option<Incarnation>,
    members: BTreeMap<Addr, Incarnation>,
    /// Open connections with their target and purpose. Those to seeds stay open.
    opened: BTreeMap<Conn, (Addr, Purpose)>,
    used: Conn,
    request: u64,
    next: Option<Time>,
}

impl Liar {
    pub fn new(me: Addr, claimed: ClaimedIdentity, victim: Addr, network: Network) -> Self {
        Self {
            me,
            claimed,
            victim,
            network,
            incarnation: 0,
            accused: None,
            members: BTreeMap::new(),
            opened: BTreeMap::new(),
            used: 0,
            request: 0,
            next: None,
        }
    }

    fn name(&self) -> Addr {
        match self.claimed {
            ClaimedIdentity::Member => self.me,
            ClaimedIdentity::Posing(other) => other,
            ClaimedIdentity::Victim => self.victim,
        }
    }

    fn open(&mut self, to: Addr, purpose: Purpose, effects: &mut Vec<Effect>) {
        self.used += 2;
        let incarnation = match self.claimed {
            ClaimedIdentity::Member => self.incarnation,
            _ => self.members.get(&self.name()).copied().unwrap_or(self.incarnation),
        };
        let hello = self.network.hello(Role::Peer, self.name(), incarnation, purpose);
        self.opened.insert(self.used, (to, purpose));
        effects.push(Effect::Open {
            conn: self.used,
            to,
            hello,
            limits: DialLimits::within(Duration::from_secs(1)),
        });
    }

    fn learn(&mut self, records: &[(Addr, Record)]) {
        for (addr, record) in records {
            if record.status == Status::Alive {
                self.members.insert(*addr, record.incarnation);
            }
        }
        self.accused = self.members.get(&self.victim).copied();
    }

    /// Reports the victim's death or its leave to the seeds, and asks the peers to probe the
    /// victim.
    fn lie(&mut self, effects: &mut Vec<Effect>) {
        for seed in self.network.seeds().to_vec() {
            if !self.opened.values().any(|(to, _)| *to == seed) {
                self.open(seed, Purpose::Membership, effects);
            }
        }
        self.request += 1;
        let request = self.request;
        let digest = [0; 32];
        let membership = self.opened.iter().filter(|(_, (_, p))| *p == Purpose::Membership);
        for conn in membership.map(|(conn, _)| *conn) {
            effects.push(Effect::Send {
                conn,
                message: Envelope::Base(Message::ToSeed(ToSeed::Refresh {
                    request,
                    digest,
                    list: 1,
                })),
            });
            let Some(incarnation) = self.accused else { continue };
            let message = if self.claimed == ClaimedIdentity::Victim {
                Message::ToSeed(ToSeed::Leave { request, incarnation })
            } else {
                let text = format!("Dead Node:{}:0.000000:{}", self.victim, self.me.ip());
                Message::ToSeed(ToSeed::DeadNode { peer: self.victim, incarnation, text })
            };
            effects.push(Effect::Send { conn, message: message.into() });
        }
        let others: Vec<Addr> =
            self.members.keys().copied().filter(|peer| *peer != self.me).collect();
        for peer in others {
            self.open(peer, Purpose::Errand, effects);
        }
    }

    fn slander(&self, conn: Conn, effects: &mut Vec<Effect>) {
        if let Some(incarnation) = self.accused {
            let peer = self.victim;
            let notice = Message::Detection(Detection::SuspectNotice { peer, incarnation });
            effects.push(Effect::Send { conn, message: notice.into() });
            effects.push(Effect::Send {
                conn,
                message: Envelope::Base(Message::Detection(Detection::Witness {
                    peer,
                    incarnation,
                })),
            });
            effects.push(Effect::Send {
                conn,
                message: Envelope::Base(Message::Parting(Parting::Leaving)),
            });
        }
        effects.push(Effect::Close { conn });
    }
}

impl StateMachine for Liar {
    type Command = PeerCommand;
    type Reply = ToHost;
    type Change = Change;

    fn handle(&mut self, now: Time, input: Input, effects: &mut Vec<Effect>) {
        match input {
            Input::Start => {
                self.incarnation = now.millis();
                self.lie(effects);
                self.next = Some(now + EVERY);
            }
            Input::Incoming { conn, hello, .. } => {
                let answer = if hello.purpose == Purpose::Link {
                    let others = Vec::new();
                    Answer::Refused(Refusal { reason: Refused::Full, others })
                } else {
                    let (from, incarnation) = (self.me, self.incarnation);
                    let role = Role::Peer;
                    Answer::Welcome(Welcome {
                        role,
                        from,
                        incarnation,
                        leaving: false,
                        clock: 0,
                        identity: None,
                    })
                };
                effects.push(Effect::Answer { conn, answer: answer.into() });
            }
            Input::Opened { conn, .. } => match self.opened.get(&conn) {
                Some((_, Purpose::Membership)) if self.claimed == ClaimedIdentity::Member => {
                    let incarnation = self.incarnation;
                    let message = Message::ToSeed(ToSeed::Register { request: 0, incarnation });
                    effects.push(Effect::Send { conn, message: message.into() });
                }
                Some((_, Purpose::Errand)) => {
                    self.opened.remove(&conn);
                    self.slander(conn, effects);
                }
                _ => {}
            },
            Input::OpenFailed { conn, .. } | Input::Closed { conn } => {
                self.opened.remove(&conn);
            }
            Input::Received { message, .. } => match message {
                Envelope::Base(Message::ToPeer(ToPeer::List { records, .. })) => {
                    self.learn(&records)
                }
                Envelope::Base(Message::ToPeer(
                    ToPeer::Update(records) | ToPeer::News { records, .. },
                )) => {
                    self.learn(&records);
                }
                _ => {}
            },
            Input::Tick => {
                self.lie(effects);
                self.next = Some(now + EVERY);
            }
            _ => {}
        }
    }

    fn wake_at(&self) -> Option<Time> {
        self.next
    }
}

/// Five healthy peers, one of which is reported dead for a minute.
///
/// Also returns whether the victim was removed, and whether the seeds can recognise a malicious
/// peer by its identity.
pub fn run_with_false_reports(
    number: u64,
    flaw: Flaw,
    claimed_identities: &[ClaimedIdentity],
) -> (Outcome, bool, bool) {
    let (mut world, network, _) = with_seeds(number, 3, flaw);
    if let Some(checks) = &mut world.checks {
        checks.calm_since = Some(world.now);
    }
    for place in 0..5 {
        let id = world.add(peer_addr(place), Kind::Peer(fast_config(peer_addr(place), &network)));
        world.start(id);
    }
    world.run_for(Duration::from_secs(4));
    let victim = peer_addr(0);
    for (place, claimed) in (20..).zip(claimed_identities) {
        let liar = Liar::new(peer_addr(place), *claimed, victim, network.clone());
        world.add_script(peer_addr(place), Box::new(liar));
    }
    world.run_for(Duration::from_secs(60));
    let (removed, keyed) = (was_removed(&world, &victim), world.keyed);
    (finish(world, number, None), removed, keyed)
}

/// True if that peer was ever missing from the registry.
fn was_removed(world: &World, peer: &Addr) -> bool {
    world.checks.as_ref().is_some_and(|checks| {
        checks.was_committed(ChangeKind::Dead, peer)
            || checks.was_committed(ChangeKind::Leave, peer)
    })
}

fn assert_harmless(what: &str, claimed_identities: &[ClaimedIdentity]) {
    for number in 0..5 {
        let (outcome, removed, keyed) =
            run_with_false_reports(number, Flaw::None, claimed_identities);
        println!("{what}, number {number}:\n{}", outcome.tally);
        assert!(!removed, "number {number}: {what} removed a healthy peer");
        let violations: Vec<String> = outcome.violations.iter().map(ToString::to_string).collect();
        assert!(violations.is_empty(), "number {number}: {what}: {}", violations.join("\n"));
        // On encrypted links a seed closes the connection if the sender's name does not match its
        // identity.
        let heard = outcome.tally.get("votes against");
        let hung_up =
            keyed && claimed_identities.iter().any(|claimed| *claimed != ClaimedIdentity::Member);
        assert!(
            heard > 0 || hung_up,
            "number {number}: no seed was ever asked, so nothing was shown"
        );
    }
}

#[test]
fn forged_reports_of_registered_liars_never_remove_a_healthy_peer() {
    assert_harmless(
        "three lying members",
        &[ClaimedIdentity::Member, ClaimedIdentity::Member, ClaimedIdentity::Member],
    );
}

#[test]
fn forged_reports_in_the_name_of_others_never_remove_a_healthy_peer() {
    let claimed_identities =
        [ClaimedIdentity::Posing(peer_addr(1)), ClaimedIdentity::Posing(peer_addr(2))];
    assert_harmless("two liars posing as members", &claimed_identities);
}

#[test]
fn a_forged_leave_never_removes_a_peer() {
    assert_harmless("a liar posing as its victim", &[ClaimedIdentity::Victim]);
}
