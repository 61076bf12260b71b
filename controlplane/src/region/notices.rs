//! Adds the operators' notice to the errors that an incident may have caused.

use crate::clock::now;
use crate::pipeline::CallContext;
use crate::pipeline::hop::Hop;
use ashlar_controlplane_member::NoticeBoard;
use ashlar_proto::reason::ApiError;
use ashlar_tls::CertificateName;
use tonic::{Code, Status};

/// The first member of the zone adds it, also if there is no leader.
pub(crate) fn with_notice(board: &NoticeBoard, context: &CallContext, status: Status) -> Status {
    let may_follow = matches!(
        status.code(),
        Code::Unavailable
            | Code::DeadlineExceeded
            | Code::ResourceExhausted
            | Code::FailedPrecondition
    );
    // Another zone may have forwarded the call as its own.
    let project =
        context.origin.as_ref().and_then(|(name, _)| CertificateName::decode(name).project());
    let notice = board
        .newest(project, now().wall_millis)
        .filter(|_| may_follow && context.hop != Some(Hop::Leader));
    let Some((notice, mut error)) =
        notice.and_then(|notice| Some((notice, ApiError::from_status(&status)?)))
    else {
        return status;
    };
    error.message += &format!(" [notice on {}: {}]", notice.incident, notice.text);
    error.with("incident", &notice.incident).to_status()
}
