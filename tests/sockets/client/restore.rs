//! Lazy restore on real nodes and a real member. A proxy before the member serves the snapshot.

use super::demo::ERROR_AFTER_MIN;
use super::support::noise;
use crate::wait::awaited;
use crate::zone::{Zone, ZoneCalls};
use ashlar_client::control::{Attached, ControlPlane};
use ashlar_client::device::IoError;
use ashlar_client::{Attachment, Volume, VolumeOptions, WaitPolicy, restore};
use ashlar_env::task::{Task, spawn_named};
use ashlar_proto::connector::{Connector, TcpConnector};
use ashlar_proto::v1;
use ashlar_types::SessionId;
use bytes::Bytes;
use prost::Message;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tonic::body::Body;
use tonic::codegen::http;
use tonic::transport::{Channel, Endpoint, Server};
use tonic::{Response, Status};
use tower::{ServiceExt, service_fn};

const MIB: usize = 1 << 20;
/// The snapshot has data at its start, and zeros after it.
const DATA_BYTES: usize = 6 * MIB;
const WITHIN: Duration = Duration::from_secs(30);

/// Leads all calls to the proxy.
#[derive(Debug)]
struct ToProxy(Endpoint);

#[tonic::async_trait]
impl Connector for ToProxy {
    fn way(&self, _: &Endpoint) -> Channel {
        self.0.connect_lazy()
    }

    async fn connect(&self, _: &Endpoint) -> Result<Channel, tonic::transport::Error> {
        self.0.connect().await
    }

    async fn knock(&self, address: &str) -> std::io::Result<()> {
        TcpConnector.knock(address).await
    }
}

async fn answer<Q: Message + Default + 'static, R: Message + 'static>(
    request: http::Request<Body>,
    reply: impl Fn(Q) -> Result<R, Status>,
) -> http::Response<Body> {
    let service = service_fn(|request: tonic::Request<Q>| {
        std::future::ready(reply(request.into_inner()).map(Response::new))
    });
    tonic::server::Grpc::new(tonic_prost::ProstCodec::default()).unary(service, request).await
}

struct Restoring {
    zone: Zone,
    control: ControlPlane,
    is_reachable: Arc<AtomicBool>,
    content: Vec<u8>,
    _proxy: Task<()>,
}

impl Restoring {
    async fn start(size_bytes: u64) -> Self {
        let zone = Zone::start(1, 3).await;
        let (content, is_reachable) = (noise(7, DATA_BYTES), Arc::new(AtomicBool::new(false)));
        let (data, gate, member) =
            (Bytes::from(content.clone()), is_reachable.clone(), zone.channel(1));
        let proxy = service_fn(move |request: http::Request<Body>| {
            let (data, member) = (data.clone(), member.clone());
            let reached = if gate.load(Ordering::SeqCst) {
                Ok(())
            } else {
                Err(Status::failed_precondition("no bucket"))
            };
            let read = move |read: v1::ReadSnapshotRequest| {
                let range = usize::try_from(read.offset).unwrap()
                    ..usize::try_from(read.offset + read.length).unwrap();
                v1::ReadSnapshotResponse {
                    data: data.get(range).unwrap_or_default().to_vec().into(),
                }
            };
            let ranges =
                vec![v1::ChangedRange { offset: 0, length: DATA_BYTES as u64, hole: false }];
            let diff = move |_: v1::DiffSnapshotsRequest| v1::DiffSnapshotsResponse {
                ranges: ranges.clone(),
                next_offset: 0,
            };
            async move {
                match request.uri().path().rsplit('/').next() {
                    Some("ReadSnapshot") => {
                        Ok(answer(request, |asked| reached.clone().map(|()| read(asked))).await)
                    }
                    Some("DiffSnapshots") => {
                        Ok(answer(request, |asked| reached.clone().map(|()| diff(asked))).await)
                    }
                    _ => member.oneshot(request).await,
                }
            }
        });
        let incoming = tonic::transport::server::TcpIncoming::bind("127.0.0.1:0".parse().unwrap())
            .unwrap()
            .with_nodelay(Some(true));
        let endpoint =
            Endpoint::from_shared(format!("http://{}", incoming.local_addr().unwrap())).unwrap();
        let serve = async { Server::builder().serve_with_incoming(proxy, incoming).await.unwrap() };
        let _proxy = spawn_named("test-proxy", serve).abort_on_drop();
        let control = ControlPlane::over(Arc::new(ToProxy(endpoint)), &[zone.address(1)]).unwrap();
        let (name, restore_source, client_token) = ("v".into(), "snap".into(), "v".into());
        let create = v1::CreateVolumeRequest {
            name,
            size_bytes,
            restore_source,
            client_token,
            ..Default::default()
        };
        zone.volumes(1).create_volume(create).await.unwrap();
        restore::prepare(control.clone(), "v").await.unwrap();
        Self { zone, control, is_reachable, content, _proxy }
    }

