//! Attach calls whose generation is committed, and which wait until nodes have adopted it.

use crate::admission::ADOPTIONS_MAX;
use crate::calls::volumes::attachments::with_map;
use crate::calls::volumes::tokens::token_for;
use crate::errors::{self, api_error};
use crate::ids::CallId;
use crate::messages::MemberOutput;
use crate::step::refuse;
use crate::time::Now;
use crate::view::maps::MemberReply;
use crate::zone::Zone;
use crate::zone::leadership::leading;
use ashlar_controlplane_core::describe;
use ashlar_controlplane_core::state::apply::CommandRefusal;
use ashlar_controlplane_core::state::{VolumeRecord, ZoneState};
use ashlar_proto::reason::{ApiError, Reason};
use ashlar_proto::token::Rights;
use ashlar_proto::v1;
use ashlar_types::{Generation, Time, VolumeId};
use std::time::Duration;

/// An attachment that is committed and not yet adopted by nodes.
#[derive(Debug)]
struct PendingAttach {
    call: CallId,
    volume: VolumeId,
    generation: Generation,
    deadline: Time,
}

/// The attach calls that wait for nodes, oldest first.
#[derive(Debug, Default)]
pub(crate) struct PendingAttaches(Vec<PendingAttach>);

impl PendingAttaches {
    pub(crate) fn calls(&self) -> impl Iterator<Item = CallId> {
        self.0.iter().map(|waiting| waiting.call)
    }

    /// When the oldest of these attachments was committed, by the zone's clock.
    pub(crate) fn oldest_millis(&self, state: &ZoneState) -> Option<u64> {
        let attached = |waiting: &PendingAttach| {
            Some(state.volume(waiting.volume)?.attachment.as_ref()?.since_millis)
        };
        self.0.iter().filter_map(attached).min()
    }

    pub(crate) fn wait_for_adoption(
        &mut self,
        zone: &mut Zone,
        call: CallId,
        volume: &VolumeRecord,
        deadline: Time,
    ) {
        let lead = leading(&mut zone.lead);
        self.0.push(PendingAttach {
            call,
            volume: volume.id,
            generation: volume.generation,
            deadline,
        });
        lead.attachments_due = true;
    }

    /// Answers attach calls whose generation nodes have adopted, or whose attachment has ended
    /// meanwhile.
    pub(crate) fn finish_attachments(
        &mut self,
        zone: &mut Zone,
        now: Now,
        out: &mut Vec<MemberOutput>,
    ) {
        let Some(lead) = zone.lead.as_mut().filter(|lead| lead.attachments_due) else { return };
        lead.attachments_due = false;
        let waiting = std::mem::take(&mut self.0);
        let mut still = Vec::new();
        for attaching in waiting {
            match adopted(zone, now, &attaching) {
                None => still.push(attaching),
                Some(result) => {
                    let result = Box::new(result);
                    out.push(MemberOutput::Answer { call: attaching.call, result });
                }
            }
        }
        self.0 = still;
    }

    /// Answers the calls whose deadline has passed, and the oldest ones if too many wait.
    pub(crate) fn expire_attachments(
        &mut self,
        zone: &Zone,
        now: Now,
        out: &mut Vec<MemberOutput>,
    ) {
        let mut late: Vec<_> =
            self.0.extract_if(.., |attaching| attaching.deadline <= now.time).collect();
        late.extend(self.0.drain(..self.0.len().saturating_sub(ADOPTIONS_MAX)));
        for attaching in late {
            refuse(attaching.call, pending_adoption(zone, &attaching), out);
        }
    }
}

fn adopted(
    zone: &Zone,
    now: Now,
    attaching: &PendingAttach,
) -> Option<Result<MemberReply, ApiError>> {
    let lead = zone.lead.as_ref()?;
    let Some(volume) = zone.state.volume(attaching.volume) else {
        return Some(Err(api_error::not_found(&attaching.volume.to_string())));
    };
    if volume.generation != attaching.generation {
        let refusal = CommandRefusal::OtherGeneration { current: volume.generation };
        return Some(Err(errors::refusal(&refusal, Some(volume.id))));
    }
    let generation = attaching.generation;
    if !describe::is_attach_safe(volume, generation, &zone.state, &lead.seen) {
        return None;
    }
    // Nodes admit no client before the zone has its key.
    let token = token_for(zone, now, volume, (generation, Rights::ReadWrite))?;
    let reply = v1::AttachVolumeResponse { token, ..Default::default() };
    Some(Ok(with_map(zone, now, volume, reply).at_revision(zone.revision())))
}

fn pending_adoption(zone: &Zone, attaching: &PendingAttach) -> ApiError {
    let blocked: Vec<String> = match (zone.state.volume(attaching.volume), &zone.lead) {
        (Some(volume), Some(lead)) => {
            describe::attach_blocked_on(volume, attaching.generation, &zone.state, &lead.seen)
                .iter()
                .map(ToString::to_string)
                .collect()
        }
        _ => Vec::new(),
    };
    let blocked = blocked.join(", ");
    ApiError::new(
        Reason::AdoptionPending,
        format!(
            "generation {} of {} is committed, but no in-sync replica of some chunks has \
             adopted it yet; blocked on {blocked}; retry with the same client token, or \
             declare that the previous client can never write again (old_client_fenced)",
            attaching.generation, attaching.volume
        ),
    )
    .with("blocked_on", blocked)
    .with("generation", attaching.generation.to_string())
    .retry_after(Duration::from_secs(1))
}
