//! Calls to a zone's control plane: its state, and the volume of a run.
//!
//! Polls and floods keep their connections and leave a hung member quickly, which the operators' library does not.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use anyhow::{Context, anyhow};
use ashlar_admin::Admin;
use ashlar_admin::connect::ZoneClient;
use ashlar_client::VolumeOptions;
use ashlar_client::control::{ControlPlane, VolumeMap};
use ashlar_client::volume::client_token;
use ashlar_proto::client::{
    CallError, CallLimits, ControlPlaneClient, FailedTry, PerMemberTimeout, is_broken,
};
use ashlar_proto::connector::transport;
use ashlar_proto::reason::{ApiError, Reason};
use ashlar_proto::rpc::{AnyReply, AnyRpc, Rpc, reply_to};
use ashlar_proto::v1;
use tokio::time::{sleep, timeout};
use tonic::{Code, Status};

use crate::region::backends::ProcessRole;

mod operator;

/// Timeout for connecting to one member.
const CONNECT_WITHIN: Duration = Duration::from_secs(1);

/// Timeout for one member's answer.
const ANSWER_WITHIN: Duration = Duration::from_secs(3);

/// Total timeout across all members for one status poll.
const LOOK_WITHIN: Duration = Duration::from_secs(3);

/// Timeout of a call. A leader election takes about a second, a container start longer.
const CALL_WITHIN: Duration = Duration::from_secs(30);

/// Polling interval while waiting for a state.
const ASK_INTERVAL: Duration = Duration::from_millis(200);

/// Options for attaching a run's volumes. A reader coexists with the current attachment.
pub(crate) fn client(reader: bool) -> VolumeOptions {
    VolumeOptions { client_name: "ashlar chaos".to_owned(), reader, ..VolumeOptions::default() }
}

/// Nodes of a chunk, by role.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct NodesByRole {
    /// The primary.
    pub(crate) primary: u32,
    /// The other nodes with an in-sync replica.
    pub(crate) secondaries: Vec<u32>,
    /// Writes wait while fewer replicas are in sync.
    pub(crate) copies_min: usize,
}

impl NodesByRole {
    /// All nodes with an in-sync replica.
    pub(crate) fn nodes(&self) -> impl Iterator<Item = u32> {
        std::iter::once(self.primary).chain(self.secondaries.iter().copied())
    }
}

/// Why a volume was not created.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CreateRejection {
    /// The zone has no space for it.
    NoSpace,
    /// The zone that was called rejected it on behalf of one that does not answer in time.
    Shed,
    /// The zone was busy, or did not answer.
    Other,
}

/// The control plane of one zone.
#[derive(Clone, Debug)]
pub(crate) struct ZoneApi {
    zone: String,
    endpoints: Vec<String>,
    client: ControlPlaneClient,
    /// Members that were participating whenever the zone was found healthy.
    pub(crate) members: BTreeSet<u64>,
}

impl ZoneApi {
    /// The control plane of `zone`, whose members are at `endpoints`. Call within a tokio runtime.
    ///
    /// # Errors
    /// If there is no address, or one is malformed.
    pub(crate) fn new(zone: &str, endpoints: Vec<String>) -> anyhow::Result<Self> {
        anyhow::ensure!(!endpoints.is_empty(), "no member of zone {zone} has an address");
        let client = ControlPlaneClient::at(&endpoints, &*transport(), CONNECT_WITHIN)
            .context("use an address")?;
        Ok(Self { zone: zone.to_owned(), endpoints, client, members: BTreeSet::new() })
    }

    /// Addresses of the members.
    pub(crate) fn endpoints(&self) -> &[String] {
        &self.endpoints
    }

    async fn call<R: Rpc>(&mut self, within: Duration, request: &R) -> Result<R::Reply, CallError> {
        let each = PerMemberTimeout::AtMost(ANSWER_WITHIN);
        self.call_with(CallLimits { within, each }, request).await
    }

    /// Makes any call.
    ///
    /// # Errors
    /// If it is refused, or no member answers.
    pub(crate) async fn ask<R: Rpc>(&mut self, request: &R) -> anyhow::Result<R::Reply> {
        self.call(CALL_WITHIN, request).await.map_err(|error| anyhow::anyhow!("{error:?}"))
    }

    async fn call_with<R: Rpc>(
        &mut self,
        limits: CallLimits,
        request: &R,
    ) -> Result<R::Reply, CallError> {
        self.call_any(limits, request).await.map(reply_to::<R>)
    }

