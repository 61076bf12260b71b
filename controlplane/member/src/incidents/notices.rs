//! `PostNotice`. `zone/notices.rs` decides who sees which notice.

use crate::errors::api_error;
use crate::incidents::shown::find_incident;
use crate::methods::{Reply, TokenNumber};
use crate::step::{CallStep, token};
use crate::text::check_lines;
use crate::time::Now;
use crate::zone::Zone;
use ashlar_controlplane_core::state::apply::CommandResult;
use ashlar_controlplane_core::state::command::ZoneAction;
use ashlar_controlplane_core::state::incident::record::{IncidentChange, NoticeRecord};
use ashlar_proto::reason::{ApiError, ErrorReason};
use ashlar_proto::v1;
use ashlar_types::level::Feature;
use prost::Message;

const SHOWN_MILLIS_MAX: u64 = 7 * 24 * 3_600_000;

pub(crate) fn post_notice(
    zone: &Zone,
    now: Now,
    request: &v1::PostNoticeRequest,
) -> Result<CallStep, ApiError> {
    let reply = |zone: &Zone, _, result| {
        let incident = match result {
            CommandResult::Operation { number } => zone.incident_id(number),
            _ => String::new(),
        };
        Reply::PostNotice(v1::PostNoticeResponse { incident, revision: None })
    };
    let token = token(&request.client_token, TokenNumber::PostNotice, &[&request.encode_to_vec()])?;
    if let Some(result) = zone.replayed(token.as_ref())? {
        return Ok(CallStep::Done(reply(zone, now, result)));
    }
    zone.check_feature(Feature::Incidents)?;
    check_lines([("text", &request.text)])?;
    if request.text.trim().is_empty() {
        return Err(api_error::invalid("text", "it is required"));
    }
    if request.for_millis > SHOWN_MILLIS_MAX {
        return Err(api_error::invalid("for_millis", "at most a week"));
    }
    let incident = match request.incident.as_str() {
        "" => zone.state.open_incident(),
        id => Some(find_incident(zone, now, id, None)?),
    };
    // Whoever has had a notice gets its updates.
    let is_for_all = request.all_projects
        || incident.is_some_and(|one| one.notices.iter().any(|it| it.is_for_all));
    let (notice_to, at_millis) = (incident.map(|one| one.number), zone.zone_millis(now));
    if notice_to.is_none() && !is_for_all {
        let why = "no incident is open: name an earlier one with --incident, or open one with --all-projects";
        return Err(ErrorReason::IncidentNotFound.error(why));
    }
    if request.dry_run {
        let result =
            notice_to.map_or(CommandResult::Done {}, |number| CommandResult::Operation { number });
        return Ok(CallStep::Done(reply(zone, now, result)));
    }
    let (text, until_millis) = (request.text.clone(), at_millis + request.for_millis);
    let change = IncidentChange {
        trouble: notice_to.is_none().then(|| (at_millis..at_millis).into()),
        notice: Some(NoticeRecord { text, at_millis, until_millis, is_for_all }),
        notice_to,
        ..Default::default()
    };
    Ok(CallStep::commit(ZoneAction::RecordIncident { token, change }, reply))
}
