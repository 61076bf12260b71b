//! Reverts to a snapshot in the repository (docs/internals/layers.md).
//!
//! One command saves the undo, starts the operation and makes the volume unusable, so no client can write between the
//! request and the work. A worker then writes the volume under a generation of its own, without an attachment.
//!
//! The record outlives its operation if that fails without an undo, or if a rescued zone has forgotten the operation.
//! Only a finished revert of either kind removes it, unless nothing was written.
//!
//! A record from before a rescue is *outdated*: the revert may have finished long ago, and clients may have written
//! since. Nothing is written or rolled back by such a record, and the revert that replaces it saves a new undo.

use super::{LayerChange, LayerRecord, refuse};
use crate::state::apply::{CommandRefusal, CommandResult, refuse_attached};
use crate::state::operation::kinds::VOLUME_REVERT;
use crate::state::operation::{
    OperationChange, OperationEvent, OperationRecord, OperationRefusal, OperationStage,
};
use crate::state::{Key, ZoneState};
use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use ashlar_types::layers::local_snapshot_id;
use ashlar_types::level::Feature;
use ashlar_types::texts::RevertClient;
use ashlar_types::{VolumeId, codec};

/// A revert from the repository that has not ended.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct RepositoryRevert {
    /// The id of the snapshot in the repository.
    #[prost(string, tag = "1")]
    pub source: String,
    /// The number of the only operation that may write the volume.
    #[prost(uint64, tag = "2")]
    pub operation: u64,
    /// The number of the local snapshot with what the volume held before, if one was saved.
    #[prost(uint64, optional, tag = "3")]
    pub undo: Option<u64>,
    /// A worker has had the right to write, so the volume may hold a mixture.
    #[prost(bool, tag = "4")]
    pub has_written: bool,
    /// The floor of the zone's latest rescue when the revert began; 0 if there had been none.
    #[prost(uint64, tag = "5")]
    pub rescue_floor: u64,
}

/// What a new revert and its operation begin with.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct RevertStart {
    /// The id of the snapshot in the repository.
    #[prost(string, tag = "1")]
    pub source: String,
    /// The subject of the operation.
    #[prost(string, tag = "2")]
    pub subject: String,
    /// The parameters of the operation.
    #[prost(bytes = "vec", tag = "3")]
    pub parameters: Vec<u8>,
    /// The volume's generation at the request. A client that has come and gone since may be missing from the undo.
    #[prost(uint64, tag = "4")]
    pub generation: u64,
}

/// What a [`RevertChange`] does.
#[derive(Clone, Copy, Debug, PartialEq, Eq, prost::Enumeration)]
#[repr(i32)]
pub enum RevertEvent {
    /// Begins a revert without saving an undo. One that replaces an unfinished revert inherits its undo.
    Begin = 0,
    /// Gives a worker the right to write, and fences the workers before it.
    Attach = 1,
    /// The volume has the content of the snapshot.
    Finish = 2,
    /// The operation is given up before it has written anything.
    Abandon = 3,
}

/// A step of a revert from the repository.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct RevertChange {
    /// What happens.
    #[prost(enumeration = "RevertEvent", tag = "1")]
    pub event: i32,
    /// The operation that asks for it, unless the revert begins.
    #[prost(uint64, tag = "2")]
    pub operation: u64,
    /// For [`RevertEvent::Finish`]: the generation under which the worker has compared and written the whole volume.
    #[prost(uint64, tag = "3")]
    pub generation: u64,
    /// For [`RevertEvent::Begin`].
    #[prost(message, optional, tag = "4")]
    pub start: Option<RevertStart>,
}

/// An unfinished revert in words.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RevertAdvice {
    /// Names the volume, and says where its revert stands.
    pub description: String,
    /// What a person can do.
    pub next_action: String,
}

impl RevertChange {
    /// A step that an operation asks for.
    #[must_use]
    pub fn of(event: RevertEvent, operation: u64) -> Self {
        Self { event: event.into(), operation, ..Self::default() }
    }
}

impl RevertStart {
    /// The change that starts its operation.
    #[must_use]
    pub fn operation(&self) -> OperationChange {
        OperationChange {
            kind: VOLUME_REVERT.into(),
            text: self.subject.clone(),
            bytes: self.parameters.clone(),
            ..OperationChange::default()
        }
    }
}

