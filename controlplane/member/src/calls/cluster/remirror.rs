//! `ListRemirrors`: chunks with missing or filling replicas, and the zone's overall rebuild progress.
//!
//! `controlplane/core/src/describe/remirror.rs` defines the terms. The cost of a page does not depend on the number of chunks,
//! since this is called when thousands are waiting.

use crate::calls::cluster::limit::wire_limit;
use crate::errors::api_error;
use crate::methods::Reply;
use crate::step::CallStep;
use crate::time::{Now, millis};
use crate::zone::Zone;
use ashlar_controlplane_core::describe::remirror::{Remirror, RemirrorContext, RemirrorState};
use ashlar_controlplane_core::liveness;
use ashlar_controlplane_core::liveness::observe::Observations;
use ashlar_controlplane_core::state::ZoneState;
use ashlar_proto::reason::ApiError;
use ashlar_proto::v1;
use ashlar_types::{ChunkConfig, ChunkId, ChunkIndex, VolumeId};
use std::collections::BTreeMap;
use std::ops::Bound;

/// Maximum chunks per page.
const PAGE_MAX: u32 = 1_000;

pub(crate) fn list_remirrors(
    zone: &Zone,
    now: Now,
    request: &v1::ListRemirrorsRequest,
) -> Result<CallStep, ApiError> {
    Ok(CallStep::Done(Reply::ListRemirrors(remirrors(zone, now, request)?)))
}

pub(crate) fn remirrors(
    zone: &Zone,
    now: Now,
    request: &v1::ListRemirrorsRequest,
) -> Result<v1::ListRemirrorsResponse, ApiError> {
    let size = match request.page_size {
        0 => PAGE_MAX as usize,
        size if size <= PAGE_MAX => size as usize,
        _ => return Err(api_error::invalid("page_size", format!("at most {PAGE_MAX}"))),
    };
    let only = match request.volume.as_str() {
        "" => None,
        name => Some(zone.find(name)?.id),
    };
    let from = begin(&request.page_token, only)?;
    let Some(lead) = &zone.lead else { return Err(zone.not_leader()) };
    if !lead.seen.is_grace_period_over(now.time) {
        return Err(api_error::just_elected());
    }
    let budget = remirror_budget(zone, now);
    let (state, seen) = (&zone.state, &lead.seen);
    let verdicts = liveness::evaluate_nodes(now.time, state, seen);
    let space = lead.space(state, &verdicts, zone.options.peers_per_node_max);
    let (search, interrupted_for) =
        (lead.interruption.budget(now.time), lead.interruption.left(now.time));
    let (now, verdicts, space) = (now.time, &verdicts, &space);
    let known = RemirrorContext { now, state, seen, verdicts, space, search, interrupted_for };
    let is_meant = |config: &&ChunkConfig| only.is_none_or(|id| config.chunk.volume == id);
    let mut rest = state.configs_unrestored(from).take_while(is_meant).peekable();
    let page: Vec<&ChunkConfig> = rest.by_ref().take(size).collect();
    let last = page.last().filter(|_| rest.peek().is_some());
    let next_page_token = last.map(|config| token_of(config.chunk)).unwrap_or_default();
    let mut groups: BTreeMap<(VolumeId, Option<ChunkIndex>, Remirror), v1::Remirror> =
        BTreeMap::new();
    for config in page {
        let Some(remirror) = known.remirror(config) else { continue };
        let ChunkId { volume, index } = config.chunk;
        let since = millis(now.since(seen.unrestored_since(config.chunk)));
        let left = known.left(config, remirror.state).map_or(0, millis);
        let alone = only.map(|_| index);
        let group = groups
            .entry((volume, alone, remirror))
            .or_insert_with_key(|(_, _, remirror)| shown_remirror(zone, config, remirror));
        // Known for the group only if it is known for every chunk.
        let is_known = left > 0 && (group.chunks == 0 || group.left_millis > 0);
        group.left_millis = if is_known { group.left_millis.max(left) } else { 0 };
        group.chunks += 1;
        group.since_millis = group.since_millis.max(since);
        group.copied_bytes += known.copied_bytes(config);
        group.size_bytes += state.bytes_of(config.chunk) * config.learners.len() as u64;
    }
    let mut remirrors: Vec<v1::Remirror> = groups.into_values().collect();
    remirrors.sort_by(|one, other| {
        (&one.volume, one.first_chunk).cmp(&(&other.volume, other.first_chunk))
    });
    Ok(v1::ListRemirrorsResponse { remirrors, next_page_token, revision: None, budget })
}