    async fn call_any(
        &mut self,
        limits: CallLimits,
        request: &dyn AnyRpc,
    ) -> Result<AnyReply, CallError> {
        let may_ask_next = |failed: &FailedTry<'_>| failed.status.is_none_or(is_worth_retrying);
        self.client.call(limits, may_ask_next, |channel| request.send_any(channel)).await
    }

    /// State of the zone, as its leader sees it.
    ///
    /// # Errors
    /// If no member answers within `within`.
    pub(crate) async fn status(
        &mut self,
        within: Duration,
    ) -> anyhow::Result<v1::GetStatusResponse> {
        let each = PerMemberTimeout::AtMost(ANSWER_WITHIN);
        self.status_with(CallLimits { within, each }).await
    }

    /// The status, for frequent polling. A hung member leaves time to try the others.
    ///
    /// # Errors
    /// If no member answers promptly.
    pub(crate) async fn quick_status(&mut self) -> anyhow::Result<v1::GetStatusResponse> {
        self.status_with(CallLimits { within: LOOK_WITHIN, each: PerMemberTimeout::HalfOfRest })
            .await
    }

    async fn status_with(&mut self, limits: CallLimits) -> anyhow::Result<v1::GetStatusResponse> {
        let request = v1::GetStatusRequest { zone: self.zone.clone(), ..Default::default() };
        let answer = self.call_with(limits, &request);
        answer.await.map_err(explain)
    }

    /// Waits until the zone has been continuously healthy for `steady`: every node is up, every chunk has all its
    /// replicas, and the members that participated when it was last healthy do so again. Returns when that period
    /// began, or `None` after `within`.
    pub(crate) async fn whole(&mut self, within: Duration, steady: Duration) -> Option<Instant> {
        let deadline = Instant::now() + within;
        let mut since = None;
        while since.is_some() || Instant::now() < deadline {
            let asked = Instant::now();
            // A zone without a leader returns no status, and is not healthy.
            let status = self.status(ANSWER_WITHIN).await.ok().filter(is_whole);
            let is_whole = status.is_some_and(|status| note_members(&mut self.members, &status));
            since = is_whole.then(|| since.unwrap_or(asked));
            if since.is_some_and(|since| since.elapsed() >= steady) {
                return since;
            }
            sleep(ASK_INTERVAL).await;
        }
        None
    }

    /// The leader's events since a revision; none if it does not answer.
    pub(crate) async fn events(&mut self, from_revision: u64) -> Vec<v1::Event> {
        let request = v1::WatchEventsRequest { zone: self.zone.clone(), from_revision };
        let first = async { self.call(ANSWER_WITHIN, &request).await.ok()?.message().await.ok()? };
        timeout(ANSWER_WITHIN, first).await.ok().flatten().unwrap_or_default().events
    }

    /// Waits until a node is up, or a member participates.
    ///
    /// # Errors
    /// If the status does not show that within `within`.
    pub(crate) async fn await_part(
        &mut self,
        role: &ProcessRole,
        within: Duration,
    ) -> anyhow::Result<()> {
        let seen = async {
            while !self.quick_status().await.is_ok_and(|status| has_part(&status, role)) {
                sleep(ASK_INTERVAL).await;
            }
        };
        timeout(within, seen).await.ok().context("it has not joined the zone: see its log")
    }

    /// Creates a volume; returns its id.
    ///
    /// # Errors
    /// If the control plane rejects the call or does not answer.
    pub(crate) async fn create_volume(
        &mut self,
        name: &str,
        size_bytes: u64,
        chunk_bytes: u64,
    ) -> anyhow::Result<String> {
        let request = v1::CreateVolumeRequest {
            name: name.to_owned(),
            size_bytes,
            chunk_bytes,
            ..Default::default()
        };
        self.create(CALL_WITHIN, request).await.map_err(explain)
    }

    /// Dry run of a volume creation.
    ///
    /// # Errors
    /// If the control plane rejects the call or does not answer within `within`.
    pub(crate) async fn plan_volume(
        &mut self,
        size_bytes: u64,
        chunk_bytes: u64,
        within: Duration,
    ) -> anyhow::Result<()> {
        let request = v1::CreateVolumeRequest {
            size_bytes,
            chunk_bytes,
            dry_run: true,
            ..Default::default()
        };
        self.create(within, request).await.map(drop).map_err(explain)
    }

    async fn create(
        &mut self,
        within: Duration,
        request: v1::CreateVolumeRequest,
    ) -> Result<String, CallError> {
        let (client_token, zone) = (client_token(), self.zone.clone());
        let request = v1::CreateVolumeRequest { client_token, zone, ..request };
        let answer = self.call(within, &request);
        Ok(answer.await?.volume.unwrap_or_default().id)
    }