impl ZoneState {
    /// The volume's unfinished revert from the repository.
    #[must_use]
    pub fn repository_revert(&self, volume: VolumeId) -> Option<&RepositoryRevert> {
        self.layers(volume)?.repository_revert.as_ref()
    }

    fn rescue_floor(&self) -> u64 {
        self.rescued().map_or(0, |rescue| rescue.floor.0)
    }

    /// Whether the volume has a revert from before the latest rescue.
    #[must_use]
    pub fn has_outdated_revert(&self, volume: VolumeId) -> bool {
        self.repository_revert(volume)
            .is_some_and(|revert| revert.rescue_floor != self.rescue_floor())
    }

    /// Whether a new revert would replace content that is whole, or may be, and that no undo has.
    #[must_use]
    pub fn needs_undo(&self, volume: VolumeId) -> bool {
        match self.repository_revert(volume) {
            Some(_) if self.has_outdated_revert(volume) => true,
            Some(revert) => !revert.has_written && revert.undo.is_none(),
            None => !self.is_reverted_by_command(volume),
        }
    }

    /// Whether a command of 24d60307, or one in a zone below feature level 5, has attached the volume to revert it.
    #[must_use]
    pub fn is_reverted_by_command(&self, volume: VolumeId) -> bool {
        let holder = self.volume(volume).and_then(|volume| volume.attachment.as_ref());
        holder.is_some_and(|holder| RevertClient::decode(&holder.client_name).is_some())
    }

    /// The volume's unfinished revert from the repository, in words.
    #[must_use]
    pub fn revert_advice(&self, id: VolumeId) -> Option<RevertAdvice> {
        if self.repository_revert(id).is_none() && !self.is_reverted_by_command(id) {
            return None;
        }
        let name = self.volume(id).map(|volume| volume.name.clone());
        let name = name.filter(|name| !name.is_empty()).unwrap_or_else(|| id.to_string());
        if let Some(revert) = self.repository_revert(id) {
            return Some(self.operation_advice(id, &name, revert));
        }
        let next_action = if self.level().allows(Feature::RevertOperations) {
            "if that command no longer runs, revert to any snapshot"
        } else {
            "if that command no longer runs, run it again, with any backup; a local snapshot needs \
             `ashlar upgrade finalize` first"
        };
        let description = format!(
            "{name} is reverted in part by an `ashlar volume revert` that has not finished"
        );
        Some(RevertAdvice { description, next_action: next_action.into() })
    }

    fn operation_advice(
        &self,
        id: VolumeId,
        name: &str,
        revert: &RepositoryRevert,
    ) -> RevertAdvice {
        let RepositoryRevert { source, operation, undo, has_written, .. } = revert;
        let operation_id = format!("op-{}-{operation:x}", self.zone);
        let way_back = |verb: &str| match undo.is_some() || !has_written {
            true => format!(
                "; `ashlar operation {verb} {operation_id}` brings back what the volume held"
            ),
            false => String::new(),
        };
        let (description, next_action) = match self.operation(*operation) {
            _ if self.has_outdated_revert(id) => (
                format!(
                    "{name} was being reverted to {source} before the control plane was rescued; that revert may \
                     have finished, and the volume may have been written since"
                ),
                format!(
                    "detach it, and run `ashlar volume revert {source}`, which saves the present content as an undo; \
                     to keep that content, then revert to the undo"
                ),
            ),
            Some(found) if found.is_active() && found.ending.is_some() => (
                format!(
                    "{name} is reverted in part to {source}, and that revert is being given up"
                ),
                format!("wait for `ashlar operation show {operation_id}` to end"),
            ),
            Some(found) if found.is_active() => (
                format!("{name} is being reverted to {source}"),
                format!(
                    "wait for `ashlar operation show {operation_id}` to end{}",
                    way_back("cancel")
                ),
            ),
            Some(found)
                if found.stage() == OperationStage::DeadLetter && found.ending.is_none() =>
            {
                (
                    format!(
                        "the revert of {name} to {source} has used up its attempts: {}",
                        found.error
                    ),
                    format!(
                        "remove the cause, and run `ashlar operation redrive {operation_id}`{}",
                        way_back("discard")
                    ),
                )
            }
            _ => (
                format!("{name} is reverted in part to {source}, and no operation continues that"),
                match undo {
                    Some(undo) => format!(
                        "`ashlar volume revert {}` brings back what the volume held; a revert to any other snapshot \
                         ends this too",
                        local_snapshot_id(id, *undo)
                    ),
                    None => format!(
                        "run `ashlar volume revert {source}` again, or revert to another snapshot"
                    ),
                },
            ),
        };
        RevertAdvice { description, next_action }
    }

