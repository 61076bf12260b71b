//! `ashlar volume rename`.

use ashlar_admin::Failure;
use ashlar_cli_base::completion;
use ashlar_cli_base::connect::{ZoneClient, block_on};
use ashlar_cli_base::global::GlobalArgs;
use ashlar_cli_base::render::{Renderer, Show};
use ashlar_client::daemon::encrypted;
use ashlar_proto::v1;
use serde::Serialize;

use super::VolumeView;
use crate::commands::attach::AttachFolder;
use crate::output::failure;

/// Options of `ashlar volume rename`.
#[derive(Debug, clap::Args)]
pub(crate) struct RenameArgs {
    /// Volume, by id or name.
    #[arg(add = completion::volumes())]
    volume: String,
    /// The new name. In a project, it begins with the project and a dot, like the present name.
    #[arg(value_name = "NEW_NAME")]
    name: String,
    /// Validate, but change nothing.
    #[arg(long)]
    dry_run: bool,
    /// Idempotency token, for safely retrying the command (default: a new token).
    #[arg(long)]
    client_token: Option<String>,
}

#[derive(Debug, Serialize)]
struct RenamedView {
    volume: VolumeView,
    dry_run: bool,
    #[serde(skip)]
    sentence: String,
}

impl Show for RenamedView {
    fn table(&self) -> String {
        self.sentence.clone()
    }
}

pub(super) fn run(
    zone: &ZoneClient,
    arguments: RenameArgs,
    global: &GlobalArgs,
    output: &Renderer,
) -> Result<(), Failure> {
    let RenameArgs { volume: given, name, dry_run, client_token } = arguments;
    let client_token = client_token.unwrap_or_default();
    let request = v1::RenameVolumeRequest { volume: given.clone(), name, client_token, dry_run };
    let volume = block_on(zone.admin().rename(request))?;
    let v1::Volume { id, name, .. } = &volume;
    if !dry_run && !volume.encryption_key.is_empty() {
        expect_encryption(global, name);
    }
    let sentence = match dry_run {
        true => format!("dry run: {given} would be renamed to {name}"),
        false => format!("renamed {given} to {name}; its id is still {id}"),
    };
    output.show(&RenamedView { volume: VolumeView::from(&volume), dry_run, sentence })
}

/// A host refuses a plain volume under a name that it has seen encrypted. That protection covers the new name at once,
/// and not only after the next attachment.
fn expect_encryption(global: &GlobalArgs, name: &str) {
    let place = AttachFolder::of_host();
    // A host that has never attached a volume has nothing to protect.
    if place.root(global).exists()
        && let Ok(folder) = place.host(global).attachment_folder(name)
        && let Err(error) = encrypted::set_expected(&folder, true)
    {
        failure::warn(&format!(
            "this host could not record that {name} is encrypted ({error}); attach it with --encrypted next time"
        ));
    }
}
