//! Finds the wrapped keys that a caller can see: of volumes and snapshots, also in their recycle bins.

use std::collections::BTreeMap;

use futures::FutureExt;
use futures::future::BoxFuture;

use super::KeyScope;
use crate::connect::ZoneClient;
use crate::wait::zone_of;
use crate::{Admin, ErrorReason, Failure, FailureKind, v1};

/// A repository, behind a zone or opened by the command itself.
pub trait KeyedSnapshots: Sync + std::fmt::Debug {
    /// `ListSnapshots`.
    fn list(
        &self,
        request: v1::ListSnapshotsRequest,
    ) -> BoxFuture<'_, Result<v1::ListSnapshotsResponse, Failure>>;

    /// `RewrapSnapshotKey`.
    fn rewrap(
        &self,
        request: v1::RewrapSnapshotKeyRequest,
    ) -> BoxFuture<'_, Result<v1::GetSnapshotResponse, Failure>>;
}

impl KeyedSnapshots for ZoneClient {
    fn list(
        &self,
        request: v1::ListSnapshotsRequest,
    ) -> BoxFuture<'_, Result<v1::ListSnapshotsResponse, Failure>> {
        async move { self.request("list snapshots", &request).await }.boxed()
    }

    fn rewrap(
        &self,
        request: v1::RewrapSnapshotKeyRequest,
    ) -> BoxFuture<'_, Result<v1::GetSnapshotResponse, Failure>> {
        async move { self.request(&format!("rewrap the key of {}", request.snapshot), &request).await }.boxed()
    }
}

/// That of a volume, or of those of its snapshots that one call rewraps.
#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct WrappedKey {
    pub(super) volume: String,
    pub(super) name: String,
    pub(super) wrapped: String,
    pub(super) master_key: String,
    pub(super) is_foreign: bool,
    /// Their ids; none for the volume itself.
    pub(super) snapshots: Vec<String>,
    /// Those that have their repository; none if all have.
    pub(super) members: Vec<String>,
}

impl WrappedKey {
    fn new(volume: String, name: String, wrapped: String, master_key: String) -> Self {
        Self { volume, name, wrapped, master_key, ..Self::default() }
    }

    /// `ZONE/NAME`, or else the volume's id.
    pub(super) fn label(&self) -> String {
        match self.name.as_str() {
            "" => self.volume.clone(),
            name => format!("{}/{name}", zone_of(&self.volume)),
        }
    }

    pub(super) fn is_named(&self, pattern: &str) -> bool {
        let fits = |name: &&String| {
            pattern.strip_suffix('*').map_or(*name == pattern, |start| name.starts_with(start))
        };
        [&self.volume, &self.name, &self.label()].iter().any(fits)
    }
}

#[derive(Default)]
pub(super) struct KeyInventory {
    pub(super) keys: Vec<WrappedKey>,
    /// What could not be read.
    pub(super) gaps: Vec<Failure>,
    /// Why there are no snapshots to look at. A zone need not have a repository.
    pub(super) no_repository: Option<String>,
}

/// For each repository of the region, members that use it. One empty list if any member will do.
async fn ways_to_repositories(scope: &KeyScope<'_>) -> Vec<Vec<String>> {
    let mut ways = BTreeMap::<String, Vec<String>>::new();
    if let Some(Admin { control, .. }) = scope.region {
        // A zone that is down is a gap already, and a project may not ask.
        for zone in control.cell_names(None).await.unwrap_or_default() {
            let request = v1::GetHealthRequest { zone, with_status: true, ..Default::default() };
            let answer = control.call("find the repositories", control.within(), &request).await;
            let status = answer.unwrap_or_default().status.unwrap_or_default();
            let workers = status.operations.unwrap_or_default().workers;
            for member in status.members.into_iter().filter(|member| member.reachable) {
                let worker =
                    workers.iter().find(|worker| worker.name == format!("member-{}", member.id));
                ways.entry(worker.map(|worker| worker.repository.clone()).unwrap_or_default())
                    .or_default()
                    .push(member.address);
            }
        }
    }
    if ways.len() > 1 { ways.into_values().collect() } else { vec![Vec::new()] }
}

impl KeyInventory {
    pub(super) async fn of(scope: &KeyScope<'_>) -> Result<Self, Failure> {
        let mut all = Self::default();
        if let Some(admin) = scope.region {
            for zone in admin.control.cell_names(None).await? {
                let added = all.add_volumes(admin, zone).await;
                all.gaps.extend(added.err());
            }
            // The list of a first cell has its whole zone.
            let mut seen = std::collections::BTreeSet::new();
            all.keys.retain(|key| seen.insert(key.volume.clone()));
        }
        let is_unset = |failure: &Failure| {
            failure.exact_reason() == Some(ErrorReason::NoRepository)
                && failure.refusal().is_some_and(|refusal| {
                    refusal.metadata.get("configured").is_none_or(|it| it == "false")
                })
        };
        for members in ways_to_repositories(scope).await {
            let client = scope.client_at(&members);
            let repository = client.as_ref().map_or(scope.snapshots, |client| client);
            match all.add_snapshots(repository, &members).await {
                Err(failure) if is_unset(&failure) => {
                    all.no_repository = Some(failure.outermost_cause())
                }
                added => all.gaps.extend(added.err()),
            }
        }
        all.keys.retain(|key| !key.wrapped.is_empty());
        Ok(all)
    }

    async fn add_volumes(&mut self, admin: &Admin, zone: String) -> Result<(), Failure> {
        let live =
            admin.volumes(v1::ListVolumesRequest { zone: zone.clone(), ..Default::default() });

        for one in live.await?.volumes {
            self.keys.push(WrappedKey::new(one.id, one.name, one.encryption_key, one.master_key));
        }
        let deleted = v1::ListDeletedVolumesRequest { zone };
        for one in admin.control.request("list deleted volumes", &deleted).await?.volumes {
            self.keys.push(WrappedKey::new(one.id, one.name, one.encryption_key, one.master_key));
        }
        Ok(())
    }

    async fn add_snapshots(
        &mut self,
        repository: &dyn KeyedSnapshots,
        members: &[String],
    ) -> Result<(), Failure> {
        let mut groups = BTreeMap::<WrappedKey, Vec<String>>::new();
        for deleted in [false, true] {
            let mut next = Some(String::new());
            while let Some(page_token) = next {
                let request =
                    v1::ListSnapshotsRequest { deleted, page_token, ..Default::default() };
                let page = repository.list(request).await?;
                for one in page.snapshots.into_iter().filter(|one| !one.encryption_key.is_empty()) {
                    let key = WrappedKey::new(
                        one.volume_id,
                        one.volume_name,
                        one.encryption_key,
                        one.master_key,
                    );
                    groups
                        .entry(WrappedKey { is_foreign: one.foreign, ..key })
                        .or_default()
                        .push(one.id);
                }
                let gap = |why| Failure::new(FailureKind::Error, "list snapshots").because(why);
                self.gaps.extend(page.damaged.into_iter().filter(|_| !deleted).map(gap));
                next = Some(page.next_page_token).filter(|token| !token.is_empty());
            }
        }
        self.keys.extend(groups.into_iter().map(|(key, snapshots)| WrappedKey {
            snapshots,
            members: members.to_vec(),
            ..key
        }));
        Ok(())
    }
}
