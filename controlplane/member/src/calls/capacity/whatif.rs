//! `WhatIf` and `RequireSurvival`. The member only sketches the zone; another thread tries the cases.

use crate::calls::capacity::reservations::degraded_without;
use crate::calls::capacity::space::informed;
use crate::calls::capacity::usage::CapacityWatch;
use crate::calls::volumes::classes::known_class;
use crate::errors::api_error;
use crate::health::capacity::loss_of;
use crate::health::hosts;
use crate::methods::{Reply, TokenNumber};
use crate::step::{CallStep, configure};
use crate::time::Now;
use crate::view::loss::LossQuestion;
use crate::view::maps::{MemberReply, ReplyRest};
use crate::zone::Zone;
use crate::zone::leadership::Leadership;
use ashlar_controlplane_core::place::sizes::ReplicaSizes;
use ashlar_controlplane_core::place::whatif::LossCases;
use ashlar_controlplane_core::state::command::{NodeRecord, StoreLocation};
use ashlar_controlplane_core::state::projects::SurvivalRecord;
use ashlar_controlplane_core::state::settings::SettingChange;
use ashlar_proto::reason::ApiError;
use ashlar_proto::v1;
use ashlar_types::{ByteSize, NodeId};
use std::collections::{BTreeMap, BTreeSet};

const ANY_NODES_MAX: u32 = 8;
const ADDED_MAX: u32 = 64;
const ADDED_BYTES_MAX: u64 = 1 << 50;

fn stores(record: &NodeRecord) -> impl Iterator<Item = StoreLocation> {
    record.stores.iter().map(|store| StoreLocation { node: record.node, store: *store })
}

fn cases(zone: &Zone, loss: &v1::CapacityLoss) -> Result<LossCases, ApiError> {
    let has_names = !(loss.nodes.is_empty() && loss.racks.is_empty() && loss.stores.is_empty());
    if [loss.any_nodes > 0, loss.any_rack, has_names].iter().filter(|is| **is).count() > 1
        || loss.any_nodes > ANY_NODES_MAX
    {
        return Err(api_error::invalid(
            "loss",
            format!(
                "either up to {ANY_NODES_MAX} of any nodes, any rack, or named nodes, racks and disks"
            ),
        ));
    }
    if loss.any_nodes > 0 {
        return Ok(LossCases::AnyNodes(loss.any_nodes as usize));
    }
    if loss.any_rack {
        // A host without a label is a rack of its own.
        let mut racks = BTreeMap::<_, BTreeSet<_>>::new();
        zone.state.nodes().for_each(|one| {
            racks
                .entry((&one.rack, one.rack.is_empty().then(|| zone.state.host_of(one.node))))
                .or_default()
                .extend(stores(one))
        });
        return Ok(LossCases::Each(racks.into_values().collect()));
    }
    let mut lost = BTreeSet::new();
    for node in loss.nodes.iter().copied().map(NodeId) {
        lost.extend(stores(zone.state.node(node).ok_or_else(|| api_error::node_not_found(node))?));
    }
    for (field, name) in loss
        .racks
        .iter()
        .map(|rack| ("racks", rack))
        .chain(loss.stores.iter().map(|store| ("stores", store)))
    {
        let all =
            zone.state.nodes().flat_map(|record| stores(record).map(move |place| (record, place)));
        let found: Vec<_> = all
            .filter(|(record, place)| {
                if field == "racks" {
                    record.rack == *name
                } else {
                    place.store.to_string() == *name
                }
            })
            .collect();
        if let Some(zone_id) = ashlar_types::regional::zone_of_rack(name)
            .filter(|_| found.is_empty() && zone.state.is_regional())
        {
            return Err(api_error::invalid(
                field,
                format!("the cell has no node in zone {zone_id:?}"),
            ));
        }
        if found.is_empty() || name.is_empty() {
            return Err(api_error::invalid(field, format!("the zone has none named {name:?}")));
        }
        lost.extend(found.into_iter().map(|(_, place)| place));
    }
    Ok(LossCases::Each(vec![lost]))
}

