//! `CheckNetworks`: whether both networks are sound, and whether one would do where the other is taken away.
//!
//! A node without its primary network hands its primaries over, and takes all writes to its replicas over the other one.
//! The nodes of a host lose a network together.

use crate::calls::capacity::space::informed;
use crate::calls::capacity::usage::CapacityWatch;
use crate::errors::api_error;
use crate::methods::Reply;
use crate::step::CallStep;
use crate::time::Now;
use crate::view::View;
use crate::zone::Zone;
use crate::zone::leadership::Leadership;
use ashlar_controlplane_core::liveness::Verdict;
use ashlar_proto::reason::ApiError;
use ashlar_proto::v1;
use ashlar_types::message::cluster::PathState;
use ashlar_types::texts::NetworkProblem;
use ashlar_types::{ByteSize, NodeId};
use std::collections::BTreeSet;

/// A beat or two may be late.
const SILENT_MILLIS: u32 = 1_000;

const fn name(is_replication: bool) -> &'static str {
    if is_replication { "replication" } else { "primary" }
}

pub(crate) fn check_networks(
    zone: &Zone,
    capacity_watch: &CapacityWatch,
    now: Now,
    request: &v1::CheckNetworksRequest,
) -> Result<CallStep, ApiError> {
    let [no_primary, no_replication] = [&request.without_primary, &request.without_replication]
        .map(|nodes| {
            BTreeSet::from_iter(zone.state.nodes_beside(nodes.iter().copied().map(NodeId)))
        });
    if let Some(unknown) =
        no_primary.union(&no_replication).find(|node| zone.state.node(**node).is_none())
    {
        return Err(api_error::node_not_found(*unknown));
    }
    let (lead, verdicts) = informed(zone, capacity_watch, now)?;
    let nodes: Vec<NodeId> = zone.state.nodes().map(|record| record.node).collect();
    let (up, down): (Vec<_>, Vec<_>) =
        nodes.iter().partition(|node| verdicts.get(node).is_some_and(Verdict::can_follow));
    let mut problems: Vec<_> = down
        .iter()
        .filter(|node| zone.state.replicas_on(**node) > 0)
        .map(|node| format!("{node} is down"))
        .collect();
    let mut networks = Vec::new();
    let peak = |nodes: &mut dyn Iterator<Item = &NodeId>, of: fn(&v1::NodeSurvey) -> u64| {
        nodes.filter_map(|node| capacity_watch.survey(*node)).map(of).fold(0, u64::saturating_add)
    };
    let others = up.iter().filter(|node| !no_primary.contains(node)).count().max(1) as u64;
    let shifted =
        peak(&mut no_primary.iter(), |survey| survey.peak_written_bytes_per_second) / others;
    let taken_over =
        peak(&mut no_primary.iter(), |survey| survey.peak_sent_bytes_per_second) / others;
    for node in &up {
        let mut both = [false, true]
            .map(|is_replication| survey(lead, capacity_watch, *node, is_replication, &up));
        let (written, sent) = capacity_watch.survey(*node).map_or((0, 0), |one| {
            (one.peak_written_bytes_per_second, one.peak_sent_bytes_per_second)
        });
        let [primary, replication] = &mut both;
        if no_primary.contains(node) {
            replication.needed_bytes_per_second = Some(written);
        } else if !no_primary.is_empty() {
            replication.needed_bytes_per_second = Some(shifted);
            // It carries the present peak, whether its size is known or not.
            primary.needed_bytes_per_second =
                (primary.ceiling_bytes_per_second > 0).then_some(sent.saturating_add(taken_over));
        }
        if no_replication.contains(node) && !no_primary.is_empty() {
            problems.push(format!(
                "{node} needs its replication network while a node is without the primary one"
            ));
        }
        problems.extend(shared(*node, &both).into_iter().chain(both.iter().flat_map(faults)));
        networks.extend(both);
    }
    problems.extend(
        [false, true]
            .into_iter()
            .filter_map(|is_replication| mixed_mtus(&networks, is_replication)),
    );
    add_problems_of_zone(zone, now, &no_primary, &mut problems);
    Ok(CallStep::Done(Reply::CheckNetworks(v1::CheckNetworksResponse {
        problems,
        networks,
        revision: None,
    })))
}

