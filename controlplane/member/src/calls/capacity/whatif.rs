//! `WhatIf` and `RequireSurvival`. The member only sketches the zone; another thread tries the cases.

use crate::calls::CallStep;
use crate::errors::api_error;
use crate::health::capacity::loss_of;
use crate::health::hosts;
use crate::health::words::counted;
use crate::leader::LeaderState;
use crate::methods::TokenNumber;
use crate::view::maps::ReplyRest;
use crate::{Member, MemberReply, Now, Reply};
use ashlar_controlplane_core::place::sizes::ReplicaSizes;
use ashlar_controlplane_core::place::whatif::{
    LossCases, LossOutcome, RebuildPlan, Survival, ZoneSketch,
};
use ashlar_controlplane_core::state::command::{NodeRecord, StoreLocation};
use ashlar_controlplane_core::state::projects::SurvivalRecord;
use ashlar_controlplane_core::state::settings::SettingChange;
use ashlar_proto::reason::ApiError;
use ashlar_proto::v1;
use ashlar_types::{ByteSize, NodeId, VolumeId};
use std::collections::{BTreeMap, BTreeSet};

const ANY_NODES_MAX: u32 = 8;
const ADDED_MAX: u32 = 64;
const ADDED_BYTES_MAX: u64 = 1 << 50;
const PLACEMENT_MAX: usize = 10_000;

/// All that an answer needs.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct LossQuestion {
    sketch: ZoneSketch,
    cases: LossCases,
    unit: [&'static str; 2],
    added_bytes: u64,
    names: BTreeMap<VolumeId, String>,
    /// Bytes per second at which each node can be filled, where that is measured.
    rates: BTreeMap<NodeId, u64>,
    /// The bytes that replicas have written, and what placement counts for them: only data is copied.
    written: (u64, u64),
}

fn stores(record: &NodeRecord) -> impl Iterator<Item = StoreLocation> {
    record.stores.iter().map(|store| StoreLocation { node: record.node, store: *store })
}

