//! The demo volume: created once, attached at every start, and mounted if the host supports it.
//!
//! Attach daemon, `mount` and `umount` run as separate processes with the same commands that a user
//! would enter. The volume is recorded as formatted only after its first mount has succeeded.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use ashlar_admin::connect::{ZoneClient, client_token};
use ashlar_admin::{Failure, FailureKind};
use ashlar_client::export::fuse::FILE_NAME;
use ashlar_client::{daemon, mount};
use ashlar_host_base::describe::nbd_uri;
use ashlar_proto::reason::Reason;
use ashlar_proto::v1;
use nix::mount::{MntFlags, umount2};
use tokio::process::Command;

use super::layout::{ClusterSpec, Layout};

/// Name of the volume.
pub(crate) const VOLUME: &str = "demo";

/// Process name of its attach daemon.
pub(crate) const PROCESS: &str = "attach-demo";

/// Size of the volume, and of its chunks, which the zone chooses.
const SIZES: (u64, u64) = (1 << 30, 0);

/// The sizes for small stores.
const SMALL_SIZES: (u64, u64) = (32 << 20, 4 << 20);

/// File system of the volume.
const FILE_SYSTEM: &str = "ext4";

/// Time limit of a call about the volume.
const CALL_WITHIN: Duration = Duration::from_secs(10);

/// Time limit for the attach daemon to start serving; the attach call waits for nodes.
const SERVES_WITHIN: Duration = Duration::from_secs(45);

/// How long the final writes of an unmount may stall. A healthy zone completes them in well under a second.
const UNMOUNT_WITHIN: Duration = Duration::from_secs(10);

/// Interval between status checks of the attach daemon.
const CHECK_INTERVAL: Duration = Duration::from_millis(20);

/// Creates the volume in the first zone, unless it exists. `small` is set if the stores are small.
///
/// # Errors
/// If the control plane rejects the call.
pub(crate) async fn ensure_volume(
    layout: &Layout,
    cluster: &ClusterSpec,
    small: bool,
) -> Result<(), Failure> {
    let zone = ZoneClient::of(cluster.endpoints());
    let first = cluster.zones.first().map(|zone| zone.name.clone()).unwrap_or_default();
    let look = async |volume| {
        let request = v1::GetVolumeRequest { volume, ..Default::default() };
        zone.call("look for the demo volume", CALL_WITHIN, &request).await
    };
    let found = match look(VOLUME.to_owned()).await {
        // A bare name does not wait for zones that are slow, as they are just after their start.
        Err(failure) if failure.has_reason(Reason::ZoneUnreachable) => {
            look(format!("{first}/{VOLUME}")).await
        }
        found => found,
    };
    match found {
        Ok(_) => return Ok(()),
        Err(failure) if failure.kind() == FailureKind::NotFound => {}
        // Another zone also has a volume with this name. The saved attachment refers to ours by id.
        Err(failure) if failure.has_reason(Reason::VolumeNameAmbiguous) => return Ok(()),
        Err(failure) => return Err(failure),
    }
    // The record of a deleted volume does not apply to a new one.
    match fs::remove_file(formatted(layout)) {
        Err(error) if error.kind() != ErrorKind::NotFound => {
            return Err(Failure::new(
                FailureKind::Error,
                "remove the record of the deleted volume",
            )
            .because(error));
        }
        Ok(()) | Err(_) => {}
    }
    let (size_bytes, chunk_bytes) = if small { SMALL_SIZES } else { SIZES };
    let nodes = cluster.zones.first().map_or(0, |zone| zone.nodes.len());
    let copies = u32::try_from(nodes).unwrap_or(u32::MAX).min(3);
    let token = client_token();
    let request = v1::CreateVolumeRequest {
        name: VOLUME.to_owned(),
        size_bytes,
        copies,
        chunk_bytes,
        client_token: token.clone(),
        dry_run: false,
        zone: first.clone(),
        error_after_millis: 0,
        limits: None,
        ..Default::default()
    };
    let created = zone.call("create the demo volume", CALL_WITHIN, &request);
    created.await.map(drop)
}

/// Command line of the volume's attach daemon.
pub(crate) fn attach_arguments(layout: &Layout, cluster: &ClusterSpec) -> Vec<String> {
    let attachments = layout.attachments().display().to_string();
    let socket = layout.socket(VOLUME).display().to_string();
    let endpoints = cluster.endpoints().join(",");
    ["attach", VOLUME, "--foreground", "--endpoint", &endpoints, "--state", &attachments]
        .into_iter()
        .chain(["--nbd", &socket])
        // A copy of the cluster's folder has its own nodes, so there is no original to harm.
        .chain(daemon::is_copy(&layout.attachments().join(VOLUME)).then_some("--force"))
        .map(str::to_owned)
        .collect()
}

/// Removes mounts, including those left by a killed run. The data is safe in the volume; such a
/// mount has lost its daemon and is useless.
pub(crate) fn clean_up(layout: &Layout) {
    let fuse = layout.attachments().join(VOLUME).join("fuse");
    for device in mount::abandon(&fuse.join(FILE_NAME)) {
        tracing::warn!(
            target: "ashlar::dev::demo", device = %device.display(),
            "the loop device is still in use by other programs"
        );
    }
    // If the daemon's file is gone, only the mount point is known.
    let place = layout.mount_point(VOLUME);
    if is_mounted(&place) {
        umount2(&place, MntFlags::MNT_DETACH).ok();
    }
}