fn add_problems_of_zone(
    zone: &Zone,
    now: Now,
    no_primary: &BTreeSet<NodeId>,
    problems: &mut Vec<String>,
) {
    problems.extend(View::new(now, zone).poor_networks().iter().map(|poor| {
        let at = if poor.node == 0 { String::new() } else { format!(" at node-{}", poor.node) };
        format!(
            "the {} network is slow or lossy{at}",
            name(poor.network() == v1::Network::Replication)
        )
    }));
    let configs = no_primary.iter().flat_map(|node| zone.state.configs_of_node(*node));
    let hidden = configs
        .filter(|config| config.in_sync.iter().all(|one| no_primary.contains(&one.node)))
        .map(|config| config.chunk.volume)
        .collect::<BTreeSet<_>>();
    problems.extend(hidden.first().map(|one| {
        format!(
            "clients would reach no replica of a chunk in {} of the volumes, such as {one}",
            hidden.len()
        )
    }));
}

fn survey(
    lead: &Leadership,
    capacity_watch: &CapacityWatch,
    node: NodeId,
    is_replication: bool,
    up: &[NodeId],
) -> v1::CheckedNetwork {
    let (seen, at) = (lead.seen.node(node), usize::from(is_replication));
    let unreached = seen.iter().flat_map(|seen| &seen.evidence).filter(|peer| {
        let path = if is_replication { peer.replication_net } else { peer.primary_net };
        up.contains(&peer.node)
            && !matches!(path, PathState::Up | PathState::Silent { millis: ..SILENT_MILLIS })
    });
    v1::CheckedNetwork {
        node: node.0,
        is_replication,
        survey: capacity_watch.survey(node).and_then(|survey| survey.networks.get(at).cloned()),
        unreached: unreached.map(|peer| peer.node.0).collect(),
        ceiling_bytes_per_second: seen
            .and_then(|seen| *seen.network_use.get(at)?)
            .map_or(0, |used| used.ceiling_bytes_per_second),
        needed_bytes_per_second: None,
    }
}

fn faults(checked: &v1::CheckedNetwork) -> Vec<String> {
    let (node, network, ceiling) =
        (NodeId(checked.node), name(checked.is_replication), checked.ceiling_bytes_per_second);
    let unreached: Vec<String> =
        checked.unreached.iter().map(|peer| NodeId(*peer).to_string()).collect();
    let load = checked.needed_bytes_per_second.and_then(|needed| match ceiling {
        0 => Some(format!(
            "the size of {node}'s {network} network is not known: set `{network}_bytes_per_second`"
        )),
        _ => (needed > ceiling).then(|| {
            format!(
                "{node}'s {network} network would have to carry {}/s, and takes {}/s",
                ByteSize(needed),
                ByteSize(ceiling)
            )
        }),
    });
    let silent = (checked.survey.is_none() && !checked.is_replication)
        .then(|| format!("{node} has not reported its networks"));
    let cut = (!unreached.is_empty()).then(|| {
        format!("{node} does not reach {} on the {network} network", unreached.join(", "))
    });
    [silent, cut, load].into_iter().flatten().collect()
}

fn shared(node: NodeId, both: &[v1::CheckedNetwork; 2]) -> Option<String> {
    let [primary, replication] = both.each_ref().map(|one| {
        one.survey
            .iter()
            .flat_map(|survey| survey.routes.iter().chain([&survey.interface]))
            .collect::<BTreeSet<_>>()
    });
    let interface = primary.intersection(&replication).find(|interface| !interface.is_empty())?;
    Some(format!("both networks of {node} go through {interface}, so they fail and fill together"))
}

fn mixed_mtus(networks: &[v1::CheckedNetwork], is_replication: bool) -> Option<String> {
    let of_network = networks.iter().filter(|one| one.is_replication == is_replication);
    let mtus: BTreeSet<_> = of_network
        .filter_map(|one| Some((one.survey.as_ref()?.mtu, one.node)))
        .filter(|(mtu, _)| *mtu > 0)
        .collect();
    let ((least, one), (most, other)) = (mtus.first()?, mtus.last()?);
    (least != most).then(|| {
        let mtus = format!(
            "the {} network is {least} at node-{one} and {most} at node-{other}",
            name(is_replication)
        );
        NetworkProblem::MixedMtus(&mtus).encode()
    })
}
