//! Waits for a state of the control plane by watching a stream, which is opened again if it ends.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use ashlar_proto::deadline::BoundedChannel;
use ashlar_proto::rpc::Rpc;
use ashlar_proto::v1;
use ashlar_types::VolumeId;
use ashlar_types::backoff::{Backoff, BackoffPolicy};
use tonic::{Response, Status, Streaming};

use crate::connect::{self, ZoneClient, block_on};
use crate::failure::{Failure, FailureKind};

/// A stream without any message for this long is dead, since the server sends one at least every 2
/// s.
pub const SILENCE_MAX: Duration = Duration::from_secs(8);

/// Delays between attempts to open a stream.
pub const REOPEN: BackoffPolicy =
    BackoffPolicy { first: Duration::from_millis(50), max: Duration::from_secs(2) };

/// Waits until `wanted` returns a value for a message of the stream; returns `None` if the
/// command's time limit passes first.
///
/// # Errors
/// See [`ZoneClient::call`].
pub fn until<T, M, F, R>(
    control: &ZoneClient,
    what: &str,
    open: F,
    wanted: impl FnMut(M) -> Option<T>,
) -> Result<Option<T>, Failure>
where
    F: Fn(BoundedChannel) -> R,
    R: Future<Output = Result<Response<Streaming<M>>, Status>>,
{
    block_on(watch(control, what, open, wanted))
}

async fn watch<T, M, F, R>(
    control: &ZoneClient,
    what: &str,
    open: F,
    mut wanted: impl FnMut(M) -> Option<T>,
) -> Result<Option<T>, Failure>
where
    F: Fn(BoundedChannel) -> R,
    R: Future<Output = Result<Response<Streaming<M>>, Status>>,
{
    let deadline = Instant::now() + control.within();
    let left = || deadline.saturating_duration_since(Instant::now());
    let mut waits = Backoff::new(REOPEN);
    while !left().is_zero() {
        let mut stream = control.try_call(what, left(), Duration::ZERO, &open).await?;
        while let Ok(Ok(Some(message))) =
            tokio::time::timeout(SILENCE_MAX.min(left()), stream.message()).await
        {
            let found = wanted(message);
            if found.is_some() {
                return Ok(found);
            }
        }
        tokio::time::sleep(waits.next_wait(connect::jitter()).min(left())).await;
    }
    Ok(None)
}

/// Waits until a volume satisfies `is_wanted`; returns `None` if the command's time limit passes
/// first.
/// States older than revision `known` are ignored, because a member that lags behind may still
/// report them.
///
/// # Errors
/// See [`ZoneClient::call`]; also if the volume is deleted meanwhile.
pub fn until_volume(
    control: &ZoneClient,
    what: &str,
    known: (v1::Volume, Option<v1::Revision>),
    is_wanted: fn(&v1::Volume) -> bool,
) -> Result<Option<v1::Volume>, Failure> {
    block_on(watch_volume(control, what, known, is_wanted))
}

pub(crate) async fn watch_volume(
    control: &ZoneClient,
    what: &str,
    (volume, known): (v1::Volume, Option<v1::Revision>),
    is_wanted: fn(&v1::Volume) -> bool,
) -> Result<Option<v1::Volume>, Failure> {
    if is_wanted(&volume) {
        return Ok(Some(volume));
    }
    let (id, known) = (volume.id, known.unwrap_or_default().index);
    let request =
        v1::WatchVolumesRequest { zone: zone_of(&id), volume: id.clone(), from_revision: 0 };
    let (mut newest, is_reopened) = (None, AtomicBool::new(false));
    let open = |channel| {
        // Each stream starts with the full state, but without earlier deletions.
        is_reopened.store(true, Ordering::Relaxed);
        request.send(channel)
    };
    let told = watch(control, what, open, |message| {
        if is_reopened.swap(false, Ordering::Relaxed) {
            newest = None;
        }
        newest = message.volumes.into_iter().next_back().or_else(|| newest.take());
        if !message.deleted_volume_ids.is_empty() {
            newest = None;
        }
        // All changes up to this revision have been received.
        let is_news = message.revision.is_some_and(|revision| revision.index >= known);
        is_news.then(|| newest.clone()).filter(|now| now.as_ref().is_none_or(is_wanted))
    })
    .await?;
    match told {
        // This call reports that the volume no longer exists.
        Some(None) => Ok(get(control, &id).await?.volume),
        told => Ok(told.flatten()),
    }
}

/// Waits until the volume has its new size.
///
/// # Errors
/// If that takes too long.
pub fn wait_grown(
    zone: &ZoneClient,
    what: &str,
    grown: (v1::Volume, Option<v1::Revision>),
) -> Result<v1::Volume, Failure> {
    block_on(watch_growth(zone, what, grown))
}

pub(crate) async fn watch_growth(
    zone: &ZoneClient,
    what: &str,
    grown: (v1::Volume, Option<v1::Revision>),
) -> Result<v1::Volume, Failure> {
    let id = grown.0.id.clone();
    let has_grown = |volume: &v1::Volume| volume.growing_to_bytes == 0;
    watch_volume(zone, what, grown, has_grown).await?.ok_or_else(|| {
        Failure::new(FailureKind::Timeout, what.to_owned())
            .because(format!("{id} is growing, but not every new primary is serving yet"))
            .try_next(format!("ashlar volume show {id}"))
    })
}

/// The zone of the volume with this id.
pub fn zone_of(id: &str) -> String {
    id.parse().map(|id: VolumeId| id.zone.to_string()).unwrap_or_default()
}

/// The current state of a volume.
///
/// # Errors
/// See [`ZoneClient::call`].
pub fn show(zone: &ZoneClient, volume: &str) -> Result<v1::GetVolumeResponse, Failure> {
    block_on(get(zone, volume))
}

pub(crate) async fn get(zone: &ZoneClient, volume: &str) -> Result<v1::GetVolumeResponse, Failure> {
    let request = v1::GetVolumeRequest { volume: volume.to_owned(), ..Default::default() };
    zone.request(&format!("show volume {volume}"), &request).await
}
