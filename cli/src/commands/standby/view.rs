//! `ashlar standby --status` and `--switch-to`.

use std::time::{Duration, Instant};

use ashlar_admin::{Failure, FailureKind};
use ashlar_cli_base::connect::ZoneClient;
use ashlar_cli_base::duration;
use ashlar_cli_base::render::{Show, columns};
use ashlar_proto::v1::{self, StandbyState};
use ashlar_types::regional::{STANDBY_PREFIX, zone_of_client};
use serde::Serialize;

/// Hosts report every second.
const SILENT_MILLIS: u64 = 3_000;
const ASK_EVERY: Duration = Duration::from_millis(200);
const SWITCHED_WITHIN: Duration = Duration::from_secs(120);

#[derive(Debug, Serialize)]
struct StandbyRow {
    host: String,
    state: &'static str,
    stuck_millis: u64,
    heard_millis_ago: u64,
    /// Why it could not take over.
    #[serde(skip_serializing_if = "String::is_empty")]
    unfit: String,
}

#[derive(Debug, Serialize)]
pub(super) struct StandbyView {
    /// The host that has the volumes and runs the command.
    active: Option<String>,
    attached_to: String,
    hosts: Vec<StandbyRow>,
}

fn shown(name: &str) -> &str {
    name.strip_prefix(STANDBY_PREFIX).unwrap_or(name)
}

impl StandbyView {
    fn of(answer: v1::ReportStandbyResponse) -> Self {
        let row = |host: &v1::StandbyHost| StandbyRow {
            host: shown(&host.name).to_owned(),
            state: match host.state() {
                _ if host.heard_millis_ago > SILENT_MILLIS => "silent",
                StandbyState::Active if host.name == answer.attached_to => "active",
                StandbyState::Active => "stopping",
                StandbyState::Starting => "starting",
                _ if !host.unfit.is_empty() => "unfit",
                StandbyState::Resting => "resting",
                StandbyState::Waiting | StandbyState::Unspecified => "waiting",
            },
            stuck_millis: host.stuck_millis,
            heard_millis_ago: host.heard_millis_ago,
            unfit: host.unfit.clone(),
        };
        let hosts: Vec<_> = answer.hosts.iter().map(row).collect();
        Self {
            active: hosts.iter().find(|row| row.state == "active").map(|row| row.host.clone()),
            attached_to: answer.attached_to,
            hosts,
        }
    }
}

impl Show for StandbyView {
    fn table(&self) -> String {
        let rows = self.hosts.iter().map(|row| {
            let stuck = if row.stuck_millis > SILENT_MILLIS {
                duration::age(row.stuck_millis)
            } else {
                "-".into()
            };
            [row.host.clone(), row.state.to_owned(), stuck]
        });
        let mut table = if self.hosts.is_empty() {
            "no host stands by for these volumes".into()
        } else {
            columns(["HOST", "STATE", "I/O STUCK FOR"], rows)
        };
        for row in self.hosts.iter().filter(|row| !row.unfit.is_empty()) {
            table += &format!("\n{} is unfit: {}", row.host, row.unfit);
        }
        match self.attached_to.as_str() {
            other if other != shown(other) || other.is_empty() => table,
            other => {
                let other = ashlar_env::printable::line(other);
                format!("{table}\nattached to {other}, which is no standby, so nobody takes over")
            }
        }
    }
}

pub(super) fn run(
    control: &ZoneClient,
    volume: String,
    switch_to: Option<&str>,
) -> Result<StandbyView, Failure> {
    let what =
        switch_to.map_or("list the standby hosts".into(), |host| format!("switch to {host}"));
    let ask = |switch_to: &str| {
        control.ask(
            &what,
            &v1::ReportStandbyRequest {
                volume: volume.clone(),
                host: None,
                switch_to: switch_to.to_owned(),
            },
        )
    };
    let (mut answer, began) = (ask("")?, Instant::now());
    let Some(wanted) = switch_to else { return Ok(StandbyView::of(answer)) };
    let is_meant = |name: &&str| {
        shown(name) == wanted
            || shown(name).split(' ').next() == Some(wanted)
            || zone_of_client(name) == Some(wanted)
    };
    let names: Vec<&str> =
        answer.hosts.iter().map(|host| host.name.as_str()).filter(is_meant).collect();
    let [name] = names[..] else {
        return Err(Failure::new(FailureKind::NotFound, &what)
            .because(format!("{} standby hosts have that name or zone", names.len()))
            .try_next("--status lists them"));
    };
    let name = name.to_owned();
    let is_active = |answer: &v1::ReportStandbyResponse| {
        StandbyView::of(answer.clone()).active.as_deref() == Some(shown(&name))
    };
    if !is_active(&answer) {
        answer = ask(&name)?;
    }
    while !is_active(&answer) {
        if (answer.switch_to != name && answer.attached_to != name)
            || began.elapsed() > SWITCHED_WITHIN
        {
            return Err(Failure::new(FailureKind::Conflict, &what)
                .because("it has not taken over")
                .try_next("see its log, and --status"));
        }
        std::thread::sleep(ASK_EVERY);
        answer = ask("")?;
    }
    Ok(StandbyView::of(answer))
}
