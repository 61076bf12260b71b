//! Whether a node's registration is accepted: its words, its stores, and that no other process runs under its number.

use crate::errors;
use crate::ids::SessionKey;
use crate::nodes::identity::{TermClock, check_identity};
use crate::reports::processes::NodeDetails;
use crate::time::Now;
use crate::zone::Zone;
use crate::zone::leadership::leading;
use crate::zone::proposals::CommitWaiter;
use ashlar_controlplane_core::liveness;
use ashlar_controlplane_core::liveness::observe::Observations;
use ashlar_controlplane_core::state::apply::CommandRefusal;
use ashlar_controlplane_core::state::command::{NodeRecord, ZoneAction};
use ashlar_controlplane_core::state::labels::NodeLabels;
use ashlar_controlplane_core::state::{NODES_MAX, ZoneState};
use ashlar_proto::reason::{ApiError, Reason};
use ashlar_types::limit::{ANY_CLASS, STORES_PER_NODE_MAX, is_rack_label};
use ashlar_types::message::cluster::{CLUSTER_PROTOCOL_VERSION, Registration};
use ashlar_types::{NodeId, StartNumber, StoreId, Time};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

/// How long a rejected process that reconnects counts as the same one. It retries every second.
const SAME_PROCESS_WINDOW: Duration = Duration::from_secs(10);

/// Nodes for which a new process connected while the previous one still seemed alive, and when.
#[derive(Debug, Default)]
pub(crate) struct SuspectedClones(BTreeMap<NodeId, Time>);

impl SuspectedClones {
    /// Whether a node's previous process is still alive. A recent exit may not have been noticed yet, so only a message
    /// since the new process connected counts.
    ///
    /// # Errors
    /// It is not known yet.
    fn is_previous_process_alive(
        &mut self,
        now: Time,
        node: NodeId,
        seen: &Observations,
    ) -> Result<bool, ApiError> {
        if !liveness::is_fresh(now, node, seen) {
            self.0.remove(&node);
            return Ok(false);
        }
        let came = self.0.entry(node).or_insert(now);
        if now.since(*came) >= SAME_PROCESS_WINDOW {
            *came = now;
        }
        let spoke = seen.node(node).and_then(|view| view.last_beat);
        if spoke.is_some_and(|at| at > *came) {
            return Ok(true);
        }
        Err(errors::api_error::nodes_undecided(&[node]))
    }

    /// Checks a registration and proposes it if it differs from the committed one. True if it is
    /// committed already.
    pub(crate) fn admit(
        &mut self,
        zone: &mut Zone,
        term_clock: &TermClock,
        now: Now,
        session: SessionKey,
        registration: &Registration,
        details: &NodeDetails,
    ) -> Result<bool, ApiError> {
        if !zone.is_serving() {
            return Err(zone.not_leader());
        }
        if registration.version != CLUSTER_PROTOCOL_VERSION {
            let text = format!(
                "stream version {} is not supported; this member supports \
                 {CLUSTER_PROTOCOL_VERSION}",
                registration.version
            );
            return Err(ApiError::new(Reason::UnsupportedVersion, text));
        }
        check_words(zone, registration)?;
        check_labels(&details.labels)?;
        // A new zone gets its level before its key. Its first volumes must not be placed without the labels.
        if zone.state.zone_key().is_none() && details.labels != NodeLabels::default() {
            return Err(errors::api_error::just_elected());
        }
        check_identity(zone, term_clock, now, registration.node, details)?;
        let record = NodeRecord::from(registration);
        zone.state
            .check_registration(&record)
            .map_err(|refusal| errors::refusal(&refusal, None))?;
        check_number_of_nodes(zone, &record)?;
        self.check_store(zone, now, &record)?;
        self.check_copy(zone, now, &record)?;
        let labelling = labelling(record.node, details, &zone.state);
        if zone.state.node(record.node) == Some(&record) && labelling.is_none() {
            return Ok(true);
        }
        zone.check_pending()?;
        // The labels come first, so that the node never takes a replica without them.
        labelling.map(|action| zone.propose(now, action)).transpose()?;
        let index = zone.propose(now, ZoneAction::RegisterNode { node: record })?;
        let term = zone.role.term;
        let pending = CommitWaiter::Node { term, session };
        leading(&mut zone.lead).pending.insert(index, pending);
        Ok(false)
    }

    /// A node may register without stores that it had, or with new ones: disks fail and are
    /// replaced. It may not register with none of its known stores while the process that has them
    /// is up: then two nodes run under one number. (With at least one known store it is the same
    /// process or a later one, as only one process can open a store.)
    fn check_store(&mut self, zone: &Zone, now: Now, record: &NodeRecord) -> Result<(), ApiError> {
        let Some(known) = zone.state.node(record.node) else { return Ok(()) };
        let lost = |store: &&StoreId| !record.stores.contains(store);
        let lost: Vec<&StoreId> = known.stores.iter().filter(lost).collect();
        if lost.is_empty() {
            return Ok(());
        }
        let lead = zone.leadership();
        if lost.len() == known.stores.len()
            && self.is_previous_process_alive(now.time, known.node, &lead.seen)?
        {
            let refusal =
                CommandRefusal::NodeTaken { node: known.node, store: known.first_store() };
            return Err(errors::refusal(&refusal, None));
        }
        for store in lost {
            tracing::warn!(
                node = %known.node, %store,
                "the node registered without one of its stores; its replicas there are lost"
            );
        }
        Ok(())
    }

