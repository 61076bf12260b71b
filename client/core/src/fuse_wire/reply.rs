//! Encodes replies and notifications to the kernel. Each begins with its length, an errno and the id of the request;
//! a notification has a code instead of the errno, and no request id.

use super::{BACKGROUND_MAX, FILE, FILE_NAME, FileAttributes, MAJOR, ROOT, WRITE_BYTES_MAX};
use crate::narrow::narrow;
use bytes::{BufMut, Bytes, BytesMut};

const HEAD_BYTES: u32 = 16;
/// How long the kernel may cache names and attributes, in seconds. Only the size ever changes, and then the kernel
/// is notified ([`grown`]).
const KEEP_SECONDS: u64 = 3600;
const FOLDER_TYPE: u32 = 4;
const FILE_TYPE: u32 = 8;
const BLOCK_BYTES: u32 = 4096;
const NOTICE_ATTRIBUTES: i32 = 2;
const NOTICE_RESEND: i32 = 7;

/// Header of a read's reply, to be followed by `len` bytes.
#[must_use]
pub fn read_head(unique: u64, len: u32) -> [u8; 16] {
    head(unique, 0, len)
}

/// Reply: success, without data.
#[must_use]
pub fn done(unique: u64) -> [u8; 16] {
    head(unique, 0, 0)
}

/// Reply: the request failed with this errno.
#[must_use]
pub fn refusal(unique: u64, errno: i32) -> [u8; 16] {
    head(unique, errno.saturating_neg(), 0)
}

/// Reply: `len` bytes were written.
#[must_use]
pub fn written(unique: u64, len: u32) -> [u8; 24] {
    let mut bytes = [0; 24];
    let parts = head(unique, 0, 8).into_iter().chain(len.to_ne_bytes());
    bytes.iter_mut().zip(parts).for_each(|(to, from)| *to = from);
    bytes
}

/// Notification: resend all unanswered requests.
#[must_use]
pub fn resend() -> [u8; 16] {
    head(0, NOTICE_RESEND, 0)
}

/// Notification: the attributes of the file have changed.
#[must_use]
pub fn grown() -> [u8; 40] {
    // A negative offset invalidates the attributes alone.
    let (offset, len) = (-1_i64, 0_i64);
    let mut bytes = [0; 40];
    let parts = head(0, NOTICE_ATTRIBUTES, 24).into_iter().chain(FILE.to_ne_bytes());
    let parts = parts.chain(offset.to_ne_bytes()).chain(len.to_ne_bytes());
    bytes.iter_mut().zip(parts).for_each(|(to, from)| *to = from);
    bytes
}

fn head(unique: u64, error: i32, body_len: u32) -> [u8; 16] {
    let mut bytes = [0; 16];
    let len = HEAD_BYTES.saturating_add(body_len);
    let parts = len.to_ne_bytes().into_iter().chain(error.to_ne_bytes());
    let parts = parts.chain(unique.to_ne_bytes());
    bytes.iter_mut().zip(parts).for_each(|(to, from)| *to = from);
    bytes
}

/// A reply: its header, then what `fill` appends.
fn whole(unique: u64, fill: impl FnOnce(&mut BytesMut)) -> Bytes {
    let mut bytes = BytesMut::from(&head(unique, 0, 0)[..]);
    fill(&mut bytes);
    // At most a few hundred bytes.
    let len: u32 = narrow(bytes.len());
    bytes.iter_mut().zip(len.to_ne_bytes()).for_each(|(to, from)| *to = from);
    bytes.freeze()
}

pub(super) fn terms(unique: u64, minor: u32, readahead: u32, flags: u32) -> Bytes {
    whole(unique, |to| {
        for number in [MAJOR, minor, readahead, flags] {
            to.put_u32_ne(number);
        }
        to.put_u16_ne(BACKGROUND_MAX);
        to.put_u16_ne(BACKGROUND_MAX / 4 * 3);
        to.put_u32_ne(WRITE_BYTES_MAX);
        // Times are exact to the nanosecond.
        to.put_u32_ne(1);
        to.put_u16_ne(narrow(WRITE_BYTES_MAX / BLOCK_BYTES));
        to.put_bytes(0, 34);
    })
}

fn put_attributes(to: &mut BytesMut, node: u64, file: &FileAttributes) {
    let is_file = node == FILE;
    let size = if is_file { file.size_bytes } else { 0 };
    let mode = match (is_file, file.read_only) {
        (false, _) => (FOLDER_TYPE << 12) | 0o555,
        (true, true) => (FILE_TYPE << 12) | 0o400,
        (true, false) => (FILE_TYPE << 12) | 0o600,
    };
    let made = file.made_seconds;
    [node, size, size / 512, made, made, made].into_iter().for_each(|number| to.put_u64_ne(number));
    let links = if is_file { 1 } else { 2 };
    let numbers = [0, 0, 0, mode, links, file.user, file.group, 0, BLOCK_BYTES, 0];
    numbers.into_iter().for_each(|number| to.put_u32_ne(number));
}

pub(super) fn entry(unique: u64, node: u64, file: &FileAttributes) -> Bytes {
    whole(unique, |to| {
        [node, 0, KEEP_SECONDS, KEEP_SECONDS, 0].into_iter().for_each(|n| to.put_u64_ne(n));
        put_attributes(to, node, file);
    })
}

pub(super) fn attributes(unique: u64, node: u64, file: &FileAttributes) -> Bytes {
    whole(unique, |to| {
        [KEEP_SECONDS, 0].into_iter().for_each(|number| to.put_u64_ne(number));
        put_attributes(to, node, file);
    })
}

/// Opens the file without a page cache, so that reads see the volume's content, and with parallel writes.
pub(super) fn opened(unique: u64, is_file: bool) -> Bytes {
    const DIRECT_IO: u32 = 1;
    const PARALLEL_DIRECT_WRITES: u32 = 1 << 6;
    whole(unique, |to| {
        to.put_u64_ne(0);
        to.put_u32_ne(if is_file { DIRECT_IO | PARALLEL_DIRECT_WRITES } else { 0 });
        to.put_u32_ne(0);
    })
}

/// The directory's entries from `offset` on, as many as fit in `len` bytes.
pub(super) fn entries(unique: u64, offset: u64, len: u32) -> Bytes {
    let all = [(ROOT, FOLDER_TYPE, "."), (ROOT, FOLDER_TYPE, ".."), (FILE, FILE_TYPE, FILE_NAME)];
    whole(unique, |to| {
        let mut left = usize::try_from(len).unwrap_or(usize::MAX);
        for (next, (node, kind, name)) in (1_u64..).zip(all) {
            let padded = name.len().next_multiple_of(8);
            if next <= offset {
                continue;
            }
            let Some(rest) = left.checked_sub(24 + padded) else { return };
            left = rest;
            to.put_u64_ne(node);
            to.put_u64_ne(next);
            to.put_u32_ne(narrow(name.len()));
            to.put_u32_ne(kind);
            to.put_slice(name.as_bytes());
            to.put_bytes(0, padded - name.len());
        }
    })
}

pub(super) fn status(unique: u64, file: &FileAttributes) -> Bytes {
    whole(unique, |to| {
        let blocks = file.size_bytes / u64::from(BLOCK_BYTES);
        [blocks, 0, 0, 2, 0].into_iter().for_each(|number| to.put_u64_ne(number));
        [BLOCK_BYTES, 255, BLOCK_BYTES].into_iter().for_each(|number| to.put_u32_ne(number));
        to.put_bytes(0, 28);
    })
}