/// How fast missing replicas are rebuilt. Only the leader knows.
pub(crate) fn remirror_budget(zone: &Zone, now: Now) -> Option<v1::RemirrorBudget> {
    let lead = zone.lead.as_ref()?;
    let (now, seen, search) = (now.time, &lead.seen, lead.search_budget(now.time, &zone.state));
    let (chunks, filling) = zone.state.count_unrestored();
    let [chunks, filling] = [chunks, filling].map(|count| u32::try_from(count).unwrap_or(u32::MAX));
    let left = seen.remirrors.estimated_time_left(now, seen.leads_since(), chunks);
    Some(v1::RemirrorBudget {
        chunks,
        filling,
        restored: seen.remirrors.recently_restored(now),
        left_millis: left.map_or(0, millis),
        searches_per_second: search.per_second.min(search.most_per_second.unwrap_or(u32::MAX)),
        only_urgent: search.only_urgent,
        search_times: search_times(&zone.state, seen),
        limit: zone.state.remirror_limit().map(wire_limit),
        lacks_room: lead.gate.lacks_room(),
    })
}

/// A group that starts at this chunk, with a count of zero.
fn shown_remirror(zone: &Zone, config: &ChunkConfig, remirror: &Remirror) -> v1::Remirror {
    let ChunkId { volume, index } = config.chunk;
    v1::Remirror {
        volume: volume.to_string(),
        name: zone.state.volume(volume).map(|known| known.name.clone()).unwrap_or_default(),
        first_chunk: index.0,
        cause: remirror.cause.clone(),
        blocked_on: remirror.blocked_on.iter().map(|node| node.0).collect(),
        next_action: remirror.next_action.clone(),
        state: wire_state(remirror.state).into(),
        ..Default::default()
    }
}

/// How long the searches of all nodes took.
fn search_times(state: &ZoneState, seen: &Observations) -> Vec<v1::SearchTime> {
    let mut all: BTreeMap<u32, u32> = BTreeMap::new();
    let nodes = state.nodes().filter_map(|record| seen.node(record.node));
    for time in nodes.flat_map(|view| &view.search_times) {
        let searches = all.entry(time.within_millis).or_default();
        *searches = searches.saturating_add(time.searches);
    }
    let time = |(within_millis, searches)| v1::SearchTime { within_millis, searches };
    all.into_iter().map(time).collect()
}

const fn wire_state(state: RemirrorState) -> v1::RemirrorState {
    match state {
        RemirrorState::Waiting => v1::RemirrorState::Waiting,
        RemirrorState::Returning => v1::RemirrorState::Returning,
        RemirrorState::Searching => v1::RemirrorState::Searching,
        RemirrorState::Filling => v1::RemirrorState::Filling,
        RemirrorState::Parked => v1::RemirrorState::Parked,
    }
}

/// Where a page begins.
fn begin(token: &str, only: Option<VolumeId>) -> Result<Bound<ChunkId>, ApiError> {
    if token.is_empty() {
        let first = |volume| Bound::Included(ChunkId { volume, index: ChunkIndex(0) });
        return Ok(only.map_or(Bound::Unbounded, first));
    }
    let last =
        chunk_of(token).ok_or_else(|| api_error::invalid("page_token", "invalid page token"))?;
    Ok(Bound::Excluded(last))
}

fn token_of(chunk: ChunkId) -> String {
    format!("{}/{}", chunk.volume, chunk.index.0)
}

fn chunk_of(token: &str) -> Option<ChunkId> {
    let (volume, index) = token.split_once('/')?;
    Some(ChunkId { volume: volume.parse().ok()?, index: ChunkIndex(index.parse().ok()?) })
}
