//! Replies that wait for a client's socket.

use super::Socket;
use bytes::{Buf, Bytes, BytesMut};
use std::collections::VecDeque;
use std::io;

/// Data of at least this size is sent without copying; smaller data is copied after its header.
const COPY_BELOW: usize = 16 << 10;

/// Replies queued for the socket: headers and small data in one buffer, large data by reference.
#[derive(Debug, Default)]
pub(super) struct Replies {
    slices: VecDeque<Bytes>,
    pub(super) heads: BytesMut,
    /// Bytes in `slices`.
    pub(super) bytes: usize,
}

impl Replies {
    pub(super) fn is_empty(&self) -> bool {
        self.slices.is_empty() && self.heads.is_empty()
    }

    pub(super) fn head(&mut self, bytes: &[u8]) {
        self.heads.extend_from_slice(bytes);
    }

    pub(super) fn data(&mut self, data: Bytes) {
        if data.len() < COPY_BELOW {
            return self.heads.extend_from_slice(&data);
        }
        self.seal();
        self.bytes += data.len();
        self.slices.push_back(data);
    }

    fn seal(&mut self) {
        if !self.heads.is_empty() {
            self.bytes += self.heads.len();
            self.slices.push_back(self.heads.split().freeze());
        }
    }

    /// Writes what the socket takes. Returns whether everything is written.
    pub(super) fn write(&mut self, stream: &Socket) -> io::Result<bool> {
        self.seal();
        while !self.slices.is_empty() {
            let written = {
                let mut slices = [io::IoSlice::new(&[]); 64];
                let mut used = 0;
                for (slot, bytes) in slices.iter_mut().zip(&self.slices) {
                    *slot = io::IoSlice::new(bytes);
                    used += 1;
                }
                stream.try_write_vectored(slices.get(..used).unwrap_or_default())
            };
            match written {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(count) => self.advance(count),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(false),
                Err(error) => return Err(error),
            }
        }
        Ok(true)
    }

    fn advance(&mut self, mut count: usize) {
        self.bytes -= count;
        while count > 0 {
            let Some(front) = self.slices.front_mut() else { return };
            if front.len() > count {
                return front.advance(count);
            }
            count -= front.len();
            self.slices.pop_front();
        }
    }
}
