//! A job that one member runs at a time: `cargo run -p demo --example job -- SEED...`.
//!
//! Start the seeds of README first, and this program in three terminals. When the program that
//! counts is stopped, another one goes on with the next number. No number comes twice, because a
//! round begins only once a second member has its number, if there is one.
//!
//! The tests at the end run with `cargo test -p demo --example job`.

use std::error::Error;
use std::time::Duration;

use rumormill::{Claim, ClaimError, PeerHandle, Setup, StoreError};
use tokio::time::sleep;

type Result<T> = std::result::Result<T, Box<dyn Error + Send + Sync>>;

/// The name that the members compete for.
const LOCK: &str = "job";
/// The key with the number of the last round that has begun.
const ROUNDS: &str = "rounds";
/// Pause between two rounds.
const INTERVAL: Duration = Duration::from_secs(1);

/// Runs the job whenever this member holds the lock, until the peer stops. `report` gets the number
/// of each round.
async fn run(peer: PeerHandle, report: impl Fn(u64)) -> Result<()> {
    loop {
        // This waits in line, for as long as another member holds the lock or the seeds are out of
        // reach.
        let claim = match peer.claim(LOCK).await {
            Ok(claim) => claim,
            Err(ClaimError::Leaving) => return Ok(()),
            Err(error) => return Err(error.into()),
        };

        // The work is dropped as soon as the lock is lost, before another member can get it.
        tokio::select! {
            biased;
            () = claim.lost() => eprintln!("{} has lost the lock", peer.address()),
            () = work(&claim, &report) => {}
        }
    }
}

/// Runs the job under the lock `claim`, until the caller drops this future. Each round stores the
/// next number, and passes it to `report`, which stands for the real work. A round whose number
/// cannot be stored is skipped.
async fn work(claim: &Claim, report: impl Fn(u64)) {
    loop {
        match count_round(claim).await {
            Ok(round) => report(round),
            // For example, the writes of the last holder have not arrived yet, or no other member
            // takes the second copy.
            Err(error) => eprintln!("this round is left out: {error}"),
        }

        // The claim's store refuses requests while writes of earlier holders are missing, and so
        // for ever if their only copy is gone with its machine. Giving those up repeats no round,
        // because a round begins only once its number has two copies.
        if let Some(missing) = claim.missing_writes().await
            && missing.are_lost
        {
            eprintln!("going on without lost writes: {missing}");
            // This fails only if the lock is lost, which ends the work.
            let _ = claim.give_up_lost_writes().await;
        }

        sleep(INTERVAL).await;
    }
}

/// Raises the stored number of the last round, and returns the new number once it is confirmed.
async fn count_round(claim: &Claim) -> std::result::Result<u64, StoreError> {
    // The store of the claim has what the last holder wrote, and refuses writes once the lock is
    // lost. Its writes wait for a second copy, so a holder that is cut off runs no round that the
    // next one never learns of.
    let store = claim.store();

    let round = store.get_as::<u64>(ROUNDS).await?.unwrap_or(0) + 1;
    store.put_as(ROUNDS, &round).await?;
    Ok(round)
}

#[tokio::main]
async fn main() -> Result<()> {
    let peer = Setup::at("127.0.0.1:0").seeds(std::env::args().skip(1)).peer().await?;
    let result = tokio::select! {
        result = run(peer.handle(), |round| println!("round {round}")) => result,
        signal = tokio::signal::ctrl_c() => signal.map_err(Into::into),
    };

    // This passes the last writes on, and frees the lock at once.
    peer.leave().await;
    result
}

#[cfg(test)]
mod tests {
    use rumormill::Addr;
    use rumormill::testing::TestNetwork;
    use tokio::sync::mpsc;

    use super::*;

    type Rounds = mpsc::UnboundedReceiver<(Addr, u64)>;

    /// Starts three members. Returns their network, and each round with the member that has run it.
    async fn start(number: u64) -> Result<(TestNetwork, Rounds)> {
        let network = TestNetwork::strict(number).with_seeds(3);
        network.start_seeds().await?;
        let rounds = start_members(&network).await?;
        Ok((network, rounds))
    }

    async fn start_members(network: &TestNetwork) -> Result<Rounds> {
        let (reports, rounds) = mpsc::unbounded_channel();
        for index in 0..3 {
            let peer = network.peer(index).peer().await?;
            peer.ready().await?;
            let reports = reports.clone();
            let address = peer.address();
            tokio::spawn(run(peer.handle(), move |round| _ = reports.send((address, round))));
        }
        Ok(rounds)
    }

    #[tokio::test(start_paused = true)]
    async fn another_member_goes_on_with_the_next_round_after_a_crash() -> Result<()> {
        let (network, mut rounds) = start(1).await?;
        let (leader, first) = rounds.recv().await.ok_or("no round")?;
        assert_eq!((first, rounds.recv().await), (1, Some((leader, 2))));

        sleep(INTERVAL / 2).await;
        network.crash(leader);
        let (successor, round) = rounds.recv().await.ok_or("no round")?;
        assert!(successor != leader && round == 3, "{successor} has run round {round}");
        Ok(())
    }

    #[tokio::test(start_paused = true)]
    async fn the_rounds_go_on_after_a_write_was_lost_with_its_machine() -> Result<()> {
        let network = TestNetwork::strict(1).with_seeds(3);
        network.start_seeds().await?;
        let lost = network.peer(3).peer().await?;
        let claim = lost.claim(LOCK).await?;
        claim.store().put_as("note", "only here").await?;
        drop(claim);
        // The seeds have the release once the lock can be taken again.
        drop(lost.claim(LOCK).await?);
        network.crash_and_erase(lost.address());

        let mut rounds = start_members(&network).await?;
        let first = tokio::time::timeout(Duration::from_secs(600), rounds.recv()).await?;
        assert_eq!(first.map(|(_, round)| round), Some(1));
        Ok(())
    }

    #[tokio::test(start_paused = true)]
    async fn no_round_runs_twice_when_the_holder_is_cut_off() -> Result<()> {
        for (number, seconds) in [(1, 3), (2, 17), (3, 40)] {
            let (network, mut rounds) = start(number).await?;
            let (leader, mut last) = rounds.recv().await.ok_or("no round")?;
            network.isolate(leader);
            sleep(Duration::from_secs(seconds)).await;
            network.heal();
            while last < 50 {
                let (member, round) = rounds.recv().await.ok_or("no round")?;
                assert!(
                    round > last,
                    "{member} has run round {round} after {last}, with a cut of {seconds} s"
                );
                last = round;
            }
        }
        Ok(())
    }
}