    /// Checks that clients may see the content of a volume.
    ///
    /// # Errors
    /// A revert from the repository has not ended.
    pub fn check_no_repository_revert(&self, id: VolumeId) -> Result<(), CommandRefusal> {
        self.revert_advice(id).map_or(Ok(()), |RevertAdvice { description, next_action }| {
            refuse(format!("{description}: {next_action}"))
        })
    }

    /// The operation of a volume's revert, if it is pending or running, and the revert is not outdated.
    #[must_use]
    pub fn active_revert(&self, id: VolumeId) -> Option<&OperationRecord> {
        let found = self.operation(self.repository_revert(id)?.operation);
        found.filter(|found| found.is_active() && !self.has_outdated_revert(id))
    }

    /// Checks that a revert from the repository can begin. It may replace one whose operation has stopped.
    ///
    /// # Errors
    /// The volume is in use, is being restored or reverted, or the zone has too many operations.
    pub fn check_revert_start(
        &self,
        id: VolumeId,
        start: &RevertStart,
    ) -> Result<(), CommandRefusal> {
        let volume = self.listed_volume(id).ok_or(CommandRefusal::VolumeNotFound(id))?;
        self.check_settled(id)?;
        self.check_not_reverting(id)?;
        refuse_attached(volume, self.is_reverted_by_command(id))?;
        if self.active_revert(id).is_some() {
            return self.check_no_repository_revert(id);
        }
        if self.restoring(id).is_some() {
            return refuse(format!(
                "{id} is being restored; it can be reverted once that has finished"
            ));
        }
        if volume.generation.0 != start.generation {
            return Err(CommandRefusal::OtherGeneration { current: volume.generation });
        }
        if !self.has_room_for_operation() {
            return Err(CommandRefusal::Operation(OperationRefusal::TooMany));
        }
        Ok(())
    }

    /// A half reverted volume gets no snapshot, except for a revert that replaces the unfinished one.
    pub(super) fn check_snapshot_beside_revert(
        &self,
        id: VolumeId,
        change: &LayerChange,
    ) -> Result<(), CommandRefusal> {
        let may_replace = match (&change.starts_revert, change.revert_to) {
            (Some(_), _) => self.needs_undo(id),
            // Members below feature level 5 refuse this, and only from that level is a change an undo.
            (None, Some(_)) => {
                change.is_undo && change.ends_revert.is_none() && self.is_reverted_by_command(id)
            }
            (None, None) => false,
        };
        if may_replace {
            return Ok(());
        }
        if change.is_listed == Some(false) && change.ends_revert.is_none() {
            return refuse(format!("the revert of {id} has ended meanwhile; revert again"));
        }
        let Some(operation) = change.ends_revert.filter(|_| change.revert_to.is_some()) else {
            return self.check_no_repository_revert(id);
        };
        self.revert_of(id, operation)?;
        if self.has_outdated_revert(id) && change.is_listed != Some(true) {
            return self.check_no_repository_revert(id);
        }
        match self.active_revert(id) {
            Some(active) if active.ending.is_none() => self.check_no_repository_revert(id),
            Some(_) | None => Ok(()),
        }
    }

    /// The undo of an unfinished revert is the only copy of what the volume held.
    pub(super) fn check_not_undo_in_use(
        &self,
        id: VolumeId,
        number: u64,
    ) -> Result<(), CommandRefusal> {
        match self.repository_revert(id) {
            Some(revert) if revert.undo == Some(number) => refuse(
                "this undo is the way back from a revert that has not ended; see `ashlar health`",
            ),
            Some(_) | None => Ok(()),
        }
    }

    /// The volume's revert, if this operation still has it.
    ///
    /// # Errors
    /// The revert has ended, or another has replaced it.
    pub fn revert_of(
        &self,
        id: VolumeId,
        operation: u64,
    ) -> Result<&RepositoryRevert, CommandRefusal> {
        match self.repository_revert(id).filter(|revert| revert.operation == operation) {
            Some(revert) => Ok(revert),
            None => refuse(format!(
                "this operation no longer reverts {id}: the revert has ended or was replaced"
            )),
        }
    }

