//! Which zone a call belongs to: the zone in a volume's id, or the zone that the call names.
//!
//! Pure. A forwarded call is answered here or refused.

use crate::methods::{Request, TargetZone};
use ashlar_proto::reason::{ApiError, Reason};
use ashlar_types::{VolumeId, ZoneId};

/// Where a call goes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CallRoute {
    /// To the local zone.
    Here,
    /// To this other zone.
    Zone(ZoneId),
    /// To whichever zone has a volume of this name.
    Named(String),
    /// To all zones.
    Everywhere,
}

/// Why a call cannot be routed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RouteError {
    /// No such zone is known here.
    Unknown(String),
    /// The call has to name a zone.
    Unnamed,
}

impl RouteError {
    /// The API error for the caller.
    #[must_use]
    pub fn to_error(&self, own: ZoneId, known: &[String]) -> ApiError {
        let known = known.join(", ");
        match self {
            Self::Unknown(zone) => {
                let text = format!(
                    "no zone {zone:?} is known to this member of zone {own}; known zones: {known}; \
                     add others to `zones` in its configuration"
                );
                ApiError::new(Reason::UnknownZone, text).with("zone", zone).with("zones", known)
            }
            Self::Unnamed => {
                let text = format!("specify one of the zones of this region: {known}");
                ApiError::field(Reason::InvalidParameter, "zone", text)
            }
        }
    }
}

/// Where a call goes. `is_alone`: no other zone is known, or the call was forwarded already.
///
/// # Errors
/// The call names an unknown zone, or none although it has to.
pub fn route(
    request: &Request,
    own: ZoneId,
    is_alone: bool,
    is_other: impl Fn(&ZoneId) -> bool,
) -> Result<CallRoute, RouteError> {
    let in_zone = |zone: ZoneId| match zone {
        zone if zone == own => Ok(CallRoute::Here),
        zone if !is_alone && is_other(&zone) => Ok(CallRoute::Zone(zone)),
        zone => Err(RouteError::Unknown(zone.to_string())),
    };
    let named = |zone: &str| match zone.parse() {
        Ok(zone) => in_zone(zone),
        Err(_) => Err(RouteError::Unknown(zone.to_owned())),
    };
    match request.properties().target {
        TargetZone::Volume { name, .. } => match name.parse::<VolumeId>() {
            Ok(id) => in_zone(id.zone),
            Err(_) if let Some((zone, _)) = name.split_once('/') => named(zone),
            // No volume can have this name: the member's error says why.
            Err(_) if is_alone || name.is_empty() || name.starts_with("vol-") => {
                Ok(CallRoute::Here)
            }
            Err(_) => Ok(CallRoute::Named(name.to_owned())),
        },
        TargetZone::ZoneOrOwn("") | TargetZone::Own => Ok(CallRoute::Here),
        TargetZone::NamedZone("") | TargetZone::ZoneOrAll("") if is_alone => Ok(CallRoute::Here),
        TargetZone::NamedZone("") => Err(RouteError::Unnamed),
        TargetZone::ZoneOrAll("") => Ok(CallRoute::Everywhere),
        TargetZone::ZoneOrOwn(zone) | TargetZone::NamedZone(zone) | TargetZone::ZoneOrAll(zone) => {
            named(zone)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ashlar_proto::v1;

    fn of(request: &Request, is_alone: bool) -> Result<CallRoute, RouteError> {
        let b: ZoneId = "b".parse().unwrap();
        route(request, "a".parse().unwrap(), is_alone, |zone| *zone == b)
    }

    fn get(volume: &str) -> Request {
        Request::GetVolume(v1::GetVolumeRequest { volume: volume.into(), ..Default::default() })
    }

    fn create(zone: &str) -> Request {
        Request::CreateVolume(v1::CreateVolumeRequest { zone: zone.into(), ..Default::default() })
    }

    fn id(zone: &str) -> String {
        format!("vol-{zone}-{}", "0".repeat(32))
    }

    #[test]
    fn a_call_goes_to_the_zone_that_it_names() {
        let b = CallRoute::Zone("b".parse().unwrap());
        assert_eq!(of(&get(&id("a")), false), Ok(CallRoute::Here));
        assert_eq!(of(&get(&id("b")), false), Ok(b.clone()));
        assert_eq!(of(&get(&id("c")), false), Err(RouteError::Unknown("c".into())));
        assert_eq!(of(&get("demo"), false), Ok(CallRoute::Named("demo".into())));
        assert_eq!(of(&get("vol-b-1"), false), Ok(CallRoute::Here));
        assert_eq!(of(&get("b/demo"), false), Ok(b.clone()));
        assert_eq!(of(&get("a/demo"), false), Ok(CallRoute::Here));
        assert_eq!(of(&create("b"), false), Ok(b));
        assert_eq!(of(&create("B!"), false), Err(RouteError::Unknown("B!".into())));
        // Repeated at another zone's member, it would make a second volume.
        assert_eq!(of(&create(""), false), Err(RouteError::Unnamed));
        let list = Request::ListVolumes(v1::ListVolumesRequest::default());
        assert_eq!(of(&list, false), Ok(CallRoute::Everywhere));
        let status = Request::GetStatus(v1::GetStatusRequest::default());
        assert_eq!(of(&status, false), Ok(CallRoute::Here));
    }

    #[test]
    fn a_forwarded_call_is_never_forwarded_again() {
        assert_eq!(of(&get(&id("b")), true), Err(RouteError::Unknown("b".into())));
        assert_eq!(of(&create("b"), true), Err(RouteError::Unknown("b".into())));
        assert_eq!(of(&get("demo"), true), Ok(CallRoute::Here));
        assert_eq!(of(&create(""), true), Ok(CallRoute::Here));
        let list = Request::ListVolumes(v1::ListVolumesRequest::default());
        assert_eq!(of(&list, true), Ok(CallRoute::Here));
    }
}
