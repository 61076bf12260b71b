//! Checks of what keeps a fault small: contained poison, and the directory of cells.

use super::{failure, warning};
use ashlar_proto::v1;

const NAMED_MAX: usize = 8;

fn first_of(all: impl ExactSizeIterator<Item = String>) -> String {
    let more = all.len().checked_sub(NAMED_MAX + 1).map(|more| format!("and {} more", more + 1));
    Vec::from_iter(all.take(NAMED_MAX).chain(more)).join("; ")
}

pub(super) fn checks(zone: &str, gathered: &v1::ZoneHealth) -> Vec<v1::HealthCheck> {
    let mut checks = Vec::new();
    if let Some(first) = gathered.poison.first() {
        let found =
            first_of(gathered.poison.iter().map(|v1::Poison { culprit, owner, crashed }| {
                let owner = if owner.is_empty() { String::new() } else { format!(" ({owner})") };
                let cost =
                    if culprit == "command/Change" { ", so no volume can fail over" } else { "" };
                format!(
                    "{culprit}{owner} has crashed {}, and is contained{cost}",
                    crashed.join(", ")
                )
            }));
        let remedy = format!(
            "report the panic in their logs; stop its sender or upgrade, then run `ashlar health release {} --zone {zone}`",
            first.culprit
        );
        let are_calls = gathered.poison.iter().all(|one| one.culprit.starts_with("call"));
        checks.push(if are_calls {
            warning("ZONE_POISON", found, remedy)
        } else {
            failure("ZONE_POISON", found, remedy)
        });
    }
    if !gathered.directory_faults.is_empty() {
        let remedy = "start or upgrade these cells; see \"The directory\" in docs/operate/cells.md";
        checks.push(warning(
            "ZONE_DIRECTORY",
            first_of(gathered.directory_faults.iter().cloned()),
            remedy,
        ));
    }
    checks
}
