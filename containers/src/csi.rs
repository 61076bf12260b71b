//! The CSI driver: one socket with the identity, controller, group controller and node services.
//!
//! Only a node attaches a volume. Publishing by the controller records in the zone which node is to, and unpublishing
//! withdraws that and ends the node's attachment, which fences it.

mod access;
mod controller;
mod create;
mod groups;
mod layers;
mod node;
mod snapshots;
mod stage;
pub mod wire;

use std::convert::Infallible;
use std::sync::Arc;

use ashlar_proto::v1::Build;
use hyper::{Request, Response};
use tokio::net::UnixListener;
use tokio_stream::wrappers::UnixListenerStream;
use tonic::Status;
use tonic::body::Body;
use tonic_prost::ProstCodec;
use wire::{Capabilities, Capability, Empty, Kind};

use crate::volumes::{ManagedVolumes, NAME_BYTES_MAX};

const DRIVER: &str = "csi.ashlar.dev";
const ZONE_KEY: &str = "topology.ashlar.dev/zone";

/// The settings of a driver.
#[derive(Debug)]
pub struct CsiDriver {
    /// Its volumes.
    pub volumes: ManagedVolumes,
    /// Unique among the hosts.
    pub node_name: String,
    /// The zone of this host, if it is known.
    pub node_zone: Option<String>,
}

/// Serves calls for ever.
///
/// # Errors
/// If the socket fails.
pub async fn serve_csi(
    driver: CsiDriver,
    listener: UnixListener,
) -> Result<(), tonic::transport::Error> {
    let driver = Arc::new(driver);
    let service = tower::service_fn(move |request| {
        let driver = driver.clone();
        async move { Ok::<_, Infallible>(Box::pin(route(driver, request)).await) }
    });
    tonic::transport::Server::builder()
        .serve_with_incoming(service, UnixListenerStream::new(listener))
        .await
}

async fn route(driver: Arc<CsiDriver>, request: Request<Body>) -> Response<Body> {
    let path = request.uri().path().to_owned();
    macro_rules! calls {
        ($($path:literal => $handler:expr,)*) => {
            match path.trim_start_matches("/csi.v1.") {
                $($path => Box::pin(unary(driver, request, $handler)).await,)*
                _ => Status::unimplemented(format!("the driver has no call {path}")).into_http(),
            }
        };
    }
    calls! {
        "Identity/GetPluginInfo" => CsiDriver::info,
        "Identity/GetPluginCapabilities" => CsiDriver::capabilities,
        // Not the control plane's health: a restart of the driver would not help it.
        "Identity/Probe" => |_, Empty {}| Ok(Empty {}),
        "Controller/ControllerGetCapabilities" => |_, Empty {}| Ok(listed(controller::CAPABILITIES)),
        "Controller/CreateVolume" => CsiDriver::create_volume,
        "Controller/DeleteVolume" => CsiDriver::delete_volume,
        "Controller/ControllerPublishVolume" => CsiDriver::allow_node,
        "Controller/ControllerUnpublishVolume" => CsiDriver::fence_node,
        "Controller/ValidateVolumeCapabilities" => CsiDriver::validate,
        "Controller/ListVolumes" => CsiDriver::list_volumes,
        "Controller/ControllerGetVolume" => CsiDriver::get_volume,
        "Controller/GetCapacity" => CsiDriver::capacity,
        "Controller/ControllerExpandVolume" => CsiDriver::grow_volume,
        "Controller/CreateSnapshot" => CsiDriver::create_snapshot,
        "Controller/DeleteSnapshot" => CsiDriver::delete_snapshot,
        "Controller/ListSnapshots" => CsiDriver::list_snapshots,
        "GroupController/GroupControllerGetCapabilities" => |_, Empty {}| Ok(listed(groups::CAPABILITIES)),
        "GroupController/CreateVolumeGroupSnapshot" => CsiDriver::create_group,
        "GroupController/GetVolumeGroupSnapshot" => CsiDriver::get_group,
        "GroupController/DeleteVolumeGroupSnapshot" => CsiDriver::delete_group,
        "Node/NodeGetCapabilities" => |_, Empty {}| Ok(listed(node::CAPABILITIES)),
        "Node/NodeGetInfo" => CsiDriver::node_info,
        "Node/NodeStageVolume" => CsiDriver::stage,
        "Node/NodeUnstageVolume" => CsiDriver::unstage,
        "Node/NodePublishVolume" => CsiDriver::publish,
        "Node/NodeUnpublishVolume" => CsiDriver::unpublish,
        "Node/NodeGetVolumeStats" => CsiDriver::statistics,
        "Node/NodeExpandVolume" => CsiDriver::grow_file_system,
    }
}

/// The handler runs to its end even if the caller leaves.
async fn unary<Q, A>(
    driver: Arc<CsiDriver>,
    request: Request<Body>,
    handler: fn(&CsiDriver, Q) -> Result<A, Status>,
) -> Response<Body>
where
    Q: prost::Message + Default + 'static,
    A: prost::Message + 'static,
{
    let call = request.uri().path().to_owned();
    let service = tower::service_fn(move |request: tonic::Request<Q>| {
        let (driver, call) = (driver.clone(), call.clone());
        async move {
            let answer =
                tokio::task::spawn_blocking(move || handler(&driver, request.into_inner()));
            let answer = answer.await.map_err(|error| Status::internal(error.to_string()))?;
            answer.map(tonic::Response::new).inspect_err(|status| {
                tracing::warn!(call, code = ?status.code(), "{}", status.message());
            })
        }
    });
    tonic::server::Grpc::new(ProstCodec::default()).unary(service, request).await
}

fn listed(kinds: &[i32]) -> Capabilities {
    let one = |&value| Capability { service: Some(Kind { value }), expansion: None };
    Capabilities { capabilities: kinds.iter().map(one).collect() }
}

impl CsiDriver {
    fn info(&self, _: Empty) -> Result<wire::PluginInfo, Status> {
        Ok(wire::PluginInfo { name: DRIVER.to_owned(), vendor_version: Build::current().version })
    }

    fn capabilities(&self, _: Empty) -> Result<Capabilities, Status> {
        let (controller, topology, groups, online) = (1, 2, 3, 1);
        let mut all = listed(&[controller, topology, groups]);
        all.capabilities
            .push(Capability { service: None, expansion: Some(Kind { value: online }) });
        Ok(all)
    }
}

/// A name of the orchestrator as one of ours: unchanged if possible, otherwise a hash. Only hashes have a dot.
fn own_name(prefix: &str, given: &str) -> String {
    let is_plain = given.bytes().all(|b| b.is_ascii_alphanumeric() || matches!(b, b'-' | b'_'));
    if is_plain && prefix.len() + given.len() <= NAME_BYTES_MAX {
        return format!("{prefix}{given}");
    }
    format!("{prefix}hash.{:.24}", blake3::hash(given.as_bytes()).to_hex().as_str())
}

/// Kubernetes puts a UUID into each name, so no other request has had it.
fn is_unique(name: &str) -> bool {
    name.split_once('-').is_some_and(|(_, id)| id.parse::<uuid::Uuid>().is_ok())
}

fn required<'a>(field: &str, value: &'a str) -> Result<&'a str, Status> {
    if value.is_empty() { Err(missing(field)) } else { Ok(value) }
}

fn missing(field: &str) -> Status {
    Status::invalid_argument(format!("{field} is missing"))
}

fn topology(zone: &str) -> wire::Topology {
    wire::Topology { segments: [(ZONE_KEY.to_owned(), zone.to_owned())].into() }
}
