//! Requirements for every call, checked by each member that it passes.
//!
//! A mutating call needs a client token, which makes retries idempotent, and a deadline, so that it cannot hold a slot
//! forever. Read masks are also applied here, after replies are forwarded and merged.

use crate::errors::api_error;
use crate::methods::{Reply, Request, call_class_of};
use ashlar_controlplane_core::region::remote_calls::CallClass;
use ashlar_proto::deadline::DEADLINE_HEADER;
use ashlar_proto::mask::{self, Masked};
use ashlar_proto::reason::ApiError;
use ashlar_proto::v1;
use ashlar_types::limit::CLIENT_TOKEN_BYTES_MAX;
use std::time::Duration;
use tonic::metadata::MetadataMap;

/// Deadline for callers that set none.
pub(crate) const DEADLINE_DEFAULT: Duration = Duration::from_secs(10);
/// How long before the caller's deadline the reply is sent: a round trip on a busy host.
const ANSWER_AHEAD: Duration = Duration::from_millis(150);
/// A call with less time left is rejected, as no reply would arrive in time.
const TIME_LEFT_MIN: Duration = Duration::from_millis(1);

/// Admits a call and returns its timeout. That is slightly less than its deadline, so that an error naming what the
/// call waited for arrives before the caller gives up.
///
/// # Errors
/// A mutating call without token or deadline; no time left.
pub(crate) fn admit(metadata: &MetadataMap, request: &Request) -> Result<Duration, ApiError> {
    admit_call(metadata, request.client_token(), call_class_of(request))
}

/// The same for a call of this class; only a mutating one has a `token`.
pub(crate) fn admit_call(
    metadata: &MetadataMap,
    token: Option<&str>,
    class: CallClass,
) -> Result<Duration, ApiError> {
    let requested = requested_timeout(metadata);
    if let Some(token) = token {
        if !(1..=CLIENT_TOKEN_BYTES_MAX).contains(&token.len()) {
            let problem = format!(
                "mutating calls need one so that they can be retried safely: 1 to \
                 {CLIENT_TOKEN_BYTES_MAX} printable ASCII characters, unique per change and the \
                 same on every retry"
            );
            return Err(api_error::invalid("client_token", problem));
        }
        if requested.is_none() {
            let most = class.timeout_max().as_secs();
            let problem = format!(
                "mutating calls need a deadline: set one in your gRPC client; it is capped at \
                 {most} s"
            );
            return Err(api_error::invalid(DEADLINE_HEADER, problem));
        }
    }
    if requested.is_some_and(|requested| requested < TIME_LEFT_MIN) {
        return Err(api_error::deadline_passed_before_start());
    }
    Ok(cut(requested, class))
}

/// Which fields the caller wants; empty: all.
#[derive(Debug, Default)]
pub(crate) struct ReadMask(Vec<String>);

impl ReadMask {
    /// Takes the mask out of a call.
    ///
    /// # Errors
    /// It names an unknown field.
    pub(crate) fn take(request: &mut Request) -> Result<Self, ApiError> {
        match request {
            Request::ListVolumes(request) => Self::of::<v1::Volume>(request.read_mask.take()),
            Request::GetVolume(request) => Self::of::<v1::Volume>(request.read_mask.take()),
            Request::ListNodes(request) => Self::of::<v1::Node>(request.read_mask.take()),
            _without => Ok(Self::default()),
        }
    }

    fn of<M: Masked>(mask: Option<prost_types::FieldMask>) -> Result<Self, ApiError> {
        let paths = mask.unwrap_or_default().paths;
        match mask::unknown::<M>(&paths) {
            None => Ok(Self(paths)),
            Some(path) => {
                let fields = M::FIELDS.join(", ");
                let problem =
                    format!("the response has no field `{path}`; its fields are {fields}");
                Err(api_error::invalid("read_mask", problem))
            }
        }
    }

    /// Clears the fields that the caller does not want.
    pub(crate) fn apply(&self, reply: &mut Reply) {
        if self.0.is_empty() {
            return;
        }
        match reply {
            Reply::ListVolumes(reply) => reply.volumes.iter_mut().for_each(|one| one.keep(&self.0)),
            Reply::GetVolume(reply) => reply.volume.iter_mut().for_each(|one| one.keep(&self.0)),
            Reply::ListNodes(reply) => reply.nodes.iter_mut().for_each(|one| one.keep(&self.0)),
            _without => {}
        }
    }
}

/// Admits a watch, or a call that this member answers at once, and returns its timeout.
pub(crate) fn admit_read<M>(metadata: &MetadataMap, _request: &M) -> Result<Duration, ApiError> {
    Ok(timeout_of(metadata, CallClass::Describe))
}

/// The timeout of a call whose body is not known yet.
pub(crate) fn timeout_of(metadata: &MetadataMap, class: CallClass) -> Duration {
    cut(requested_timeout(metadata), class)
}

