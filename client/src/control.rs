//! Calls to the zone's control plane: attach, detach, the map. Any member can answer, so endpoints are tried in turn,
//! starting with the one that answered last.

mod link;
mod map;

use crate::client_token::client_token;
use crate::encryption::Keyring;
use crate::locality::Locality;
use ashlar_env::rng::{Rng, SeededRng};
use ashlar_proto::address::Address;
use ashlar_proto::client::{
    CallError, CallLimits, ControlPlaneClient, FailedTry, MemberChannel, PerMemberTimeout,
};
use ashlar_proto::connector::{Connector, Transport, transport};
use ashlar_proto::convert::ConvertError;
use ashlar_proto::reason::{ApiError, ErrorReason, Reason};
use ashlar_proto::retry::{is_undecided, is_worth_retrying};
use ashlar_proto::rpc::{AnyReply, AnyRpc, Rpc, reply_to};
use ashlar_proto::v1;
use ashlar_types::{Generation, VolumeId, ZoneId};
use map::read_map;
use std::sync::Arc;
use std::time::Duration;
use tonic::Status;

pub use crate::error::ControlError;
pub(crate) use link::{CloneLink, link_request};
pub use map::{Attached, VolumeMap};
pub(crate) use map::{SnapshotPin, policy};

/// Connect timeout per member.
const CONNECT_WITHIN: Duration = Duration::from_secs(1);
/// Timeout per member for a call that needs no other node.
const ANSWER_WITHIN: Duration = Duration::from_secs(3);
/// How long a call is retried that another member could serve, or the end of an election in another zone.
const ZONE_BACK_WITHIN: Duration = Duration::from_secs(2);

/// A client calls the control plane every 5 s (`task/poll.rs`). After this long without a call it counts as gone.
const CLIENT_GONE_AFTER: Duration = Duration::from_secs(7);
/// Interval between questions during that time.
const CLIENT_CHECK_EVERY: Duration = Duration::from_millis(500);

/// The members of a zone's control plane: the configured endpoints, and the members learned from it since.
#[derive(Clone, Debug)]
pub struct ControlPlane {
    reach: Transport,
    /// Tries the learned members first, because they are known to exist.
    client: ControlPlaneClient,
    /// The configured endpoints.
    named: Vec<MemberChannel>,
    pub(crate) keys: Keyring,
    pub(crate) locality: Locality,
    /// Encrypted volumes are attached without their key.
    pub(crate) is_for_ciphertext: bool,
    pub(crate) link: Option<CloneLink>,
    /// The local snapshot that a reader sees instead of the volume.
    pub(crate) snapshot: Option<SnapshotPin>,
    /// Sent with the polls of a reader.
    reader: Option<Arc<v1::VolumeReader>>,
}

impl ControlPlane {
    /// Members at these addresses (`ip:port` or `http://ip:port`). Makes no connection yet; call within
    /// a tokio runtime.
    ///
    /// # Errors
    /// [`ControlError::Endpoint`] if there is none or one is malformed.
    pub fn new(endpoints: &[String]) -> Result<Self, ControlError> {
        Self::over(transport(), endpoints)
    }

    /// The same over another network.
    ///
    /// # Errors
    /// See [`Self::new`].
    pub fn over(reach: Arc<dyn Connector>, endpoints: &[String]) -> Result<Self, ControlError> {
        let member = |endpoint: &String| {
            MemberChannel::at(endpoint, reach.as_ref(), CONNECT_WITHIN)
                .map_err(|_| ControlError::Endpoint(endpoint.clone()))
        };
        let named: Vec<MemberChannel> = endpoints.iter().map(member).collect::<Result<_, _>>()?;
        if named.is_empty() {
            return Err(ControlError::Endpoint("nothing".to_owned()));
        }
        Ok(Self {
            reach,
            client: client(named.clone()),
            named,
            keys: Keyring::default(),
            locality: Locality::default(),
            is_for_ciphertext: false,
            link: None,
            snapshot: None,
            reader: None,
        })
    }

    /// For a caller that takes an encrypted volume as it is stored.
    #[doc(hidden)]
    #[must_use]
    pub fn for_ciphertext(self) -> Self {
        Self { is_for_ciphertext: true, ..self }
    }

