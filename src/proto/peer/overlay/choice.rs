//! The choice of neighbours: how many links this peer lacks, and to which members it opens them.
//!
//! Links are drawn so that the overlay is scale-free, and no peer reports its degree. Members are
//! sorted by time of joining, and ranks are drawn from a Zipf distribution with exponent β =
//! 1/(γ-1). Picking the member of rank r with probability proportional to r^-β gives P(k) ∝ k^-γ
//! (the static model of Goh, Kahng, Kim, "Universal behavior of load distribution in scale-free
//! networks", PRL 87, 2001; docs/design/overlay.md). So no peer can attract links by lying about
//! its degree.

use std::collections::BTreeSet;

use rand::RngExt;
use rand::rngs::SmallRng;
use rand_distr::{Distribution, Zipf};

use crate::proto::base::address::Addr;
use crate::proto::peer::context::{Context, older, seniority};

/// Maximum number of ranks drawn for one link. If none fits, any other member is taken. That
/// happens only if nearly all members are linked already.
const RANK_DRAWS: usize = 64;
/// Number of blocked older neighbours at which a peer stops looking for one that is not. It leaves
/// room for the links of others if nearly all disks are full.
const MAX_BLOCKED: usize = 32;

/// Number of links that this peer has to dial, in addition to those that are being opened. It is
/// the most that any of three rules requires, as far as there is room.
pub(super) fn missing_links(cx: &Context) -> usize {
    // The near link (see `NearSearch`) does not count towards `--links`.
    let links = cx.config.topology.links;
    let opened =
        cx.neighbours.values().filter(|link| link.opened_here && !link.is_near_link).count();
    // The number of older neighbours if none of them passes data on, and else None.
    let dead_ends = older_dead_ends(cx);
    let has_working_older = dead_ends.is_none();
    if opened >= links && has_working_older {
        // Fast path: usually no link is missing, so skip the scan of the members.
        return 0;
    }

    // The older members are counted only as far as the rules below need it.
    let older_members = older(&cx.members, &cx.me(), links.max(dead_ends.unwrap_or(0) + 1));
    let others = cx.members.size().saturating_sub(1);

    // In the scale-free model each peer opens `--links` links itself, if it has that many older
    // members.
    let by_model = older_members.min(links).saturating_sub(opened);
    // Every peer has at least that many neighbours, also the oldest.
    let by_degree = links.min(others).saturating_sub(cx.neighbours.len());
    // A peer without a working older neighbour would be the root of a separate tree. It tries one
    // more, if any is left.
    let by_tree = usize::from(dead_ends.is_some_and(|dead_ends| older_members > dead_ends));
    let required = by_model.max(by_degree).max(by_tree);

    let room = others.min(cx.config.topology.max_links).saturating_sub(cx.neighbours.len());
    required.min(room).saturating_sub(cx.connections.dialled_links())
}

/// Draws the member for a new link, among those for which `may_link` holds. Returns None if there
/// is no such member.
///
/// Members are ranked by their time of joining. The rank is drawn from a Zipf distribution, which
/// prefers older members and makes the overlay scale-free. With `uniform`, all ranks are equally
/// likely instead.
pub(super) fn draw_neighbour(
    cx: &Context,
    rng: &mut SmallRng,
    uniform: bool,
    may_link: impl Fn(&Addr) -> bool,
) -> Option<Addr> {
    // The candidates are usually all members but this peer. But each peer needs a working link to
    // an older member, since those links keep the overlay connected. While this peer has to look
    // for one, only the older members are candidates.
    let ranking = cx.members.ranking();
    let own_rank = ranking.rank(&seniority(&cx.members, &cx.me()));
    let end = match own_rank {
        Some(rank) if needs_older_neighbour(cx, rank) => rank,
        _ => ranking.len(),
    };

    // The candidates are numbered without a gap, so this peer's own rank is skipped.
    let skipped = own_rank.filter(|rank| *rank < end);
    let candidates = end - usize::from(skipped.is_some());
    let candidate = |index: usize| {
        let is_past_own = skipped.is_some_and(|own| own <= index);
        ranking.get(index + usize::from(is_past_own)).map(|member| member.peer)
    };

    // The exponent γ of the degrees' power law gives the exponent β of the ranks.
    let beta = 1.0 / (cx.config.topology.exponent - 1.0);
    let zipf = Zipf::new(candidates as f64, beta).ok()?;
    let mut tried = BTreeSet::new();
    for _ in 0..RANK_DRAWS {
        let index = if uniform {
            rng.random_range(0..candidates)
        } else {
            // Zipf ranks count from 1. The cast saturates, so a rank that is too great does no
            // harm.
            (zipf.sample(rng) as usize).saturating_sub(1)
        };
        let Some(peer) = candidate(index) else { continue };
        if tried.insert(peer) && may_link(&peer) {
            return Some(peer);
        }
    }

    // No draw has fitted, as when nearly all members are linked already. Any member that fits will
    // do.
    let fitting: Vec<Addr> =
        (0..candidates).filter_map(candidate).filter(|peer| may_link(peer)).collect();
    let index = rng.random_range(0..fitting.len().max(1));
    fitting.get(index).copied()
}

