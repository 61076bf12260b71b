//! `ashlar doctor`: checks this host, configuration files, every zone, and attached volumes, and
//! says how to fix each problem.
//!
//! It changes nothing, except that it writes a small file to a store's folder to time the disk and
//! deletes it again. A check that cannot run says why it was skipped. A failure is a problem now; a
//! warning is a risk, or a state that heals by itself.

use std::path::PathBuf;

use ashlar_controlplane::health::effect_of;
use ashlar_proto::v1;
use serde::Serialize;

use crate::connect;
use crate::failure::{Failure, FailureKind};
use crate::global::GlobalArgs;
use crate::render::{Renderer, Show, columns, counted};
use crate::{completion, dev, process};

mod attachments;
mod disks;
mod files;
pub(crate) mod health;
mod host;
mod networks;
pub(crate) mod region;
mod zone;

/// Options of `ashlar doctor`.
#[derive(Debug, clap::Args)]
pub(crate) struct DoctorArgs {
    /// Configuration file of a node or member on this host; repeatable (default: the files of the `dev` cluster, if it
    /// is the target).
    #[arg(long = "config", value_name = "FILE")]
    configs: Vec<PathBuf>,
    /// Check only this zone.
    #[arg(long, add = completion::zones())]
    zone: Option<String>,
    /// Also show checks that passed. JSON and YAML output always includes them.
    #[arg(long)]
    all: bool,
}

/// Outcome of a check.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum CheckOutcome {
    Ok,
    Warning,
    Failure,
    /// The check could not run.
    Skipped,
}

impl From<v1::HealthOutcome> for CheckOutcome {
    fn from(outcome: v1::HealthOutcome) -> Self {
        match outcome {
            v1::HealthOutcome::Ok => Self::Ok,
            v1::HealthOutcome::Warning => Self::Warning,
            // Also one of a later release.
            v1::HealthOutcome::Failure | v1::HealthOutcome::Unspecified => Self::Failure,
        }
    }
}

impl CheckOutcome {
    pub(crate) fn word(self) -> &'static str {
        match self {
            CheckOutcome::Ok => "ok",
            CheckOutcome::Warning => "warning",
            CheckOutcome::Failure => "failure",
            CheckOutcome::Skipped => "skipped",
        }
    }
}

/// The result of a check.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub(crate) struct DoctorCheck {
    /// Stable name of the check.
    code: String,
    /// What was checked: the host, the configuration, a zone, a volume.
    about: String,
    outcome: CheckOutcome,
    /// The finding, or why the check was skipped.
    found: String,
    /// What to do; absent if nothing needs to be done.
    #[serde(skip_serializing_if = "Option::is_none")]
    remedy: Option<String>,
    /// What it means for users, if it is not ok.
    #[serde(skip_serializing_if = "String::is_empty")]
    effect: String,
    /// It is about the zone's setup or a busy moment, and does not change its health.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    risk: bool,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    muted: bool,
}

impl DoctorCheck {
    fn new(
        code: &'static str,
        about: &str,
        outcome: CheckOutcome,
        found: impl Into<String>,
    ) -> Self {
        let is_bad = matches!(outcome, CheckOutcome::Warning | CheckOutcome::Failure);
        let effect = if is_bad { effect_of(code) } else { "" }.to_owned();
        Self {
            code: code.to_owned(),
            about: about.to_owned(),
            outcome,
            found: found.into(),
            remedy: None,
            effect,
            risk: false,
            muted: false,
        }
    }

    fn of_zone(about: &str, check: v1::HealthCheck) -> Self {
        let outcome = check.outcome().into();
        let v1::HealthCheck { code, cause, effect, remedy, risk, muted, .. } = check;
        let remedy = Some(remedy).filter(|remedy| !remedy.is_empty());
        Self { code, about: about.to_owned(), outcome, found: cause, remedy, effect, risk, muted }
    }

    fn row(&self) -> [String; 4] {
        let word = if self.muted {
            "muted"
        } else if self.risk {
            "risk"
        } else {
            self.outcome.word()
        };
        [word, &self.code, &self.about, &self.found].map(str::to_owned)
    }

    pub(crate) fn ok(code: &'static str, about: &str, found: impl Into<String>) -> Self {
        Self::new(code, about, CheckOutcome::Ok, found)
    }

    pub(crate) fn skipped(code: &'static str, about: &str, why: impl Into<String>) -> Self {
        Self::new(code, about, CheckOutcome::Skipped, why)
    }

    pub(crate) fn warning(
        code: &'static str,
        about: &str,
        found: impl Into<String>,
        remedy: impl Into<String>,
    ) -> Self {
        let remedy = Some(remedy.into());
        Self { remedy, ..Self::new(code, about, CheckOutcome::Warning, found) }
    }

    pub(crate) fn failure(
        code: &'static str,
        about: &str,
        found: impl Into<String>,
        remedy: impl Into<String>,
    ) -> Self {
        let remedy = Some(remedy.into());
        Self { remedy, ..Self::new(code, about, CheckOutcome::Failure, found) }
    }

    #[cfg(test)]
    pub(crate) fn outcome(&self) -> CheckOutcome {
        self.outcome
    }
}