    /// Checks that the worker of an operation may write the volume, or say that it has.
    ///
    /// # Errors
    /// The operation no longer has the revert, or is given up.
    pub fn check_revert_runs(&self, id: VolumeId, operation: u64) -> Result<(), CommandRefusal> {
        self.revert_of(id, operation)?;
        match self.active_revert(id) {
            Some(active) if active.ending.is_none() => self.check_settled(id),
            Some(_) | None => {
                refuse(format!("the revert of {id} has stopped; see `ashlar health`"))
            }
        }
    }

    pub(in crate::state) fn change_revert(
        &mut self,
        id: VolumeId,
        change: &RevertChange,
        changed: &mut BTreeSet<Key>,
    ) -> Result<CommandResult, CommandRefusal> {
        let current = self.volume(id).ok_or(CommandRefusal::VolumeNotFound(id))?.generation;
        let mut layers = self.layers(id).cloned().unwrap_or_default();
        match change.event() {
            RevertEvent::Begin => {
                let start = change.start.clone().unwrap_or_default();
                self.check_revert_start(id, &start)?;
                return self.begin_revert(id, &start, None, changed);
            }
            RevertEvent::Attach => {
                self.check_revert_runs(id, change.operation)?;
                layers.repository_revert.iter_mut().for_each(|revert| revert.has_written = true);
                layers.delete_surplus_undos();
            }
            RevertEvent::Finish => {
                self.check_revert_runs(id, change.operation)?;
                // A salvage or another worker has raised the generation, and may have changed what was compared.
                if current.0 != change.generation {
                    return Err(CommandRefusal::OtherGeneration { current });
                }
                (layers.repository_revert, layers.reverts) = (None, layers.reverts + 1);
                layers.finished_revert = change.operation;
            }
            RevertEvent::Abandon => {
                let &RepositoryRevert { undo, has_written, .. } =
                    self.revert_of(id, change.operation)?;
                self.check_settled(id)?;
                if self.has_outdated_revert(id) {
                    self.check_no_repository_revert(id)?;
                }
                if has_written {
                    return refuse(format!("the revert of {id} has begun to write"));
                }
                layers.repository_revert = None;
                layers.snapshots.retain(|snapshot| Some(snapshot.number) != undo);
            }
        }
        self.put_record(&codec::encode(&id), layers, changed);
        self.raise_generation(id, None, changed)
    }

    /// Answers with the number of the new operation. The caller has made [`Self::check_revert_start`].
    pub(super) fn begin_revert(
        &mut self,
        id: VolumeId,
        start: &RevertStart,
        undo: Option<u64>,
        changed: &mut BTreeSet<Key>,
    ) -> Result<CommandResult, CommandRefusal> {
        let started = self.operate(&start.operation(), changed)?;
        let CommandResult::Operation { number: operation } = started else {
            unreachable!("the start of an operation answers with its number")
        };
        let layers = self.layers(id).cloned().unwrap_or_default();
        let (undo, has_written) = match &layers.repository_revert {
            _ if undo.is_some() => (undo, false),
            Some(replaced) => (replaced.undo, replaced.has_written || self.has_outdated_revert(id)),
            None => (None, self.is_reverted_by_command(id)),
        };
        if let Some(replaced) = &layers.repository_revert {
            self.dismiss_revert(replaced.operation, changed);
        }
        let (source, rescue_floor) = (start.source.clone(), self.rescue_floor());
        let repository_revert =
            Some(RepositoryRevert { source, operation, undo, has_written, rescue_floor });
        self.put_record(&codec::encode(&id), LayerRecord { repository_revert, ..layers }, changed);
        self.raise_generation(id, None, changed)?;
        Ok(started)
    }

    /// Lets the dead letter of a revert that was replaced run its compensation, which now only unpins its snapshot.
    pub(super) fn dismiss_revert(&mut self, operation: u64, changed: &mut BTreeSet<Key>) {
        let dead =
            self.operation(operation).filter(|found| found.stage() == OperationStage::DeadLetter);
        if let Some(dead) = dead {
            let event = if dead.ending.is_some() {
                OperationEvent::Redrive
            } else {
                OperationEvent::Discard
            };
            let dismissed = self.operate(&OperationChange::of(event, operation), changed);
            assert!(dismissed.is_ok(), "a dead letter can be redriven and discarded");
        }
    }
}