    /// Has its polls list this client among the volume's readers, or as the standby of `source`. The first call counts.
    pub(crate) fn poll_as_reader(&mut self, client_name: &str, source: Option<Generation>) {
        self.reader.get_or_insert_with(|| {
            Arc::new(v1::VolumeReader {
                client_name: client_name.to_owned(),
                process: SeededRng::system().next_u64(),
                standby_for_generation: source.map_or(0, |source| source.0),
                heard_millis_ago: 0,
            })
        });
    }

    /// Checks the master key, if the token is of an encrypted volume.
    pub(crate) async fn unlock(&mut self, token: &[u8]) -> Result<(), ControlError> {
        self.keys.unlock(&ashlar_proto::token::wrapped_key(token).unwrap_or_default(), "").await
    }

    /// If this client insists on encryption, checks that and the master key. For before it fences anybody.
    pub(crate) async fn check_encrypted(
        &mut self,
        volume: &str,
        within: Duration,
    ) -> Result<(), ControlError> {
        if !self.keys.insists {
            return Ok(());
        }
        let found = self.volume(volume, Generation::READER, within).await?;
        self.keys.unlock(&found.encryption_key, &found.master_key).await
    }

    /// An encrypted volume is attached only once its key is unwrapped, so that a wrong master key fences nobody.
    async fn call_attach(
        &mut self,
        within: Duration,
        each_within: Duration,
        request: &v1::AttachVolumeRequest,
    ) -> Result<v1::AttachVolumeResponse, ControlError> {
        self.check_encrypted(&request.volume, within).await?;
        let mut request =
            v1::AttachVolumeRequest { link_role: v1::LinkRole::Client.into(), ..request.clone() };
        // The second round is for a key that is rewrapped between two calls.
        for _ in 0..2 {
            match self.call(within, each_within, &request).await {
                Err(ControlError::Refused(error))
                    if error.exact_reason() == Some(ErrorReason::KeyNeeded) =>
                {
                    let detail = |name: &str| error.metadata.get(name).cloned().unwrap_or_default();
                    request.encryption_key = detail("encryption_key");
                    if !self.is_for_ciphertext {
                        self.keys.unlock(&request.encryption_key, &detail("master_key")).await?;
                    }
                }
                answer => return answer,
            }
        }
        self.call(within, each_within, &request).await
    }

    /// Connections to nodes are dialled the same way as those to members.
    pub(crate) fn transport(&self) -> Transport {
        Arc::clone(&self.reach)
    }

    /// Updates the member addresses from the control plane's report. The configured endpoints are tried after them.
    /// Returns whether anything changed.
    pub fn learn(&mut self, members: &[String]) -> bool {
        if members.is_empty() || self.members() == members {
            return false;
        }
        let member =
            |address: &String| MemberChannel::at(address, self.reach.as_ref(), CONNECT_WITHIN);
        let told = members.iter().filter_map(|address| member(address).ok());
        self.client = client(told.chain(self.named.iter().cloned()).collect());
        true
    }

    /// The members that the control plane last reported; empty if it has not yet.
    #[must_use]
    pub fn members(&self) -> Vec<String> {
        let members = self.client.members();
        let told = members.len() - self.named.len();
        members.iter().take(told).map(|member| member.address().to_owned()).collect()
    }

    /// Fetches the addresses of this zone's members; a member of any zone can answer.
    ///
    /// # Errors
    /// No member answered within `within`.
    pub async fn ask_members(
        &mut self,
        zone: ZoneId,
        within: Duration,
    ) -> Result<Vec<String>, ControlError> {
        let answer = self
            .call(
                within,
                per_member_timeout(within),
                &v1::ListMembersRequest { zone: zone.to_string(), ..Default::default() },
            )
            .await?;
        Ok(answer.members.into_iter().map(|member| member.address).collect())
    }

    /// Attaches a volume under a new generation. Idempotent per `client_token`, so a lost response is harmless.
    /// `fenced_by` names the operator who asserts that the previous client will never write again.
    ///
    /// # Errors
    /// The control plane rejected the call, or no member answered within `within`.
    pub async fn attach(
        &mut self,
        volume: &str,
        client_name: &str,
        client_token: &str,
        force: bool,
        fenced_by: Option<&str>,
        within: Duration,
    ) -> Result<Attached, ControlError> {
        let request = v1::AttachVolumeRequest {
            volume: volume.to_owned(),
            client_name: client_name.to_owned(),
            force,
            client_token: client_token.to_owned(),
            dry_run: false,
            old_client_fenced: fenced_by.is_some(),
            operator: fenced_by.unwrap_or_default().to_owned(),
            read_only: false,
            restore_role: v1::RestoreRole::Client.into(),
            ..Default::default()
        };
        self.attach_as(&request, within).await
    }

