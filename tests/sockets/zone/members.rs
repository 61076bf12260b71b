//! The zone's members, and the gRPC calls that tests make to them.

use super::address::free_address;
use super::{Zone, ZoneCalls};
use crate::wait::TIMEOUT;
use ashlar_controlplane::{MemberSettings, ServerError, run};
use ashlar_proto::reason::ApiError;
use ashlar_proto::v1;
use ashlar_proto::v1::node_service_client::NodeServiceClient;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::transport::{Channel, Endpoint};

impl Zone {
    /// Waits until the leader hears from this many nodes.
    pub(crate) async fn until_up(&self, nodes: usize) {
        self.until("all nodes are up", |status| {
            let is_up =
                |node: &&v1::Node| node.state() == v1::NodeState::Up && node.capacity_bytes > 0;
            status.nodes.iter().filter(is_up).count() == nodes
        })
        .await;
    }

    pub(crate) fn start_member(&mut self, id: u64) {
        self.run(self.member_settings(id));
    }

    /// The folder of a member.
    pub(crate) fn folder(&self, id: u64) -> std::path::PathBuf {
        self.folder.path().join(format!("member-{id}"))
    }

    pub(crate) fn new_address(&self) -> String {
        free_address()
    }

    pub(crate) fn note_address(&mut self, id: u64, address: &str) {
        self.addresses.insert(id, address.to_owned());
    }

    /// The configuration of one of the zone's initial members.
    pub(crate) fn member_settings(&self, id: u64) -> MemberSettings {
        let first = |id: &u64| *id <= 5;
        MemberSettings {
            zone: self.name.clone(),
            member: id,
            data_dir: self.folder(id),
            listen: self.addresses[&id].clone(),
            peers: self
                .addresses
                .iter()
                .filter(|(id, _)| first(id))
                .map(|(id, at)| (id.to_string(), at.clone()))
                .collect(),
            join: Vec::new(),
            bootstrap: true,
            insecure: false,
            small_chunks: self.small_chunks,
            placement: Default::default(),
            zones: self.zones.clone(),
            timing: self.timing.clone(),
        }
    }

    pub(crate) fn run(&mut self, config: MemberSettings) {
        let stop = CancellationToken::new();
        let (id, token) = (config.member, stop.clone());
        let task = self.runtime.as_ref().unwrap().spawn(async move { run(config, token).await });
        self.members.insert(id, (stop, task));
    }

    /// The result of a member that exits by itself.
    #[expect(clippy::result_large_err, reason = "it is the member's own error type")]
    pub(crate) async fn ended(&mut self, id: u64) -> Result<(), ServerError> {
        let (_, task) = self.members.remove(&id).unwrap();
        tokio::time::timeout(TIMEOUT, task).await.expect("it ends by itself").unwrap()
    }

    pub(crate) async fn stop_member(&mut self, id: u64) {
        let (stop, task) = self.members.remove(&id).unwrap();
        stop.cancel();
        tokio::time::timeout(TIMEOUT, task).await.expect("a clean stop").unwrap().unwrap();
    }

    pub(crate) fn address(&self, member: u64) -> String {
        self.addresses[&member].clone()
    }

    pub(crate) async fn until(
        &self,
        what: &str,
        mut done: impl FnMut(&v1::GetStatusResponse) -> bool,
    ) {
        let waited = async {
            loop {
                if done(&self.status().await) {
                    return;
                }
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        };
        if tokio::time::timeout(TIMEOUT, waited).await.is_err() {
            panic!("never: {what}: {:#?}", self.status().await);
        }
    }

    pub(crate) async fn available(&self, name: &str) {
        self.until(&format!("{name} is available"), |status| {
            status
                .volumes
                .iter()
                .any(|volume| volume.name == name && volume.state() == v1::VolumeState::Available)
        })
        .await;
    }

    pub(crate) async fn available_through(&self, member: u64, name: &str) {
        let asked = async {
            loop {
                let ask = v1::GetVolumeRequest { volume: name.into(), ..Default::default() };
                if let Ok(reply) = self.volumes(member).get_volume(ask).await
                    && reply.into_inner().volume.unwrap().state() == v1::VolumeState::Available
                {
                    return;
                }
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        };
        tokio::time::timeout(TIMEOUT, asked).await.expect("available");
    }

    /// The error with which a member refuses a node's stream.
    pub(crate) async fn refusal_of(&self, member: u64, registration: v1::Registration) -> ApiError {
        let hello = v1::NodeUp { message: Some(v1::node_up::Message::Registration(registration)) };
        let (sender, messages) = mpsc::channel(1);
        sender.send(hello).await.unwrap();
        let mut client = NodeServiceClient::new(self.channel(member));
        let status = match client.session(ReceiverStream::new(messages)).await {
            Err(status) => status,
            Ok(answer) => answer.into_inner().message().await.unwrap_err(),
        };
        ApiError::from_status(&status).unwrap_or_else(|| panic!("untyped: {status:?}"))
    }
}

impl ZoneCalls for Zone {
    const CALL_WITHIN: Duration = Duration::from_secs(10);

    fn members(&self) -> impl Iterator<Item = u64> {
        self.members.keys().copied()
    }

    fn channel(&self, member: u64) -> Channel {
        let endpoint = Endpoint::from_shared(format!("http://{}", self.addresses[&member]));
        endpoint.unwrap().connect_timeout(Duration::from_secs(1)).connect_lazy()
    }
}
