//! Local snapshots and linked clones.

use crate::connect::{client_token, ensure_token};
use crate::failure::{self, Failure, FailureKind};
use crate::{Admin, ErrorReason, v1, wait};
use ashlar_client::snapshot_name::{SnapshotName, SnapshotUse, end_of_id};

impl Failure {
    /// Whether the members have no repository in their configuration, as opposed to one that fails.
    #[doc(hidden)]
    pub fn is_without_repository(&self) -> bool {
        self.exact_reason() == Some(ErrorReason::NoRepository)
            && self
                .refusal()
                .and_then(|it| it.metadata.get("configured"))
                .is_some_and(|it| it == "false")
    }
}

pub(crate) fn label(snapshot: &v1::Snapshot) -> String {
    end_of_id(snapshot).to_owned()
}

impl Admin {
    /// Takes a local snapshot of each of the volumes at one moment. It copies nothing, and is no backup.
    ///
    /// # Errors
    /// If a chunk takes no writes, or a volume has too many.
    pub async fn local_snapshot(
        &self,
        mut request: v1::CreateLocalSnapshotRequest,
    ) -> Result<Vec<v1::Snapshot>, Failure> {
        ensure_token(&mut request.client_token);
        let what = format!("take a local snapshot of {}", request.volumes.join(" "));
        Ok(self.control.request(&what, &request).await?.snapshots)
    }

    /// The local snapshots of a volume, or with `""` of all. Cells that do not answer are left out, with a warning.
    ///
    /// # Errors
    /// If there is no such volume.
    pub async fn local_snapshots(&self, volume: &str) -> Result<Vec<v1::Snapshot>, Failure> {
        let warn = |failure: &Failure| {
            failure::warn(&format!("the list is incomplete: {}", failure.summary()))
        };
        let lists = self.local_snapshots_by_cell(volume).await?.into_iter();
        Ok(lists.flat_map(|list| list.inspect_err(warn).unwrap_or_default()).collect())
    }

    /// The same with the answer of each cell, for a caller that must not take silence for absence.
    #[doc(hidden)]
    pub async fn local_snapshots_by_cell(
        &self,
        volume: &str,
    ) -> Result<Vec<Result<Vec<v1::Snapshot>, Failure>>, Failure> {
        let of = |zone| async move {
            let (mut request, mut all) = (
                v1::ListLocalSnapshotsRequest { zone, volume: volume.into(), ..Default::default() },
                Vec::new(),
            );
            loop {
                let page = match self.control.request("list local snapshots", &request).await {
                    Err(failure) if failure.is_unknown_call => Default::default(),
                    page => page?,
                };
                all.extend(page.snapshots);
                request.page_token = page.next_page_token;
                if request.page_token.is_empty() {
                    return Ok::<_, Failure>(all);
                }
            }
        };
        if !volume.is_empty() {
            return Ok(vec![Ok(of(String::new()).await?)]);
        }
        let cells = self.control.cell_names(None).await?;
        Ok(futures::future::join_all(cells.into_iter().map(of)).await)
    }

    /// The local snapshot with this id or `VOLUME@NAME`, if there is one.
    ///
    /// # Errors
    /// If the volume's zone cannot tell.
    pub async fn find_local_snapshot(
        &self,
        snapshot: &str,
    ) -> Result<Option<v1::Snapshot>, Failure> {
        let Ok(name @ SnapshotName { volume: Some(volume), .. }) = SnapshotName::parse(snapshot)
        else {
            return Ok(None);
        };
        // `latest` and times may mean a backup.
        if name.is_relative() {
            return Ok(None);
        }
        match self.local_snapshots(volume).await {
            Err(failure) if failure.kind() == FailureKind::NotFound => Ok(None),
            listed => Ok(name.among_local(listed?)),
        }
    }

    /// Deletes a local snapshot for good. Its linked clones keep their data.
    ///
    /// # Errors
    /// If there is no such snapshot.
    pub async fn delete_local_snapshot(&self, snapshot: &v1::Snapshot) -> Result<(), Failure> {
        let request = v1::DeleteLocalSnapshotRequest {
            volume: snapshot.volume_id.clone(),
            snapshot: label(snapshot),
            client_token: client_token(),
            dry_run: false,
        };
        self.control.request(&format!("delete {}", snapshot.id), &request).await.map(drop)
    }

    /// Creates a volume that shares the data of a local snapshot. With a volume as `source`, it shares that of one
    /// which is taken now and not listed. `size_bytes` may be larger than the source's, or 0.
    ///
    /// # Errors
    /// If the source is a linked clone itself, or the zone refuses the volume.
    pub async fn linked_clone(
        &self,
        source: &str,
        name: &str,
        size_bytes: u64,
    ) -> Result<v1::Volume, Failure> {
        let (what, is_volume) = (&format!("clone {source}"), !source.contains('@'));
        let take =
            v1::CreateLocalSnapshotRequest { volumes: vec![source.into()], ..Default::default() };
        let base = if is_volume {
            self.local_snapshot(take).await?.pop().unwrap_or_default()
        } else {
            self.resolve_snapshot(what, source, SnapshotUse::LocalOnly).await?
        };
        let request = v1::CreateLinkedCloneRequest {
            volume: base.volume_id.clone(),
            snapshot: label(&base),
            name: name.into(),
            size_bytes,
            client_token: client_token(),
            ..Default::default()
        };
        let created = self.control.request(what, &request).await;
        if is_volume && let Err(failure) = self.delete_local_snapshot(&base).await {
            failure::warn(&failure.summary());
        }
        Ok(wait::get(&self.control, &created?.volume_id).await?.volume.unwrap_or_default())
    }
}
