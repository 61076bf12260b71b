//! `ashlar volume list --watch`, `ashlar volume show --watch`, and waiting for `--wait`.

use std::cell::RefCell;

use ashlar_proto::deadline::BoundedChannel;
use ashlar_proto::rpc::Rpc;
use ashlar_proto::v1;
use ashlar_types::VolumeId;
use tonic::{Response, Status, Streaming};

use super::VolumeView;
use crate::connect::ZoneClient;
use crate::failure::Failure;
use crate::render::Renderer;
use crate::watch::{self, Style, WatchUpdate, Watched};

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

/// Waits until a volume satisfies `is_wanted`; returns `None` if the command's time limit passes
/// first.
/// States older than revision `known` are ignored, because a member that lags behind may still
/// report them.
///
/// # Errors
/// See [`ZoneClient::call`]; also if the volume is deleted meanwhile.
pub(super) fn until(
    control: &ZoneClient,
    what: &str,
    (volume, known): (v1::Volume, Option<v1::Revision>),
    is_wanted: fn(&v1::Volume) -> bool,
) -> Result<Option<v1::Volume>, Failure> {
    if is_wanted(&volume) {
        return Ok(Some(volume));
    }
    let (id, known) = (volume.id, known.unwrap_or_default().index);
    let zone = zone_of(&id);
    let newest = RefCell::new(None);
    let open = |channel| {
        // Each stream starts with the full state, but without earlier deletions.
        newest.take();
        open(channel, zone.clone(), id.clone(), 0)
    };
    let told = watch::until(control, what, open, |message| {
        let mut newest = newest.borrow_mut();
        *newest = message.volumes.into_iter().next_back().or_else(|| newest.take());
        if !message.deleted_volume_ids.is_empty() {
            *newest = None;
        }
        // All changes up to this revision have been received.
        let is_news = message.revision.is_some_and(|revision| revision.index >= known);
        is_news.then(|| newest.clone()).filter(|now| now.as_ref().is_none_or(is_wanted))
    })?;
    match told {
        // This call reports that the volume no longer exists.
        Some(None) => Ok(super::show(control, &id)?.volume),
        told => Ok(told.flatten()),
    }
}

fn zone_of(id: &str) -> String {
    id.parse().map(|id: VolumeId| id.zone.to_string()).unwrap_or_default()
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