    async fn attach(&mut self) -> Attachment {
        let token = ashlar_client::volume::client_token();
        let Attached { map, token } =
            self.control.attach("v", "test", &token, false, None, WITHIN).await.unwrap();
        Attachment { map, token, first_session: SessionId(1) }
    }

    async fn restore(&self) -> Option<v1::VolumeRestore> {
        let get = v1::GetVolumeRequest { volume: "v".into(), ..Default::default() };
        self.zone.volumes(1).get_volume(get).await.unwrap().into_inner().volume.unwrap().restore
    }

    async fn write(&mut self, volume: &Volume, offset: usize, data: Vec<u8>) {
        self.content[offset..][..data.len()].copy_from_slice(&data);
        volume.write(offset as u64, data.into()).await.unwrap();
    }

    async fn check(&self, volume: &Volume) {
        let read = volume.read(0, u32::try_from(DATA_BYTES + MIB).unwrap()).await.unwrap();
        assert!(read[..DATA_BYTES] == self.content && read[DATA_BYTES..] == [0; MIB]);
    }
}

#[tokio::test]
async fn a_restoring_volume_waits_for_its_repository_by_name_and_keeps_what_is_written() {
    let size_bytes = 64 << 20;
    let mut test = Restoring::start(size_bytes).await;
    let fill = spawn_named("test-fill", restore::fill(test.control.clone(), "v", |_, _, _| {}));
    let is_named = async || test.restore().await?.waits_for.contains("no bucket").then_some(());
    awaited("the filler to name the cause", is_named).await;
    let saved = test.attach().await;
    let volume = Volume::open(test.control.clone(), saved.clone(), &VolumeOptions::default());
    assert_eq!(
        volume.read(size_bytes, 4_096).await,
        Err(IoError::OutOfRange),
        "the bitmap is hidden"
    );
    test.write(&volume, MIB, noise(1, MIB)).await;
    restore::prepare(test.control.clone(), "v").await.unwrap();
    let reach = async {
        awaited("the read to wait", async || volume.status().await.waiting_since).await;
        test.is_reachable.store(true, Ordering::SeqCst);
    };
    tokio::join!(test.check(&volume), reach);
    test.write(&volume, 3 * MIB - 5, noise(2, 10)).await;
    fill.await.unwrap().unwrap();
    assert_eq!(test.restore().await, None);

    // Data now lies where the bitmap was, and a saved token still tells of the restore.
    let grow = v1::GrowVolumeRequest {
        volume: "v".into(),
        size_bytes: 2 * size_bytes,
        client_token: "g".into(),
        dry_run: false,
    };
    test.zone.volumes(1).grow_volume(grow).await.unwrap();
    volume.device().size.wait_for(|size| *size == 2 * size_bytes).await.unwrap();
    assert_eq!(volume.read(size_bytes, 8_192).await.unwrap(), [0; 8_192][..]);
    volume.write(size_bytes, vec![0xff; 4_096].into()).await.unwrap();
    assert!(volume.close(WITHIN).await);
    let saved = Attachment { first_session: SessionId(1 << 32), ..saved };
    test.check(&Volume::open(test.control.clone(), saved, &VolumeOptions::default())).await;
}

#[tokio::test]
async fn a_worker_fills_a_large_detached_volume_and_a_client_may_give_up_on_the_repository() {
    let mut test = Restoring::start(5 << 30).await;
    let options = VolumeOptions {
        read_only: true,
        policy: Some(WaitPolicy::EioAfter(ERROR_AFTER_MIN / 5)),
        ..Default::default()
    };
    let volume = Volume::open(test.control.clone(), test.attach().await, &options);
    assert_eq!(volume.read(0, 4_096).await, Err(IoError::TimedOut));
    assert_eq!(volume.discard(0, 1 << 20).await, Err(IoError::ReadOnly));
    volume.detach(WITHIN).await.unwrap();
    test.is_reachable.store(true, Ordering::SeqCst);
    restore::fill(test.control.clone(), "v", |_, total, _| assert_eq!(total, 5 << 30))
        .await
        .unwrap();
    let options = VolumeOptions { reader: true, ..Default::default() };
    test.check(&Volume::attach(&[test.zone.address(1)], "v", options).await.unwrap()).await;
}
