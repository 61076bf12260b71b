//! Merges the lists of all zones. A zone that does not answer is named in the reply; the rest is
//! listed.
//!
//! Volumes are listed in order of id, and an id begins with its zone, so the last id of a page
//! says where the next one begins.

use super::fan_out::{GatewayStep, ZoneCall};
use super::unreachable;
use crate::errors::api_error;
use crate::methods::{Reply, Request, wrong_reply};
use ashlar_proto::v1;
use ashlar_types::{VolumeId, ZoneId};
use tonic::Status;

/// Default page size, in volumes.
const PAGE_DEFAULT: usize = 100;

/// Most cells that are asked for volumes at once. The next ones are asked only if the page has room left.
const ASKED_AT_ONCE: usize = crate::member::ZONES_MAX;

/// A list of all zones.
#[derive(Debug)]
pub(super) struct ListOfAllZones {
    request: Request,
    /// Those that have yet to answer.
    zones: Vec<ZoneId>,
    parts: Vec<ZoneCall>,
}

impl ListOfAllZones {
    pub(super) const fn new(request: Request, zones: Vec<ZoneId>) -> Self {
        Self { request, zones, parts: Vec::new() }
    }

    pub(super) fn begin(&self) -> GatewayStep {
        let zones = self.zones.iter().copied();
        match &self.request {
            Request::ListVolumes(request) => {
                let after: Option<VolumeId> = match request.page_token.as_str() {
                    "" => None,
                    text => match text.parse() {
                        Ok(after) => Some(after),
                        Err(_) => {
                            let error = api_error::invalid("page_token", "invalid page token");
                            return GatewayStep::Done(Err(error.into()));
                        }
                    },
                };
                let begins = |zone: &ZoneId| after.is_none_or(|after| *zone >= after.zone);
                let page = |zone| (zone, Request::ListVolumes(page_of(request, zone, after)));
                GatewayStep::Each(zones.filter(begins).take(ASKED_AT_ONCE).map(page).collect())
            }
            Request::ListNodes(request) => GatewayStep::Each(
                zones.map(|zone| (zone, Request::ListNodes(request.clone()))).collect(),
            ),
            other => GatewayStep::Done(Err(Status::internal(format!(
                "not a region-wide list request: {other:?}"
            )))),
        }
    }

    pub(super) fn heard(&mut self, parts: Vec<ZoneCall>) -> GatewayStep {
        let Request::ListVolumes(request) = &self.request else {
            return GatewayStep::Done(nodes(parts));
        };
        self.zones.retain(|zone| parts.last().is_some_and(|(last, _)| zone > last));
        self.parts.extend(parts);
        let is_last = |(_, part): &ZoneCall| matches!(part, Ok(Reply::ListVolumes(page)) if !page.next_page_token.is_empty());
        if self.zones.is_empty() || self.parts.iter().any(is_last) {
            return GatewayStep::Done(merge(std::mem::take(&mut self.parts), request.page_size));
        }
        match merge(self.parts.clone(), request.page_size) {
            Ok(Reply::ListVolumes(page)) if page.next_page_token.is_empty() => self.begin(),
            full => GatewayStep::Done(full),
        }
    }
}

/// The request for one zone: the page token is for the zone that it names, the others start from
/// the beginning.
fn page_of(
    request: &v1::ListVolumesRequest,
    zone: ZoneId,
    after: Option<VolumeId>,
) -> v1::ListVolumesRequest {
    let goes_on = after.is_some_and(|after| after.zone == zone);
    let page_token = if goes_on { request.page_token.clone() } else { String::new() };
    v1::ListVolumesRequest { page_token, zone: zone.to_string(), ..request.clone() }
}