/// Waits for the attach daemon, and mounts the volume if wanted and possible. Returns a message for
/// the user.
///
/// # Errors
/// If the volume is not served in time, or a mount that should work fails.
pub(crate) async fn show(
    layout: &Layout,
    cluster: &ClusterSpec,
    wanted: bool,
) -> Result<String, Failure> {
    wait_served(layout).await?;
    let socket = nbd_uri(VOLUME, &layout.socket(VOLUME));
    if !wanted {
        return Ok(format!("volume {VOLUME} is attached: {socket}"));
    }
    if let Err(why) = mount::possible() {
        return Ok(format!("volume {VOLUME} is attached, but not mounted: {why}\n  {socket}"));
    }
    match mount_volume(layout, cluster).await {
        Ok(()) => {}
        // The volume is in use without a file system.
        Err(failure) if failure.kind() == FailureKind::Conflict => {
            let why = failure.outermost_cause();
            return Ok(format!("volume {VOLUME} is attached, but not mounted: {why}\n  {socket}"));
        }
        Err(failure) => return Err(failure),
    }
    let place = layout.mount_point(VOLUME);
    Ok(format!("volume {VOLUME} is mounted on {}\n  also: {socket}", place.display()))
}

async fn wait_served(layout: &Layout) -> Result<(), Failure> {
    let folder = layout.attachments().join(VOLUME);
    let served = tokio::time::timeout(SERVES_WITHIN, async {
        while daemon::status(&folder).is_err() {
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    });
    served.await.map_err(|_elapsed| {
        Failure::new(FailureKind::Timeout, "attach the demo volume")
            .because("its attach daemon does not answer")
            .try_next(format!("see {}", layout.log(PROCESS).display()))
    })
}

/// File that marks the volume as formatted.
fn formatted(layout: &Layout) -> PathBuf {
    layout.attachments().join(VOLUME).join("formatted")
}

/// Mounts the volume, and formats it the first time.
async fn mount_volume(layout: &Layout, cluster: &ClusterSpec) -> Result<(), Failure> {
    let place = layout.mount_point(VOLUME).display().to_string();
    let attachments = layout.attachments().display().to_string();
    let plain = ["mount", VOLUME, &place, "--state", &attachments];
    let formatted = formatted(layout);
    if formatted.exists() {
        return run(layout, cluster, &plain).await;
    }
    match run(layout, cluster, &[&plain[..], &["--mkfs", FILE_SYSTEM]].concat()).await {
        // An earlier run may have been interrupted before it recorded its first mount.
        Err(refusal) if refusal.kind() == FailureKind::Conflict => {
            run(layout, cluster, &plain).await?;
        }
        made => made?,
    }
    fs::write(&formatted, "")
        .map_err(|error| Failure::new(FailureKind::Error, "record the first mount").because(error))
}

/// Unmounts the volume, if it is mounted, before its daemon is stopped.
///
/// # Errors
/// The error of `ashlar umount`: the mount is in use, or the last writes failed. The mount is
/// removed nevertheless.
pub(crate) async fn unmount(layout: &Layout, cluster: &ClusterSpec) -> Result<(), Failure> {
    let place = layout.mount_point(VOLUME);
    if !is_mounted(&place) {
        return Ok(());
    }
    let place = place.display().to_string();
    let seconds = UNMOUNT_WITHIN.as_secs().to_string();
    let done = run(layout, cluster, &["umount", &place, "--timeout", &seconds]).await;
    done.map_err(|failure| {
        // The daemon is stopped next; a mount without it would be useless.
        clean_up(layout);
        failure.because("the mount was removed anyway; acknowledged writes are safe")
    })
}

/// Runs a command of this binary. Its standard error becomes the cause of the failure.
async fn run(layout: &Layout, cluster: &ClusterSpec, arguments: &[&str]) -> Result<(), Failure> {
    let what = format!("ashlar {}", arguments.join(" "));
    let failed =
        |error: std::io::Error| Failure::new(FailureKind::Error, what.clone()).because(error);
    let output = Command::new(std::env::current_exe().map_err(failed)?)
        .env(super::FOLDER_VARIABLE, layout.root())
        .args(arguments)
        .args(["--endpoint", &cluster.endpoints().join(",")])
        .stdin(Stdio::null())
        // A separate process group, so that a closed terminal or a second Ctrl-C does not interrupt
        // the unmount.
        .process_group(0)
        .kill_on_drop(true)
        .output()
        .await
        .map_err(failed)?;
    if output.status.success() {
        return Ok(());
    }
    let code = output.status.code().and_then(|code| u8::try_from(code).ok()).unwrap_or(1);
    let mut failure = Failure::new(FailureKind::from_exit_code(code), what);
    let said = String::from_utf8_lossy(&output.stderr);
    // What comes before the first cause only repeats the command.
    let causes = said.find("why: ").and_then(|at| said.get(at..)).unwrap_or(&said);
    for line in causes.lines() {
        failure = failure.because(line.trim().trim_start_matches("why: "));
    }
    Err(failure.try_next(format!("see {}", layout.log(PROCESS).display())))
}

fn is_mounted(place: &Path) -> bool {
    ashlar_env::mounts::at(place).is_some()
}
