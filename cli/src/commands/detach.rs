//! `ashlar detach`: ends the attachment of a volume on this host (`host/src/detach.rs`), or with `--force` on any.

use ashlar_admin::Failure;
use ashlar_cli_base::completion;
use ashlar_cli_base::global::GlobalArgs;
use ashlar_cli_base::render::{Renderer, Show};
use ashlar_host::{DetachOptions, Ended, process};
use ashlar_host_base::describe::held;
use serde::Serialize;

use crate::commands::attach::AttachFolder;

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
    let DetachArgs { ref volume, ref place, force, dry_run } = *arguments;
    let mut options = DetachOptions::new(volume);
    (options.force, options.dry_run) = (force, dry_run);
    let ended = place.host(global).detach_anywhere(&options)?;
    let (unchanged, ended) = (ended.is_none(), ended.unwrap_or_default());
    output.show(&DetachView { volume: volume.clone(), dry_run, unchanged, ended })
}

#[derive(Debug, Serialize)]
struct DetachView {
    volume: String,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    dry_run: bool,
    /// No host had the volume attached.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    unchanged: bool,
    #[serde(flatten)]
    ended: Ended,
}

impl Show for DetachView {
    fn table(&self) -> String {
        if self.unchanged {
            return format!("{} is not attached", self.volume);
        }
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
