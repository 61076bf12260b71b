//! Calls to the zone's control plane: attach, detach, the map. Any member answers, so endpoints
//! are tried in turn, beginning with the one that answered last.

use ashlar_client_core::WaitPolicy;
use ashlar_env::rng::{Rng, SeededRng};
use ashlar_proto::GRPC_MESSAGE_BYTES_MAX;
use ashlar_proto::client::{
    CallError, CallLimits, ControlPlaneClient, EachWithin, FailedTry, MemberChannel, is_broken,
};
use ashlar_proto::connector::{Connector, TcpConnector};
use ashlar_proto::convert::ConvertError;
use ashlar_proto::deadline::BoundedChannel;
use ashlar_proto::reason::{ApiError, Reason};
use ashlar_proto::v1;
use ashlar_proto::v1::cluster_service_client::ClusterServiceClient;
use ashlar_proto::v1::volume_service_client::VolumeServiceClient;
use ashlar_types::message::cluster::PeerAddress;
use ashlar_types::{ChunkConfig, Generation, Geometry, IdError, NodeId, VolumeId, ZoneId};
use std::collections::BTreeMap;
use std::future::Future;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use thiserror::Error;
use tonic::{Code, Response, Status};

/// How long one member may take to accept a connection.
const CONNECT_WITHIN: Duration = Duration::from_secs(1);
/// How long one member may take to answer a question that needs no other node.
const ANSWER_WITHIN: Duration = Duration::from_secs(3);
/// With less time left another try would bring no answer, and lose what the last member said.
const WORTH_ASKING: Duration = Duration::from_millis(500);

/// Everything a client needs to find a volume's data.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VolumeMap {
    /// The volume.
    pub volume: VolumeId,
    /// Its name; may be empty.
    pub name: String,
    /// Its size and that of its chunks.
    pub geometry: Geometry,
    /// What happens when a request cannot be carried out for a long time, unless the attachment says.
    pub policy: WaitPolicy,
    /// Generation of the attachment, that the configurations carry; [`Generation::READER`] for a reader.
    pub generation: Generation,
    /// Configuration of every chunk.
    pub configs: Vec<ChunkConfig>,
    /// Addresses of nodes on the primary network.
    pub addresses: BTreeMap<NodeId, SocketAddr>,
    /// `ip:port` of the members of the control plane; empty: not told.
    pub members: Vec<String>,
}

/// An attachment as the control plane gives it.
#[derive(Clone, Debug)]
pub struct Attached {
    /// The map under the new generation.
    pub map: VolumeMap,
    /// Signed right to use the volume.
    pub token: Vec<u8>,
}