    /// Requests a volume that does not fit.
    ///
    /// # Errors
    /// If the volume is created, or rejected without a reason.
    pub(crate) async fn ask_for_too_much(
        &mut self,
        name: &str,
        size_bytes: u64,
    ) -> anyhow::Result<CreateRejection> {
        let (name, client_token, zone) = (name.to_owned(), client_token(), self.zone.clone());
        let request =
            v1::CreateVolumeRequest { name, size_bytes, client_token, zone, ..Default::default() };
        let rejection = |status: &Status| {
            ApiError::from_status(status).map(|error| match error.reason {
                Reason::InsufficientVolumeCapacity => CreateRejection::NoSpace,
                Reason::ZoneShedding | Reason::ZoneUnreachable => CreateRejection::Shed,
                _ => CreateRejection::Other,
            })
        };
        let may_ask_next = |failed: &FailedTry<'_>| {
            let is_shed = failed.status.and_then(rejection) == Some(CreateRejection::Shed);
            !is_shed && failed.status.is_none_or(is_worth_retrying)
        };
        let each = PerMemberTimeout::AtMost(ANSWER_WITHIN);
        let limits = CallLimits { within: ANSWER_WITHIN, each };
        let answer = self.client.call(limits, may_ask_next, |channel| request.send(channel));
        match answer.await {
            Ok(_) => Err(anyhow!("a volume of {size_bytes} bytes was created")),
            Err(CallError::Refused(status)) => {
                rejection(&status).with_context(|| format!("rejected without a reason: {status}"))
            }
            Err(CallError::Unanswered { .. }) => Ok(CreateRejection::Other),
        }
    }

    /// The operators' library at these members.
    pub(crate) fn admin(&self) -> Admin {
        ZoneClient::of(self.endpoints.clone()).with_timeout(CALL_WITHIN).admin()
    }

    /// Waits until every volume of the zone can be attached.
    pub(crate) async fn await_all_volumes(&mut self) {
        let is_new = |volume: &v1::Volume| volume.state() == v1::VolumeState::Creating;
        while !self.quick_status().await.is_ok_and(|status| !status.volumes.iter().any(is_new)) {
            sleep(ASK_INTERVAL).await;
        }
    }

    /// Waits until a new volume can be attached.
    ///
    /// # Errors
    /// If that takes too long, or the control plane does not answer.
    pub(crate) async fn await_volume(&mut self, id: &str) -> anyhow::Result<()> {
        let deadline = Instant::now() + CALL_WITHIN;
        loop {
            let request = v1::GetVolumeRequest { volume: id.to_owned(), ..Default::default() };
            let answer = self.call(CALL_WITHIN, &request);
            let volume = answer.await.map_err(explain)?.volume.unwrap_or_default();
            if volume.state() != v1::VolumeState::Creating {
                return Ok(());
            }
            anyhow::ensure!(
                Instant::now() < deadline,
                "timed out waiting for its chunks to be served"
            );
            sleep(ASK_INTERVAL).await;
        }
    }

    /// Deletes a volume by id or name, even if attached. A missing volume is not an error.
    ///
    /// # Errors
    /// If the control plane rejects the call or does not answer.
    pub(crate) async fn delete_volume(&mut self, volume: &str) -> anyhow::Result<()> {
        let request = v1::DeleteVolumeRequest {
            volume: volume.to_owned(),
            force: true,
            client_token: client_token(),
            dry_run: false,
            purge: false,
        };
        let answer = self.call(CALL_WITHIN, &request);
        match answer.await {
            Ok(_) => Ok(()),
            Err(CallError::Refused(status)) if is_volume_not_found(&status) => Ok(()),
            Err(error) => Err(explain(error)),
        }
    }

    /// The nodes that hold each chunk of a volume, in the order of the chunks.
    ///
    /// # Errors
    /// If the control plane does not answer.
    pub(crate) async fn holders(&self, volume: &str) -> anyhow::Result<Vec<NodesByRole>> {
        let mut control = ControlPlane::new(&self.endpoints)?;
        Ok(holders_in(&control.map(volume, &[], CALL_WITHIN).await?.map))
    }

    /// Likewise for many volumes, keyed by id. Skips deleted volumes.
    ///
    /// # Errors
    /// If the control plane does not answer.
    pub(crate) async fn holders_of_each<'a>(
        &self,
        volumes: Vec<&'a str>,
    ) -> anyhow::Result<BTreeMap<&'a str, Vec<NodesByRole>>> {
        let mut control = ControlPlane::new(&self.endpoints)?;
        let mut all = BTreeMap::new();
        for volume in volumes {
            match control.map(volume, &[], CALL_WITHIN).await {
                Ok(attached) => {
                    all.insert(volume, holders_in(&attached.map));
                }
                Err(error) if error.reason() == Some(Reason::VolumeNotFound) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Ok(all)
    }
}

