//! Finds scenario steps that cannot overlap, such as the same fault twice in one process.
//!
//! Covers only processes that are named, or targeted all together. Other roles are resolved at injection time, when
//! `faults.rs` rejects the duplicate.

use std::time::Duration;

use crate::region::faults::FaultNetwork;
use crate::scenario::{FaultStep, FaultTarget, FaultVerb};

/// The first two such steps, by their 1-based position in the file. `schedule` is sorted by time.
pub(crate) fn find(schedule: &[(Duration, usize, &FaultStep)]) -> Option<(usize, usize)> {
    for (index, (at, number, step)) in schedule.iter().enumerate() {
        // Each of its targets is healed before the next step.
        if step.one_by_one {
            continue;
        }
        let until = at.saturating_add(step.lasts);
        let mut later = schedule.iter().skip(index + 1).take_while(|(at, ..)| *at <= until);
        if let Some((_, second, _)) = later.find(|(.., other)| is_same(step, other)) {
            return Some((number + 1, second + 1));
        }
    }
    None
}

/// The first operator's limit that begins or ends while a member has a fault, and the step of that fault. The control
/// plane may not answer then, and waiting for it would hold up all other steps.
pub(crate) fn find_limit(schedule: &[(Duration, usize, &FaultStep)]) -> Option<(usize, usize)> {
    let of_members =
        || schedule.iter().filter(|(.., step)| step.is_of_member() && !step.fault.is_limit());
    let mut limits = schedule.iter().filter(|(.., step)| step.fault.is_limit());
    limits.find_map(|(begins, limit, step)| {
        let moments = [*begins, begins.saturating_add(step.lasts)];
        let (_, fault, _) = of_members().find(|(at, _, fault)| {
            moments.iter().any(|moment| (*at..=at.saturating_add(fault.lasts)).contains(moment))
        })?;
        Some((limit + 1, fault + 1))
    })
}

/// Whether two steps inject the same fault into the same process.
fn is_same(one: &FaultStep, other: &FaultStep) -> bool {
    let both_hit = |network: FaultNetwork| {
        [one, other].iter().all(|step| step.network.is_some_and(|meant| meant.include(network)))
    };
    let same_network = both_hit(FaultNetwork::Primary) || both_hit(FaultNetwork::Replication);
    let (way, other_way) = (one.way.unwrap_or_default(), other.way.unwrap_or_default());
    let same_fault = match (one.fault, other.fault) {
        (FaultVerb::Cut, FaultVerb::Cut) => way == other_way && same_network,
        (FaultVerb::Loss, FaultVerb::Loss) | (FaultVerb::Rate, FaultVerb::Rate) => {
            way.meets(other_way) && same_network
        }
        (FaultVerb::Delay, FaultVerb::Delay) => same_network,
        (FaultVerb::Pause, FaultVerb::Pause)
        | (FaultVerb::NoDescriptors, FaultVerb::NoDescriptors)
        | (FaultVerb::Cpu, FaultVerb::Cpu)
        | (FaultVerb::NoMemory, FaultVerb::NoMemory)
        | (FaultVerb::ClockJump, FaultVerb::ClockJump)
        | (
            FaultVerb::ClockDrift | FaultVerb::OtherRelease,
            FaultVerb::ClockDrift | FaultVerb::OtherRelease,
        ) => true,
        (one, other) => {
            (one.keeps_process_down() && other.keeps_process_down())
                || (one.disk_fault().is_some() && other.disk_fault().is_some())
        }
    };
    same_fault && targets_overlap(one.of, other.of)
}

fn targets_overlap(one: FaultTarget, other: FaultTarget) -> bool {
    match (one, other) {
        (FaultTarget::Node(one), FaultTarget::Node(other)) => one == other,
        (FaultTarget::Member(one), FaultTarget::Member(other)) => one == other,
        (FaultTarget::Nodes, FaultTarget::Nodes | FaultTarget::Node(_))
        | (FaultTarget::Node(_), FaultTarget::Nodes)
        | (FaultTarget::SomeNodes(_), FaultTarget::SomeNodes(_) | FaultTarget::Nodes)
        | (FaultTarget::Nodes, FaultTarget::SomeNodes(_))
        | (FaultTarget::Members, FaultTarget::Members | FaultTarget::Member(_))
        | (FaultTarget::Member(_), FaultTarget::Members) => true,
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use crate::scenario::Scenario;

    /// Two steps, the second one two seconds after the first.
    fn read(first: &str, second: &str) -> Result<Scenario, String> {
        let text = format!(
            "about = \"x\"\nstall-max = \"5s\"\n[[step]]\n{first}\n[[step]]\nat = \"2s\"\n{second}\n"
        );
        Scenario::parse("mine", &text).map_err(|error| error.to_string())
    }

    #[test]
    fn a_named_process_that_has_the_fault_already_is_refused_with_both_steps() {
        let kill =
            |of: &str, lasts: &str| format!("fault = \"kill\"\nof = \"{of}\"\nfor = \"{lasts}\"");
        let error = read(&kill("node:1", "3s"), &kill("node:1", "1s")).unwrap_err();
        let wanted = "step 2: the process still has this fault from step 1";
        assert!(error.contains(wanted), "{error}");
        assert!(read(&kill("nodes", "3s"), &kill("node:1", "1s")).is_err());
        assert!(read(&kill("node:1", "3s"), "fault = \"restart\"\nof = \"node:1\"").is_err());
        assert!(read(&kill("node:1", "1s"), &kill("node:1", "1s")).is_ok(), "it has ended");
        assert!(read(&kill("node:1", "3s"), &kill("node:2", "1s")).is_ok());
        assert!(read(&kill("node:1", "3s"), &kill("member:1", "1s")).is_ok());
        assert!(
            read(&kill("primary", "3s"), &kill("primary", "1s")).is_ok(),
            "another one by then"
        );
    }

    #[test]
    fn a_disk_that_is_bad_already_is_refused() {
        let disk = |fault: &str| format!("fault = \"{fault}\"\nof = \"node:1\"\nfor = \"3s\"");
        assert!(read(&disk("disk-stall"), &disk("disk-full")).is_err());
        assert!(read(&disk("disk-error"), &disk("pause")).is_ok());
    }

    #[test]
    fn cuts_of_other_networks_may_overlap() {
        let cut = |network: &str| {
            format!("fault = \"cut\"\nof = \"node:1\"\nfor = \"3s\"\nnetwork = \"{network}\"")
        };
        assert!(read(&cut("primary"), &cut("replication")).is_ok());
        assert!(read(&cut("both"), &cut("replication")).is_err());
        let loss = |way: &str| {
            let loss = cut("primary").replace("\"cut\"", "\"loss\"\npercent = 10");
            format!("{loss}\nway = \"{way}\"")
        };
        assert!(read(&loss("in"), &loss("out")).is_ok());
        assert!(read(&loss("in"), &loss("both")).is_err());
        assert!(read(&loss("in"), &cut("primary")).is_ok());
    }
}