/// Merges the parts in order of zone and cuts them to one page.
fn merge(parts: Vec<ZoneCall>, page_size: u32) -> Result<Reply, Status> {
    let size = if page_size == 0 { PAGE_DEFAULT } else { page_size as usize };
    let mut merged = v1::ListVolumesResponse::default();
    let mut more = false;
    for (zone, part) in parts {
        match part {
            Ok(Reply::ListVolumes(part)) if merged.volumes.len() < size && !more => {
                merged.revisions.extend(part.revisions);
                merged.volumes.extend(part.volumes);
                more |= merged.volumes.len() > size || !part.next_page_token.is_empty();
                merged.volumes.truncate(size);
            }
            // The page is full: what follows is for the next one.
            Ok(Reply::ListVolumes(part)) => more |= !part.volumes.is_empty(),
            Ok(other) => return Err(wrong_reply(&other)),
            Err(status) => match unreachable(zone, &status) {
                Some(missing) => merged.unreachable_zones.push(missing),
                None => return Err(status),
            },
        }
    }
    if more && let Some(last) = merged.volumes.last() {
        merged.next_page_token.clone_from(&last.id);
    }
    Ok(Reply::ListVolumes(merged))
}

fn nodes(parts: Vec<ZoneCall>) -> Result<Reply, Status> {
    let mut merged = v1::ListNodesResponse::default();
    for (zone, part) in parts {
        match part {
            Ok(Reply::ListNodes(part)) => {
                merged.revisions.extend(part.revisions);
                merged.nodes.extend(part.nodes);
            }
            Ok(other) => return Err(wrong_reply(&other)),
            Err(status) => match unreachable(zone, &status) {
                Some(missing) => merged.unreachable_zones.push(missing),
                None => return Err(status),
            },
        }
    }
    Ok(Reply::ListNodes(merged))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn zone(name: &str) -> ZoneId {
        name.parse().unwrap()
    }

    fn part(name: &str, volumes: u32, next: bool) -> ZoneCall {
        let id = |n: u32| format!("vol-{name}-{n:032x}");
        let list = v1::ListVolumesResponse {
            volumes: (0..volumes).map(|n| v1::Volume { id: id(n), ..Default::default() }).collect(),
            next_page_token: if next { id(volumes - 1) } else { String::new() },
            ..Default::default()
        };
        (zone(name), Ok(Reply::ListVolumes(list)))
    }

    fn merged(parts: Vec<ZoneCall>, size: u32) -> v1::ListVolumesResponse {
        match merge(parts, size).unwrap() {
            Reply::ListVolumes(list) => list,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn a_page_is_cut_across_zones_and_its_last_id_begins_the_next() {
        let page = merged(vec![part("a", 2, false), part("b", 2, false)], 3);
        assert_eq!(page.volumes.len(), 3);
        assert_eq!(page.next_page_token, page.volumes[2].id);
        let page = merged(vec![part("a", 2, false), part("b", 1, false)], 3);
        assert_eq!((page.volumes.len(), page.next_page_token.as_str()), (3, ""));
        // The page ends with a zone: the next one has the others.
        let page = merged(vec![part("a", 3, false), part("b", 1, false)], 3);
        assert_eq!((page.volumes.len(), page.next_page_token), (3, page.volumes[2].id.clone()));
        // A zone that has more is not skipped for the next one.
        let page = merged(vec![part("a", 2, true), part("b", 1, false)], 3);
        assert_eq!((page.volumes.len(), page.next_page_token), (2, page.volumes[1].id.clone()));
    }

    #[test]
    fn a_zone_that_does_not_answer_is_named_and_the_rest_is_listed() {
        let off = (zone("b"), Err(Status::unavailable("connection refused")));
        let page = merged(vec![part("a", 1, false), off, part("c", 1, false)], 0);
        assert_eq!(page.volumes.len(), 2);
        assert_eq!(page.unreachable_zones[0].zone, "b");
        let wrong = (zone("b"), Err(api_error::invalid("page_size", "too many").into()));
        assert!(merge(vec![part("a", 1, false), wrong], 0).is_err());
    }

    #[test]
    fn only_the_zone_of_the_token_goes_on() {
        let after: VolumeId = format!("vol-b-{:032x}", 1).parse().unwrap();
        let request =
            v1::ListVolumesRequest { page_token: after.to_string(), ..Default::default() };
        assert_eq!(page_of(&request, zone("b"), Some(after)).page_token, after.to_string());
        assert_eq!(page_of(&request, zone("c"), Some(after)).page_token, "");
    }
}