/// All results.
#[derive(Debug, Serialize)]
struct DoctorReport {
    ok: usize,
    warnings: usize,
    failures: usize,
    skipped: usize,
    checks: Vec<DoctorCheck>,
    /// Whether the table includes checks that passed.
    #[serde(skip)]
    all: bool,
}

impl DoctorReport {
    fn of(checks: Vec<DoctorCheck>, all: bool) -> Self {
        let count = |outcome| checks.iter().filter(|check| check.outcome == outcome).count();
        Self {
            ok: count(CheckOutcome::Ok),
            warnings: count(CheckOutcome::Warning),
            failures: checks
                .iter()
                .filter(|check| check.outcome == CheckOutcome::Failure && !check.muted)
                .count(),
            skipped: count(CheckOutcome::Skipped),
            checks,
            all,
        }
    }
}

impl Show for DoctorReport {
    fn table(&self) -> String {
        // Sort by severity, worst first.
        let order =
            [CheckOutcome::Failure, CheckOutcome::Warning, CheckOutcome::Skipped, CheckOutcome::Ok];
        let order = order.into_iter().filter(|outcome| self.all || *outcome != CheckOutcome::Ok);
        let shown: Vec<&DoctorCheck> = order
            .flat_map(|outcome| self.checks.iter().filter(move |check| check.outcome == outcome))
            .collect();
        let rows = shown.iter().map(|check| check.row());
        let mut parts = Vec::new();
        if !shown.is_empty() {
            parts.extend([columns(["OUTCOME", "CHECK", "OF", "FOUND"], rows), String::new()]);
        }
        for check in &shown {
            if let Some(remedy) = &check.remedy {
                parts.push(format!("{} of {}: {remedy}", check.code, check.about));
            }
        }
        parts.push(format!(
            "{}: {} ok, {}, {}, {} skipped",
            counted(self.checks.len(), "check", "checks"),
            self.ok,
            counted(self.warnings, "warning", "warnings"),
            counted(self.failures, "failure", "failures"),
            self.skipped
        ));
        parts.join("\n")
    }
}

/// Runs all checks and prints them.
///
/// # Errors
/// If a check failed.
pub(crate) fn run(
    arguments: &DoctorArgs,
    global: &GlobalArgs,
    output: &Renderer,
) -> Result<(), Failure> {
    process::end_on_broken_pipe();
    let mut checks = host::checks();
    let found = match arguments.configs.as_slice() {
        [] => dev::config_files(global),
        named => named.to_vec(),
    };
    let configs = files::read(&found, &mut checks);
    checks.extend(files::checks(&configs));
    if arguments.configs.is_empty() && dev::has_networks(global) {
        let why = "the processes of `ashlar dev --netns` run in their own network namespaces";
        checks.push(DoctorCheck::skipped("CONFIG_ADDRESSES_HERE", "configuration", why));
    } else {
        checks.extend(networks::checks(&configs));
    }
    checks.extend(disks::checks(&configs));
    match connect::find(global) {
        Ok(control) => {
            let answers = region::ask_health(&control, arguments.zone.as_deref(), global);
            checks.extend(region::checks(&answers));
            checks.extend(zone::checks(&answers, Some(&configs)));
        }
        Err(failure) => {
            checks.push(DoctorCheck::skipped(
                "REGION_ANSWERS",
                "region",
                failure.outermost_cause(),
            ));
        }
    }
    checks.extend(attachments::checks(global));
    let report = DoctorReport::of(checks, arguments.all);
    output.show(&report)?;
    if report.failures == 0 {
        return Ok(());
    }
    let failed =
        report.checks.iter().filter(|check| check.outcome == CheckOutcome::Failure && !check.muted);
    let failed = failed.map(|check| format!("{} of {}", check.code, check.about));
    Err(Failure::new(FailureKind::Error, counted(report.failures, "check failed", "checks failed"))
        .because(failed.collect::<Vec<_>>().join(", "))
        .try_next("the remedies listed above"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_report_counts_and_names_remedies_below() {
        let checks = vec![
            DoctorCheck::ok("A", "host", "fine"),
            DoctorCheck::warning("B", "host", "odd", "straighten it"),
            DoctorCheck::failure("C", "zone a", "gone", "bring it back"),
            DoctorCheck::skipped("D", "zone a", "no member to ask"),
        ];
        let mut report = DoctorReport::of(checks, false);
        let counts = [report.ok, report.warnings, report.failures, report.skipped];
        assert_eq!(counts, [1, 1, 1, 1]);
        let table = report.table();
        assert!(
            table.contains("C of zone a: bring it back\nB of host: straighten it\n"),
            "{table}"
        );
        assert!(table.ends_with("4 checks: 1 ok, 1 warning, 1 failure, 1 skipped"), "{table}");
        let outcomes = |table: &str| -> Vec<String> {
            table.lines().take(5).filter_map(|l| Some(l.split(' ').next()?.to_owned())).collect()
        };
        assert_eq!(outcomes(&table)[..4], ["OUTCOME", "failure", "warning", "skipped"]);
        report.all = true;
        assert_eq!(outcomes(&report.table())[4], "ok");
        let fine = DoctorReport::of(vec![DoctorCheck::ok("A", "host", "fine")], false).table();
        assert_eq!(fine, "1 check: 1 ok, 0 warnings, 0 failures, 0 skipped");
    }
}
