//! `ashlar node list --watch`.

use ashlar_admin::Failure;
use ashlar_cli_base::connect;
use ashlar_cli_base::global::GlobalArgs;
use ashlar_cli_base::render::Renderer;
use ashlar_proto::deadline::BoundedChannel;
use ashlar_proto::rpc::Rpc;
use ashlar_proto::v1;
use tonic::{Response, Status, Streaming};

use super::NodeView;
use crate::output::watch::{self, Style, WatchUpdate, Watched};

impl Watched for NodeView {
    const HEADER: &'static [&'static str] = &Self::HEADER_OF_ALL;

    fn cells(&self) -> Vec<String> {
        self.row_of_all().into()
    }

    fn end(&mut self) {
        self.state = "gone";
    }
}

/// Prints the nodes of one zone or of all zones, and each node again when it changes.
///
/// # Errors
/// See [`watch::run`].
pub(super) fn list(
    named: Option<String>,
    global: &GlobalArgs,
    output: &Renderer,
) -> Result<(), Failure> {
    let control = connect::find(global)?;
    let zones = watch::zones(&control, named)?;
    watch::run(&control, &zones, (output, Style::Rows), open, read)
}

async fn open(
    channel: BoundedChannel,
    zone: String,
    from_revision: u64,
) -> Result<Response<Streaming<v1::WatchNodesResponse>>, Status> {
    v1::WatchNodesRequest { zone, from_revision }.send(channel).await
}

fn read(message: v1::WatchNodesResponse) -> WatchUpdate<NodeView> {
    let view = |node: &v1::Node| {
        // This changes all the time and is not worth an update.
        let still = v1::Node { heartbeat_millis_ago: 0, ..node.clone() };
        let node = v1::Node { primary_use: None, replication_use: None, ..still };
        (node.id.to_string(), NodeView::from(&node))
    };
    WatchUpdate {
        changed: message.nodes.iter().map(view).collect(),
        gone: message.removed_nodes.iter().map(ToString::to_string).collect(),
        revision: message.revision,
    }
}
