//! `ashlar volume list --watch` and `ashlar volume show --watch`.

use ashlar_admin::Failure;
use ashlar_admin::wait::zone_of;
use ashlar_cli_base::connect::ZoneClient;
use ashlar_cli_base::render::Renderer;
use ashlar_proto::deadline::BoundedChannel;
use ashlar_proto::rpc::Rpc;
use ashlar_proto::v1;
use tonic::{Response, Status, Streaming};

use super::VolumeView;
use crate::output::watch::{self, Style, WatchUpdate, Watched};

impl Watched for VolumeView {
    const HEADER: &'static [&'static str] = &Self::HEADER;

    fn cells(&self) -> Vec<String> {
        self.row().into()
    }

    fn end(&mut self) {
        self.state = "deleted";
    }
}

/// Prints the volumes of one zone or of all zones, and each volume again when it changes.
///
/// # Errors
/// See [`watch::run`].
pub(super) fn list(
    control: &ZoneClient,
    named: Option<String>,
    output: &Renderer,
) -> Result<(), Failure> {
    let zones = watch::zones(control, named)?;
    let open = |channel, zone, from| open(channel, zone, String::new(), from);
    watch::run(control, &zones, (output, Style::Rows), open, read)
}

/// Prints one volume, and prints it again when it changes.
///
/// # Errors
/// See [`watch::run`]; also if the volume does not exist.
pub(super) fn one(control: &ZoneClient, volume: &str, output: &Renderer) -> Result<(), Failure> {
    let id = super::show(control, volume)?.volume.unwrap_or_default().id;
    let open = |channel, zone, from| open(channel, zone, id.clone(), from);
    watch::run(control, &[zone_of(&id)], (output, Style::Whole), open, read)
}

async fn open(
    channel: BoundedChannel,
    zone: String,
    volume: String,
    from_revision: u64,
) -> Result<Response<Streaming<v1::WatchVolumesResponse>>, Status> {
    v1::WatchVolumesRequest { zone, volume, from_revision }.send(channel).await
}

fn read(message: v1::WatchVolumesResponse) -> WatchUpdate<VolumeView> {
    let changed = message.volumes.iter();
    WatchUpdate {
        changed: changed.map(|volume| (volume.id.clone(), VolumeView::from(volume))).collect(),
        gone: message.deleted_volume_ids,
        revision: message.revision,
    }
}
