//! `ashlar detach`: ends the attachment of a volume on this host (`host/src/detach.rs`), or with `--force` on any.

use std::path::Path;

use ashlar_client::daemon::{self, DaemonError, Ended};
use ashlar_host::internal::{from_daemon, held};
use ashlar_proto::v1;
use serde::Serialize;

use crate::attach::AttachFolder;
use crate::connect::{self, client_token};
use crate::failure::{Failure, FailureKind};
use crate::global::GlobalArgs;
use crate::render::{Renderer, Show};
use crate::{completion, process};

/// Arguments of `ashlar detach`.
#[derive(Debug, clap::Args)]
pub(crate) struct DetachArgs {
    /// Id or name of the volume.
    #[arg(add = completion::volumes())]
    volume: String,
    #[command(flatten)]
    place: AttachFolder,
    /// End and fence the attachment, on any host. On this host it takes at most 10 s, even if the volume is stuck or in
    /// use: the volume is unmounted and unacknowledged writes fail.
    #[arg(long)]
    force: bool,
    /// Check whether the volume could be detached, but change nothing.
    #[arg(long)]
    dry_run: bool,
}

/// Detaches a volume.
///
/// # Errors
/// If its file is in use, requests are blocked, or the control plane rejects the call.
pub(crate) fn detach(
    arguments: &DetachArgs,
    global: &GlobalArgs,
    output: &Renderer,
) -> Result<(), Failure> {
    process::end_on_broken_pipe();
    let what = format!("detach volume {}", arguments.volume);
    let mut view = DetachView {
        volume: arguments.volume.clone(),
        dry_run: arguments.dry_run,
        ended: Ended::default(),
    };
    if let Some(folder) = daemon::find(&arguments.place.root(global), &arguments.volume) {
        if arguments.dry_run {
            return dry_run_detach(&what, &folder, arguments.force)
                .and_then(|()| output.show(&view));
        }
        view.ended = arguments.place.host(global).detach(&arguments.volume, arguments.force)?;
        return output.show(&view);
    }
    if !arguments.force {
        return Err(Failure::new(FailureKind::NotFound, what)
            .because("it is not attached on this host")
            .try_next("ashlar volume show, and --force to detach it from any host"));
    }
    let zone = connect::find(global)?;
    let request = v1::DetachVolumeRequest {
        volume: arguments.volume.clone(),
        generation: 0,
        force: true,
        client_token: client_token(),
        dry_run: arguments.dry_run,
    };
    zone.ask(&what, &request)?;
    output.show(&view)
}

/// For `--dry-run`: whether a detach would be refused now.
fn dry_run_detach(what: &str, folder: &Path, force: bool) -> Result<(), Failure> {
    match daemon::report(folder) {
        Ok(report) if !force && !report.status.mounts.is_empty() => {
            let places: Vec<_> =
                report.status.mounts.iter().map(|dir| dir.display().to_string()).collect();
            Err(Failure::new(FailureKind::Conflict, what)
                .because(format!("it is mounted on {}", places.join(", ")))
                .try_next(format!("ashlar umount {}", places.join(" "))))
        }
        Ok(report) if !force && report.writing_clients() > 0 && report.status.fenced.is_none() => {
            Err(Failure::new(FailureKind::Conflict, what)
                .because(daemon::used_by_nbd(report.writing_clients(), &report.nbd_clients)))
        }
        Ok(_) | Err(DaemonError::Ask { .. }) => Ok(()),
        Err(error) => Err(from_daemon(what, &error)),
    }
}

#[derive(Debug, Serialize)]
struct DetachView {
    volume: String,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    dry_run: bool,
    #[serde(flatten)]
    ended: Ended,
}

impl Show for DetachView {
    fn table(&self) -> String {
        if self.dry_run {
            return format!("{} would be detached", self.volume);
        }
        let mut text = format!("detached {}", self.volume);
        if self.ended.given_up > 0 {
            text.push_str(&format!("; {} pending requests have failed", self.ended.given_up));
        }
        for device in &self.ended.held {
            text.push_str(&format!("\n{}", held(device)));
        }
        text
    }
}
