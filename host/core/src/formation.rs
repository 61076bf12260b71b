//! The decisions of a storage pod (docs/use/kubernetes.md): who founds the zone, and where its members are.
//!
//! Each pod writes a note about its host into a registry that all pods read. The registry can be lost with its
//! namespace, so **only a note from every labelled host proves that no zone exists**.

#[cfg(test)]
mod tests;

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::vec::Vec;
use core::net::{IpAddr, SocketAddr};

/// What a pod has told the others about its host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HostNote {
    /// The host's address on the primary network.
    pub address: IpAddr,
    /// Of two notes with the same address, the one with the higher number has got it later.
    pub address_turn: u64,
    /// The host's folder belongs to a zone, or once did. An empty folder may be a disk that is not mounted.
    pub has_had_zone: bool,
    /// The number of the host's member.
    pub member: Option<u64>,
}

/// The notes of the hosts, by the names of their Kubernetes nodes.
pub type HostNotes = BTreeMap<String, HostNote>;

/// What a pod with an empty folder does.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FirstStep {
    /// It founds the zone.
    Found,
    /// It joins the zone with the token in the registry.
    Join,
    /// It waits until this host, which has or had a zone, publishes a token.
    AwaitToken(String),
    /// It waits until this host has noted another address. A join from that address would replace the host's node.
    AwaitMove(String),
    /// It waits for more labelled hosts. The old hosts of a zone may be labelled one by one.
    AwaitLabels,
    /// It waits for the notes of these labelled hosts, which may have a zone.
    AwaitNotes(Vec<String>),
    /// It waits until this host has founded the zone.
    AwaitFounder(String),
}

/// The note that a pod writes, after it has read all notes.
#[must_use]
pub fn own_note(
    notes: &HostNotes,
    own: &str,
    address: IpAddr,
    (has_zone, member): (bool, Option<u64>),
) -> HostNote {
    let before = notes.get(own);
    let is_outdone = |note: &HostNote| {
        notes
            .values()
            .any(|other| other.address == address && other.address_turn > note.address_turn)
    };
    let kept = before.filter(|note| note.address == address && !is_outdone(note));
    let next_turn = || notes.values().map(|note| note.address_turn).max().unwrap_or(0) + 1;
    HostNote {
        address,
        address_turn: kept.map_or_else(next_turn, |note| note.address_turn),
        has_had_zone: has_zone || before.is_some_and(|note| note.has_had_zone),
        member,
    }
}

/// Decides for the host `own`, whose folder is empty and whose note is in `notes`.
#[must_use]
pub fn first_step(
    own: &str,
    notes: &HostNotes,
    has_token: bool,
    (labelled, hosts_min): (&BTreeSet<String>, usize),
) -> FirstStep {
    let mut with_zone = notes.iter().filter(|(_, note)| note.has_had_zone);
    if has_token {
        let address = notes.get(own).map(|note| note.address);
        let former_holder = with_zone.find(|(name, note)| {
            *name != own && labelled.contains(*name) && Some(note.address) == address
        });
        return former_holder
            .map_or(FirstStep::Join, |(name, _)| FirstStep::AwaitMove(name.clone()));
    }
    if let Some((name, _)) = with_zone.next() {
        return FirstStep::AwaitToken(name.clone());
    }
    let silent = Vec::from_iter(labelled.iter().filter(|name| !notes.contains_key(*name)).cloned());
    match labelled.first() {
        Some(_) if labelled.len() < hosts_min => FirstStep::AwaitLabels,
        Some(_) if !silent.is_empty() => FirstStep::AwaitNotes(silent),
        Some(first) if first == own => FirstStep::Found,
        Some(first) => FirstStep::AwaitFounder(first.clone()),
        None => FirstStep::AwaitLabels,
    }
}

/// The members whose address in the zone differs from their host's note, each with its new address.
///
/// A zone refuses two members at one address. If a member's address has gone to another member's host, and its own host
/// is still off, it is parked at another port. Otherwise the two hosts that are up could elect no leader.
#[must_use]
pub fn member_moves(
    in_zone: &BTreeMap<u64, SocketAddr>,
    notes: &HostNotes,
    member_port: u16,
) -> BTreeMap<u64, SocketAddr> {
    let noted = |(member, listed): (&u64, &SocketAddr)| {
        let own = notes.values().filter(|note| note.member == Some(*member));
        let newest = own.max_by_key(|note| note.address_turn);
        newest.map_or((0, *member, listed.ip()), |note| (note.address_turn, *member, note.address))
    };
    let mut claims = Vec::from_iter(in_zone.iter().map(noted));
    claims.sort_unstable();
    let (mut taken, mut moves) = (BTreeSet::new(), BTreeMap::new());
    for (_, member, host) in claims.into_iter().rev() {
        // The node's listeners and those for metrics are on other ports than the next few.
        let mut places = (member_port..).map(|port| SocketAddr::new(host, port));
        let place = places.find(|place| taken.insert(*place));
        moves.extend(
            place.filter(|place| in_zone.get(&member) != Some(place)).map(|at| (member, at)),
        );
    }
    moves
}
