//! Volumes from snapshots: `volume create --from-snapshot`, `volume clone`, and what a salvage offers.

use ashlar_proto::v1;
use serde::Serialize;

use super::calls::SnapshotCalls;
use super::view::SnapshotView;
use crate::completion;
use crate::connect::{ZoneClient, client_token, runtime};
use crate::failure::{self, Failure};
use crate::render::{Renderer, Show, date};

#[derive(Debug, clap::Args)]
pub(crate) struct CloneArgs {
    /// Volume to copy, by id, name or ZONE/NAME.
    #[arg(add = completion::volumes())]
    source: String,
    /// Name of the new volume.
    name: String,
    /// Zone of the new volume (default: that of the source).
    #[arg(long, add = completion::zones())]
    zone: Option<String>,
    /// Wait until the clone holds all its data.
    #[arg(long)]
    wait: bool,
}

#[derive(Debug, Serialize)]
struct RestoredView {
    id: String,
    name: String,
    operation: String,
    filled: bool,
    snapshot: SnapshotView,
}

impl Show for RestoredView {
    fn table(&self) -> String {
        let rest = match self.filled {
            true => String::new(),
            false => format!(
                "; it can be used now, and fills in the background: ashlar operation show {}",
                self.operation
            ),
        };
        format!("created {} {}{rest}{}", self.id, self.name, self.snapshot.doubtful_ranges())
            .replace(" ;", ";")
    }
}

#[derive(Debug, Serialize)]
struct RestorePlanView {
    dry_run: bool,
}

impl Show for RestorePlanView {
    fn table(&self) -> String {
        "dry run: the volume would be created".to_owned()
    }
}

pub(crate) fn restore(
    zone: &ZoneClient,
    request: v1::RestoreSnapshotRequest,
    output: &Renderer,
) -> Result<(), Failure> {
    let calls = SnapshotCalls::Zone(zone.clone());
    if request.dry_run {
        let (what, plan) =
            (format!("restore {}", request.snapshot), RestorePlanView { dry_run: true });
        runtime()?.block_on(calls.follow(&what, request, output.format(), |_| false))?;
        return output.show(&plan);
    }
    output.show(&runtime()?.block_on(restored(&calls, request, output))?)
}

async fn restored(
    calls: &SnapshotCalls,
    mut request: v1::RestoreSnapshotRequest,
    output: &Renderer,
) -> Result<RestoredView, Failure> {
    let what = format!("restore {}", request.snapshot);
    // A repeated call must mean the same snapshot.
    let snapshot = calls.snapshot(&what, &request.snapshot).await?;
    request.snapshot.clone_from(&snapshot.id);
    let (name, filled) = (request.name.clone(), request.wait);
    let done = calls.follow(&what, request, output.format(), |_| false).await?;
    Ok(RestoredView {
        id: done.volume_id,
        name,
        operation: done.operation,
        filled,
        snapshot: snapshot.into(),
    })
}

/// A snapshot, a restore, and the snapshot's purge, which waits for the restore.
pub(crate) fn clone(
    zone: &ZoneClient,
    arguments: CloneArgs,
    output: &Renderer,
) -> Result<(), Failure> {
    let CloneArgs { source, name, zone: target, wait } = arguments;
    let (what, calls) = (&format!("clone {source}"), SnapshotCalls::Zone(zone.clone()));
    let source = super::qualified(source, zone.default_zone());
    let found = zone.ask(what, &v1::GetVolumeRequest { volume: source, ..Default::default() })?;
    let source = found.volume.unwrap_or_default();
    let target =
        target.unwrap_or_else(|| source.id.split('-').nth(1).unwrap_or_default().to_owned());
    // Refuses a name that is taken, or a zone that is full, before the upload.
    let size_bytes = source.geometry.unwrap_or_default().size_bytes;
    let (copies, dry_run) = (source.copies_wanted, true);
    zone.ask(
        what,
        &v1::CreateVolumeRequest {
            name: name.clone(),
            zone: target.clone(),
            size_bytes,
            copies,
            dry_run,
            client_token: client_token(),
            ..Default::default()
        },
    )?;
    runtime()?.block_on(async {
        let take = v1::CreateSnapshotRequest {
            volumes: vec![source.id],
            recut: true,
            client_token: client_token(),
            ..Default::default()
        };
        let snapshot = calls
            .follow(what, take, output.format(), |_| false)
            .await?
            .snapshots
            .pop()
            .unwrap_or_default()
            .id;
        let request = v1::RestoreSnapshotRequest {
            snapshot: snapshot.clone(),
            zone: target,
            name,
            wait,
            client_token: client_token(),
            ..Default::default()
        };
        let clone = restored(&calls, request, output).await;
        // A repository that takes no writes leaves the restore without its pin.
        let is_pinned = !calls.snapshot(what, &snapshot).await?.used_by.is_empty();
        if let Some(clone) = clone.as_ref().ok().filter(|_| !is_pinned) {
            let now = v1::GetVolumeRequest { volume: clone.id.clone(), ..Default::default() };
            if zone
                .call(what, zone.within(), &now)
                .await?
                .volume
                .unwrap_or_default()
                .restore
                .is_some()
            {
                failure::warn(&format!("delete {snapshot} once the clone is filled"));
                return output.show(clone);
            }
        }
        let (what, purge) = (
            format!("purge {snapshot}"),
            v1::DeleteSnapshotRequest { snapshot, purge: true, force: false },
        );
        if let Err(failure) = calls.ask(&what, purge).await {
            failure::warn(&failure.to_string());
        }
        output.show(&clone?)
    })
}

/// How to get a volume back whose chunks no replica has, if it has a snapshot.
pub(crate) fn offer(zone: &ZoneClient, volume: &str) -> Option<String> {
    let request = v1::GetSnapshotRequest { snapshot: format!("{volume}@latest") };
    let newest = zone.ask("find a snapshot", &request).ok()?.snapshot?;
    Some(format!(
        "the newest snapshot is from {}. `ashlar snapshot create {} --from-any-committed` fills the lost chunks from it, \
         and lists them; then `ashlar volume create --from-snapshot`",
        date(newest.taken_unix_millis),
        newest.volume_id
    ))
}
