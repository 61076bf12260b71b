//! The virtio block device (virtio 1.2, section 5.2): its features, its configuration and its requests.

use super::memory::GuestRam;
use super::queue::GuestBuffers;
use crate::device::{BlockDevice, Io};
use ashlar_env::disk::RecycledBuf;
use bytes::Bytes;

pub(super) const QUEUES_MAX: u16 = 256;
const SECTOR: u64 = 512;
/// With header and status, a request then fits QEMU's usual queue of 128 descriptors.
const SEGMENTS_MAX: u32 = 126;
const SEGMENT_BYTES_MAX: u32 = 256 << 10;
const DATA_BYTES_MAX: u32 = SEGMENTS_MAX * SEGMENT_BYTES_MAX;
/// As for loop devices: during an export, a trim waits until its whole range is copied.
const ZERO_SECTORS_MAX: u32 = (64 << 20) / 512;
const ID_BYTES: usize = 20;

pub(super) const OK: u8 = 0;
pub(super) const IO_ERROR: u8 = 1;
const UNSUPPORTED: u8 = 2;

/// No flush: a write is durable when it completes.
pub(super) fn features(device: &BlockDevice) -> u64 {
    // Segment size and count, block size, topology, several queues, indirect descriptors, version 1.
    let always = [1, 2, 6, 10, 12, 28, 32];
    // Read-only, or discard and write-zeroes.
    let by_access: &[u8] = if device.info.read_only { &[5] } else { &[13, 14] };
    always.iter().chain(by_access).map(|bit| 1 << bit).sum()
}

/// `struct virtio_blk_config`.
pub(super) fn configuration(device: &BlockDevice) -> Vec<u8> {
    // The physical block and the least efficient request have 8 sectors.
    let (topology, queues) = (3 | 8 << 16, u32::from(QUEUES_MAX) << 16);
    let zeroing = [ZERO_SECTORS_MAX, 1, 8, ZERO_SECTORS_MAX, 1, 1];
    let words =
        [SEGMENT_BYTES_MAX, SEGMENTS_MAX, 0, 512, topology, 0, queues].into_iter().chain(zeroing);
    (device.size_bytes() / SECTOR)
        .to_le_bytes()
        .into_iter()
        .chain(words.flat_map(u32::to_le_bytes))
        .collect()
}

/// Where the answer to a request goes.
#[derive(Debug)]
pub(super) struct GuestReply {
    data: GuestBuffers,
    status: u64,
    /// The size of its data, in either direction.
    pub(super) bytes: u64,
}

#[derive(Debug)]
pub(super) enum GuestRequest {
    /// With whether zeroes are to take space.
    Submit(Io, bool),
    Answer(u8, Vec<u8>),
}

fn total(buffers: &GuestBuffers) -> u64 {
    buffers.iter().map(|(_, len)| u64::from(*len)).sum()
}

/// Fills `into` from the front of the buffers, and drops that part of them.
fn consume(ram: &GuestRam, buffers: &mut GuestBuffers, mut into: &mut [u8]) -> Option<()> {
    for (at, len) in buffers {
        let part = into.split_off_mut(..into.len().min(*len as usize))?;
        ram.read(part, *at)?;
        (*at, *len) = (*at + part.len() as u64, *len - u32::try_from(part.len()).ok()?);
    }
    into.is_empty().then_some(())
}

/// `None` if there is no place for a status.
pub(super) fn parse(
    ram: &GuestRam,
    [mut readable, mut data]: [GuestBuffers; 2],
    id: &str,
) -> Option<(GuestRequest, GuestReply)> {
    let (at, len) = data.last_mut()?;
    *len = len.checked_sub(1)?;
    let status = *at + u64::from(*len);
    let reply = GuestReply { status, bytes: total(&data) + total(&readable), data };
    let request = understand(ram, &mut readable, total(&reply.data), id);
    Some((request.unwrap_or(GuestRequest::Answer(IO_ERROR, Vec::new())), reply))
}

fn understand(
    ram: &GuestRam,
    readable: &mut GuestBuffers,
    room: u64,
    id: &str,
) -> Option<GuestRequest> {
    let mut header = [0; 16];
    consume(ram, readable, &mut header)?;
    let [a, b, c, d, _, _, _, _, sector @ ..] = header;
    let offset = || u64::from_le_bytes(sector).checked_mul(SECTOR);
    let checked = |bytes: u64| u32::try_from(bytes).ok().filter(|len| *len <= DATA_BYTES_MAX);
    Some(match u32::from_le_bytes([a, b, c, d]) {
        0 => GuestRequest::Submit(Io::Read { offset: offset()?, len: checked(room)? }, false),
        1 => {
            let len = checked(total(readable))? as usize;
            let mut buffer = RecycledBuf::new(len);
            consume(ram, readable, buffer.get_mut(..len)?)?;
            let data = Bytes::from_owner(buffer).slice(..len);
            GuestRequest::Submit(Io::Write { offset: offset()?, data }, false)
        }
        4 => GuestRequest::Answer(OK, Vec::new()),
        // The end of the id is its random part.
        8 => GuestRequest::Answer(OK, id.get(id.len().saturating_sub(ID_BYTES)..)?.into()),
        kind @ (11 | 13) => {
            let mut range = [0; 16];
            consume(ram, readable, &mut range).filter(|()| total(readable) == 0)?;
            let [sector @ .., a, b, c, d, e, f, g, h] = range;
            // The only flag is `unmap`, and only of write-zeroes.
            let flags = u32::from_le_bytes([e, f, g, h]);
            if flags > u32::from(kind == 13) {
                return Some(GuestRequest::Answer(UNSUPPORTED, Vec::new()));
            }
            let offset = u64::from_le_bytes(sector).checked_mul(SECTOR)?;
            let len = u64::from(u32::from_le_bytes([a, b, c, d])) * SECTOR;
            GuestRequest::Submit(Io::Zero { offset, len }, kind == 13 && flags == 0)
        }
        _ => GuestRequest::Answer(UNSUPPORTED, Vec::new()),
    })
}

impl GuestReply {
    /// Returns the number of bytes written.
    pub(super) fn fill(&self, ram: &GuestRam, status: u8, data: &[u8]) -> u32 {
        let mut rest = data;
        let copied = self.data.iter().try_for_each(|(at, len)| {
            ram.write(rest.split_off(..rest.len().min(*len as usize))?, *at)
        });
        ram.write(&[copied.map_or(IO_ERROR, |()| status)], self.status);
        u32::try_from(data.len() - rest.len() + 1).unwrap_or(u32::MAX)
    }
}
