//! Headroom: room that is kept for lost replicas. New volumes, and volumes that grow, cannot have it; replicas that are
//! made again and replicas that move can.
//!
//! Otherwise volumes take the last room of a zone, and the replicas of a node that is lost find none.
//!
//! - It is as much as the largest node has. While nodes are away or drained it is what was promised on all of them,
//!   if that is more: their replicas need a home now.
//! - Operators limit it to a part of the zone's capacity (`placement.headroom_percent`).
//! - Each store keeps the same part of its capacity. A lost replica needs a node without another replica of its chunk,
//!   so room on one node would not do. When volumes have all that they can have, the other nodes are left with exactly
//!   what the largest one is promised.
//! - There is none in a zone with no more nodes than most volumes have replicas: a lost replica finds no other home
//!   there. Racks do not matter: a replica is made in a rack that has another one rather than not at all.

use super::{NoPlacement, NodeSpace, ZoneSpace};
use crate::command::Placement;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use ashlar_types::{ByteSize, NodeId};

/// Largest part of a zone's capacity that is kept, in percent, unless operators choose another.
pub const HEADROOM_PERCENT: u8 = 20;
/// Most that they can choose. In a zone that keeps any, the largest node seldom has a larger part.
pub const HEADROOM_PERCENT_MAX: u8 = 50;
/// Replicas of a volume for which nobody asks for another number.
const COPIES_USUAL: usize = 3;

impl ZoneSpace<'_> {
    /// What new volumes, and volumes that grow, can have of it. At most so many percent of the capacity are kept.
    #[must_use]
    pub fn without_headroom(mut self, percent: u8) -> Self {
        let capacity: u64 = self.homes.iter().map(NodeSpace::capacity).sum();
        let kept = self.needed_by_lost_replicas().min(share(capacity, percent.into(), 100));
        for home in &mut self.homes {
            for room in &mut home.stores {
                room.headroom = share(room.capacity, kept, capacity);
            }
            home.note_best();
        }
        self
    }

    /// All of it again.
    fn with_headroom(mut self) -> Self {
        for home in &mut self.homes {
            home.stores.iter_mut().for_each(|room| room.headroom = 0);
            home.note_best();
        }
        self
    }

    fn needed_by_lost_replicas(&self) -> u64 {
        let (mut nodes, mut largest, mut away) = (0, 0, 0);
        for home in &self.homes {
            // Nodes that are no home now have no stores here.
            let promised =
                if home.stores.is_empty() { self.state.promised_on(home.node) } else { 0 };
            let capacity = home.capacity();
            nodes += usize::from(capacity > 0 || promised > 0);
            largest = capacity.max(largest);
            away += promised;
        }
        if nodes > COPIES_USUAL { largest.max(away) } else { 0 }
    }

    /// Free bytes of a node that are kept for lost replicas.
    #[must_use]
    pub fn headroom_on(&self, node: NodeId) -> u64 {
        let home = self.position(node).and_then(|at| self.homes.get(at));
        home.map_or(0, NodeSpace::headroom)
    }
}

impl NodeSpace {
    pub(super) fn capacity(&self) -> u64 {
        self.stores.iter().map(|room| room.capacity).sum()
    }

    /// Bytes that are free and kept.
    pub(super) fn headroom(&self) -> u64 {
        self.stores.iter().map(|room| room.free.min(room.headroom)).sum()
    }
}

/// `whole * part / of`
fn share(whole: u64, part: u64, of: u64) -> u64 {
    let share = (u128::from(whole) * u128::from(part)).checked_div(of.into()).unwrap_or(0);
    u64::try_from(share).unwrap_or(u64::MAX)
}

/// Finds places for a volume. If there are none, the error says whether the headroom would have been enough, and whether
/// there will be places soon.
pub(super) fn place<'a>(
    space: ZoneSpace<'a>,
    find: impl Fn(ZoneSpace<'a>) -> Result<Placement, NoPlacement>,
) -> Result<Placement, NoPlacement> {
    let headroom_bytes: u64 = space.homes.iter().map(NodeSpace::headroom).sum();
    let all = (headroom_bytes > 0).then(|| space.clone().with_headroom());
    let giving_back = space.giving_back();
    let soon = (!giving_back.is_empty()).then(|| space.clone().given_back());
    find(space).map_err(|error| {
        let has_places =
            |space: Option<ZoneSpace<'a>>| space.is_some_and(|space| find(space).is_ok());
        NoPlacement {
            headroom_bytes: if has_places(all) { headroom_bytes } else { 0 },
            giving_back: if has_places(soon) { giving_back } else { Vec::new() },
            ..error
        }
    })
}

/// What a refusal adds if the headroom would have been enough.
pub(super) fn because(headroom_bytes: u64) -> String {
    match headroom_bytes {
        0 => String::new(),
        bytes => format!(", because {} are kept free for lost replicas", ByteSize(bytes)),
    }
}
