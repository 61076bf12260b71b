//! Translates a step into faults of one process.

use std::net::IpAddr;

use crate::region::backends::RegionProcess;
use crate::region::faults::{Fault, FaultNetwork, OperatorLimit, Packets, ProcessFault, Resource};
use crate::scenario::{FaultStep, FaultTarget, FaultVerb};

/// A step on both networks yields two faults. `peer` is the process that the step names in `with`.
pub(super) fn injuries(
    step: &FaultStep,
    target: &RegionProcess,
    peer: Option<&RegionProcess>,
) -> Vec<ProcessFault> {
    // The previous limit and process ids are filled in at injection time.
    let limit = |resource| vec![Fault::Limit { resource, before: None }];
    let faults = match step.fault {
        verb if step.of == FaultTarget::Client => {
            vec![Fault::Client { is_killed: verb == FaultVerb::Kill, paused: 0 }]
        }
        FaultVerb::Cpu => vec![Fault::Cpu { percent: step.percent.unwrap_or_default(), pid: 0 }],
        FaultVerb::Kill => vec![Fault::Kill],
        // A restart is a stop that ends at once.
        FaultVerb::Stop | FaultVerb::Restart => vec![Fault::Stop],
        FaultVerb::Pause => vec![Fault::Pause],
        FaultVerb::NoDescriptors => limit(Resource::Descriptors),
        FaultVerb::NoMemory => limit(Resource::Memory),
        FaultVerb::ClockJump => vec![Fault::Clock(step.by.unwrap_or_default())],
        FaultVerb::ClockDrift => vec![Fault::Drift(step.drift.unwrap_or_default())],
        FaultVerb::OtherRelease => vec![Fault::OtherRelease],
        FaultVerb::LimitSearches => {
            vec![Fault::Operator(OperatorLimit::Searches(step.per_second.unwrap_or_default()))]
        }
        FaultVerb::Close => vec![Fault::Operator(OperatorLimit::Closed)],
        FaultVerb::DiskStall
        | FaultVerb::DiskFull
        | FaultVerb::DiskError
        | FaultVerb::PowerCut
        | FaultVerb::FlipBits
        | FaultVerb::DiskReplace
        | FaultVerb::DiskSwap => step.fault.disk_fault().map(Fault::Disk).into_iter().collect(),
        FaultVerb::Cut | FaultVerb::Loss | FaultVerb::Rate | FaultVerb::Delay => {
            target.links.iter().filter_map(|link| on_link(step, *link, peer)).collect()
        }
    };
    faults.into_iter().map(|fault| ProcessFault { process: target.name.clone(), fault }).collect()
}

/// The fault on one network; `None` if the step does not affect it, or the peer is not on it.
fn on_link(
    step: &FaultStep,
    (network, address): (FaultNetwork, IpAddr),
    peer: Option<&RegionProcess>,
) -> Option<Fault> {
    step.network.filter(|meant| meant.include(network))?;
    let peer = match peer {
        Some(peer) => Some(peer.links.iter().find(|(its, _)| *its == network)?.1),
        None => None,
    };
    let (way, percent) = (step.way.unwrap_or_default(), step.percent.unwrap_or(100));
    Some(match step.fault {
        FaultVerb::Loss => {
            let only = Packets { peer, above: step.above, port: step.port };
            Fault::Loss { network, way, percent, only }
        }
        FaultVerb::Rate => Fault::Rate { network, way, mbit: step.mbit? },
        FaultVerb::Delay => Fault::Delay { network, millis: step.millis?, percent },
        _ => Fault::Cut { network, way, address },
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::region::backends::ProcessRole;
    use crate::region::faults::Direction;
    use crate::scenario::Scenario;

    fn step(text: &str) -> FaultStep {
        let text = format!("about = \"x\"\nstall-max = \"1s\"\n[[step]]\nfor = \"1s\"\n{text}");
        Scenario::parse("x", &text).unwrap().steps.remove(0)
    }

    #[test]
    fn a_cut_of_both_networks_is_a_fault_for_each_that_the_process_has() {
        let address = "10.1.1.1".parse().unwrap();
        let mut node = RegionProcess {
            name: "node-1".to_owned(),
            zone: "a".to_owned(),
            role: ProcessRole::Node(1),
            links: vec![(FaultNetwork::Primary, address), (FaultNetwork::Replication, address)],
        };
        let both = step("fault = \"cut\"\nof = \"primary\"\nnetwork = \"both\"");
        assert_eq!(injuries(&both, &node, None).len(), 2);
        let one =
            step("fault = \"cut\"\nof = \"primary\"\nnetwork = \"replication\"\nway = \"in\"");
        let fault = Fault::Cut { network: FaultNetwork::Replication, way: Direction::In, address };
        assert_eq!(
            injuries(&one, &node, None),
            [ProcessFault { process: "node-1".to_owned(), fault }]
        );
        let loss = step("fault = \"loss\"\npercent = 9\nof = \"primary\"\nnetwork = \"primary\"");
        let fault = Fault::Loss {
            network: FaultNetwork::Primary,
            way: Direction::Both,
            percent: 9,
            only: Packets::default(),
        };
        assert_eq!(
            injuries(&loss, &node, None),
            [ProcessFault { process: "node-1".to_owned(), fault }]
        );
        let late = step("fault = \"delay\"\nmillis = 40\nof = \"primary\"\nnetwork = \"primary\"");
        let fault = Fault::Delay { network: FaultNetwork::Primary, millis: 40, percent: 100 };
        assert_eq!(
            injuries(&late, &node, None),
            [ProcessFault { process: "node-1".to_owned(), fault }]
        );
        let links = vec![(FaultNetwork::Primary, "10.1.1.9".parse().unwrap())];
        let peer = RegionProcess { links, ..node.clone() };
        let apart = "fault = \"loss\"\npercent = 100\nof = \"primary\"\nnetwork = \"both\"";
        let apart = injuries(&step(&format!("{apart}\nwith = \"leader\"")), &node, Some(&peer));
        assert!(matches!(&apart[..], [one] if one.to_string().ends_with("with 10.1.1.9")));
        node.links.clear();
        assert!(injuries(&both, &node, None).is_empty());
    }
}
