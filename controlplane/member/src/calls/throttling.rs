//! Holds calls to the operator's throttles. `cluster/throttles.rs` sets and clears them.
//!
//! This happens at the leader, so a rate holds for the whole zone. Only stale reads and snapshot calls are counted by
//! each member.

use crate::errors::api_error;
use crate::methods::{CallProperties, Request, TargetZone};
use crate::time::Now;
use crate::view::records::throttle_sentence;
use crate::zone::Zone;
use ashlar_controlplane_core::admission::caller::CallerId;
use ashlar_controlplane_core::region::remote_calls::CallClass;
use ashlar_controlplane_core::state::Key;
use ashlar_controlplane_core::state::throttle::ThrottleRecord;
use ashlar_proto::reason::ApiError;
use ashlar_types::Time;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The burst of a throttle, and the retry-after of a caller that is too fast.
pub(super) const SECOND: Duration = Duration::from_secs(1);
/// The longest retry-after of a call that is stopped. The throttle may be cleared before it expires.
const STOPPED_RETRY_MAX: Duration = Duration::from_secs(30);

/// What a throttle has seen at this member.
#[derive(Debug, Default)]
struct ThrottleMeter {
    /// When its rate has paid for all calls so far.
    paid_at: Time,
    refused: u64,
}

/// The meters of all throttles, by the id of the throttle.
#[derive(Debug, Default)]
pub(crate) struct ThrottleMeters(BTreeMap<String, ThrottleMeter>);

/// What throttles know of a call.
#[derive(Debug)]
pub struct ThrottledCall {
    /// Its name in the API.
    pub name: &'static str,
    /// The class whose throttles apply.
    pub class: CallClass,
    /// Ids or names.
    pub volumes: Vec<String>,
}

impl ThrottleMeters {
    /// How many calls a throttle has refused at this member.
    pub(crate) fn refused_by(&self, id: &str) -> u64 {
        self.0.get(id).map_or(0, |meter| meter.refused)
    }

    /// Counts a call against all throttles that match it, unless one of them refuses it.
    pub(crate) fn check_throttles(
        &mut self,
        zone: &Zone,
        now: Now,
        caller: &CallerId,
        request: &Request,
    ) -> Result<(), ApiError> {
        let CallProperties { name, class, target, .. } = request.properties();
        if class == CallClass::Operate
            || is_vital(request)
            || zone.state.throttle_records().next().is_none()
        {
            return Ok(());
        }
        if class == CallClass::Change
            && zone
                .isolated_zones()
                .any(|zone_id| zone_id == zone.id() || zone_id == zone.state.part_of())
        {
            return Err(api_error::zone_isolated(zone.state.part_of()));
        }
        let volumes = match target {
            TargetZone::Volume { name, .. } => vec![name.to_owned()],
            _zone => Vec::new(),
        };
        self.check_throttles_of(zone, now, caller, &ThrottledCall { name, class, volumes })
    }

    /// Holds a call that this member does not answer itself to the throttles.
    ///
    /// # Errors
    /// A throttle refuses the call.
    pub(crate) fn check_throttles_of(
        &mut self,
        zone: &Zone,
        now: Now,
        caller: &CallerId,
        call: &ThrottledCall,
    ) -> Result<(), ApiError> {
        let ThrottledCall { name, class, volumes } = call;
        let volumes: Vec<_> =
            volumes.iter().filter_map(|name| Some(zone.find(name).ok()?.id.to_string())).collect();
        let at_millis = zone.command_millis(now);
        let is = |key: &str, value: &str| key.is_empty() || key == value;
        let matches = |throttle: &&ThrottleRecord| {
            is(&throttle.class, class.name())
                && (is(&throttle.api, name) || stands_for_creation(throttle, name))
                && (throttle.volume.is_empty() || volumes.contains(&throttle.volume))
                && (throttle.caller.is_empty() || caller.is(&throttle.caller))
                && !throttle.has_expired(at_millis)
        };
        let mut paid = Vec::new();
        for throttle in zone.state.throttle_records().filter(matches) {
            let meter = self.0.entry(throttle.id()).or_default();
            let interval =
                SECOND.checked_div(u32::try_from(throttle.per_second).unwrap_or(u32::MAX));
            let paid_at = interval.map(|interval| meter.paid_at.max(now.time) + interval);
            let Some(paid_at) = paid_at.filter(|at| *at <= now.time + SECOND) else {
                meter.refused += 1;
                return Err(refusal(throttle, at_millis));
            };
            paid.push((throttle.id(), paid_at));
        }
        for (id, paid_at) in paid {
            self.0.entry(id).or_default().paid_at = paid_at;
        }
        Ok(())
    }

    pub(crate) fn note_changed(&mut self, zone: &mut Zone, changed: &BTreeSet<Key>) {
        for id in changed.range(Key::Limit..).filter_map(ThrottleRecord::id_in) {
            self.0.remove(id);
            // The gateway learns of isolated zones along with the members.
            zone.announce_soon();
        }
    }
}

/// Whether an attached client needs the call to follow a failover or to show that it runs, or an operator to learn of
/// throttles.
fn is_vital(request: &Request) -> bool {
    match request {
        Request::GetVolumeMap(map) => !map.token.is_empty(),
        Request::GetVolume(get) => get.attached_generation != 0,
        Request::GetHealth(health) => !health.with_status,
        other => matches!(
            other,
            Request::ListMembers(_) | Request::ReportRestore(_) | Request::ReportCertificate(_)
        ),
    }
}

/// Whether a throttle of `CreateVolume` also holds for this call, which creates a volume in another way.
fn stands_for_creation(throttle: &ThrottleRecord, call: &str) -> bool {
    throttle.api == "CreateVolume"
        && match call {
            "CreateLinkedClone" => true,
            // Their worker calls `CreateVolume` itself, which every throttle but that of a caller counts.
            "RestoreSnapshot" | "CloneVolume" => !throttle.caller.is_empty(),
            _ => false,
        }
}

fn refusal(throttle: &ThrottleRecord, at_millis: u64) -> ApiError {
    let left =
        throttle.expires_millis.checked_sub(at_millis).map_or(Duration::MAX, Duration::from_millis);
    let wait = if throttle.per_second == 0 { left.min(STOPPED_RETRY_MAX) } else { SECOND };
    api_error::throttled(&throttle_sentence(throttle))
        .with("throttle", throttle.id())
        .retry_after(wait)
}
