//! Calls that set, list and delete snapshot schedules. `operations/workers.rs` runs them.

use super::calls::{self, CallStep};
use super::{Member, Now, Reply, volumes};
use crate::errors::{self, api_error};
use crate::methods::TokenNumber;
use ashlar_controlplane_core::state::command::ZoneAction;
use ashlar_controlplane_core::state::schedule::ScheduleRecord;
use ashlar_proto::reason::ApiError;
use ashlar_proto::v1;
use prost::Message;
use std::collections::BTreeSet;
use std::ops::RangeInclusive;

/// The volumes of a group.
const VOLUMES: RangeInclusive<usize> = 1..=32;
/// A second to a year.
const INTERVAL_MILLIS: RangeInclusive<u64> = 1_000..=366 * 24 * 60 * 60 * 1_000;

impl Member {
    pub(crate) fn set_snapshot_schedule(
        &mut self,
        now: Now,
        request: &v1::SetSnapshotScheduleRequest,
    ) -> Result<CallStep, ApiError> {
        let wire = request.schedule.as_ref();
        let wire = wire.ok_or_else(|| api_error::invalid("schedule", "it is required"))?;
        let call = TokenNumber::SetSnapshotSchedule;
        let token = calls::token(&request.client_token, call, &[&wire.encode_to_vec()])?;
        let is_repeated = self.replayed(token.as_ref())?.is_some();
        let schedule = self.read_schedule(wire)?;
        let name = schedule.name.clone();
        self.state
            .check_schedule(&name, true)
            .map_err(|refusal| errors::refusal(&refusal, None))?;
        let action = ZoneAction::Schedule { token, name, set: Some(schedule.clone()) };
        self.check_level(now, &action, false)?;
        let reply = |schedule| {
            let reply =
                v1::SetSnapshotScheduleResponse { schedule: Some(schedule), revision: None };
            Reply::SetSnapshotSchedule(reply)
        };
        if request.dry_run || is_repeated {
            return Ok(CallStep::Done(reply(self.shown_schedule(&schedule))));
        }
        Ok(CallStep::commit(action, move |member, _now, _done| {
            reply(member.shown_schedule(member.state.schedule(&schedule.name).unwrap_or(&schedule)))
        }))
    }

    pub(crate) fn delete_snapshot_schedule(
        &mut self,
        _now: Now,
        request: &v1::DeleteSnapshotScheduleRequest,
    ) -> Result<CallStep, ApiError> {
        let (name, call) = (request.name.clone(), TokenNumber::DeleteSnapshotSchedule);
        let token = calls::token(&request.client_token, call, &[name.as_bytes()])?;
        let reply = Reply::DeleteSnapshotSchedule(Default::default());
        if self.replayed(token.as_ref())?.is_some() {
            return Ok(CallStep::Done(reply));
        }
        self.state
            .check_schedule(&name, false)
            .map_err(|refusal| errors::refusal(&refusal, None))?;
        if request.dry_run {
            return Ok(CallStep::Done(reply));
        }
        Ok(CallStep::commit(ZoneAction::Schedule { token, name, set: None }, |_, _, _| reply))
    }

    pub(crate) fn list_snapshot_schedules(
        &mut self,
        _now: Now,
        _request: &v1::ListSnapshotSchedulesRequest,
    ) -> Result<CallStep, ApiError> {
        let schedules = self.state.schedules().map(|one| self.shown_schedule(one)).collect();
        let reply = v1::ListSnapshotSchedulesResponse { schedules, revision: None };
        Ok(CallStep::Done(Reply::ListSnapshotSchedules(reply)))
    }

    fn read_schedule(&self, wire: &v1::SnapshotSchedule) -> Result<ScheduleRecord, ApiError> {
        volumes::check_name(&wire.name)?;
        for (is_good, field, problem) in [
            (!wire.name.is_empty(), "name", "it is required"),
            (VOLUMES.contains(&wire.volumes.len()), "volumes", "1 to 32"),
            (
                INTERVAL_MILLIS.contains(&wire.interval_millis),
                "interval_millis",
                "a second to a year",
            ),
            (
                (1..=900).contains(&wire.keep),
                "keep",
                "1 to 900: a volume has at most 1,000 snapshots",
            ),
        ] {
            if !is_good {
                return Err(api_error::invalid(field, problem));
            }
        }
        let ids =
            wire.volumes.iter().map(|name| self.find(name).map(|volume| volume.id.to_string()));
        let volumes: Vec<String> = ids.collect::<Result<BTreeSet<_>, _>>()?.into_iter().collect();
        let (name, keep) = (wire.name.clone(), wire.keep);
        let create = v1::CreateSnapshotRequest {
            schedule: name.clone(),
            keep,
            recut: true,
            ..Default::default()
        };
        let (interval_millis, parameters) = (wire.interval_millis, create.encode_to_vec());
        Ok(ScheduleRecord {
            name,
            volumes,
            interval_millis,
            keep,
            parameters,
            ..Default::default()
        })
    }

    fn shown_schedule(&self, schedule: &ScheduleRecord) -> v1::SnapshotSchedule {
        v1::SnapshotSchedule { volumes: schedule.volumes.clone(), ..self.brief_schedule(schedule) }
    }

    pub(super) fn brief_schedule(&self, schedule: &ScheduleRecord) -> v1::SnapshotSchedule {
        let last = Some(schedule.last_operation).filter(|number| *number > 0);
        v1::SnapshotSchedule {
            name: schedule.name.clone(),
            volumes: Vec::new(),
            succeeded_unix_millis: schedule.succeeded_millis,
            interval_millis: schedule.interval_millis,
            keep: schedule.keep,
            next_unix_millis: schedule.next_millis().max(self.state.clock_millis()),
            last_operation: last.map(|number| self.operation_id(number)).unwrap_or_default(),
        }
    }
}