/// Why a call to the control plane failed.
#[derive(Clone, Debug, Error)]
pub enum ControlError {
    /// An endpoint is no address.
    #[error("{0} is not an endpoint of a control plane")]
    Endpoint(String),
    /// No member answered in time.
    #[error("no member of the control plane answered within {within:?} at {endpoints}: {last}")]
    Unreachable {
        /// How long it was tried.
        within: Duration,
        /// Who was asked.
        endpoints: String,
        /// What went wrong last.
        last: String,
    },
    /// Refused with a reason.
    #[error("{}: {}", .0.reason.text(), .0.message)]
    Refused(Box<ApiError>),
    /// Refused without one.
    #[error("the control plane answered {code}: {message}")]
    Status {
        /// gRPC code.
        code: Code,
        /// Its words.
        message: String,
    },
    /// The control plane is of a release that has no readers beside an attachment.
    #[error(
        "the control plane is of an earlier release, which lets nobody read beside the client that has \
         the volume; upgrade its members"
    )]
    NoReaders,
    /// The answer is not what it should be.
    #[error("the control plane's answer is malformed: {0}")]
    Answer(#[from] ConvertError),
    /// The answer names no proper volume.
    #[error("the control plane's answer is malformed: {0}")]
    Id(#[from] IdError),
}

impl ControlError {
    /// The stable reason, if the control plane gave one.
    #[must_use]
    pub fn reason(&self) -> Option<Reason> {
        match self {
            Self::Refused(error) => Some(error.reason),
            Self::Endpoint(_)
            | Self::Unreachable { .. }
            | Self::Status { .. }
            | Self::NoReaders
            | Self::Answer(_)
            | Self::Id(_) => None,
        }
    }
}

/// The members of a zone's control plane: those that were named, and those that it named since.
#[derive(Clone, Debug)]
pub struct ControlPlane {
    reach: Arc<dyn Connector>,
    /// Those that it named first: they are there.
    client: ControlPlaneClient,
    /// Those that were named at the beginning.
    named: Vec<MemberChannel>,
}

impl ControlPlane {
    /// Members at these addresses (`ip:port` or `http://ip:port`). Makes no connection yet; call within
    /// a tokio runtime.
    ///
    /// # Errors
    /// [`ControlError::Endpoint`] if there is none or one is malformed.
    pub fn new(endpoints: &[String]) -> Result<Self, ControlError> {
        Self::over(Arc::new(TcpConnector), endpoints)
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
        Ok(Self { reach, client: client(named.clone()), named })
    }

    /// Takes in where the members are now, as the control plane says. Those that were named at the
    /// beginning are asked after them. True if that is news.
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

    /// The members that the control plane named last; empty: none yet.
    #[must_use]
    pub fn members(&self) -> Vec<String> {
        let members = self.client.members();
        let told = members.len() - self.named.len();
        members.iter().take(told).map(|member| member.address().to_owned()).collect()
    }

    /// Asks where the members of this zone are; any zone's member may be asked.
    ///
    /// # Errors
    /// No member answered within `within`.
    pub async fn ask_members(
        &mut self,
        zone: ZoneId,
        within: Duration,
    ) -> Result<Vec<String>, ControlError> {
        let answer = self
            .ask(within, one_of_several(within), |channel| {
                let request =
                    v1::ListMembersRequest { zone: zone.to_string(), ..Default::default() };
                let mut client = ClusterServiceClient::new(channel);
                async move { client.list_members(request).await }
            })
            .await?;
        Ok(answer.members.into_iter().map(|member| member.address).collect())
    }

    /// Attaches a volume under a new generation. The same `client_token` again continues the
    /// same attachment, so a lost answer does no harm. `fenced_by` states in whose name nobody who had
    /// it before writes again.
    ///
    /// # Errors
    /// What the control plane refused, or no member answered within `within`.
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
        };
        // Waiting for nodes to adopt the generation is the server's part of the time.
        let answer = self
            .call(within, within, |mut client| {
                let request = request.clone();
                async move { client.attach_volume(request).await }
            })
            .await?;
        let map = answer.map.ok_or(ConvertError::Missing("map"))?;
        Ok(Attached { map: read_map(&map)?, token: answer.token })
    }

    /// The right to read a volume beside whoever has it attached. Nothing is on record of it, so there is
    /// nothing to detach.
    ///
    /// # Errors
    /// What the control plane refused, or no member answered within `within`.
    pub async fn attach_reader(
        &mut self,
        volume: &str,
        client_name: &str,
        within: Duration,
    ) -> Result<Attached, ControlError> {
        let client_token = crate::volume::client_token();
        let request = v1::AttachVolumeRequest {
            volume: volume.to_owned(),
            client_name: client_name.to_owned(),
            client_token: client_token.clone(),
            read_only: true,
            ..Default::default()
        };
        let answer = self
            .call(within, one_of_several(within), |mut client| {
                let request = request.clone();
                async move { client.attach_volume(request).await }
            })
            .await?;
        let map = read_map(&answer.map.ok_or(ConvertError::Missing("map"))?)?;
        if !answer.read_only {
            // It did not know what it was asked, and has attached the volume.
            self.detach(volume, map.generation, &client_token, within).await?;
            return Err(ControlError::NoReaders);
        }
        let map = VolumeMap { generation: Generation::READER, ..map };
        Ok(Attached { map, token: answer.token })
    }

    /// Ends the attachment with this generation. A volume that is attached by another client, or
    /// not at all, is no error: this attachment is over either way.
    ///
    /// # Errors
    /// What the control plane refused, or no member answered within `within`.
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
        let answer = self
            .call(within, one_of_several(within), |mut client| {
                let request = request.clone();
                async move { client.detach_volume(request).await }
            })
            .await;
        match answer {
            Ok(_) => Ok(()),
            Err(error) => match error.reason() {
                Some(Reason::Fenced | Reason::IncorrectState | Reason::VolumeNotFound) => Ok(()),
                _ => Err(error),
            },
        }
    }

    /// The newest committed map, and a fresh token in exchange for one of the present attachment
    /// (else an empty one).
    ///
    /// # Errors
    /// What the control plane refused, or no member answered within `within`.
    pub async fn map(
        &mut self,
        volume: &str,
        token: &[u8],
        within: Duration,
    ) -> Result<Attached, ControlError> {
        let request = v1::GetVolumeMapRequest {
            volume: volume.to_owned(),
            token: token.to_vec(),
            ..Default::default()
        };
        // The largest map is some 30 MiB: it may take that long over a slow network.
        let answer = self
            .call(within, ANSWER_WITHIN, |mut client| {
                let request = request.clone();
                async move { client.get_volume_map(request).await }
            })
            .await?;
        let map = read_map(&answer.map.ok_or(ConvertError::Missing("map"))?)?;
        Ok(Attached { map, token: answer.token })
    }

    /// The size of a volume in bytes: much less to ask for than its map.
    ///
    /// # Errors
    /// What the control plane refused, or no member answered within `within`.
    pub async fn size(&mut self, volume: VolumeId, within: Duration) -> Result<u64, ControlError> {
        self.size_of_attached(volume, Generation::READER, within).await
    }

    /// The same, and lets the control plane know that the client with this attachment is there.
    pub(crate) async fn size_of_attached(
        &mut self,
        volume: VolumeId,
        generation: Generation,
        within: Duration,
    ) -> Result<u64, ControlError> {
        let request = v1::GetVolumeRequest {
            volume: volume.to_string(),
            attached_generation: generation.0,
            ..Default::default()
        };
        let answer = self
            .call(within, one_of_several(within), |mut client| {
                let request = request.clone();
                async move { client.get_volume(request).await }
            })
            .await?;
        let geometry = answer.volume.and_then(|volume| volume.geometry);
        Ok(geometry.ok_or(ConvertError::Missing("volume.geometry"))?.size_bytes)
    }

    async fn call<T, F, R>(
        &mut self,
        within: Duration,
        each_within: Duration,
        call: F,
    ) -> Result<T, ControlError>
    where
        F: Fn(VolumeServiceClient<BoundedChannel>) -> R,
        R: Future<Output = Result<Response<T>, Status>>,
    {
        self.ask(within, each_within, |channel| {
            call(
                VolumeServiceClient::new(channel).max_decoding_message_size(GRPC_MESSAGE_BYTES_MAX),
            )
        })
        .await
    }

    /// Calls members in turn until one answers.
    async fn ask<T, F, R>(
        &mut self,
        within: Duration,
        each_within: Duration,
        call: F,
    ) -> Result<T, ControlError>
    where
        F: Fn(BoundedChannel) -> R,
        R: Future<Output = Result<Response<T>, Status>>,
    {
        let limits = CallLimits { within, each: EachWithin::AtMost(each_within) };
        let known = self.members();
        // An endpoint that is no known member may be of another cluster: that it has no such volume is no answer.
        let is_strangers = |failed: &FailedTry<'_>| {
            let is_member = known.iter().any(|member| member == failed.address);
            !known.is_empty() && !is_member && failed.status.is_some_and(has_no_volume)
        };
        let may_ask_next = |failed: &FailedTry<'_>| {
            failed.status.is_none_or(|status| may_answer_elsewhere(status, failed.left))
                || is_strangers(failed)
        };
        match self.client.call(limits, may_ask_next, call).await {
            Ok(answer) => Ok(answer),
            Err(CallError::Refused(status)) => Err(refused(&status)),
            Err(CallError::Unanswered { last, .. }) => {
                let addresses: Vec<&str> =
                    self.client.members().iter().map(MemberChannel::address).collect();
                Err(ControlError::Unreachable { within, endpoints: addresses.join(", "), last })
            }
        }
    }
}