impl Member {
    fn cases(&self, loss: &v1::CapacityLoss) -> Result<LossCases, ApiError> {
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
            self.state.nodes().for_each(|one| {
                racks
                    .entry((&one.rack, one.rack.is_empty().then(|| self.state.host_of(one.node))))
                    .or_default()
                    .extend(stores(one))
            });
            return Ok(LossCases::Each(racks.into_values().collect()));
        }
        let mut lost = BTreeSet::new();
        for node in loss.nodes.iter().copied().map(NodeId) {
            lost.extend(stores(
                self.state.node(node).ok_or_else(|| api_error::node_not_found(node))?,
            ));
        }
        for (field, name) in loss
            .racks
            .iter()
            .map(|rack| ("racks", rack))
            .chain(loss.stores.iter().map(|store| ("stores", store)))
        {
            let all = self
                .state
                .nodes()
                .flat_map(|record| stores(record).map(move |place| (record, place)));
            let found: Vec<_> = all
                .filter(|(record, place)| {
                    if field == "racks" {
                        record.rack == *name
                    } else {
                        place.store.to_string() == *name
                    }
                })
                .collect();
            if let Some(zone) = ashlar_types::regional::zone_of_rack(name)
                .filter(|_| found.is_empty() && self.state.is_regional())
            {
                return Err(api_error::invalid(
                    field,
                    format!("the cell has no node in zone {zone:?}"),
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
    fn largest_loss(&self, cases: &LossCases, lead: &LeaderState) -> Vec<NodeId> {
        let capacity = |node: &NodeId| lead.seen.node(*node).map_or(0, |seen| seen.space().0);
        let whole = |set: &BTreeSet<StoreLocation>| {
            self.state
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
                    Vec::from_iter(self.state.hosts_of(self.state.nodes().map(|one| one.node)));
                hosts.sort_by_cached_key(|host| {
                    self.state.nodes_beside([*host]).iter().map(capacity).sum::<u64>()
                });
                self.state.nodes_beside(hosts.into_iter().rev().take(*count))
            }
        }
    }

    pub(crate) fn what_if(
        &mut self,
        now: Now,
        request: &v1::WhatIfRequest,
    ) -> Result<CallStep, ApiError> {
        if request.added_nodes > ADDED_MAX || request.added_bytes > ADDED_BYTES_MAX {
            return Err(api_error::invalid(
                "added_nodes",
                format!("at most {ADDED_MAX} nodes of {}", ByteSize(ADDED_BYTES_MAX)),
            ));
        }
        let cases = self.cases(&request.loss.clone().unwrap_or_default())?;
        let (lead, verdicts) = self.informed(now)?;
        let sketch = lead
            .space(&self.state, &verdicts, self.options.peers_per_node_max)
            .sketch_of_class(&verdicts, self.known_class(&request.drive_class)?);
        let nodes = || {
            self.state
                .nodes()
                .filter_map(|record| Some((record.node, lead.seen.node(record.node)?)))
        };
        // A rebuild also reads all that it writes.
        let rate = |node| {
            let survey = lead.capacity.survey(node)?;
            Some((
                node,
                [survey.rebuild_bytes_per_second, survey.deliverable_bytes_per_second / 2]
                    .into_iter()
                    .max()
                    .filter(|rate| *rate > 0)?,
            ))
        };
        let has_promises =
            request.added_nodes == 0 && self.state.projects().any(|one| one.provisioned > 0);
        let degraded_projects = if has_promises {
            self.degraded_without(&self.largest_loss(&cases, lead), lead, verdicts)
        } else {
            Vec::new()
        };
        let question = LossQuestion {
            unit: hosts::unit(self.state.has_shared_hosts()),
            sketch: sketch.with_nodes(request.added_nodes, request.added_bytes),
            cases,
            added_bytes: request.added_bytes,
            names: self.state.volumes().map(|volume| (volume.id, volume.name.clone())).collect(),
            rates: nodes().filter_map(|(node, _)| rate(node)).collect(),
            written: (
                nodes().map(|(_, seen)| seen.space().1).fold(0, u64::saturating_add),
                self.state
                    .nodes()
                    .map(|one| ReplicaSizes::of(&self.state, &lead.seen).on_node(one.node))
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
        &mut self,
        now: Now,
        request: &v1::RequireSurvivalRequest,
    ) -> Result<CallStep, ApiError> {
        let call = (TokenNumber::RequireSurvival, request.client_token.as_str(), request.dry_run);
        self.configure(now, call, (request, Reply::RequireSurvival(Default::default())), || {
            let loss = request.loss.clone().unwrap_or_default();
            let survival = SurvivalRecord { nodes: loss.any_nodes, rack: loss.any_rack };
            self.cases(&loss)?;
            if loss != loss_of(survival) {
                return Err(api_error::invalid(
                    "loss",
                    "only any_nodes or any_rack can be required",
                ));
            }
            Ok(SettingChange { survival: Some(survival), ..Default::default() })
        })
    }

    pub(crate) fn on_survival(&mut self, mut summary: v1::SurvivalSummary) {
        if let Some(lead) = &mut self.lead {
            summary.lasts_millis = match summary.verdict() {
                v1::SurvivalVerdict::Yes => {
                    summary.spare_bytes.and_then(|spare| lead.capacity.written.millis_for(spare))
                }
                _ => Some(0),
            };
            lead.capacity.survival = Some(summary);
        }
    }

    pub(super) fn survival_summary(&self, lead: &LeaderState) -> Option<v1::SurvivalSummary> {
        let loss = Some(loss_of(self.state.required_survival()?));
        Some(
            lead.capacity
                .survival
                .clone()
                .filter(|known| known.loss == loss)
                .unwrap_or(v1::SurvivalSummary { loss, ..Default::default() }),
        )
    }
}

impl LossQuestion {
    /// Takes up to some seconds.
    pub(crate) fn answer(&self, reply: &mut v1::WhatIfResponse) {
        let outcome = self.sketch.what_if(&self.cases, self.added_bytes);
        let name = |id: &VolumeId| {
            self.names
                .get(id)
                .filter(|name| !name.is_empty())
                .cloned()
                .unwrap_or_else(|| id.to_string())
        };
        let planned =
            |(chunk, node, bytes): &(ashlar_types::ChunkId, NodeId, u64)| v1::PlannedReplica {
                volume: chunk.volume.to_string(),
                chunk: chunk.index.0,
                node: node.0,
                bytes: *bytes,
            };
        let plan = &outcome.plan;
        reply.spare_bytes = self.sketch.spare_bytes(&self.cases);
        reply.set_verdict(match outcome.survival {
            Survival::Yes => v1::SurvivalVerdict::Yes,
            Survival::Unproven => v1::SurvivalVerdict::Unproven,
            Survival::No => v1::SurvivalVerdict::No,
        });
        (reply.lost_volumes, reply.blocked_volumes) =
            (outcome.lost.iter().map(name).collect(), outcome.blocked.iter().map(name).collect());
        (reply.worst_nodes, reply.placement) = (
            plan.nodes.iter().map(|node| node.0).collect(),
            plan.placed.iter().take(PLACEMENT_MAX).map(planned).collect(),
        );
        (reply.placed, reply.placed_bytes) =
            (plan.placed.len() as u64, plan.placed.iter().map(|(.., bytes)| bytes).sum());
        (reply.unplaced_bytes, reply.nodes_to_add) =
            (plan.unplaced_bytes, outcome.nodes_to_add.unwrap_or(0));
        (reply.finding, reply.rebuild_millis) =
            (finding(&outcome, self.unit), self.rebuild_millis(plan));
    }

    /// Until the slowest node has its share. One that has no rate is taken to be like the slowest.
    fn rebuild_millis(&self, plan: &RebuildPlan) -> Option<u64> {
        let (mut shares, slowest) = (BTreeMap::<NodeId, u128>::new(), self.rates.values().min()?);
        plan.placed
            .iter()
            .for_each(|(_, node, bytes)| *shares.entry(*node).or_default() += u128::from(*bytes));
        let (written, all) =
            (u128::from(self.written.0.min(self.written.1)), u128::from(self.written.1.max(1)));
        let millis = shares.iter().map(|(node, bytes)| {
            bytes * written / all * 1_000 / u128::from(*self.rates.get(node).unwrap_or(slowest))
        });
        u64::try_from(millis.max().unwrap_or(0)).ok()
    }
}

fn finding(
    LossOutcome { survival, lost, plan, nodes_to_add, zones_left, .. }: &LossOutcome,
    [one, many]: [&str; 2],
) -> String {
    let nodes: Vec<String> = plan.nodes.iter().map(ToString::to_string).collect();
    let case = if nodes.is_empty() {
        String::new()
    } else {
        format!("after the loss at {}, ", nodes.join(", "))
    };
    let add = nodes_to_add
        .map_or(format!("add {many}"), |count| format!("add {}", counted(count, one, many)));
    let verb = if *survival == Survival::No { "would" } else { "may" };
    let parts = [
        (!lost.is_empty()).then(|| format!("{} may be lost, having too few replicas or racks", counted(u32::try_from(lost.len()).unwrap_or(u32::MAX), "volume", "volumes"))),
        (plan.unplaced_bytes > 0).then(|| format!("{case}{} of replicas {verb} find no {one} that has room and no replica of their chunk: {add}", ByteSize(plan.unplaced_bytes))),
        (*survival == Survival::Unproven && plan.unplaced_bytes == 0).then(|| format!("{case}every replica has a place, but so little is spare that this is not proven for every order of rebuilds")),
        zones_left.map(|left| if left < 2 { "writes would wait until a second zone returns" } else { "two zones go on, and the third catches up when it returns" }.to_owned()),
        (*survival == Survival::Yes && zones_left.is_none()).then(|| "every replica can be rebuilt".to_owned()),
    ];
    parts.into_iter().flatten().collect::<Vec<_>>().join("; ")
}
