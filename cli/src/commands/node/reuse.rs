//! `ashlar node reuse`: checks whether a failed node's disks are safe to wipe.
//!
//! The zone lifts a quarantine automatically (`controlplane/core/src/describe/quarantine.rs`). This command changes nothing;
//! scripts run it before any step that would destroy the node's data.

use ashlar_admin::{Failure, FailureKind};
use ashlar_cli_base::global::GlobalArgs;
use ashlar_cli_base::render::{Renderer, Show, bar, counted};
use ashlar_proto::v1;
use serde::Serialize;

use super::wait::with_progress;
use super::{NodeSelector, NodeView};
use crate::output::consistency::ReadOptions;

/// Options of `ashlar node reuse`.
#[derive(Debug, clap::Args)]
pub(crate) struct ReuseArgs {
    #[command(flatten)]
    which: NodeSelector,
    /// Wait until the disks are safe to wipe, with no timeout.
    #[arg(long)]
    wait: bool,
}

/// Runs the command.
///
/// # Errors
/// If chunks may still need the node's data, or that is unknown.
pub(super) fn run(
    arguments: ReuseArgs,
    global: &GlobalArgs,
    output: &Renderer,
) -> Result<(), Failure> {
    let node = arguments.which.find("reuse", ReadOptions::default(), global)?;
    let mut most = 0;
    let node = with_progress(node, global, |node| {
        let Some(failure) = refusal(node) else { return Ok(None) };
        if !arguments.wait || is_in_use(node) {
            return Err(failure);
        }
        let left = node.quarantine.as_ref().map_or(0, |quarantine| quarantine.chunks);
        most = left.max(most);
        Ok(Some(format!("{} {left} of {most} chunks left", bar((most - left).into(), most.into()))))
    })?;
    let NodeView { zone, id, state, .. } = node;
    output.show(&ReuseView { zone, node: id, state })
}

/// Whether the node is in service, so that waiting would not help: it keeps its replicas and may get more at any time.
fn is_in_use(node: &NodeView) -> bool {
    node.state == "up" && node.quarantine.is_none() && node.drain.is_none()
}

/// Why the node cannot be reused yet, if so.
fn refusal(node: &NodeView) -> Option<Failure> {
    let failure = |kind| Failure::new(kind, format!("reuse {}", node.id));
    if let Some(quarantine) = &node.quarantine {
        let next = format!(
            "`ashlar remirror list` to see what they are waiting for, or `ashlar node reuse {} --wait`",
            node.id
        );
        return Some(failure(FailureKind::Conflict).because(quarantine.cause()).try_next(next));
    }
    if node.replicas == 0 && node.state != "dead" && node.drain.is_none() {
        let next = format!("`ashlar node drain {} --wait` prevents that", node.id);
        let cause = "it is empty, but may receive replicas at any time";
        return Some(failure(FailureKind::Conflict).because(cause).try_next(next));
    }
    // An older control plane also reports a dead node this way.
    (node.replicas > 0).then(|| {
        let cause = format!("it has {}", counted(node.replicas, "replica", "replicas"));
        let next = format!("`ashlar node drain {} --wait` moves them to other nodes", node.id);
        failure(FailureKind::Conflict).because(cause).try_next(next)
    })
}

/// The chunks that keep a node quarantined.
#[derive(Debug, Serialize)]
pub(super) struct QuarantineView {
    chunks: u32,
    /// At most 20 of them.
    first_chunks: Vec<String>,
}

impl From<&v1::Quarantine> for QuarantineView {
    fn from(quarantine: &v1::Quarantine) -> Self {
        let name = |chunk: &v1::ChunkId| format!("{}/{}", chunk.volume, chunk.index);
        let first_chunks = quarantine.first_chunks.iter().map(name).collect();
        Self { chunks: quarantine.chunks, first_chunks }
    }
}

impl QuarantineView {
    fn words(&self) -> String {
        format!("{} may still need its data", counted(self.chunks, "chunk", "chunks"))
    }

    /// In one line.
    pub(super) fn sentence(&self, node: &str) -> String {
        format!("{node} is quarantined: {}; `ashlar node reuse {node}` lists them", self.words())
    }

    fn cause(&self) -> String {
        let mut named = self.first_chunks.clone();
        let more = u64::from(self.chunks).saturating_sub(named.len() as u64);
        named.extend((more > 0).then(|| format!("and {more} more")));
        format!("{}: {}", self.words(), named.join(", "))
    }
}

/// Printable view of the result.
#[derive(Debug, Serialize)]
struct ReuseView {
    zone: String,
    node: String,
    state: &'static str,
}

impl Show for ReuseView {
    fn table(&self) -> String {
        format!("{} can be reused: it has no replicas, and its disks can be wiped", self.node)
    }
}