/// How long one member may take, if all of them together have this time: one that stands still leaves time for the next.
fn one_of_several(within: Duration) -> Duration {
    ANSWER_WITHIN.min(within / 2)
}

fn client(members: Vec<MemberChannel>) -> ControlPlaneClient {
    ControlPlaneClient::new(members, || SeededRng::system().next_u64())
}

/// Whether another member, or the same one later, may answer what this one did not.
fn may_answer_elsewhere(status: &Status, left: Duration) -> bool {
    let is_throttled =
        || ApiError::from_status(status).is_some_and(|error| error.reason == Reason::Throttled);
    match status.code() {
        // A member that ends breaks the connection, which has several codes.
        _ if is_broken(status) => true,
        Code::Unavailable | Code::Cancelled | Code::Unknown => true,
        // It had a part of the time, and the next try is the same call.
        Code::DeadlineExceeded => left > WORTH_ASKING,
        Code::ResourceExhausted => is_throttled(),
        _ => false,
    }
}

fn has_no_volume(status: &Status) -> bool {
    ApiError::from_status(status).is_some_and(|error| error.reason == Reason::VolumeNotFound)
}

fn refused(status: &Status) -> ControlError {
    match ApiError::from_status(status) {
        Some(error) => ControlError::Refused(Box::new(error)),
        None => ControlError::Status { code: status.code(), message: status.message().to_owned() },
    }
}