/// Whether the next link has to go to an older member. `own_rank` is the number of those.
///
/// A peer without an older neighbour links with an older member first, as a newcomer does. So does
/// a peer that has all its links, and only dead ends among the older ones.
fn needs_older_neighbour(cx: &Context, own_rank: usize) -> bool {
    let Some(dead_ends) = older_dead_ends(cx) else { return false };
    let is_older_left = dead_ends < own_rank;
    let has_all_links = cx.neighbours.len() >= cx.config.topology.links;
    is_older_left && (dead_ends == 0 || has_all_links)
}

/// Counts the older neighbours, if all of them are *dead ends*: they hang, pass data on too slowly,
/// or have disks that take no writes. Returns None if one of them counts as working.
///
/// Each peer opens further links until it has such a working neighbour. So the healthy peers are
/// connected among themselves, as far as they recognise the broken ones.
fn older_dead_ends(cx: &Context) -> Option<usize> {
    let mine = seniority(&cx.members, &cx.me());
    let mut dead_ends = 0;
    for (peer, neighbour) in cx.neighbours.iter() {
        if seniority(&cx.members, peer) >= mine {
            continue;
        }

        // A blocked neighbour counts as working all the same in two cases, so that this peer stops
        // dialling. If this peer is blocked too, a further link does not help. And after
        // `MAX_BLOCKED` dead ends nearly all disks may be full, and more links would use up the
        // room that other peers need for theirs.
        let may_avoid_blocked = !cx.is_blocked && dead_ends < MAX_BLOCKED;
        let is_dead_end = neighbour.is_hanging
            || (neighbour.is_blocked && may_avoid_blocked)
            || may_limp(cx, peer, dead_ends);
        if !is_dead_end {
            return None;
        }
        dead_ends += 1;
    }
    Some(dead_ends)
}

/// Whether an older neighbour is taken to [limp](crate::proto::message::slowness::Slowness). This
/// peer then looks for a further link. `dead_ends` is the number of older neighbours that were
/// found broken before this one.
///
/// The overlay stays connected because each peer keeps a working link to an [older](super::Overlay)
/// member, so only those neighbours are judged.
fn may_limp(cx: &Context, peer: &Addr, dead_ends: usize) -> bool {
    // A peer whose own disk is slow blames no neighbour. If all disks are slow, each peer would
    // otherwise link to all others.
    let own = cx.slow_members.of(cx.now(), &cx.me());
    if !own.sync.is_zero() {
        return false;
    }

    // A neighbour whose own data reaches nobody passes nothing on either. That holds however many
    // members lag, as long as this peer's own data does leave.
    if own.unsent.is_zero() && !cx.slow_members.of(cx.now(), peer).unsent.is_zero() {
        return true;
    }

    // A neighbour may limp without noticing it. So up to `--links` neighbours are suspected on
    // indirect signs.
    let may_suspect = dead_ends < cx.config.topology.links;

    // If data reaches this peer late, the neighbours' reports do not decide. If most members lag
    // too, the cause is the load or a member that holds data up, and a further link does not help.
    // If this peer lags alone, the cause is its own link or its neighbours, and a further link
    // shows which.
    if !own.lag.is_zero() {
        return may_suspect && cx.lags_alone();
    }

    // A starting peer measures no lag yet. So the report of any neighbour is its sign, unless most
    // members lag.
    let has_sign = cx.is_starting
        && cx.neighbours.keys().any(|other| cx.is_slow(other))
        && !cx.slow_members.do_most_lag(cx.now(), cx.members.size());
    cx.is_slow(peer) || (may_suspect && has_sign)
}
