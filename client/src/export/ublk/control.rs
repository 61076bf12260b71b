//! The commands of `/dev/ublk-control`. Structures are built from little-endian words.

use ashlar_env::syscall::retry_on_eintr;
use io_uring::{IoUring, cqueue, opcode, squeue, types};
use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;

pub(super) const DEPTH: u16 = 64;
pub(super) const REQUEST_BYTES_MAX: usize = 512 << 10;
/// As for loop devices.
const ZERO_SECTORS_MAX: u64 = (64 << 20) / 512;

/// A server may be replaced, and gets the requests of the one before.
const RECOVERY: u64 = 1 << 3 | 1 << 4;
/// Linux 6.16.
const UPDATE_SIZE: u64 = 1 << 10;

/// Commands as ioctl numbers.
const GET_INFO: u32 = 0x8020_7502;
const ADD: u32 = 0xc020_7504;
const START: u32 = 0xc020_7506;
const STOP: u32 = 0xc020_7507;
const SET_PARAMETERS: u32 = 0xc020_7508;
const BEGIN_RECOVERY: u32 = 0xc020_7510;
const END_RECOVERY: u32 = 0xc020_7511;
const GET_FEATURES: u32 = 0x8020_7513;
const DELETE_WITHOUT_WAITING: u32 = 0x8020_7514;
const RESIZE: u32 = 0xc020_7515;

/// `struct ublksrv_ctrl_cmd`. The kernel reads or fills `buffer`.
fn command(operation: u32, number: u32, buffer: &mut [u64], data: u64) -> io::Result<()> {
    let control = File::options().read(true).write(true).open("/dev/ublk-control")?;
    let mut ring = IoUring::<squeue::Entry128, cqueue::Entry>::builder().build(1)?;
    // No queue is meant.
    let head = u64::from(number) | 0xffff << 32 | (size_of_val(buffer) as u64) << 48;
    let address =
        if buffer.is_empty() { 0 } else { buffer.as_mut_ptr().expose_provenance() as u64 };
    let mut bytes = [0; 80];
    let words = [head, address, data].into_iter().flat_map(u64::to_le_bytes);
    bytes.iter_mut().zip(words).for_each(|(to, from)| *to = from);
    let entry =
        opcode::UringCmd80::new(types::Fd(control.as_raw_fd()), operation).cmd(bytes).build();
    // SAFETY: the descriptor and the buffer live until the completion, which is awaited below.
    unsafe { ring.submission().push(&entry) }.map_err(io::Error::other)?;
    loop {
        retry_on_eintr(|| ring.submit_and_wait(1))?;
        match ring.completion().next().map(|done| done.result()) {
            Some(0..) => return Ok(()),
            Some(errno) => return Err(io::Error::from_raw_os_error(-errno)),
            None => {}
        }
    }
}

/// Whether the kernel can grow a device. An error if it has no ublk.
pub(crate) fn can_grow() -> io::Result<bool> {
    let mut features = [0];
    command(GET_FEATURES, u32::MAX, &mut features, 0)?;
    Ok(features.iter().all(|features| features & UPDATE_SIZE != 0))
}

/// Creates a device that is not started yet, and returns its number. The kernel keeps `mark` with it.
pub(crate) fn add(mark: u64) -> io::Result<u32> {
    let features = RECOVERY | if can_grow()? { UPDATE_SIZE } else { 0 };
    // `struct ublksrv_ctrl_dev_info`: one queue, any number.
    let (queues, sizes) =
        (1 | u64::from(DEPTH) << 16, REQUEST_BYTES_MAX as u64 | 0xffff_ffff << 32);
    let mut info = [queues, sizes, 0, features, mark, 0, 0, 0];
    command(ADD, u32::MAX, &mut info, 0)?;
    let [_, sizes, ..] = info;
    u32::try_from(sizes >> 32).map_err(io::Error::other)
}

/// A device's mark, and whether it is started.
pub(crate) fn look_up(number: u32) -> io::Result<(u64, bool)> {
    let mut info = [0; 8];
    command(GET_INFO, number, &mut info, 0)?;
    let [queues, _, _, _, mark, ..] = info;
    Ok((mark, queues >> 32 & 0xffff != 0))
}

/// Makes the block device appear, once its queue is served. It has no write cache, so it gets no flushes.
pub(crate) fn start(number: u32, size_bytes: u64, sector_bytes: u32) -> io::Result<()> {
    // `struct ublk_params` with its basic and discard parts.
    let shifts = u64::from(sector_bytes.trailing_zeros()) | 12 << 8 | 12 << 16 | 12 << 24;
    let mut parameters = [
        64 | 3 << 32,
        shifts << 32,
        REQUEST_BYTES_MAX as u64 / 512,
        size_bytes / 512,
        0,
        4096 << 32,
        ZERO_SECTORS_MAX | ZERO_SECTORS_MAX << 32,
        1,
    ];
    command(SET_PARAMETERS, number, &mut parameters, 0)?;
    command(START, number, &mut [], std::process::id().into())
}

/// Fails with EBUSY until the kernel has noticed that the server is gone.
pub(crate) fn begin_recovery(number: u32) -> io::Result<()> {
    command(BEGIN_RECOVERY, number, &mut [], 0)
}

pub(crate) fn end_recovery(number: u32) -> io::Result<()> {
    command(END_RECOVERY, number, &mut [], std::process::id().into())
}

pub(crate) fn resize(number: u32, size_bytes: u64) -> io::Result<()> {
    command(RESIZE, number, &mut [], size_bytes / 512)
}

/// From now on all I/O fails. Waits for the requests that a living server has taken.
pub(crate) fn stop(number: u32) -> io::Result<()> {
    command(STOP, number, &mut [], 0)
}

pub(crate) fn delete(number: u32) -> io::Result<()> {
    command(DELETE_WITHOUT_WAITING, number, &mut [], 0)
}