    pub(crate) async fn attach_as(
        &mut self,
        request: &v1::AttachVolumeRequest,
        within: Duration,
    ) -> Result<Attached, ControlError> {
        // The server uses its share of the timeout to wait for nodes to adopt the generation.
        let answer = self.call_attach(within, within, request).await?;
        let map = answer.map.ok_or(ConvertError::Missing("map"))?;
        Ok(Attached { map: read_map(&map)?, token: answer.token })
    }

    /// Gets read access to a volume, even if another client has it attached. Readers are not recorded, so there is
    /// nothing to detach.
    ///
    /// # Errors
    /// The control plane rejected the call, or no member answered within `within`.
    pub async fn attach_reader(
        &mut self,
        volume: &str,
        client_name: &str,
        within: Duration,
    ) -> Result<Attached, ControlError> {
        let client_token = client_token();
        let request = v1::AttachVolumeRequest {
            volume: volume.to_owned(),
            client_name: client_name.to_owned(),
            client_token: client_token.clone(),
            read_only: true,
            ..Default::default()
        };
        let answer = self.call_attach(within, per_member_timeout(within), &request).await?;
        let map = read_map(&answer.map.ok_or(ConvertError::Missing("map"))?)?;
        if !answer.read_only {
            // The control plane does not support readers, and has attached the volume instead.
            self.detach(volume, map.generation, &client_token, within).await?;
            return Err(ControlError::NoReaders);
        }
        let map = VolumeMap { generation: Generation::READER, ..map };
        Ok(Attached { map, token: answer.token })
    }

    /// Ends the attachment with this generation. Also succeeds if the volume is attached by another client, or not at
    /// all: this attachment is over either way.
    ///
    /// # Errors
    /// The control plane rejected the call, or no member answered within `within`.
    pub async fn detach(
        &mut self,
        volume: &str,
        generation: Generation,
        client_token: &str,
        within: Duration,
    ) -> Result<(), ControlError> {
        let request = v1::DetachVolumeRequest {
            volume: volume.to_owned(),
            generation: generation.0,
            force: false,
            client_token: client_token.to_owned(),
            dry_run: false,
        };
        let answer = self.call(within, per_member_timeout(within), &request).await;
        match answer {
            Ok(_) => Ok(()),
            Err(error) => match error.reason() {
                Some(Reason::Fenced | Reason::IncorrectState | Reason::VolumeNotFound) => Ok(()),
                _ => Err(error),
            },
        }
    }

    /// The newest committed map, and a fresh token if the given one belongs to the current attachment (otherwise an
    /// empty one).
    ///
    /// # Errors
    /// The control plane rejected the call, or no member answered within `within`.
    pub async fn map(
        &mut self,
        volume: &str,
        token: &[u8],
        within: Duration,
    ) -> Result<Attached, ControlError> {
        self.map_after(volume, (token, 0), within).await
    }

    /// The same for a client that has seen this epoch of the volume, so that a refusal can say that it was deleted.
    pub(crate) async fn map_after(
        &mut self,
        volume: &str,
        (token, known_epoch): (&[u8], u64),
        within: Duration,
    ) -> Result<Attached, ControlError> {
        if let Some(mut link) = self.link {
            return self.attach_link(&mut link, within).await;
        }
        let request = v1::GetVolumeMapRequest {
            volume: volume.to_owned(),
            token: token.to_vec(),
            known_epoch,
            ..Default::default()
        };
        // The largest map is about 30 MiB, and may take that long over a slow network.
        let answer = self.call(within, ANSWER_WITHIN, &request).await?;
        let map = read_map(&answer.map.ok_or(ConvertError::Missing("map"))?)?;
        let map = if let Some(snapshot) = self.snapshot { snapshot.confine(map)? } else { map };
        Ok(Attached { map, token: answer.token })
    }

