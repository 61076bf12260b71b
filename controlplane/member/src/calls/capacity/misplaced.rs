//! Gathers what the checks of hosts and classes need beyond the list of nodes.

use crate::health::words::counted;
use crate::{Member, Now};
use ashlar_controlplane_core::plan::moves::classes_without_room;
use ashlar_proto::v1;
use ashlar_types::ChunkId;
use std::collections::BTreeMap;

const NAMED_MAX: usize = 5;

impl Member {
    /// The most replicas of a volume, for each class that has one.
    pub(super) fn copies_by_class(&self) -> BTreeMap<&str, u8> {
        let mut classes = BTreeMap::new();
        for (id, class) in self.state.classed_volumes() {
            let most = classes.entry(class).or_default();
            *most = self.state.volume(id).map_or(0, |volume| volume.copies_wanted).max(*most);
        }
        classes
    }

    pub(crate) fn misplaced(&self, now: Now) -> v1::ZoneHealth {
        let (sharing, count) =
            (self.state.sharing_hosts(), |all| u32::try_from(all).unwrap_or(u32::MAX));
        let name = |chunk: &ChunkId| match self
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
            chunks_off_class: count(self.state.off_class().len()),
            class_faults: self.class_faults(now).unwrap_or_default(),
            ..Default::default()
        }
    }

    fn class_faults(&self, now: Now) -> Option<Vec<String>> {
        let classes = Some(self.copies_by_class()).filter(|all| !all.is_empty())?;
        let (lead, verdicts) = self.informed(now).ok()?;
        let full = classes_without_room(&self.state, &lead.seen, &verdicts);
        let fault = |(class, copies): (&str, u8)| {
            let nodes =
                verdicts.keys().copied().filter(|node| self.state.is_in_class(*node, class));
            match self.state.hosts_of(nodes).len() {
                hosts if hosts < copies.into() => Some(format!(
                    "class {class} has {}, and a volume needs {copies}",
                    counted(hosts, "host", "hosts")
                )),
                _ => full.contains(class).then(|| {
                    format!("class {class} has no place for replicas that are to move there")
                }),
            }
        };
        Some(classes.into_iter().filter_map(fault).collect())
    }
}
