//! Waits for a long-running node operation, and shows its progress.

use std::io::{self, IsTerminal, Write};
use std::time::Duration;

use ashlar_admin::Failure;
use ashlar_cli_base::global::GlobalArgs;
use ashlar_env::printable;

use super::NodeView;
use crate::output::consistency::ReadOptions;

/// Interval between two checks of the progress.
const CHECK_INTERVAL: Duration = Duration::from_millis(300);

/// Polls a node until `progress` returns no text; returns the node's final state.
///
/// # Errors
/// Any error from `progress`, or if the control plane does not respond.
pub(super) fn with_progress(
    mut node: NodeView,
    global: &GlobalArgs,
    mut progress: impl FnMut(&NodeView) -> Result<Option<String>, Failure>,
) -> Result<NodeView, Failure> {
    let mut shown = String::new();
    while let Some(text) = progress(&node)? {
        if text != shown && io::stderr().is_terminal() {
            // If standard error is closed, continue without messages.
            writeln!(io::stderr(), "{}", printable::lines(&text)).ok();
            shown = text;
        }
        std::thread::sleep(CHECK_INTERVAL);
        let list = super::list(Some(node.zone.clone()), ReadOptions::default(), global)?;
        node = super::find("wait for", &node.id, list)?;
    }
    Ok(node)
}
