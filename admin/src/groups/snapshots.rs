//! Finds the snapshots of either kind that were taken together of all volumes of a group.

use crate::snapshot_name::RegionSnapshots;
use crate::{Admin, ErrorReason, Failure, failure, v1};
use ashlar_client::snapshot_name::{
    LookupFault, SnapshotName, SnapshotSources, SnapshotUse, resolve,
};
use futures::future::try_join_all;

/// The snapshots of a group's first volume that have a partner in every other one.
struct GroupSnapshots<'a> {
    region: RegionSnapshots<'a>,
    /// The name that the user has given.
    from: &'a str,
    group: Option<&'a v1::VolumeGroup>,
}

impl SnapshotSources for GroupSnapshots<'_> {
    type Error = Failure;

    async fn backup(&self, _: &SnapshotName<'_>) -> Result<v1::Snapshot, Failure> {
        self.region.admin.last_common(self.region.what, self.from, self.group).await
    }

    async fn local(&self, _: &str, is_optional: bool) -> Result<Vec<v1::Snapshot>, Failure> {
        // Only a group says which local snapshots belong together.
        let volumes = self.group.map_or(&[][..], |group| &group.volumes);
        let lookups: Vec<_> =
            volumes.iter().map(|volume| self.region.local(&volume.id, is_optional)).collect();
        let lists = try_join_all(lookups).await?;
        let with_partners = |first: &v1::Snapshot| {
            // Snapshots that are taken together get the same number, which is their time.
            let is_partner = |other: &&v1::Snapshot| {
                (other.taken_unix_millis, &other.name) == (first.taken_unix_millis, &first.name)
                    && other.damage.is_empty()
            };
            let partners = lists.iter().map(|list| Some(list.iter().find(is_partner)?.id.clone()));
            Some(v1::Snapshot { group: partners.collect::<Option<_>>()?, ..first.clone() })
        };
        Ok(lists.first().into_iter().flatten().filter_map(with_partners).collect())
    }

    fn fault(&self, failure: &Failure) -> LookupFault {
        self.region.fault(failure)
    }

    fn refusal(&self, reason: ErrorReason, why: String) -> Failure {
        self.region.refusal(reason, why)
    }
}

impl Admin {
    /// One snapshot of the set that `from` means. Its `group` has the ids of all.
    pub(super) async fn resolve_group_snapshot(
        &self,
        what: &str,
        from: &str,
        group: Option<&v1::VolumeGroup>,
    ) -> Result<v1::Snapshot, Failure> {
        let sources = GroupSnapshots { region: RegionSnapshots { admin: self, what }, from, group };
        let name = sources.region.parse(from)?;
        let found = match group {
            Some(_) => Box::pin(resolve(&sources, &name, SnapshotUse::Read)).await?,
            // The worker warns of the volume's newer local snapshots.
            None => sources.backup(&name).await?,
        };
        found.warnings.iter().for_each(|warning| failure::warn(warning));
        Ok(found)
    }
}
