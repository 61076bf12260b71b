//! The status of a zone, to which most features contribute a part.

use crate::calls::capacity::misplaced::misplaced;
use crate::calls::capacity::summary::capacity_summary;
use crate::calls::cluster::config::{has_ended_worker, shown_settings};
use crate::calls::cluster::health::shown_mutes;
use crate::calls::cluster::hosts::lone_master_keys;
use crate::calls::cluster::remirror::remirror_budget;
use crate::calls::operations::shown::operation_summary;
use crate::calls::volumes::master_keys::mixed_master_keys;
use crate::layers::shown::with_layers;
use crate::member::Member;
use crate::methods::Reply;
use crate::rescue::calls::rescue_summary;
use crate::step::CallStep;
use crate::time::Now;
use crate::view::View;
use crate::view::maps::{MemberReply, ReplyRest};
use crate::view::records::{shown_faults, shown_turn};
use crate::zone::leadership::Leadership;
use ashlar_controlplane_core::describe::filter::Filter;
use ashlar_proto::reason::ApiError;
use ashlar_proto::v1;
use ashlar_types::message::cluster::SearchBudget;

fn interruption(now: Now, lead: &Leadership) -> Option<v1::Interruption> {
    let budget = lead.interruption.budget(now.time);
    let on = lead.interruption.is_on();
    (budget != SearchBudget::FULL).then(|| v1::Interruption {
        on: on.is_some(),
        since_millis: on.map_or(0, |(since, _)| {
            u64::try_from(now.time.since(since).as_millis()).unwrap_or(u64::MAX)
        }),
        lost: on.map_or(0, |(_, lost)| u32::try_from(lost).unwrap_or(u32::MAX)),
        searches_per_second: budget.per_second,
    })
}

impl Member {
    /// Everything on one screen.
    pub(super) fn get_status(&mut self, now: Now) -> Result<CallStep, ApiError> {
        let (status, rest) = self.status(now);
        Ok(CallStep::DoneInPart(MemberReply { reply: Reply::GetStatus(status), rest }))
    }

    /// The status without its volumes and checks, which another thread adds.
    fn status(&mut self, now: Now) -> (v1::GetStatusResponse, ReplyRest) {
        let health = Some(self.gathered_health(now));
        let catalogue = self.catalogue.current(&self.zone, now);
        let rest = ReplyRest::Volumes(catalogue.select(Filter::default(), None, usize::MAX));
        let (stuck, missed_growths) =
            (catalogue.longest_stuck.clone(), catalogue.missed_growths.clone());
        let load = Some(self.leading.load.summary(
            &self.zone,
            &self.leading.erasing,
            &self.leading.adoptions,
            &self.throttle_meters,
            now,
        ));
        let mut operations = operation_summary(&self.zone, now);
        operations.workers.retain(|worker| !has_ended_worker(&self.zone, &worker.name));
        let operations = Some(operations);
        let rescue = rescue_summary(&self.zone, now).map(Box::new);
        let (view, raft) = (View::new(now, &self.zone), self.zone.raft.status());
        let status = v1::GetStatusResponse {
            part_of: self.zone.directory.part_of(self.zone.id()),
            health,
            trust: self.leading.holders.trust_summary(&self.zone, now),
            config: shown_settings(&self.zone, false),
            capacity: capacity_summary(&self.zone, &self.leading.capacity_watch, now).map(Box::new),
            troubled_clients: self.leading.client_reports.troubled_clients(&self.zone, now),
            zone: self.zone.options.zone.to_string(),
            leader: raft.leader.unwrap_or(0),
            term: raft.term,
            applied_index: self.zone.applied.0,
            members: self.zone.member_views(),
            nodes: view.nodes(),
            chunks: self.zone.observations().map(|_| v1::ChunkCounts::default()),
            volumes: Vec::new(),
            stuck,
            erasing_replicas: u32::try_from(self.zone.state.awaited_erasure_count())
                .unwrap_or(u32::MAX),
            interruption: self.zone.lead.as_ref().and_then(|lead| interruption(now, lead)),
            erasing_stalled_millis: self
                .zone
                .lead
                .is_some()
                .then(|| self.leading.erasing.stalled_millis(now.time)),
            poor_networks: view.poor_networks(),
            partitioned_pairs: view.partitioned_pairs(),
            remirror_budget: remirror_budget(&self.zone, now),
            feature_level: self.zone.state.level().0,
            installation: self.zone.installation().map(|id| id.to_string()).unwrap_or_default(),
            missed_growths,
            rescue,
            load,
            operations,
            rolled_back: self.zone.rolled_back().unwrap_or_default(),
            revision: None,
        };
        (status, rest)
    }

    /// What the checks of `health` need beyond the rest of the status.
    fn gathered_health(&self, now: Now) -> v1::ZoneHealth {
        v1::ZoneHealth {
            mutes: shown_mutes(&self.zone, now),
            incident: self
                .zone
                .state
                .open_incident()
                .map(|open| self.zone.incident_id(open.number))
                .unwrap_or_default(),
            network_turn: Some(shown_turn(&self.zone, now)).filter(|turn| turn.change != 0),
            faults: shown_faults(&self.zone, now),
            poison: self.crashes.shown_poison(&self.zone),
            directory_faults: self.leading.cells_behind.directory_faults(&self.zone),
            unfit_standbys: self.leading.standbys.unfit_standbys(now),
            mixed_master_keys: mixed_master_keys(&self.zone),
            lone_master_keys: lone_master_keys(&self.zone, now),
            ..with_layers(&self.zone, now, misplaced(&self.zone, &self.leading.capacity_watch, now))
        }
    }

    pub(super) fn get_health(&mut self, now: Now) -> Result<CallStep, ApiError> {
        let (status, rest) = self.status(now);
        let reply =
            Reply::GetHealth(v1::GetHealthResponse { status: Some(status), ..Default::default() });
        Ok(CallStep::DoneInPart(MemberReply { reply, rest }))
    }
}