/// The policy of a volume whose requests fail after so many milliseconds; 0: never.
pub(crate) const fn policy(error_after_millis: u64) -> WaitPolicy {
    match error_after_millis {
        0 => WaitPolicy::Wait,
        millis => WaitPolicy::EioAfter(Duration::from_millis(millis)),
    }
}

fn read_map(wire: &v1::VolumeMap) -> Result<VolumeMap, ControlError> {
    let volume = wire.volume.as_ref().ok_or(ConvertError::Missing("map.volume"))?;
    let geometry = wire.geometry.as_ref().ok_or(ConvertError::Missing("map.geometry"))?;
    let configs = wire.chunks.iter().map(TryInto::try_into).collect::<Result<_, _>>()?;
    let mut addresses = BTreeMap::new();
    for node in &wire.nodes {
        let peer: PeerAddress = node.try_into()?;
        // One odd address must not keep the client from all other nodes.
        match peer.primary_address.parse() {
            Ok(address) => {
                addresses.insert(peer.node, address);
            }
            Err(error) => tracing::warn!(node = %peer.node, %error, "address of a node"),
        }
    }
    Ok(VolumeMap {
        volume: volume.id.parse()?,
        name: volume.name.clone(),
        geometry: geometry.try_into()?,
        policy: policy(volume.error_after_millis),
        generation: Generation(wire.generation),
        configs,
        addresses,
        members: wire.members.clone(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_that_was_too_slow_or_ended_is_followed_by_the_next() {
        let (much, little) = (Duration::from_secs(7), Duration::from_millis(150));
        let late = ApiError::new(Reason::DeadlineExceeded, "not committed in time").to_status();
        assert!(may_answer_elsewhere(&late, much));
        assert!(!may_answer_elsewhere(&late, little), "it says what it waited for");
        let mut status = Status::internal("h2 protocol error");
        assert!(!may_answer_elsewhere(&status, much), "a member said so");
        status.set_source(Arc::new(std::io::Error::other("the connection has ended")));
        assert!(may_answer_elsewhere(&status, much));
    }

    #[test]
    fn a_member_that_stands_still_leaves_time_for_the_next() {
        for seconds in [1, 4, 30] {
            let within = Duration::from_secs(seconds);
            assert!(one_of_several(within) * 2 <= within);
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
