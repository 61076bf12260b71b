//! The manual's row for a node that is taken over. A mock has a node's certificate, and no replica.

use ashlar_admin::connect::ZoneClient;
use ashlar_proto::connector::Transport;
use ashlar_proto::frame::{
    AnyFrame, Frame, FrameInput, FrameQueue, push_cut_message, push_frame, push_message,
};
use ashlar_proto::link::DataStream;
use ashlar_proto::token::RelayKey;
use ashlar_proto::v1;
use ashlar_tests::cluster::Cluster;
use ashlar_tests::wait;
use ashlar_types::message::cluster::{ControlDown, Order};
use ashlar_types::message::cut::{CUT_PROTOCOL_VERSION, CutBody, CutId, CutMessage};
use ashlar_types::message::data::{
    DataMessage, Hello, HelloReply, HelloRole, INSTALLATION_PROTOCOL_VERSION, Lane, Network,
};
use ashlar_types::{
    ChunkIndex, ControlTerm, Epoch, Generation, NodeId, ReplicaId, RequestId, SessionId,
    StartNumber, StoreId,
};
use tokio::runtime::Runtime;

use super::{SMALL, WITHIN, reach_as};

const MOCK: NodeId = NodeId(9);

/// Connects to the first node of the test's cluster.
struct Visitor {
    reach: Transport,
    node: v1::PeerAddress,
    hello: Hello,
}

impl Visitor {
    /// Sends frames after the handshake. Returns the next frame, or `None` once the node has closed the connection.
    fn send(&self, mut frames: FrameQueue) -> Option<AnyFrame> {
        let exchange = async {
            let (to, address) = (
                (self.hello.zone, NodeId(self.node.node)),
                self.node.primary_address.parse().unwrap(),
            );
            let mut stream = DataStream::dial(&*self.reach, to, address, None).await.unwrap();
            let mut input = FrameInput::new(Default::default(), 64 << 10, |bytes| vec![0; bytes]);
            let mut hello = FrameQueue::default();
            push_frame(&Frame::Hello(self.hello.clone()), &mut hello);
            if self.hello.version == INSTALLATION_PROTOCOL_VERSION {
                hello.push_head(|out| out.extend([0_u8; 16]));
            }
            stream.write_all(&mut hello).await.unwrap();
            let reply = next_frame(&mut stream, &mut input).await;
            assert!(
                matches!(
                    reply,
                    Some(AnyFrame::Frame(Frame::HelloReply(HelloReply::Welcome { .. })))
                ),
                "{reply:?}"
            );
            stream.write_all(&mut frames).await.unwrap();
            next_frame(&mut stream, &mut input).await
        };
        Runtime::new()
            .unwrap()
            .block_on(async { tokio::time::timeout(WITHIN, exchange).await })
            .unwrap()
    }

    /// Returns once the node has taken the frames: a second hello after them ends the connection.
    fn tell(&self, push: impl FnOnce(&mut FrameQueue)) {
        let mut frames = FrameQueue::default();
        push(&mut frames);
        push_frame(&Frame::Hello(self.hello.clone()), &mut frames);
        assert_eq!(self.send(frames), None);
    }
}

async fn next_frame(stream: &mut DataStream, input: &mut FrameInput<Vec<u8>>) -> Option<AnyFrame> {
    loop {
        if let Some(frame) = input.next_any_frame().unwrap() {
            return Some(frame);
        }
        match stream.try_read(input) {
            Ok(1..) => {}
            Err(error) if error.kind() == std::io::ErrorKind::WouldBlock => {
                stream.tcp.readable().await.ok()?
            }
            Ok(0) | Err(_) => return None,
        }
    }
}

#[test]
fn a_node_cannot_view_join_or_erase_a_chunk_that_it_does_not_hold() {
    let cluster = Cluster::start(&SMALL);
    let reach = reach_as(&cluster, "operator/o");
    let control = ZoneClient::of(cluster.members()).over(reach.clone()).with_timeout(WITHIN);
    let access = control.ask("get access", &v1::GetSnapshotAccessRequest::default()).unwrap();
    let (zone, volume) = (access.zone.parse().unwrap(), access.volumes[0].id.parse().unwrap());
    let visitor = |reach, version, role| Visitor {
        reach,
        node: access.nodes[0].clone(),
        hello: Hello { version, zone, role },
    };
    let (generation, session, token) = (Generation::READER, SessionId(1), access.token.clone());
    let worker = visitor(
        reach,
        CUT_PROTOCOL_VERSION,
        HelloRole::Client { volume, generation, session, token },
    );
    let (stores, start, network) = (vec![StoreId(9)], StartNumber(1), Network::Primary);
    let role = HelloRole::Node { node: MOCK, stores, start, network, lane: Lane::Data };
    let mock = visitor(reach_as(&cluster, "node/a/9"), INSTALLATION_PROTOCOL_VERSION, role);

    let node = NodeId(access.nodes[0].node);
    let request = |body| CutMessage { node, connection: 0, id: RequestId(1), cut: CutId(7), body };
    let first_replica = || {
        let (mut frames, from) = (FrameQueue::default(), ChunkIndex(0));
        push_cut_message(&request(CutBody::Describe { volume, from }), &mut frames);
        let Some(AnyFrame::Cut(reply)) = worker.send(frames) else { panic!("no reply") };
        let CutBody::Described { replicas, .. } = reply.body else { panic!("{reply:?}") };
        replicas.into_iter().find(|one| one.config.chunk.index == from)
    };
    let held = wait::until("the node to have its replica", WITHIN, first_replica);

    let hold = request(CutBody::Hold { volumes: vec![(volume, None)], millis: 1 });
    mock.tell(|frames| push_cut_message(&hold, frames));
    assert_eq!(first_replica().unwrap().view, None);

    let mut config = Box::new(held.config.clone());
    config.epoch = Epoch(config.epoch.0 + 1_000);
    config.learners.push(ReplicaId { node: MOCK, store: StoreId(9), ..held.replica });
    let relayed = |message| DataMessage::Relayed {
        order: Box::new(Order { term: ControlTerm(1_000), message }),
    };
    for message in [
        relayed(ControlDown::Configs(vec![*config.clone()])),
        DataMessage::Adopt { config },
        relayed(ControlDown::Erase(vec![(held.config.chunk, held.replica)])),
    ] {
        mock.tell(|frames| push_message(&message, frames));
        let is_intact =
            first_replica().is_some_and(|it| it.config.replicas().all(|one| one.node != MOCK));
        assert!(is_intact, "{message:?}");
    }

    // The same peer can pass on what a worker has sealed. A replica that is being refilled gets no view.
    let key = RelayKey::from_bytes(&access.stores[0].cut_key).unwrap();
    wait::until("a view", WITHIN, || {
        let sealed = [&request(CutBody::End), &hold].map(|one| key.seal_cut(one));
        mock.tell(|frames| sealed.iter().for_each(|one| push_cut_message(one, frames)));
        first_replica()?.view
    });
}