    /// Gets the map and a token through a linked clone, and stores the number of its base snapshot in `link`.
    pub(crate) async fn attach_link(
        &mut self,
        link: &mut CloneLink,
        within: Duration,
    ) -> Result<Attached, ControlError> {
        let request = link_request(link.clone, link.role);
        let answer = self.call(within, per_member_timeout(within), &request).await?;
        link.snapshot = answer.base_snapshot;
        let map = VolumeMap {
            generation: Generation::READER,
            ..read_map(&answer.map.unwrap_or_default())?
        };
        Ok(Attached { map, token: answer.token })
    }

    /// The size of a volume in bytes: much cheaper than fetching its map.
    ///
    /// # Errors
    /// The control plane rejected the call, or no member answered within `within`.
    pub async fn size(&mut self, volume: VolumeId, within: Duration) -> Result<u64, ControlError> {
        Ok(self.size_of_attached(volume, (Generation::READER, None), within).await?.size_bytes)
    }

    /// The same, and also reports to the control plane that this attachment's client is alive.
    pub(crate) async fn size_of_attached(
        &mut self,
        volume: VolumeId,
        (generation, report): (Generation, Option<(v1::ClientReport, v1::ClientLocality)>),
        within: Duration,
    ) -> Result<PolledVolume, ControlError> {
        if self.link.is_some() || self.snapshot.is_some() {
            // A snapshot does not grow.
            return Ok(PolledVolume::default());
        }
        let reader = self.reader.as_deref().filter(|_| generation.is_readers()).cloned();
        let (attached_report, attached_locality) = report.unzip();
        let request = v1::GetVolumeRequest {
            attached_report,
            attached_locality,
            reader,
            ..lookup(&volume.to_string(), generation)
        };
        let answer = self.call(within, per_member_timeout(within), &request).await?;
        let volume = answer.volume.unwrap_or_default();
        Ok(PolledVolume {
            size_bytes: volume.geometry.ok_or(ConvertError::Missing("volume.geometry"))?.size_bytes,
            is_restoring: volume.restore.is_some(),
            generation: Generation(volume.generation),
            generation_floor: volume.generation_floor,
        })
    }

    /// Whether the volume's client is running. Waits until it calls the control plane again, or has been silent for 7 s.
    /// A client that is cut off counts as gone, so the caller must still fence it.
    ///
    /// # Errors
    /// The control plane rejected the call, or no member answered.
    #[doc(hidden)]
    pub async fn is_client_running(&mut self, volume: &str) -> Result<bool, ControlError> {
        let began = tokio::time::Instant::now();
        loop {
            let waited = began.elapsed();
            let found = self.volume(volume, Generation::READER, ANSWER_WITHIN).await?;
            let Some(client) = found.attachment else { return Ok(false) };
            let silence = match client.heard_millis_ago.map(Duration::from_millis) {
                Some(ago) if ago < waited => return Ok(true),
                Some(ago) => ago,
                None => Duration::from_millis(client.unheard_millis),
            };
            if silence.max(waited) >= CLIENT_GONE_AFTER {
                return Ok(false);
            }
            tokio::time::sleep(CLIENT_CHECK_EVERY).await;
        }
    }

    pub(crate) async fn volume(
        &mut self,
        volume: &str,
        generation: Generation,
        within: Duration,
    ) -> Result<v1::Volume, ControlError> {
        let request = lookup(volume, generation);
        let answer = self.call(within, per_member_timeout(within), &request).await?;
        Ok(answer.volume.ok_or(ConvertError::Missing("volume"))?)
    }

    /// Calls members in turn until one answers.
    ///
    /// # Errors
    /// The control plane rejected the call, or no member answered within `within`.
    #[doc(hidden)]
    pub async fn call<R: Rpc>(
        &mut self,
        within: Duration,
        each_within: Duration,
        request: &R,
    ) -> Result<R::Reply, ControlError> {
        self.call_any(within, each_within, request).await.map(reply_to::<R>)
    }

