//! What nodes and clients have told the leader about themselves, for operators: builds, failed stores, refusals.

use ashlar_controlplane_core::describe::events::{EventKind, ZoneEvent};
use ashlar_controlplane_core::describe::outages::Downtime;
use ashlar_controlplane_core::state::labels::NodeLabels;
use ashlar_env::crash::CrashNote;
use ashlar_proto::v1;
use ashlar_types::limit::STORES_PER_NODE_MAX;
use ashlar_types::{InstallationId, NodeId, VolumeId};
use std::collections::BTreeMap;
use std::time::Duration;

/// Longest folder or error that is kept of a failed store.
const TEXT_CHARS_MAX: usize = 512;

/// The part of a node's registration that is not in its record.
#[derive(Clone, Debug, PartialEq)]
pub struct NodeDetails {
    pub(crate) build: v1::Build,
    pub(crate) installation: Option<InstallationId>,
    pub(crate) stamp: Option<v1::ZoneStamp>,
    pub(crate) failed_stores: Vec<v1::FailedStore>,
    discarded_writes: Option<v1::DiscardedWrites>,
    pub(crate) crashes: Vec<CrashNote>,
    pub(crate) labels: NodeLabels,
    /// How long its process had been listening when it registered.
    pub(crate) uptime: Option<Duration>,
    last_ran_millis: Option<u64>,
}

impl NodeDetails {
    /// What it says of the time before its process.
    pub(crate) fn downtime(&self) -> Option<Downtime> {
        Some(Downtime { last_ran_millis: self.last_ran_millis?, uptime: self.uptime? })
    }
}

impl Default for NodeDetails {
    /// Of a new node that runs this build.
    fn default() -> Self {
        Self {
            build: v1::Build::current(),
            installation: None,
            stamp: None,
            failed_stores: Vec::new(),
            discarded_writes: None,
            crashes: Vec::new(),
            labels: NodeLabels::default(),
            uptime: None,
            last_ran_millis: None,
        }
    }
}

impl From<&v1::Registration> for NodeDetails {
    fn from(wire: &v1::Registration) -> Self {
        let cut = |text: &str| {
            text.chars().filter(|letter| !letter.is_control()).take(TEXT_CHARS_MAX).collect()
        };
        let failed = |store: &v1::FailedStore| v1::FailedStore {
            folder: cut(&store.folder),
            error: cut(&store.error),
            store: cut(&store.store),
            ..*store
        };
        Self {
            build: v1::Build::reported(wire.build.as_ref()),
            installation: InstallationId::parse(&wire.installation),
            stamp: wire.stamp,
            uptime: wire.uptime_millis.map(Duration::from_millis),
            last_ran_millis: wire.last_ran_unix_millis,
            labels: NodeLabels { host: wire.host.clone(), class: wire.drive_class.clone() },
            crashes: CrashNote::parse_all(&wire.crashes),
            failed_stores: wire
                .failed_stores
                .iter()
                .take(STORES_PER_NODE_MAX)
                .map(failed)
                .collect(),
            discarded_writes: wire
                .discarded_writes
                .as_ref()
                .map(|writes| v1::DiscardedWrites { volume: cut(&writes.volume), ..*writes }),
        }
    }
}

/// Holds only nodes and volumes that the zone has, which bounds it.
#[derive(Debug, Default)]
pub(crate) struct KnownProcesses {
    nodes: BTreeMap<NodeId, NodeDetails>,
    refusals: BTreeMap<NodeId, String>,
    /// What each runs, and the name in its certificate.
    clients: BTreeMap<VolumeId, (v1::Build, String)>,
}