fn cut(requested: Option<Duration>, api: CallClass) -> Duration {
    let requested = requested.unwrap_or(DEADLINE_DEFAULT).min(api.timeout_max());
    requested.saturating_sub(ANSWER_AHEAD.min(requested / 4))
}

/// The caller's deadline, from the header that gRPC clients set.
fn requested_timeout(metadata: &MetadataMap) -> Option<Duration> {
    metadata.get(DEADLINE_HEADER).and_then(|value| parse_timeout(value.to_str().ok()?))
}

/// `TimeoutValue TimeoutUnit` of the gRPC specification: up to 8 digits and one of H M S m u n.
fn parse_timeout(text: &str) -> Option<Duration> {
    let (digits, unit) = text.split_at_checked(text.len().checked_sub(1)?)?;
    if digits.is_empty() || digits.len() > 8 {
        return None;
    }
    let value: u64 = digits.parse().ok()?;
    Some(match unit {
        "H" => Duration::from_secs(value * 3_600),
        "M" => Duration::from_secs(value * 60),
        "S" => Duration::from_secs(value),
        "m" => Duration::from_millis(value),
        "u" => Duration::from_micros(value),
        "n" => Duration::from_nanos(value),
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use ashlar_proto::reason::Reason;
    use tonic::metadata::MetadataValue;

    fn with(timeout: &'static str) -> MetadataMap {
        let mut metadata = MetadataMap::new();
        metadata.insert(DEADLINE_HEADER, MetadataValue::from_static(timeout));
        metadata
    }

    fn create(token: &str) -> Request {
        let client_token = token.into();
        Request::CreateVolume(v1::CreateVolumeRequest { client_token, ..Default::default() })
    }

    #[test]
    fn deadlines_are_read_as_the_specification_writes_them() {
        for (text, wanted) in [
            ("5S", Some(Duration::from_secs(5))),
            ("250m", Some(Duration::from_millis(250))),
            ("99999999u", Some(Duration::from_micros(99_999_999))),
            ("1H", Some(Duration::from_secs(3_600))),
            ("123456789S", None),
            ("S", None),
            ("", None),
            ("5x", None),
            ("-5S", None),
        ] {
            assert_eq!(parse_timeout(text), wanted, "{text}");
        }
    }

    #[test]
    fn a_mask_that_names_no_field_is_refused_and_any_other_is_applied_last() {
        let get = |path: &str| {
            let read_mask = Some(prost_types::FieldMask { paths: vec![path.into()] });
            Request::GetVolume(v1::GetVolumeRequest { read_mask, ..Default::default() })
        };
        let error = ReadMask::take(&mut get("colour")).unwrap_err();
        assert_eq!(error.fields[0].0, "read_mask");
        assert!(
            error.message.contains("no field `colour`") && error.message.contains("copies_min")
        );
        let mut request = get("name");
        let mask = ReadMask::take(&mut request).unwrap();
        assert_eq!(
            request,
            Request::GetVolume(v1::GetVolumeRequest::default()),
            "no other handler applies it"
        );
        let named = |id: &str| {
            let volume = v1::Volume { id: id.into(), name: "v".into(), ..Default::default() };
            Reply::GetVolume(v1::GetVolumeResponse { volume: Some(volume), ..Default::default() })
        };
        let mut reply = named("vol-a");
        mask.apply(&mut reply);
        assert_eq!(reply, named(""));
    }

    #[test]
    fn a_call_has_as_long_as_its_caller_waits_within_bounds() {
        let (change, read) = (create("t"), Request::GetStatus(v1::GetStatusRequest::default()));
        let attach = v1::AttachVolumeRequest { client_token: "t".into(), ..Default::default() };
        let within = |metadata: &MetadataMap, request: &Request| admit(metadata, request).unwrap();
        assert_eq!(within(&with("2H"), &change), Duration::from_millis(9_850));
        assert_eq!(
            within(&with("2H"), &Request::AttachVolume(attach)),
            Duration::from_millis(59_850)
        );
        assert_eq!(within(&with("200m"), &change), Duration::from_millis(150));
        assert_eq!(within(&MetadataMap::new(), &read), Duration::from_millis(4_850));
    }

    #[test]
    fn a_change_without_token_or_deadline_is_refused_by_the_name_of_the_field() {
        let refused =
            |metadata: &MetadataMap, request: &Request| admit(metadata, request).unwrap_err();
        let field = |error: ApiError| error.fields.first().map(|(field, _)| field.clone());
        assert_eq!(field(refused(&with("5S"), &create(""))).as_deref(), Some("client_token"));
        assert_eq!(
            field(refused(&MetadataMap::new(), &create("t"))).as_deref(),
            Some("grpc-timeout")
        );
        assert_eq!(field(refused(&with("soon"), &create("t"))).as_deref(), Some("grpc-timeout"));
        assert_eq!(refused(&with("0n"), &create("t")).reason, Reason::DeadlineExceeded);
    }
}