    async fn call_any(
        &mut self,
        within: Duration,
        each_within: Duration,
        request: &dyn AnyRpc,
    ) -> Result<AnyReply, ControlError> {
        let limits = CallLimits { within, each: PerMemberTimeout::AtMost(each_within) };
        let known = self.members();
        // An endpoint that is not a known member may belong to another cluster, so its "no such volume" is not
        // authoritative.
        let is_strangers = |failed: &FailedTry<'_>| {
            let is_member = known.iter().any(|member| member == failed.address);
            !known.is_empty() && !is_member && failed.status.is_some_and(is_volume_not_found)
        };
        // A member that is down must not hide what another one answered.
        let mut answered = None;
        let may_ask_next = |failed: &FailedTry<'_>| {
            if let Some(error) = failed.status.and_then(ApiError::from_status) {
                let needs_user =
                    ["volume_ids", "isolated"].iter().any(|key| error.metadata.contains_key(*key));
                if needs_user && within.saturating_sub(failed.left) >= ZONE_BACK_WITHIN {
                    return false;
                }
                let is_refusal = !is_undecided(&error) && !is_strangers(failed);
                answered =
                    Some(if is_refusal { Err(Box::new(error)) } else { Ok(failed.to_string()) });
            }
            failed.status.is_none_or(|status| is_worth_retrying(status, failed.left))
                || is_strangers(failed)
        };
        match self.client.call(limits, may_ask_next, |channel| request.send_any(channel)).await {
            Ok(answer) => Ok(answer),
            Err(CallError::Refused(status)) => Err(refused(&status)),
            Err(CallError::Unanswered { last, .. }) => {
                let last = answered.unwrap_or(Ok(last)).map_err(ControlError::Refused)?;
                let mut addresses: Vec<&str> = self
                    .client
                    .members()
                    .iter()
                    .map(|one| Address::new(one.address()).authority())
                    .collect();
                addresses.sort_unstable();
                addresses.dedup();
                Err(ControlError::Unreachable { within, endpoints: addresses.join(", "), last })
            }
        }
    }
}

/// What a client's poll tells of its volume.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct PolledVolume {
    pub(crate) size_bytes: u64,
    pub(crate) is_restoring: bool,
    /// That of the latest attach or detach.
    pub(crate) generation: Generation,
    /// It changes when the control plane is rescued.
    pub(crate) generation_floor: u64,
}

fn lookup(volume: &str, generation: Generation) -> v1::GetVolumeRequest {
    v1::GetVolumeRequest {
        volume: volume.to_owned(),
        attached_generation: generation.0,
        attached_build: Some(v1::Build::current()),
        ..Default::default()
    }
}

/// Timeout per member, given the total timeout: a hung member leaves time for the next.
pub(crate) fn per_member_timeout(within: Duration) -> Duration {
    ANSWER_WITHIN.min(within / 2)
}

fn client(members: Vec<MemberChannel>) -> ControlPlaneClient {
    ControlPlaneClient::new(members, || SeededRng::system().next_u64())
}

fn is_volume_not_found(status: &Status) -> bool {
    ApiError::from_status(status).is_some_and(|error| error.reason == Reason::VolumeNotFound)
}

fn refused(status: &Status) -> ControlError {
    match ApiError::from_status(status) {
        Some(error) => ControlError::Refused(Box::new(error)),
        None => ControlError::Status { code: status.code(), message: status.message().to_owned() },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_that_stands_still_leaves_time_for_the_next() {
        for seconds in [1, 4, 30] {
            let within = Duration::from_secs(seconds);
            assert!(per_member_timeout(within) * 2 <= within);
        }
    }

    fn strings(list: &[&str]) -> Vec<String> {
        list.iter().map(ToString::to_string).collect()
    }

    #[tokio::test]
    async fn the_members_that_the_zone_names_are_asked_first_and_replace_each_other() {
        let mut control = ControlPlane::new(&strings(&["127.0.0.1:1"])).unwrap();
        let names = |control: &ControlPlane| {
            let members = control.client.members().iter();
            members.map(|member| member.address().to_owned()).collect::<Vec<_>>()
        };
        assert!(!control.learn(&[]));
        assert!(control.learn(&strings(&["127.0.0.1:2", "127.0.0.1:3"])));
        assert!(!control.learn(&strings(&["127.0.0.1:2", "127.0.0.1:3"])));
        assert_eq!(names(&control), ["127.0.0.1:2", "127.0.0.1:3", "127.0.0.1:1"]);
        assert!(control.learn(&strings(&["127.0.0.1:4"])));
        assert_eq!(names(&control), ["127.0.0.1:4", "127.0.0.1:1"], "one that is gone is asked");
        assert_eq!(control.members(), ["127.0.0.1:4"]);
    }
}