fn holders_in(map: &VolumeMap) -> Vec<NodesByRole> {
    let holders = map.configs.iter().map(|chunk| NodesByRole {
        primary: chunk.primary.node.0,
        secondaries: chunk.secondaries().map(|replica| replica.node.0).collect(),
        copies_min: usize::from(chunk.copies_min),
    });
    holders.collect()
}

fn is_whole(status: &v1::GetStatusResponse) -> bool {
    let all_up = status.nodes.iter().all(|node| node.state() == v1::NodeState::Up);
    let chunks = status.chunks.unwrap_or_default();
    all_up && status.leader != 0 && chunks.whole == chunks.total
}

fn takes_part(member: &v1::Member) -> bool {
    (member.leader || member.reachable) && member.forgetful.is_empty()
}

fn has_part(status: &v1::GetStatusResponse, role: &ProcessRole) -> bool {
    match role {
        ProcessRole::Client => false,
        ProcessRole::Node(id) => {
            status.nodes.iter().any(|node| node.id == *id && node.state() == v1::NodeState::Up)
        }
        ProcessRole::Member { id, .. } => {
            status.members.iter().any(|member| member.id == *id && takes_part(member))
        }
    }
}

/// Adds the currently participating members to `known`. Returns whether every known member that was not removed
/// participates.
fn note_members(known: &mut BTreeSet<u64>, status: &v1::GetStatusResponse) -> bool {
    known.extend(status.members.iter().filter(|member| takes_part(member)).map(|member| member.id));
    status.members.iter().all(|member| takes_part(member) || !known.contains(&member.id))
}

/// Whether the call is worth retrying, later or at another member.
fn is_worth_retrying(status: &Status) -> bool {
    let passing = [Code::Unavailable, Code::Cancelled, Code::Unknown, Code::DeadlineExceeded];
    // A graceful shutdown closes connections with HTTP/2's NO_ERROR, which gRPC reports as an internal error.
    passing.contains(&status.code())
        || is_broken(status)
        || ApiError::from_status(status).is_some_and(|error| error.reason == Reason::Throttled)
}

fn is_volume_not_found(status: &Status) -> bool {
    ApiError::from_status(status).is_some_and(|error| error.reason == Reason::VolumeNotFound)
}

fn explain(error: CallError) -> anyhow::Error {
    match error {
        CallError::Refused(status) => anyhow!("{}", status.message()),
        CallError::Unanswered { last, .. } => {
            anyhow!("no control-plane member answered; last attempt: {last}")
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Arc;

    #[test]
    fn a_member_that_ends_before_it_answers_is_no_refusal() {
        let mut status = Status::internal("h2 protocol error");
        assert!(!is_worth_retrying(&status), "an error returned by a member");
        status.set_source(Arc::new(std::io::Error::other("the connection was closed")));
        assert!(is_worth_retrying(&status));
    }

    #[test]
    fn a_member_that_is_away_or_has_lost_entries_takes_no_part() {
        let member = |id, reachable, lost: &str| v1::Member {
            id,
            reachable,
            forgetful: lost.to_owned(),
            ..Default::default()
        };
        let members =
            vec![member(1, true, ""), member(2, false, ""), member(3, true, "lost entries")];
        let status = v1::GetStatusResponse { members, ..Default::default() };
        assert_eq!(
            [1, 2, 3].map(|id| note_members(&mut [id].into(), &status)),
            [true, false, false]
        );
        let mut known = BTreeSet::new();
        assert!(note_members(&mut known, &status) && known == [1].into());
    }

    #[test]
    fn a_zone_is_whole_when_all_nodes_are_up_and_all_chunks_have_their_copies() {
        let node = |state: v1::NodeState| v1::Node { state: state.into(), ..Default::default() };
        let status = |state, whole| v1::GetStatusResponse {
            leader: 1,
            nodes: vec![node(v1::NodeState::Up), node(state)],
            chunks: Some(v1::ChunkCounts { total: 4, whole, ..Default::default() }),
            ..Default::default()
        };
        assert!(is_whole(&status(v1::NodeState::Up, 4)));
        assert!(!is_whole(&status(v1::NodeState::Up, 3)));
        assert!(!is_whole(&status(v1::NodeState::Dead, 4)));
    }
}
