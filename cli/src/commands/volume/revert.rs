//! `ashlar volume revert`.

use crate::commands::snapshot::restore::with_bars;
use crate::commands::snapshot::view::SnapshotView;
use ashlar_admin::connect::{ZoneClient, block_on};
use ashlar_admin::{Failure, internal};
use ashlar_cli_base::render::{Renderer, Show};
use serde::Serialize;

#[derive(Debug, Serialize)]
struct RevertedView {
    snapshot: String,
    /// Null after a revert to a snapshot in the repository.
    undo: Option<SnapshotView>,
}

impl Show for RevertedView {
    fn table(&self) -> String {
        let undo = |undo: &SnapshotView| {
            format!(
                "\n`ashlar volume revert {0}` undoes this; `ashlar snapshot delete {0}` frees its space",
                undo.reference()
            )
        };
        format!("reverted to {}{}", self.snapshot, self.undo.as_ref().map(undo).unwrap_or_default())
    }
}

pub(crate) fn revert(
    zone: &ZoneClient,
    snapshot: String,
    output: &Renderer,
) -> Result<(), Failure> {
    let undo = block_on(async {
        with_bars(zone, output).revert(&internal::qualified(zone, &snapshot).await).await
    })?;
    output.show(&RevertedView { snapshot, undo: undo.map(Into::into) })
}
