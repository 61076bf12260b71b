//! What a step does to one process.

use std::net::IpAddr;

use crate::backends::Process;
use crate::faults::{Fault, Injury, Network, Packets, Resource};
use crate::scenario::{Step, Verb};

/// What hurts both networks is two faults. `peer` is the process that the step names by `with`.
pub(super) fn injuries(step: &Step, target: &Process, peer: Option<&Process>) -> Vec<Injury> {
    // What it had before is known when the fault strikes.
    let limit = |resource| vec![Fault::Limit { resource, before: None }];
    let faults = match step.fault {
        Verb::Kill => vec![Fault::Kill],
        // A restart is a stop that ends at once.
        Verb::Stop | Verb::Restart => vec![Fault::Stop],
        Verb::Pause => vec![Fault::Pause],
        Verb::NoDescriptors => limit(Resource::Descriptors),
        Verb::NoMemory => limit(Resource::Memory),
        Verb::ClockJump => vec![Fault::Clock(step.by.unwrap_or_default())],
        Verb::ClockDrift => vec![Fault::Drift(step.drift.unwrap_or_default())],
        Verb::OtherRelease => vec![Fault::OtherRelease],
        Verb::DiskStall
        | Verb::DiskFull
        | Verb::DiskError
        | Verb::PowerCut
        | Verb::FlipBits
        | Verb::DiskReplace
        | Verb::DiskSwap => step.fault.disk_fault().map(Fault::Disk).into_iter().collect(),
        Verb::Cut | Verb::Loss | Verb::Rate | Verb::Delay => {
            target.links.iter().filter_map(|link| on_link(step, *link, peer)).collect()
        }
    };
    faults.into_iter().map(|fault| Injury { process: target.name.clone(), fault }).collect()
}

/// The fault on one network; `None` if that is not meant, or the peer is not on it.
fn on_link(
    step: &Step,
    (network, address): (Network, IpAddr),
    peer: Option<&Process>,
) -> Option<Fault> {
    step.network.filter(|meant| meant.include(network))?;
    let peer = match peer {
        Some(peer) => Some(peer.links.iter().find(|(its, _)| *its == network)?.1),
        None => None,
    };
    let (way, percent) = (step.way.unwrap_or_default(), step.percent.unwrap_or(100));
    Some(match step.fault {
        Verb::Loss => {
            Fault::Loss { network, way, percent, only: Packets { peer, above: step.above } }
        }
        Verb::Rate => Fault::Rate { network, way, mbit: step.mbit? },
        Verb::Delay => Fault::Delay { network, millis: step.millis?, percent },
        _ => Fault::Cut { network, way, address },
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backends::Role;
    use crate::faults::Way;
    use crate::scenario::Scenario;

    fn step(text: &str) -> Step {
        let text = format!("about = \"x\"\nstall-max = \"1s\"\n[[step]]\nfor = \"1s\"\n{text}");
        Scenario::parse("x", &text).unwrap().steps.remove(0)
    }

    #[test]
    fn a_cut_of_both_networks_is_a_fault_for_each_that_the_process_has() {
        let address = "10.1.1.1".parse().unwrap();
        let mut node = Process {
            name: "node-1".to_owned(),
            zone: "a".to_owned(),
            role: Role::Node(1),
            links: vec![(Network::Primary, address), (Network::Replication, address)],
        };
        let both = step("fault = \"cut\"\nof = \"primary\"\nnetwork = \"both\"");
        assert_eq!(injuries(&both, &node, None).len(), 2);
        let one =
            step("fault = \"cut\"\nof = \"primary\"\nnetwork = \"replication\"\nway = \"in\"");
        let fault = Fault::Cut { network: Network::Replication, way: Way::In, address };
        assert_eq!(injuries(&one, &node, None), [Injury { process: "node-1".to_owned(), fault }]);
        let loss = step("fault = \"loss\"\npercent = 9\nof = \"primary\"\nnetwork = \"primary\"");
        let fault = Fault::Loss {
            network: Network::Primary,
            way: Way::Both,
            percent: 9,
            only: Packets::default(),
        };
        assert_eq!(injuries(&loss, &node, None), [Injury { process: "node-1".to_owned(), fault }]);
        let late = step("fault = \"delay\"\nmillis = 40\nof = \"primary\"\nnetwork = \"primary\"");
        let fault = Fault::Delay { network: Network::Primary, millis: 40, percent: 100 };
        assert_eq!(injuries(&late, &node, None), [Injury { process: "node-1".to_owned(), fault }]);
        let links = vec![(Network::Primary, "10.1.1.9".parse().unwrap())];
        let peer = Process { links, ..node.clone() };
        let apart = "fault = \"loss\"\npercent = 100\nof = \"primary\"\nnetwork = \"both\"";
        let apart = injuries(&step(&format!("{apart}\nwith = \"leader\"")), &node, Some(&peer));
        assert!(matches!(&apart[..], [one] if one.to_string().ends_with("with 10.1.1.9")));
        node.links.clear();
        assert!(injuries(&both, &node, None).is_empty());
    }
}
