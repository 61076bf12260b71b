//! Checks the parameters of a new volume.

use crate::errors::{self, api_error};
use crate::zone::Zone;
use ashlar_controlplane_core::state::apply::CommandRefusal;
use ashlar_controlplane_core::state::command::ErrorAfter;
use ashlar_controlplane_core::state::degraded::DEFAULT_COPIES;
use ashlar_controlplane_core::state::volume_limits::VolumeLimitRecord;
use ashlar_proto::reason::{ApiError, Reason};
use ashlar_proto::v1;
use ashlar_types::level::Feature;
use ashlar_types::limit::{
    CHUNK_BYTES_MIN, CHUNKS_AT_CREATION_MAX, ERROR_AFTER_MILLIS_MAX, ERROR_AFTER_MILLIS_MIN,
};
use ashlar_types::{ByteSize, Geometry, GeometryError};
use std::ops::RangeInclusive;

/// Most replicas of a volume.
pub(crate) const COPIES_MAX: u32 = 5;

/// At the lowest limit, a connection's full queue takes ten seconds.
const IOPS: RangeInclusive<u64> = 100..=10_000_000;
/// At the lowest limit, the largest request takes a second.
const BYTES_PER_SECOND: RangeInclusive<u64> = 1 << 20..=100 << 30;

/// How many replicas a new volume gets; 0 asks for the zone's default.
pub(crate) fn copies_or_default(zone: &Zone, copies: u32) -> Result<u8, ApiError> {
    if copies == 0 { Ok(zone.state.default_copies()) } else { copies_wanted(copies) }
}

/// 0 stands for the smallest chunks. Members of earlier releases choose those, and so did the volumes of snapshots
/// that name no size.
pub(crate) fn chunk_bytes_for(zone: &Zone, request: &v1::CreateVolumeRequest) -> u64 {
    let is_open = request.chunk_bytes == 0 && request.restore_source.is_empty();
    match is_open && zone.state.level().allows(Feature::LargerChunks) {
        true => Geometry::with_default_chunks(request.size_bytes).map_or(0, Geometry::chunk_bytes),
        false => request.chunk_bytes,
    }
}

pub(super) fn check_regional_copies(zone: &Zone, copies: u8) -> Result<(), ApiError> {
    match zone.state.is_regional() && copies != 3 {
        true => Err(api_error::invalid(
            "copies",
            "a regional volume has three replicas, one in each zone",
        )),
        false => Ok(()),
    }
}

/// Rejects early, and in dry runs, what the state machine would reject on apply.
pub(crate) fn check_size_of_zone(zone: &Zone, volumes: usize, chunks: u32) -> Result<(), ApiError> {
    if zone.state.may_add(volumes, chunks as usize) {
        return Ok(());
    }
    Err(errors::refusal(&CommandRefusal::TooManyVolumes, None))
}

/// Checks how long requests of the volume wait.
pub(crate) fn error_after(millis: u64) -> Result<ErrorAfter, ApiError> {
    let range = ERROR_AFTER_MILLIS_MIN..=ERROR_AFTER_MILLIS_MAX;
    if millis == 0 || range.contains(&millis) {
        return Ok(ErrorAfter { millis });
    }
    let problem = format!(
        "{millis} ms is out of range: {ERROR_AFTER_MILLIS_MIN} (a failover takes a few seconds) to \
         {ERROR_AFTER_MILLIS_MAX}, or 0 to wait forever"
    );
    Err(api_error::invalid("error_after_millis", problem))
}

/// How many replicas the caller wants.
pub(crate) fn copies_wanted(copies: u32) -> Result<u8, ApiError> {
    let copies = if copies == 0 { DEFAULT_COPIES.into() } else { copies };
    if copies > COPIES_MAX {
        return Err(api_error::invalid("copies", format!("1 to {COPIES_MAX} replicas")));
    }
    Ok(u8::try_from(copies).unwrap_or(1))
}

/// The chunks of a new volume.
pub(crate) fn geometry(
    size_bytes: u64,
    chunk_bytes: u64,
    small: bool,
) -> Result<Geometry, ApiError> {
    if chunk_bytes != 0 && chunk_bytes < CHUNK_BYTES_MIN && !small {
        let problem = format!(
            "the minimum chunk size is {}; specify a power of two of at least that size, or 0 to \
             choose automatically (smaller chunks are for test zones, with small_chunks = true on \
             all members)",
            ByteSize(CHUNK_BYTES_MIN)
        );
        return Err(api_error::invalid("chunk_bytes", problem));
    }
    let geometry = match chunk_bytes {
        0 => Geometry::for_new_volume(size_bytes),
        chosen => Geometry::new(size_bytes, chosen),
    };
    let geometry = geometry.map_err(|error| match error {
        GeometryError::Empty | GeometryError::TooLarge => {
            ApiError::field(Reason::UnsupportedSize, "size_bytes", error.to_string())
        }
        GeometryError::ChunkSize | GeometryError::OutOfRange => {
            api_error::invalid("chunk_bytes", error.to_string())
        }
    })?;
    if u64::from(geometry.chunk_count()) > CHUNKS_AT_CREATION_MAX {
        let problem = format!(
            "a volume starts with at most {CHUNKS_AT_CREATION_MAX} chunks; specify a larger chunk \
             size, or 0 to choose automatically"
        );
        return Err(api_error::invalid("chunk_bytes", problem));
    }
    Ok(geometry)
}

pub(crate) fn checked_limits(
    iops: Option<u64>,
    bytes_per_second: Option<u64>,
) -> Result<VolumeLimitRecord, ApiError> {
    for (field, value, range, words) in [
        ("iops", iops, IOPS, "100 to 10,000,000"),
        ("bytes_per_second", bytes_per_second, BYTES_PER_SECOND, "1 MiB to 100 GiB per second"),
    ] {
        if let Some(value) = value.filter(|value| *value != 0 && !range.contains(value)) {
            return Err(api_error::invalid(
                field,
                format!("{value} is out of range: {words}, or 0 for no limit"),
            ));
        }
    }
    Ok(VolumeLimitRecord { iops, bytes_per_second })
}
