//! Proves that lost replicas fit in every order of rebuilds, or in none.
//!
//! Each class is judged by itself, with the stores of each host as if they belonged to its first node.

use super::{NodeSpace, RebuildPlan, ShortChunk, sizes, sure_room};
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec;
use alloc::vec::Vec;
use ashlar_types::NodeId;

/// Whether volumes of these classes may want the same space.
pub(super) fn compete(one: Option<usize>, other: Option<usize>) -> bool {
    one.is_none() || other.is_none() || one == other
}

/// The distinct hosts of the nodes at these positions.
pub(super) fn hosts_at(targets: &[NodeSpace], nodes: &[usize]) -> Vec<usize> {
    let mut hosts: Vec<_> = nodes.iter().filter_map(|at| Some(targets.get(*at)?.host)).collect();
    hosts.sort_unstable();
    hosts.dedup();
    hosts
}

/// Sums up a figure of the nodes of a class at the position of each host.
fn of_hosts(
    targets: &[NodeSpace],
    class: Option<usize>,
    of: impl Fn(&NodeSpace) -> u64,
) -> Vec<u64> {
    let mut sums = vec![0; targets.len()];
    for target in targets.iter().filter(|target| target.is_in(class)) {
        sums.get_mut(target.host).into_iter().for_each(|sum| *sum += of(target));
    }
    sums
}

/// Each class, with the chunks that may want its space. Their holders are hosts.
fn by_class<'a>(
    targets: &[NodeSpace],
    short: &[ShortChunk<'a>],
) -> impl Iterator<Item = (Option<usize>, Vec<ShortChunk<'a>>)> {
    let classes: BTreeSet<_> = short.iter().map(|one| one.chunk.class).collect();
    classes.into_iter().map(move |class| {
        let rivals = short.iter().filter(|one| compete(class, one.chunk.class));
        (
            class,
            rivals
                .map(|one| ShortChunk { holders: hosts_at(targets, &one.holders), ..*one })
                .collect(),
        )
    })
}

pub(super) fn is_proven(targets: &[NodeSpace], short: &[ShortChunk<'_>]) -> bool {
    by_class(targets, short).all(|(class, rivals)| fits_in_any_order(targets, class, &rivals))
}

pub(super) fn is_refuted(
    targets: &[NodeSpace],
    short: &[ShortChunk<'_>],
    plan: &RebuildPlan,
) -> bool {
    by_class(targets, short).any(|(class, mut confined)| {
        confined.retain(|one| class.is_none() || one.chunk.class == class);
        fits_in_no_order(targets, class, &confined, plan)
    })
}

/// Whether some hosts must take more than they have room for, because too few others may. Tries the full ones, all, and
/// those that the plan leaves full.
fn fits_in_no_order(
    targets: &[NodeSpace],
    class: Option<usize>,
    short: &[ShortChunk<'_>],
    plan: &RebuildPlan,
) -> bool {
    let (smallest, largest) = sizes(short.iter().map(|one| one.chunk));
    let of_store = |left: u64| {
        if smallest == largest || left < smallest { left - left % smallest.max(1) } else { left }
    };
    let rooms = of_hosts(targets, class, |target| {
        target.stores.iter().map(|room| of_store(room.left())).sum()
    });
    let mut taken = BTreeMap::<NodeId, u64>::new();
    plan.placed.iter().for_each(|(_, node, bytes)| *taken.entry(*node).or_default() += bytes);
    let taken = of_hosts(targets, class, |target| taken.get(&target.node).copied().unwrap_or(0));
    let left = |at: usize| Some(rooms.get(at)?.saturating_sub(*taken.get(at)?));
    let is_overrun = |is_in: &dyn Fn(usize) -> bool| {
        let set: BTreeSet<usize> = (0..targets.len()).filter(|at| is_in(*at)).collect();
        let forced = short.iter().map(|one| {
            let others = targets.len()
                - set.len()
                - one.holders.iter().filter(|at| !set.contains(at)).collect::<BTreeSet<_>>().len();
            one.chunk.bytes * one.missing.saturating_sub(others) as u64
        });
        forced.sum::<u64>() > set.iter().filter_map(|at| rooms.get(*at)).sum()
    };
    is_overrun(&|at| rooms.get(at) == Some(&0))
        || is_overrun(&|_| true)
        || is_overrun(&|at| left(at) < Some(largest))
}

/// A chunk finds no place only if all hosts that may take it are full. That cannot be if enough of them have room for all
/// that they may take, or if together they have room for everything.
fn fits_in_any_order(
    targets: &[NodeSpace],
    class: Option<usize>,
    short: &[ShortChunk<'_>],
) -> bool {
    let sizes = sizes(short.iter().map(|one| one.chunk));
    let rooms = of_hosts(targets, class, |target| sure_room(target, sizes));
    let mut demands = vec![short.iter().map(|one| one.chunk.bytes).sum::<u64>(); targets.len()];
    for (one, holder) in
        short.iter().flat_map(|one| one.holders.iter().map(move |holder| (one, *holder)))
    {
        demands
            .get_mut(holder)
            .into_iter()
            .for_each(|demand| *demand = demand.saturating_sub(one.chunk.bytes));
    }
    let is_safe: Vec<bool> =
        rooms.iter().zip(demands).map(|(room, demand)| *room >= demand).collect();
    let (safe, all_room, largest_room) = (
        is_safe.iter().filter(|safe| **safe).count(),
        rooms.iter().sum::<u64>(),
        rooms.iter().copied().max().unwrap_or(0),
    );
    let total: u64 = short.iter().map(|one| one.chunk.bytes * one.missing as u64).sum();
    short.iter().filter(|one| one.chunk.class == class).all(|one| {
        let excluded = one.holders.iter().filter_map(|at| rooms.get(*at)).sum::<u64>()
            + largest_room * (one.missing as u64 - 1);
        let safe_holders = one.holders.iter().filter(|at| is_safe.get(**at) == Some(&true)).count();
        safe >= safe_holders + one.missing || all_room.saturating_sub(excluded) >= total
    })
}
