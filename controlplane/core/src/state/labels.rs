//! The labels of nodes beside their rack: the host, and the class of their drives.

use crate::state::{Key, ZoneState};
use alloc::collections::BTreeSet;
use alloc::string::String;
use ashlar_types::NodeId;
use ashlar_types::level::Feature;

/// Its id is its node's number. A node without labels has no record.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct NodeLabels {
    /// Empty: the node is a host of its own.
    #[prost(string, tag = "1")]
    pub host: String,
    /// Empty: none.
    #[prost(string, tag = "2")]
    pub class: String,
}

static NO_LABELS: NodeLabels = NodeLabels { host: String::new(), class: String::new() };

impl ZoneState {
    /// The labels that placement follows.
    #[must_use]
    pub fn labels(&self, node: NodeId) -> &NodeLabels {
        self.records.labels.get(node.0.to_be_bytes().as_slice()).unwrap_or(&NO_LABELS)
    }

    /// Whether committing these labels would change anything now.
    #[must_use]
    pub fn takes_labels(&self, node: NodeId, labels: &NodeLabels) -> bool {
        self.level().allows(Feature::HostsAndClasses)
            && self.admitted(node, labels) != *self.labels(node)
    }

    /// A host label waits while it would leave a volume too few hosts: a replica that fell behind could never return.
    fn admitted(&self, node: NodeId, labels: &NodeLabels) -> NodeLabels {
        let known = &self.labels(node).host;
        if labels.host == *known || self.replicas_on(node) == 0 {
            return labels.clone();
        }
        let hosts_with = |label, class| {
            let nodes = self
                .nodes
                .keys()
                .copied()
                .filter(|one| *one == node || self.is_in_class(*one, class));
            let key =
                |one| self.host_key(one, if one == node { label } else { &self.labels(one).host });
            nodes.map(key).collect::<BTreeSet<_>>().len()
        };
        let is_too_few = ["", &labels.class].into_iter().any(|class| {
            let left = hosts_with(&labels.host, class);
            left < hosts_with(known, class)
                && self
                    .volumes()
                    .any(|one| left < one.copies_wanted.into() && self.class_of(one.id) == class)
        });
        NodeLabels {
            host: if is_too_few { known } else { &labels.host }.clone(),
            class: labels.class.clone(),
        }
    }

    pub(super) fn label_node(
        &mut self,
        node: NodeId,
        labels: &NodeLabels,
        changed: &mut BTreeSet<Key>,
    ) {
        let (id, labels) = (node.0.to_be_bytes(), self.admitted(node, labels));
        if labels == NO_LABELS {
            self.remove_record::<NodeLabels>(&id, changed);
        } else {
            self.put_record(&id, labels, changed);
        }
        self.on_relabelled(node);
    }
}
