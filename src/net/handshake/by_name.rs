//! Opens a link with a process that is known by the name of its host.
//!
//! The name may have several addresses, or none for a while. So the addresses from DNS are dialled
//! concurrently, together with those at which the process was last seen. The handshake shows which
//! process listens at each.

use std::net::SocketAddr;
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until, timeout_at};

use super::{Established, Terms, dial_until_answered};
use crate::net::transport::Transport;
use crate::proto::base::address::Addr;
use crate::proto::machine::OpenError;
use crate::proto::machine::interface::OpenFailure;
use crate::proto::message::{Hello, Purpose, Welcome};

/// Interval at which a dial looks its name up again while it waits for a busy process. That process
/// may have a successor at another address.
const LOOK_UP_AGAIN: Duration = Duration::from_secs(1);

/// Maximum number of addresses of one name that are dialled, because each takes a descriptor.
const MAX_ADDRESSES: usize = 16;

/// Time without an answer after which the next address of a name is dialled (RFC 8305, section 8).
/// It is reduced if needed to try every address before the deadline.
const NEXT_ADDRESS_DELAY: Duration = Duration::from_millis(250);

/// Looks up the host name `to`, and opens a link with the first process that answers at one of its
/// addresses.
///
/// The `hints` are addresses at which that process was last seen. They are tried too, so that a
/// missing or late answer of DNS does not cut it off. A TCP connection has to be accepted by
/// `connect_by`. A busy process then gets the extra time `patience` to answer the hello.
pub(super) async fn open_by_name(
    transport: &Transport,
    to: Addr,
    hints: Vec<SocketAddr>,
    hello: &Hello,
    connect_by: Instant,
    patience: Duration,
    terms: Terms<'_>,
) -> Result<(Established, Welcome), OpenFailure> {
    // While the lookup is late, the hints are dialled. Another process may listen there by now, and
    // its welcome must not cancel the lookup, which may still lead to `to`. After the lookup such a
    // welcome may be returned, because the machine checks which process has answered.
    let without_dns = async {
        tokio::time::sleep(NEXT_ADDRESS_DELAY).await;
        let opened = open_in_time(transport, to, hints.clone(), hello, connect_by, patience, terms);
        opened.await.ok().filter(|(_, welcome)| welcome.from == to)
    };
    // The branch that loses is dropped with its connections.
    let looked_up = tokio::select! {
        biased;
        looked_up = timeout_at(connect_by, transport.look_up(to)) => looked_up,
        Some(opened) = without_dns => return Ok(opened),
    };

    match looked_up.unwrap_or(Err(OpenError::Unresolved)) {
        // The addresses from DNS come first, and leave room for the hints.
        Ok(mut addresses) => {
            addresses.truncate(MAX_ADDRESSES - hints.len());
            let further: Vec<_> = hints.into_iter().filter(|at| !addresses.contains(at)).collect();
            let addresses = [addresses, further].concat();
            open_in_time(transport, to, addresses, hello, connect_by, patience, terms).await
        }
        // Only the hints are left. If they fail too, the result is the error of the lookup.
        Err(lookup_error) => open_in_time(transport, to, hints, hello, connect_by, patience, terms)
            .await
            .map_err(|_| lookup_error.into()),
    }
}

/// Opens a link at one of the `addresses` of the host name `to`, and limits the wait for the
/// answer.
///
/// The dial times out at `patience` after `connect_by`. It times out earlier if the name gets a new
/// address: the kernel of a frozen process still accepts the hello, while the name already leads to
/// a successor.
async fn open_in_time(
    transport: &Transport,
    to: Addr,
    addresses: Vec<SocketAddr>,
    hello: &Hello,
    connect_by: Instant,
    patience: Duration,
    terms: Terms<'_>,
) -> Result<(Established, Welcome), OpenFailure> {
    let first = open_first(transport, to, addresses.clone(), hello, connect_by, terms);

    // The branches that lose are dropped with their connections.
    tokio::select! {
        biased;
        opened = first => opened,
        () = sleep_until(connect_by + patience) => Err(OpenError::TimedOut.into()),
        () = until_moved(transport, to, &addresses, connect_by) => Err(OpenError::TimedOut.into()),
    }
}

