//! `ashlar doctor`: checks this host, configuration files, every zone, and attached volumes, and
//! says how to fix each problem.
//!
//! It changes nothing, except that it writes a small file to a store's folder to time the disk and
//! deletes it again. A check that cannot run says why it was skipped. A failure is a problem now; a
//! warning is a risk, or a state that heals by itself.

use std::path::PathBuf;
use std::time::Duration;

use ashlar_admin::Failure;
use ashlar_admin::connect::ZoneClient;
use ashlar_controlplane::health::effect_of;
use ashlar_proto::v1;
use serde::Serialize;

mod attachments;
mod disks;
mod files;
mod host;
mod member_failure;
mod networks;
pub mod outage;
pub mod region;
mod zone;

/// Outcome of a check.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum CheckOutcome {
    /// Nothing is wrong.
    Ok,
    /// A risk, or a state that heals by itself.
    Warning,
    /// A problem now.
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
    /// Its name in tables.
    pub fn word(self) -> &'static str {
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
pub struct DoctorCheck {
    /// Stable name of the check.
    pub code: String,
    /// What was checked: the host, the configuration, a zone, a volume.
    pub about: String,
    /// How bad it is.
    pub outcome: CheckOutcome,
    /// The finding, or why the check was skipped.
    pub found: String,
    /// What to do; absent if nothing needs to be done.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub remedy: Option<String>,
    /// What it means for users, if it is not ok.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub effect: String,
    /// It is about the zone's setup or a busy moment, and does not change its health.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub risk: bool,
    /// An operator has muted it.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub muted: bool,
    /// The fault that it follows from, if that is known.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub root_cause: String,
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
            root_cause: String::new(),
        }
    }

    fn of_zone(about: &str, check: v1::HealthCheck) -> Self {
        let outcome = check.outcome().into();
        let v1::HealthCheck { code, cause, effect, remedy, risk, muted, root_cause, .. } = check;
        let remedy = Some(remedy).filter(|remedy| !remedy.is_empty());
        Self {
            code,
            about: about.to_owned(),
            outcome,
            found: cause,
            remedy,
            effect,
            risk,
            muted,
            root_cause,
        }
    }

    /// A check that passed.
    pub fn ok(code: &'static str, about: &str, found: impl Into<String>) -> Self {
        Self::new(code, about, CheckOutcome::Ok, found)
    }

    /// A check that could not run.
    pub fn skipped(code: &'static str, about: &str, why: impl Into<String>) -> Self {
        Self::new(code, about, CheckOutcome::Skipped, why)
    }

    /// A check that found a risk.
    pub fn warning(
        code: &'static str,
        about: &str,
        found: impl Into<String>,
        remedy: impl Into<String>,
    ) -> Self {
        let remedy = Some(remedy.into());
        Self { remedy, ..Self::new(code, about, CheckOutcome::Warning, found) }
    }

    /// A check that found a problem.
    pub fn failure(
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

/// What to check.
#[derive(Debug)]
pub struct DoctorScope {
    /// Configuration files of nodes and members.
    pub configs: Vec<PathBuf>,
    /// Their processes are those of `ashlar dev --netns`.
    pub has_own_networks: bool,
    /// Only this zone.
    pub zone: Option<String>,
    /// The folder of all attachments.
    pub attachments: PathBuf,
    /// Time limit of a call.
    pub within: Duration,
}

/// Runs all checks. Without a control plane, those of the region are skipped.
pub fn check_all(scope: &DoctorScope, control: Result<ZoneClient, Failure>) -> Vec<DoctorCheck> {
    let mut checks = host::checks();
    let configs = files::read(&scope.configs, &mut checks);
    checks.extend(files::checks(&configs));
    if scope.has_own_networks {
        let why = "the processes of `ashlar dev --netns` run in their own network namespaces";
        checks.push(DoctorCheck::skipped("CONFIG_ADDRESSES_HERE", "configuration", why));
    } else {
        checks.extend(networks::checks(&configs));
    }
    checks.extend(disks::checks(&configs));
    let mut in_outage = Vec::new();
    match control {
        Ok(control) => {
            let answers = region::ask_health(&control, scope.zone.as_deref(), scope.within);
            in_outage = answers.attachments_in_outage(&scope.attachments);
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
    // Their usual remedy is to ask the control plane.
    let is_replaced = |check: &DoctorCheck| {
        in_outage.iter().any(|new| new.code == check.code && new.about == check.about)
    };
    checks
        .extend(attachments::checks(&scope.attachments).into_iter().filter(|it| !is_replaced(it)));
    checks.extend(in_outage);
    checks
}

/// Only the checks of the region and its zones.
pub fn check_health(answers: &region::ZoneReplies) -> Vec<DoctorCheck> {
    [region::checks(answers), zone::checks(answers, None)].concat()
}
