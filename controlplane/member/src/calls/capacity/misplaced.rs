//! Gathers what the checks of hosts and classes need beyond the list of nodes.

use crate::calls::capacity::space::informed;
use crate::calls::capacity::usage::CapacityWatch;
use crate::health::words::counted;
use crate::time::Now;
use crate::zone::Zone;
use ashlar_controlplane_core::plan::moves::classes_without_room;
use ashlar_proto::v1;
use ashlar_types::ChunkId;
use std::collections::BTreeMap;

const NAMED_MAX: usize = 5;

/// The most replicas of a volume, for each class that has one.
pub(super) fn copies_by_class(zone: &Zone) -> BTreeMap<&str, u8> {
    let mut classes = BTreeMap::new();
    for (id, class) in zone.state.classed_volumes() {
        let most = classes.entry(class).or_default();
        *most = zone.state.volume(id).map_or(0, |volume| volume.copies_wanted).max(*most);
    }
    classes
}

pub(crate) fn misplaced(zone: &Zone, capacity_watch: &CapacityWatch, now: Now) -> v1::ZoneHealth {
    let (sharing, count) =
        (zone.state.sharing_hosts(), |all| u32::try_from(all).unwrap_or(u32::MAX));
    let name = |chunk: &ChunkId| match zone
        .state
        .volume(chunk.volume)
        .filter(|one| !one.name.is_empty())
    {
        Some(volume) => format!("{}/{}", volume.name, chunk.index.0),
        None => chunk.to_string(),
    };
    v1::ZoneHealth {
        chunks_sharing_hosts: count(sharing.len()),
        first_sharing_hosts: sharing.iter().take(NAMED_MAX).map(name).collect(),
        chunks_off_class: count(zone.state.off_class().len()),
        class_faults: class_faults(zone, capacity_watch, now).unwrap_or_default(),
        ..Default::default()
    }
}

fn class_faults(zone: &Zone, capacity_watch: &CapacityWatch, now: Now) -> Option<Vec<String>> {
    let classes = Some(copies_by_class(zone)).filter(|all| !all.is_empty())?;
    let (lead, verdicts) = informed(zone, capacity_watch, now).ok()?;
    let full = classes_without_room(&zone.state, &lead.seen, &verdicts);
    let fault = |(class, copies): (&str, u8)| {
        let nodes = verdicts.keys().copied().filter(|node| zone.state.is_in_class(*node, class));
        match zone.state.hosts_of(nodes).len() {
            hosts if hosts < copies.into() => Some(format!(
                "class {class} has {}, and a volume needs {copies}",
                counted(hosts, "host", "hosts")
            )),
            _ => full
                .contains(class)
                .then(|| format!("class {class} has no place for replicas that are to move there")),
        }
    };
    Some(classes.into_iter().filter_map(fault).collect())
}