/// Ends once a name has an address that was not `dialled`. The first lookup is at the time `from`.
async fn until_moved(transport: &Transport, name: Addr, dialled: &[SocketAddr], from: Instant) {
    sleep_until(from).await;

    loop {
        let addresses = transport.look_up(name).await.unwrap_or_default();
        let has_moved = addresses.iter().any(|at| !dialled.contains(at));
        if has_moved {
            return;
        }
        tokio::time::sleep(LOOK_UP_AGAIN).await;
    }
}

/// Dials the addresses of the host name `to` concurrently, with staggered starts, and returns the
/// first link that opens.
///
/// If `to` is dialled as a seed, a welcome from another process does not win. It is returned only
/// if no address has a welcome from `to`. If all dials fail, the result is the error with the
/// highest `evidence_rank`.
pub(super) async fn open_first(
    transport: &Transport,
    to: Addr,
    addresses: Vec<SocketAddr>,
    hello: &Hello,
    connect_by: Instant,
    Terms { speaks, security, redials }: Terms<'_>,
) -> Result<(Established, Welcome), OpenFailure> {
    let is_for_seed = matches!(hello.purpose, Purpose::Council | Purpose::Membership);

    // The pause between two starts is short enough to try every address before the deadline.
    let time_left = connect_by.saturating_duration_since(Instant::now());
    let address_count = u32::try_from(addresses.len()).unwrap_or(u32::MAX).max(1);
    let pause = NEXT_ADDRESS_DELAY.min(time_left / address_count);

    let mut untried = addresses.into_iter();
    // Dropping this ends all dials that are still in progress.
    let mut dials = JoinSet::new();
    let mut best_failure = OpenFailure::Base(OpenError::Local);
    let mut link_to_other_process = None;

    loop {
        if let Some(at) = untried.next() {
            let transport = transport.clone();
            let hello = hello.clone();
            let security = security.cloned();
            dials.spawn(async move {
                let terms = Terms { speaks, security: security.as_ref(), redials };
                dial_until_answered(&transport, to, at, &hello, connect_by, terms).await
            });
        }

        // The next address is dialled when a dial ends, or after the pause. Both branches are
        // cancel safe: a finished dial stays in the set until it is joined.
        let ended = tokio::select! {
            biased;
            ended = dials.join_next() => ended,
            () = tokio::time::sleep(pause), if untried.len() > 0 => continue,
        };
        let Some(joined) = ended else {
            // All addresses were tried, and all dials have ended.
            return link_to_other_process.ok_or(best_failure);
        };
        // A task that has panicked or was cancelled has no result.
        let Ok(dialled) = joined else { continue };

        match dialled {
            Ok((established, welcome)) if is_for_seed && welcome.from != to => {
                link_to_other_process = Some((established, welcome));
            }
            Ok(opened) => return Ok(opened),
            Err(failure) => {
                if evidence_rank(&failure) >= evidence_rank(&best_failure) {
                    best_failure = failure;
                }
            }
        }
    }
}

/// Decides which error to report for a host with several addresses: the highest rank wins.
/// `Unreachable` ranks low, because the process is certainly dead only if no address has a
/// listener.
const fn evidence_rank(failure: &OpenFailure) -> u8 {
    match failure {
        OpenFailure::Base(OpenError::Local | OpenError::Unresolved) => 0,
        OpenFailure::Base(OpenError::Unreachable) => 1,
        OpenFailure::Base(OpenError::Garbage) => 2,
        OpenFailure::Closed => 3,
        OpenFailure::Base(OpenError::TimedOut) => 4,
        OpenFailure::Base(OpenError::Refused(_)) | OpenFailure::Stranger(_) => 5,
    }
}
