use super::*;
use crate::proto::machine::commands::SeedChange;
use crate::proto::machine::interface::Effect;
use crate::proto::message::Envelope;
use crate::proto::message::claims::VoteRequest;
use crate::proto::seed::tests::fixture::{Fixture, peer, seed};

const NOW: Time = Time::from_millis(1_800_000_000_000);
const LEASE: u64 = 5_000;

/// Votes of the only seed of a network, with its disk.
struct Stage {
    votes: ClaimVotes,
    fixture: Fixture,
    disk: BTreeMap<Arc<str>, StoredClaim>,
}

impl Stage {
    fn new() -> Self {
        Self { votes: ClaimVotes::default(), fixture: Fixture::new(1), disk: BTreeMap::new() }
    }

    /// Passes a message over the connection `conn` of the peer `from`.
    fn give(&mut self, (from, conn): (u16, Conn), message: ToVoter) {
        let list = self.fixture.electorate.network().told_number();
        let mut cx = self.fixture.context(NOW);
        self.votes
            .peer_message(&mut cx, Remote { conn, addr: peer(from) }, true, None, list, message)
            .unwrap();
    }

    /// Requests a vote, and returns the answer if it needs no write.
    fn request_over(
        &mut self,
        from: (u16, Conn),
        name: &str,
        token: u64,
        holds: bool,
    ) -> Option<ClaimVote> {
        let (name, token) = (name.into(), FencingToken(token));
        let (lease, sent) = (Duration::from_millis(LEASE), Time::from_micros(1));
        self.give(
            from,
            ToVoter::Request(VoteRequest { name, token, lease, sent, waits: false, holds }),
        );
        self.sent().into_iter().find_map(|message| match message {
            ToClaimant::Vote { vote, .. } => Some(vote),
            ToClaimant::VoteWith { .. } => Some(ClaimVote::Granted),
            _ => None,
        })
    }

    fn request(&mut self, from: u16, name: &str, token: u64) -> Option<ClaimVote> {
        self.request_over((from, from.into()), name, token, false)
    }

    fn release(&mut self, from: u16, name: &str, token: u64, held: bool) {
        self.give(
            (from, from.into()),
            ToVoter::Release { name: name.into(), token: FencingToken(token), held },
        );
    }

    /// Takes the messages that were sent, and keeps the changes on disk.
    fn sent(&mut self) -> Vec<ToClaimant> {
        let mut sent = Vec::new();
        for effect in std::mem::take(&mut self.fixture.effects) {
            match effect {
                Effect::Send { message: Envelope::ToClaimant(message), .. } => sent.push(message),
                Effect::Persist { changes, .. } => {
                    changes.into_iter().for_each(|change| match change {
                        SeedChange::Claim(claim) => {
                            drop(self.disk.insert(claim.name.clone(), claim))
                        }
                        SeedChange::ForgetClaim { name, .. } => drop(self.disk.remove(&name)),
                        SeedChange::LastHolders(..) | SeedChange::HoldersMissed(_) => {}
                        other => panic!("{other:?}"),
                    })
                }
                _ => {}
            }
        }
        sent
    }

    /// Passes the table of another seed that has voted for this peer.
    fn table(&mut self, holder: u16, token: u64) {
        let votes = vec![(peer(holder), token, LEASE)];
        let rows = vec![TableRow { name: "leader".into(), last: token, ended: 0, votes }];
        let table = Claims::Table { request: None, floor: 0, rows };
        self.votes.seed_message(&mut self.fixture.context(NOW), seed(1), table).unwrap();
    }

    fn restart(&mut self) {
        self.sent();
        self.votes = ClaimVotes::default();
        self.votes.recover(self.disk.values().cloned());
        self.votes.start(&mut self.fixture.context(NOW));
    }
}

#[test]
fn no_vote_counts_before_it_is_on_disk() {
    let mut stage = Stage::new();
    for _ in 0..3 {
        assert_eq!(stage.request(1, "leader", 7), None);
    }
    stage.votes.written(&mut stage.fixture.context(NOW), &stage.disk["leader"]);
    assert_eq!(stage.request(1, "leader", 7), Some(ClaimVote::Granted));
}

#[test]
fn another_process_at_the_holders_address_can_neither_take_nor_withdraw_the_vote() {
    let (mut stage, held) = (Stage::new(), Some(ClaimVote::Held { by: peer(1), token: 7 }));
    stage.request(1, "leader", 7);
    stage.request_over((1, 1), "leader", 7, true);
    for token in [7, 8] {
        assert_eq!(stage.request_over((1, 99), "leader", token, false), held);
        stage.give(
            (1, 99),
            ToVoter::Release { name: "leader".into(), token: FencingToken(token), held: false },
        );
    }
    assert_eq!(stage.request(2, "leader", 9), held);
}

