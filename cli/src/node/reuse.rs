//! `ashlar node reuse`: says whether a node that has failed may have its disks emptied.
//!
//! The zone ends a quarantine by itself (`controlplane/core/src/quarantine.rs`). This command changes nothing: scripts
//! put it before whatever would destroy what the node has.

use ashlar_proto::v1;
use serde::Serialize;

use super::wait::with_progress;
use super::{NodeSelector, NodeView};
use crate::GlobalArgs;
use crate::consistency::ReadOptions;
use crate::failure::{Failure, FailureKind};
use crate::render::{Renderer, Show, bar, counted};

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
/// If chunks hold the node back, or that is not known.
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

/// Whether it has replicas that no wait takes away, or may get some at any moment.
fn is_in_use(node: &NodeView) -> bool {
    node.state == "up" && node.quarantine.is_none() && node.drain.is_none()
}

/// What holds a node back, if anything does.
fn refusal(node: &NodeView) -> Option<Failure> {
    let failure = |kind| Failure::new(kind, format!("reuse {}", node.id));
    if let Some(quarantine) = &node.quarantine {
        let next = format!(
            "`ashlar remirror list` for what they wait for, or `ashlar node reuse {} --wait`",
            node.id
        );
        return Some(failure(FailureKind::Conflict).because(quarantine.cause()).try_next(next));
    }
    if node.replicas == 0 && node.state != "dead" && node.drain.is_none() {
        let next = format!("`ashlar node drain {} --wait` keeps them away", node.id);
        let cause = "it is empty, but may get replicas at any moment";
        return Some(failure(FailureKind::Conflict).because(cause).try_next(next));
    }
    // Also what a control plane of an earlier release says of a dead node.
    (node.replicas > 0).then(|| {
        let cause = format!("it has {}", counted(node.replicas, "replica", "replicas"));
        let next = format!("`ashlar node drain {} --wait` moves them away", node.id);
        failure(FailureKind::Conflict).because(cause).try_next(next)
    })
}

/// What holds a node back.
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
        format!("{} may still need what it has", counted(self.chunks, "chunk", "chunks"))
    }

    /// In one line.
    pub(super) fn sentence(&self, node: &str) -> String {
        format!("{node} is quarantined: {}; `ashlar node reuse {node}` names them", self.words())
    }

    fn cause(&self) -> String {
        let mut named = self.first_chunks.clone();
        let more = u64::from(self.chunks).saturating_sub(named.len() as u64);
        named.extend((more > 0).then(|| format!("and {more} more")));
        format!("{}: {}", self.words(), named.join(", "))
    }
}

/// The result in a form that can be printed.
#[derive(Debug, Serialize)]
struct ReuseView {
    zone: String,
    node: String,
    state: &'static str,
}

impl Show for ReuseView {
    fn table(&self) -> String {
        format!("nothing holds {} back: it has no replica, and its disks can be emptied", self.node)
    }
}