    /// A store is open in only one process, so a new process implies that the previous one has exited. If that one is
    /// still alive at a different address, the stores were copied. The copy is rejected, because it holds an old state
    /// of the original. (The start number does not help: two copies of a stopped node count up from the same value.)
    fn check_copy(&mut self, zone: &Zone, now: Now, record: &NodeRecord) -> Result<(), ApiError> {
        let Some(known) = zone.state.node(record.node) else { return Ok(()) };
        let lead = zone.leadership();
        let shares_an_address = known.primary_address == record.primary_address
            || known.replication_address == record.replication_address;
        if shares_an_address {
            return Ok(());
        }
        if lead.seen.is_awaited(now.time, known.node) {
            // The original may not have found this leader yet.
            return Err(errors::api_error::just_elected());
        }
        if !self.is_previous_process_alive(now.time, known.node, &lead.seen)? {
            return Ok(());
        }
        let (node, address) = (known.node, &known.primary_address);
        let text = format!(
            "{node} is already running at {address} with the same stores: they were cloned. Give \
             this process empty folders and its own node number, or stop the other one"
        );
        Err(ApiError::new(Reason::NodeIdTaken, text).with("address", address))
    }
}

/// Checked here rather than on apply, so that members of every release apply registrations identically. Known nodes
/// are always accepted, however many there are.
fn check_number_of_nodes(zone: &Zone, record: &NodeRecord) -> Result<(), ApiError> {
    if zone.state.node(record.node).is_some() || zone.state.nodes().count() < NODES_MAX {
        return Ok(());
    }
    let text = format!(
        "zone {} has reached its limit of {NODES_MAX} nodes; remove unused ones (`ashlar node \
         remove`), or add the node to another zone",
        zone.options.zone
    );
    Err(ApiError::new(Reason::InvalidRegistration, text))
}

fn check_words(zone: &Zone, registration: &Registration) -> Result<(), ApiError> {
    let invalid = |text: String| Err(ApiError::new(Reason::InvalidRegistration, text));
    if registration.zone != zone.options.zone {
        let (theirs, ours) = (registration.zone, zone.options.zone);
        return invalid(format!("the node belongs to zone {theirs}, this is zone {ours}"));
    }
    let stores = &registration.stores;
    if stores.is_empty() || stores.contains(&StoreId(0)) || registration.start == StartNumber(0) {
        return invalid("a node needs a non-zero store id and start number".into());
    }
    if stores.len() > STORES_PER_NODE_MAX {
        let count = stores.len();
        return invalid(format!("{count} stores; a node has at most {STORES_PER_NODE_MAX}"));
    }
    let twice = |(at, store): (usize, &StoreId)| stores.iter().skip(at + 1).any(|s| s == store);
    if stores.iter().enumerate().any(twice) {
        return invalid("duplicate store id: a disk was cloned".into());
    }
    for address in [&registration.primary_address, &registration.replication_address] {
        if !address.parse::<SocketAddr>().is_ok_and(|address| address.port() != 0) {
            return invalid(format!("{address:?} is not an address of the form ip:port"));
        }
    }
    if registration.primary_address == registration.replication_address {
        return invalid("the two networks need different addresses".into());
    }
    let known = zone
        .state
        .zone_of(registration.node)
        .filter(|_| zone.state.is_regional() && zone.state.replicas_on(registration.node) > 0);
    if let Some(zone_id) = known
        .filter(|zone_id| ashlar_types::regional::zone_of_rack(&registration.rack) != Some(zone_id))
    {
        return invalid(format!(
            "rack: it has replicas for zone {zone_id}; drain it before it moves"
        ));
    }
    if !is_rack_label(&registration.rack) {
        let text = "rack: a label has at most 64 characters of a-z A-Z 0-9 . _ -";
        return invalid(text.into());
    }
    Ok(())
}

pub(super) fn check_labels(NodeLabels { host, class }: &NodeLabels) -> Result<(), ApiError> {
    if is_rack_label(host) && is_rack_label(class) && class != ANY_CLASS {
        return Ok(());
    }
    let text = "host, class: a label has at most 64 characters of a-z A-Z 0-9 . _ -, and no class is named `any`";
    Err(ApiError::new(Reason::InvalidRegistration, text))
}

pub(super) fn labelling(
    node: NodeId,
    details: &NodeDetails,
    state: &ZoneState,
) -> Option<ZoneAction> {
    state
        .takes_labels(node, &details.labels)
        .then(|| ZoneAction::LabelNode { node, labels: details.labels.clone() })
}
