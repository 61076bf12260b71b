//! What this host can say for itself when a zone's control plane does not answer: which hosts are silent, what the
//! volumes attached here are doing, and what to start. It claims nothing about other clients, which it cannot see.

use std::collections::BTreeMap;
use std::path::Path;

use ashlar_client::daemon::{self, DaemonStatus};
use ashlar_controlplane::health::causes::host_of;
use ashlar_controlplane::health::stuck;
use ashlar_controlplane::health::words::{age, counted};
use ashlar_types::VolumeId;

use super::DoctorCheck;

/// The members of a zone without a leader, as this host finds them.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct SilentZone {
    /// Its name; `None` if no member has answered at all.
    pub(super) zone: Option<String>,
    /// The addresses of the members that do not answer.
    pub(super) silent: Vec<String>,
    /// How many answer.
    pub(super) answering: usize,
    /// Those of the silent members whose host refuses connections, and so is running.
    pub(super) stopped: Vec<String>,
    /// The names that hosts have reported, by the address of their member.
    pub(super) names: BTreeMap<String, String>,
}

impl SilentZone {
    /// A silent member, by its host unless it shares that with another.
    fn name_of<'a>(&'a self, member: &'a String) -> &'a str {
        let is_alone = self.silent.iter().all(|it| it == member || host_of(it) != host_of(member));
        let name = self.names.get(member).map_or(host_of(member), String::as_str);
        if is_alone { name } else { member }
    }

    fn hosts(&self) -> String {
        Vec::from_iter(self.silent.iter().map(|member| self.name_of(member))).join(", ")
    }

    /// Whether enough members answer to elect a leader.
    const fn has_majority(&self) -> bool {
        self.answering > self.silent.len()
    }

    /// Who is silent.
    #[must_use]
    pub fn found(&self) -> String {
        let all = counted(self.answering + self.silent.len(), "member", "members");
        let answer = if self.answering == 1 { "answers" } else { "answer" };
        match (self.answering, self.silent.len()) {
            (_, 0) => format!("no leader answers, although all {all} do"),
            (0, _) => format!("no member answers; silent: {}", self.hosts()),
            (some, _) => {
                format!("no leader answers; {some} of {all} {answer}; silent: {}", self.hosts())
            }
        }
    }

    /// What to do about it. It names no other command of diagnosis, as none of them knows more.
    #[must_use]
    pub fn remedy(&self) -> String {
        let (log, restart) = match ashlar_env::task::storage_pod() {
            Some(_) => ("the logs of their storage pods", "see why the storage pod is not ready"),
            None => (
                "`journalctl -u ashlar-member` on their hosts",
                "run `systemctl restart ashlar-member`",
            ),
        };
        if self.has_majority() {
            return format!(
                "enough members run to elect a leader: if none is elected within seconds, let them reach each other, \
                 and read {log}"
            );
        }
        let from_here = match self.answering {
            0 => " If they run, repair this host's connection to them.",
            _ => "",
        };
        let (stopped, off): (Vec<_>, Vec<_>) =
            self.silent.iter().partition(|it| self.stopped.contains(it));
        let off = Vec::from_iter(off.into_iter().map(|member| self.name_of(member))).join(", ");
        let power_on = (!off.is_empty()).then(|| format!("power on {off}"));
        let restarts =
            stopped.into_iter().map(|member| format!("on {}, {restart}", self.name_of(member)));
        let steps = Vec::from_iter(power_on.into_iter().chain(restarts)).join("; then ");
        let if_on = match off.is_empty() {
            true => String::new(),
            false => format!(" On a host that is on, {restart}.{from_here}"),
        };
        format!(
            "{steps}.{if_on} If most members are lost for good, see \"Rescue\" in docs/operate/recovery.md"
        )
    }

    /// A check for each volume of the zone that is attached below `root`.
    #[must_use]
    pub fn attachments(&self, root: &Path) -> Vec<DoctorCheck> {
        let is_of_zone = |id: &str| {
            let own = id.parse().map(|id: VolumeId| id.zone.to_string());
            self.zone.as_ref().is_none_or(|zone| own.is_ok_and(|own| own == *zone))
        };
        let check = |(folder, id, name): (std::path::PathBuf, String, String)| {
            let about = format!("volume {}", if name.is_empty() { &id } else { &name });
            let (is_failure, found) = match daemon::status(&folder) {
                Ok(status) => activity(&status),
                Err(error) => (
                    true,
                    format!("its daemon does not answer, and may still wait for the zone: {error}"),
                ),
            };
            let check = if is_failure { DoctorCheck::failure } else { DoctorCheck::warning };
            DoctorCheck { remedy: None, ..check(CODE, &about, found, "") }
        };
        daemon::list(root).into_iter().filter(|(_, id, _)| is_of_zone(id)).map(check).collect()
    }
}

/// The code of the checks of [`SilentZone::attachments`].
pub(super) const CODE: &str = "ATTACHED_STUCK";

/// What an attached volume is doing without its control plane, and whether its users are affected already.
fn activity(status: &DaemonStatus) -> (bool, String) {
    let down = status.nodes_down.iter().map(|node| format!("node-{node}"));
    let down = down.reduce(|all, one| format!("{all}, {one}"));
    if let Some(why) = &status.fenced {
        return (true, format!("its requests fail: {why}"));
    }
    if status.requests > 0 && status.waiting_millis >= stuck::AFTER_MILLIS {
        let requests = counted(status.requests, "request waits", "requests wait");
        let down = down.map(|down| format!("; no connection to {down}")).unwrap_or_default();
        return (true, format!("{requests}, the oldest for {}{down}", age(status.waiting_millis)));
    }
    let found = match down {
        Some(down) => format!("no request waits now, but the next may: no connection to {down}"),
        None => "no request waits now; its writes stop if a host with one of its replicas is down"
            .to_owned(),
    };
    (false, found)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn zone(answering: usize, silent: &[&str]) -> SilentZone {
        SilentZone {
            silent: silent.iter().map(|&it| it.into()).collect(),
            answering,
            ..Default::default()
        }
    }

    #[test]
    fn silent_hosts_are_named_and_no_advice_points_to_another_diagnosis() {
        let two_off = zone(1, &["10.0.0.2:7100", "10.0.0.3:7100"]);
        let found = "no leader answers; 1 of 3 members answers; silent: 10.0.0.2, 10.0.0.3";
        assert_eq!(two_off.found(), found);
        assert!(two_off.remedy().starts_with("power on 10.0.0.2, 10.0.0.3. "));
        let names = [("10.0.0.3:7100".into(), "h3".into())].into();
        let one_on = SilentZone {
            stopped: vec!["10.0.0.3:7100".into()],
            names,
            ..zone(1, &["10.0.0.2:7100", "10.0.0.3:7100"])
        };
        assert!(
            one_on.remedy().starts_with(
                "power on 10.0.0.2; then on h3, run `systemctl restart ashlar-member`. "
            )
        );
        assert!(zone(0, &["h:1", "h:2"]).found().ends_with("silent: h:1, h:2"));
        assert!(zone(2, &["h3:7100"]).remedy().starts_with("enough members run"));
        for one in [two_off, zone(0, &["h1:7100"]), zone(3, &[])] {
            assert!(!one.remedy().contains("`ashlar "), "{}", one.remedy());
        }
    }
}
