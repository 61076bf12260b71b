//! Keeps a project below its operator's ceilings, and from filling the tables that it shares with others.
//!
//! Of such a table a project gets half of what the others leave, so there is room for the next one without any setting.
//! The rules hold where commands are applied, so they cover every call that leads to one, and calls that race.

use super::{QuotaRecord, project_of};
use crate::state::ZoneState;
use crate::state::apply::CommandRefusal;
use crate::state::command::ZoneAction;
use crate::state::operation::{OperationEvent, UNFINISHED_MAX};
use crate::state::schedule::SCHEDULES_MAX;
use ashlar_types::VolumeId;
use ashlar_types::level::Feature;
use ashlar_types::message::load::IoLimit;
use ashlar_types::texts::OperationSubject;

/// Stands for the owners of all snapshots whose volume this zone does not have.
const UNKNOWN_PROJECT: &str = "(unknown)";

/// Refuses one more entry in a table of `size` whose entries have these owners.
fn check_share<'a>(
    project: &str,
    (what, size): (&'static str, usize),
    quota: Option<u64>,
    owners: impl Iterator<Item = Option<&'a str>>,
) -> Result<(), CommandRefusal> {
    let (mut used, mut left) = (0, size as u64);
    for owner in owners {
        if owner == Some(project) { used += 1 } else { left = left.saturating_sub(1) }
    }
    let limit = quota.unwrap_or(left.div_ceil(2));
    if used >= limit {
        return Err(CommandRefusal::Quota { project: project.into(), what, used, limit });
    }
    Ok(())
}

impl ZoneState {
    fn quota_for(&self, name: &str) -> QuotaRecord {
        project_of(name).and_then(|it| self.project(it)).map(|it| it.quota).unwrap_or_default()
    }

    /// The limits that hold for a volume with this name and these limits of its own.
    #[must_use]
    pub fn below_ceiling(&self, name: &str, own: IoLimit) -> IoLimit {
        let quota = self.quota_for(name);
        let lower = |own: u64, ceiling: Option<u64>| {
            ceiling.filter(|ceiling| own == 0 || *ceiling < own).unwrap_or(own)
        };
        IoLimit {
            iops: lower(own.iops, quota.iops),
            bytes_per_second: lower(own.bytes_per_second, quota.bytes_per_second),
            ..own
        }
    }

    /// The project that an operation counts for. Its subject begins with a schedule, a volume or a snapshot.
    #[must_use]
    pub fn project_of_subject<'a>(&'a self, subject: &'a str) -> Option<&'a str> {
        self.level().allows(Feature::ProjectCeilings).then_some(())?;
        let first = OperationSubject::decode(subject).names().split(' ').next()?;
        project_of(first).or_else(|| {
            let of_snapshot = || {
                let (volume, _number) = first.strip_prefix("snap-")?.rsplit_once('-')?;
                alloc::format!("vol-{volume}").parse().ok()
            };
            let id: VolumeId = first.parse().ok().or_else(of_snapshot)?;
            self.volume(id).map_or(Some(UNKNOWN_PROJECT), |volume| self.owner(volume))
        })
    }

    /// Checks that a volume with this name may get so many replicas.
    ///
    /// # Errors
    /// The quota of its project does not allow it.
    pub fn check_copies(&self, name: &str, copies: u64) -> Result<(), CommandRefusal> {
        match project_of(name).zip(self.quota_for(name).copies) {
            Some((project, limit)) if copies > limit => Err(CommandRefusal::Quota {
                project: project.into(),
                what: "copies",
                used: copies,
                limit,
            }),
            _ => Ok(()),
        }
    }

    /// Checks a command against the ceilings and shares of its project.
    ///
    /// # Errors
    /// It would exceed one.
    pub fn check_ceilings(&self, action: &ZoneAction) -> Result<(), CommandRefusal> {
        match action {
            _ if !self.level().allows(Feature::ProjectCeilings) => Ok(()),
            ZoneAction::CreateVolume { name, copies_wanted, .. }
            | ZoneAction::CreateLimitedVolume { name, copies_wanted, .. } => {
                self.check_copies(name, (*copies_wanted).into())
            }
            ZoneAction::ModifyVolume { volume, change, .. } => {
                match self.volume(*volume).zip(change.copies) {
                    Some((volume, copies)) if copies > volume.copies_wanted.into() => {
                        self.check_copies(&volume.name, copies.into())
                    }
                    _ => Ok(()),
                }
            }
            ZoneAction::Schedule { name, set: Some(_), .. } if self.schedule(name).is_none() => {
                let Some(project) = project_of(name) else { return Ok(()) };
                let owners = self.schedules().map(|one| project_of(&one.name));
                check_share(
                    project,
                    ("schedules", SCHEDULES_MAX),
                    self.quota_for(name).schedules,
                    owners,
                )
            }
            ZoneAction::Operate { change, .. } if change.event() == OperationEvent::Start => {
                let Some(project) = self.project_of_subject(&change.text) else { return Ok(()) };
                let unfinished = self.operations().filter(|one| !one.is_finished());
                let owners = unfinished.map(|one| self.project_of_subject(&one.subject));
                check_share(project, ("unfinished operations", UNFINISHED_MAX), None, owners)
            }
            _ => Ok(()),
        }
    }
}
