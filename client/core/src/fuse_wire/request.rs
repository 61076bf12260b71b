//! Parses and checks messages of the kernel. Numbers are in native byte order.

use super::FuseError;

/// The first message.
pub(super) const INIT: u32 = 26;

/// Bytes of a message's header: len u32, opcode u32, unique u64, node u64, user, group and process
/// u32 each, and 4 bytes that are not needed here.
const HEAD_BYTES: usize = 40;

/// Header of every message.
#[derive(Clone, Copy, Debug)]
pub(super) struct FuseHeader {
    pub(super) opcode: u32,
    pub(super) unique: u64,
    node: u64,
}

/// Requests that the file supports, and all others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FuseRequest<'a> {
    Lookup {
        parent: u64,
        name: &'a [u8],
    },
    Attributes {
        node: u64,
    },
    SetAttributes {
        node: u64,
        size: Option<u64>,
    },
    Open {
        node: u64,
    },
    OpenFolder,
    ReadFolder {
        offset: u64,
        len: u32,
    },
    Read {
        offset: u64,
        len: u32,
    },
    Write {
        offset: u64,
        data: &'a [u8],
    },
    Allocate {
        offset: u64,
        len: u64,
        mode: u32,
    },
    Sync,
    /// Statistics of the file system.
    Status,
    /// A file descriptor was closed, or the last one.
    Close,
    Forget,
    End,
    Other,
}

/// Reads numbers from the front of a message.
#[derive(Clone, Copy, Debug)]
pub(super) struct BodyReader<'a>(&'a [u8]);

impl<'a> BodyReader<'a> {
    pub(super) fn u32(&mut self) -> Option<u32> {
        let (number, rest) = self.0.split_first_chunk()?;
        self.0 = rest;
        Some(u32::from_ne_bytes(*number))
    }

    fn u64(&mut self) -> Option<u64> {
        let (number, rest) = self.0.split_first_chunk()?;
        self.0 = rest;
        Some(u64::from_ne_bytes(*number))
    }

    fn skip(&mut self, bytes: usize) -> Option<()> {
        self.0 = self.0.get(bytes..)?;
        Some(())
    }
}

/// Header and body of a message.
pub(super) fn split(message: &[u8]) -> Result<(FuseHeader, BodyReader<'_>), FuseError> {
    let mut body = BodyReader(message);
    let mut head = || {
        let (len, opcode) = (body.u32()?, body.u32()?);
        let (unique, node) = (body.u64()?, body.u64()?);
        let whole = usize::try_from(len) == Ok(message.len());
        whole.then_some(FuseHeader { opcode, unique, node })
    };
    let head = head().ok_or(FuseError::NotWhole)?;
    let body = message.get(HEAD_BYTES..).ok_or(FuseError::NotWhole)?;
    Ok((head, BodyReader(body)))
}

/// The request; `None` if its body is malformed.
pub(super) fn parse<'a>(head: FuseHeader, mut body: BodyReader<'a>) -> Option<FuseRequest<'a>> {
    const SET_SIZE: u32 = 1 << 3;
    let node = head.node;
    Some(match head.opcode {
        1 => FuseRequest::Lookup { parent: node, name: body.0.strip_suffix(b"\0")? },
        2 | 42 => FuseRequest::Forget,
        3 => FuseRequest::Attributes { node },
        4 => {
            let valid = body.u32()?;
            body.skip(12)?;
            let size = body.u64()?;
            FuseRequest::SetAttributes { node, size: (valid & SET_SIZE != 0).then_some(size) }
        }
        14 => FuseRequest::Open { node },
        15 | 28 => {
            body.skip(8)?;
            let (offset, len) = (body.u64()?, body.u32()?);
            match head.opcode {
                15 => FuseRequest::Read { offset, len },
                _ => FuseRequest::ReadFolder { offset, len },
            }
        }
        16 => {
            body.skip(8)?;
            let (offset, len) = (body.u64()?, body.u32()?);
            body.skip(20)?;
            let is_whole = usize::try_from(len) == Ok(body.0.len());
            is_whole.then_some(FuseRequest::Write { offset, data: body.0 })?
        }
        17 => FuseRequest::Status,
        18 | 25 | 29 => FuseRequest::Close,
        20 => FuseRequest::Sync,
        27 => FuseRequest::OpenFolder,
        38 => FuseRequest::End,
        43 => {
            body.skip(8)?;
            FuseRequest::Allocate { offset: body.u64()?, len: body.u64()?, mode: body.u32()? }
        }
        _ => FuseRequest::Other,
    })
}