impl KnownProcesses {
    /// Records what a node says about itself. Returns what has changed.
    pub(crate) fn on_node(&mut self, node: NodeId, details: NodeDetails) -> Vec<ZoneEvent> {
        let (before, after) = (self.failed_stores_of(node), &details.failed_stores);
        let lacks = |all: &[v1::FailedStore], one: &v1::FailedStore| {
            all.iter().all(|other| other.folder != one.folder)
        };
        let failed = after.iter().filter(|store| lacks(before, store)).map(|store| {
            let text = format!("{node} cannot use its store in {}: {}", store.folder, store.error);
            event(EventKind::StoreFailed, node, text)
        });
        let restored = before.iter().filter(|store| lacks(after, store)).map(|store| {
            let text = format!("{node} no longer has a failed store in {}", store.folder);
            event(EventKind::StoreRestored, node, text)
        });
        let is_new = |writes: &&v1::DiscardedWrites| self.discarded_by(node) != Some(writes);
        let discarded = details.discarded_writes.iter().filter(is_new).map(|writes| {
            let text = if writes.committed {
                format!(
                    "{node} discarded committed writes of {}, and of any other volume that its log \
                     names: a node was restored from a snapshot, or a salvage passed over the \
                     replica that had them",
                    writes.volume
                )
            } else {
                format!(
                    "{node} discarded the last writes of a returning replica of {}; unacknowledged \
                     unless a node was restored from a snapshot",
                    writes.volume
                )
            };
            let volume = writes.volume.parse().ok();
            ZoneEvent { volume, ..event(EventKind::WritesDiscarded, node, text) }
        });
        let events = failed.chain(restored).chain(discarded).collect();
        self.nodes.insert(node, details);
        self.refusals.remove(&node);
        events
    }

    /// Records why a process was refused under this node's number. It retries, so only the first time is an event.
    pub(crate) fn on_refused(&mut self, node: NodeId, why: &str) -> Option<ZoneEvent> {
        let is_new = self.refusals.insert(node, why.to_owned()).is_none();
        is_new.then(|| {
            event(EventKind::NodeRefused, node, format!("refused a process as {node}: {why}"))
        })
    }

    pub(crate) fn on_client(&mut self, volume: VolumeId, build: v1::Build, certificate: &str) {
        self.clients.insert(volume, (build, certificate.chars().take(TEXT_CHARS_MAX).collect()));
    }

    pub(crate) fn forget_node(&mut self, node: NodeId) {
        self.nodes.remove(&node);
        self.refusals.remove(&node);
    }

    pub(crate) fn forget_client(&mut self, volume: VolumeId) {
        self.clients.remove(&volume);
    }

    pub(crate) fn build_of(&self, node: NodeId) -> Option<&v1::Build> {
        self.nodes.get(&node).map(|details| &details.build)
    }

    pub(crate) fn client_build(&self, volume: VolumeId) -> Option<&v1::Build> {
        self.clients.get(&volume).map(|(build, _)| build)
    }

    pub(crate) fn client_certificate(&self, volume: VolumeId) -> Option<&String> {
        self.clients.get(&volume).map(|(_, certificate)| certificate)
    }

    fn failed_stores_of(&self, node: NodeId) -> &[v1::FailedStore] {
        self.nodes.get(&node).map_or(&[], |details| &details.failed_stores)
    }

    fn discarded_by(&self, node: NodeId) -> Option<&v1::DiscardedWrites> {
        self.nodes.get(&node)?.discarded_writes.as_ref()
    }

    /// Adds all this to the view of a node.
    pub(crate) fn describe(&self, view: &mut v1::Node) {
        let node = NodeId(view.id);
        view.build = self.build_of(node).cloned();
        if let Some(NodeLabels { host, class }) = self.nodes.get(&node).map(|it| it.labels.clone())
        {
            view.labels_pending = view.host != host || view.drive_class != class;
            (view.host, view.drive_class) = (host, class);
        }
        view.failed_stores = self.failed_stores_of(node).to_vec();
        view.discarded_writes = self.discarded_by(node).cloned();
        if let Some(why) = self.refusals.get(&node).filter(|_| view.state() != v1::NodeState::Up) {
            view.cause = format!("{}; its registration was refused: {why}", view.cause);
        }
    }
}

const fn event(kind: EventKind, node: NodeId, text: String) -> ZoneEvent {
    ZoneEvent { kind, node: Some(node), volume: None, text }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn discarded_writes_are_shown_and_make_one_event() {
        let discarded_writes =
            Some(v1::DiscardedWrites { volume: "v".into(), at_unix_millis: 1, committed: false });
        let wire = v1::Registration { discarded_writes, ..Default::default() };
        let (mut known, mut view) =
            (KnownProcesses::default(), v1::Node { id: 1, ..Default::default() });
        assert_eq!([(); 2].map(|()| known.on_node(NodeId(1), (&wire).into()).len()), [1, 0]);
        known.describe(&mut view);
        assert_eq!(view.discarded_writes, wire.discarded_writes);
    }
}