/// Peers without tickets do that after another seed has refused their token.
#[test]
fn a_candidate_replaces_its_own_vote_over_the_same_connection() {
    let mut stage = Stage::new();
    stage.request(1, "leader", 7);
    assert_eq!(stage.request(1, "leader", 8), None);
    assert_eq!(stage.disk["leader"].token, 8);
}

#[test]
fn the_vote_of_another_seed_binds_only_after_a_change_of_the_seed_list() {
    let mut stage = Stage::new();
    stage.table(3, 9);
    assert_eq!(stage.votes.counts().0, 0);
    stage.votes.list_changed(&mut stage.fixture.context(NOW));
    stage.restart();
    assert_eq!(stage.request(1, "leader", 10), Some(ClaimVote::Held { by: peer(3), token: 9 }));
}

#[test]
fn only_a_busy_seed_delays_the_write_of_a_release() {
    let long_ago = Time::from_millis(NOW.millis() - 3);
    for (vote_written, is_delayed) in [(long_ago, false), (NOW, true)] {
        let mut stage = Stage::new();
        stage.request(1, "leader", 7);
        let vote = stage.disk["leader"].clone();
        stage.votes.written(&mut stage.fixture.context(vote_written), &vote);
        stage.release(1, "leader", 7, true);
        stage.sent();
        assert_eq!(stage.disk["leader"] == vote, is_delayed);
        stage.votes.wake(&mut stage.fixture.context(NOW + BUSY_WRITE_DELAY));
        stage.restart();
        assert_eq!(stage.votes.counts().0, 0, "the release is on disk");
    }
}

#[test]
fn a_released_vote_does_not_come_back_from_a_slower_seed_after_a_restart() {
    let mut stage = Stage::new();
    stage.request(1, "leader", 7);
    stage.release(1, "leader", 7, true);
    stage.votes.wake(&mut stage.fixture.context(NOW + WRITE_DELAY));
    stage.restart();
    stage.table(1, 7);
    stage.votes.list_changed(&mut stage.fixture.context(NOW));
    assert_eq!(stage.request(2, "leader", 8), None, "the vote is being written");
}

#[test]
fn two_peers_never_get_a_vote_for_the_same_token() {
    let mut stage = Stage::new();
    stage.request(1, "leader", 7);
    stage.release(1, "leader", 7, false);
    assert_eq!(stage.request(2, "leader", 7), Some(ClaimVote::Low(8)));
}

#[test]
fn old_names_are_evicted_from_disk_and_tokens_keep_rising() {
    let mut stage = Stage::new();
    for number in 1..=MAX_NAMES as u64 + 100 {
        stage.request(1, &format!("job-{number}"), number);
        stage.release(1, &format!("job-{number}"), number, true);
    }
    stage.restart();
    assert_eq!(stage.disk.len(), MAX_NAMES + 1);
    // This name takes the place of job-101, so both were forgotten.
    assert_eq!(stage.request(2, "job-1", 100), Some(ClaimVote::Low(102)));
}

/// The seeds that have voted for the greater token may lose their disks, or be removed.
#[test]
fn a_token_that_another_seed_has_reported_is_known_after_a_restart() {
    let mut stage = Stage::new();
    stage.table(3, 9);
    stage.restart();
    assert_eq!(stage.request(2, "leader", 8), Some(ClaimVote::Low(10)));
}

#[test]
fn votes_stored_by_an_earlier_release_still_bind() {
    let mut stage = Stage::new();
    let stored = [
        r#"{"name":"","token":4,"holder":null,"lease":0,"others":[]}"#,
        r#"{"name":"free","token":6,"holder":null,"lease":0,"others":[]}"#,
        r#"{"name":"own","token":7,"holder":"127.0.0.1:6001","lease":5000,"others":[]}"#,
        r#"{"name":"other","token":8,"holder":null,"lease":0,"others":[["127.0.0.1:6003",8,5000]]}"#,
    ];
    let stored = stored.map(|text| serde_json::from_str::<StoredClaim>(text).unwrap());
    stage.disk.extend(stored.map(|claim| (claim.name.clone(), claim)));
    stage.restart();
    for (name, answer) in [
        ("new", ClaimVote::Low(5)),
        ("free", ClaimVote::Low(7)),
        ("own", ClaimVote::Held { by: peer(1), token: 7 }),
        ("other", ClaimVote::Held { by: peer(3), token: 8 }),
    ] {
        assert_eq!(stage.request(2, name, 1), Some(answer), "{name}");
    }
}

#[test]
fn a_late_renewal_does_not_revive_a_claim_that_was_released_after_its_vote_ended() {
    let mut stage = Stage::new();
    stage.request(1, "leader", 7);
    stage.release(1, "leader", 7, false);
    stage.release(1, "leader", 7, true);
    assert_eq!(stage.request_over((1, 99), "leader", 7, true), Some(ClaimVote::Low(8)));
}