/// The whole nodes of the case that takes the most capacity.
fn largest_loss(zone: &Zone, cases: &LossCases, lead: &Leadership) -> Vec<NodeId> {
    let capacity = |node: &NodeId| lead.seen.node(*node).map_or(0, |seen| seen.space().0);
    let whole = |set: &BTreeSet<StoreLocation>| {
        zone.state
            .nodes()
            .filter(|one| stores(one).all(|store| set.contains(&store)))
            .map(|one| one.node)
            .collect::<Vec<_>>()
    };
    match cases {
        LossCases::Each(sets) => sets
            .iter()
            .map(whole)
            .max_by_key(|nodes| nodes.iter().map(capacity).sum::<u64>())
            .unwrap_or_default(),
        LossCases::AnyNodes(count) => {
            let mut hosts =
                Vec::from_iter(zone.state.hosts_of(zone.state.nodes().map(|one| one.node)));
            hosts.sort_by_cached_key(|host| {
                zone.state.nodes_beside([*host]).iter().map(capacity).sum::<u64>()
            });
            zone.state.nodes_beside(hosts.into_iter().rev().take(*count))
        }
    }
}

pub(crate) fn what_if(
    zone: &Zone,
    capacity_watch: &CapacityWatch,
    now: Now,
    request: &v1::WhatIfRequest,
) -> Result<CallStep, ApiError> {
    if request.added_nodes > ADDED_MAX || request.added_bytes > ADDED_BYTES_MAX {
        return Err(api_error::invalid(
            "added_nodes",
            format!("at most {ADDED_MAX} nodes of {}", ByteSize(ADDED_BYTES_MAX)),
        ));
    }
    let cases = cases(zone, &request.loss.clone().unwrap_or_default())?;
    let (lead, verdicts) = informed(zone, capacity_watch, now)?;
    let sketch = lead
        .space(&zone.state, &verdicts, zone.options.peers_per_node_max)
        .sketch_of_class(&verdicts, known_class(zone, &request.drive_class)?);
    let nodes = || {
        zone.state.nodes().filter_map(|record| Some((record.node, lead.seen.node(record.node)?)))
    };
    // A rebuild also reads all that it writes.
    let rate = |node| {
        let survey = capacity_watch.survey(node)?;
        Some((
            node,
            [survey.rebuild_bytes_per_second, survey.deliverable_bytes_per_second / 2]
                .into_iter()
                .max()
                .filter(|rate| *rate > 0)?,
        ))
    };
    let has_promises =
        request.added_nodes == 0 && zone.state.projects().any(|one| one.provisioned > 0);
    let degraded_projects = if has_promises {
        degraded_without(zone, capacity_watch, &largest_loss(zone, &cases, lead), lead, verdicts)
    } else {
        Vec::new()
    };
    let question = LossQuestion {
        unit: hosts::unit(zone.state.has_shared_hosts()),
        sketch: sketch.with_nodes(request.added_nodes, request.added_bytes),
        cases,
        added_bytes: request.added_bytes,
        names: zone.state.volumes().map(|volume| (volume.id, volume.name.clone())).collect(),
        rates: nodes().filter_map(|(node, _)| rate(node)).collect(),
        written: (
            nodes().map(|(_, seen)| seen.space().1).fold(0, u64::saturating_add),
            zone.state
                .nodes()
                .map(|one| ReplicaSizes::of(&zone.state, &lead.seen).on_node(one.node))
                .sum(),
        ),
    };
    let wait = nodes().map(|(_, seen)| seen.readopt_window).max().unwrap_or_default();
    let reply = Reply::WhatIf(v1::WhatIfResponse {
        degraded_projects,
        wait_millis: u64::try_from(wait.as_millis()).unwrap_or(u64::MAX),
        ..Default::default()
    });
    Ok(CallStep::DoneInPart(MemberReply { reply, rest: ReplyRest::Loss(Box::new(question)) }))
}

pub(crate) fn require_survival(
    zone: &Zone,
    now: Now,
    request: &v1::RequireSurvivalRequest,
) -> Result<CallStep, ApiError> {
    let call = (TokenNumber::RequireSurvival, request.client_token.as_str(), request.dry_run);
    configure(zone, now, call, (request, Reply::RequireSurvival(Default::default())), || {
        let loss = request.loss.clone().unwrap_or_default();
        let survival = SurvivalRecord { nodes: loss.any_nodes, rack: loss.any_rack };
        cases(zone, &loss)?;
        if loss != loss_of(survival) {
            return Err(api_error::invalid("loss", "only any_nodes or any_rack can be required"));
        }
        Ok(SettingChange { survival: Some(survival), ..Default::default() })
    })
}
