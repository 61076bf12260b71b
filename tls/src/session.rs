//! TLS on the data path, for callers that poll their sockets themselves.
//!
//! A poller sees neither what has been read from the socket but not passed on ([`LinkProtection::has_unread`]), nor what
//! has been encrypted but not sent ([`TlsSession::flush`]).

mod records;
mod start;

use crate::standing::Standing;
use crate::{Principal, invalid};
use bytes::{Buf, BytesMut};
use records::{CONTENT_BYTES_MAX, HEADER_BYTES, RecordLayer, record_bytes};
use std::cell::Cell;
use std::io::{self, IoSlice, IoSliceMut};

/// Bytes of one read of the socket.
const READ_BYTES: usize = 128 << 10;
/// Bytes that are encrypted for one write, while they are in the processor's cache.
const WRITE_BYTES: usize = 16 * CONTENT_BYTES_MAX;

thread_local! {
    /// The connections of a thread take turns with one buffer for sending, unless a socket is full.
    static SPARE_OUTPUT: Cell<Vec<u8>> = const { Cell::new(Vec::new()) };
}

/// What a data connection has besides its socket. The default is plain TCP for good.
#[derive(Debug, Default)]
pub struct LinkProtection {
    /// Absent without TLS.
    pub session: Option<Box<TlsSession>>,
    pub(crate) standing: Standing,
}

impl LinkProtection {
    /// Who is at the other end.
    #[must_use]
    pub const fn peer(&self) -> &Principal {
        &self.standing.peer
    }

    /// Whether the connection may stay open. Cheap.
    pub fn holds(&mut self) -> bool {
        self.standing.holds()
    }

    /// Whether a read may return something although the socket is empty.
    #[must_use]
    pub fn has_unread(&self) -> bool {
        self.session.as_ref().is_some_and(|session| session.has_unread)
    }
}

/// The keys and buffers of one connection.
pub struct TlsSession {
    records: RecordLayer,
    /// Read from the socket. It begins with `plain` decrypted bytes, and `trailer` more that end their record.
    arrived: BytesMut,
    plain: usize,
    trailer: usize,
    has_unread: bool,
    /// The peer has closed the connection, or this is why nothing more is read.
    end: Option<Result<(), String>>,
    /// Records, of which `sent` bytes are written.
    output: Vec<u8>,
    sent: usize,
}

impl std::fmt::Debug for TlsSession {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("TlsSession").finish_non_exhaustive()
    }
}

impl TlsSession {
    fn new(records: RecordLayer) -> Box<Self> {
        let (arrived, output) = Default::default();
        Box::new(Self {
            records,
            arrived,
            plain: 0,
            trailer: 0,
            has_unread: false,
            end: None,
            output,
            sent: 0,
        })
    }

    /// Reads into the spare capacity of `buffer`, which must have some. `receive` does that once for the socket.
    ///
    /// # Errors
    /// `WouldBlock` if no whole record has arrived; otherwise the connection has ended.
    pub fn append(
        &mut self,
        buffer: &mut BytesMut,
        receive: impl FnOnce(&mut BytesMut) -> io::Result<usize>,
    ) -> io::Result<usize> {
        self.read(
            buffer.capacity() - buffer.len(),
            |bytes| buffer.extend_from_slice(bytes),
            receive,
        )
    }

    /// The same as a vectored read.
    ///
    /// # Errors
    /// As [`Self::append`].
    pub fn fill(
        &mut self,
        mut places: &mut [IoSliceMut<'_>],
        receive: impl FnOnce(&mut BytesMut) -> io::Result<usize>,
    ) -> io::Result<usize> {
        let room = places.iter().map(|place| place.len()).sum();
        let put = |mut bytes: &[u8]| {
            let count = io::Read::read_vectored(&mut bytes, places).unwrap_or(0);
            IoSliceMut::advance_slices(&mut places, count);
        };
        self.read(room, put, receive)
    }

    fn read(
        &mut self,
        room: usize,
        mut put: impl FnMut(&[u8]),
        receive: impl FnOnce(&mut BytesMut) -> io::Result<usize>,
    ) -> io::Result<usize> {
        let (mut count, mut receive) = (0, Some(receive));
        self.has_unread = true;
        while count < room && self.end.is_none() {
            if self.plain > 0 {
                let taken = self.plain.min(room - count);
                put(self.arrived.split_at(taken).0);
                self.arrived.advance(taken);
                (self.plain, count) = (self.plain - taken, count + taken);
                continue;
            }
            match self.open_next() {
                Ok(true) => {}
                Err(error) => self.end = Some(Err(error.to_string())),
                Ok(false) => {
                    self.has_unread = false;
                    let Some(receive) = receive.take().filter(|_| count == 0) else {
                        return if count == 0 {
                            Err(io::ErrorKind::WouldBlock.into())
                        } else {
                            Ok(count)
                        };
                    };
                    self.arrived.reserve(READ_BYTES - self.arrived.len());
                    if receive(&mut self.arrived)? == 0 {
                        break;
                    }
                    self.has_unread = true;
                }
            }
        }
        match &self.end {
            Some(Err(why)) if count == 0 => Err(invalid(why)),
            _ => Ok(count),
        }
    }

    /// Decrypts the next record, if all of it has arrived.
    fn open_next(&mut self) -> io::Result<bool> {
        self.arrived.advance(std::mem::take(&mut self.trailer));
        let record = record_bytes(&self.arrived)?.and_then(|len| self.arrived.get_mut(..len));
        let Some(record) = record else { return Ok(false) };
        match self.records.open(record)? {
            Some(plain) => {
                (self.plain, self.trailer) = (plain, record.len() - HEADER_BYTES - plain)
            }
            None => self.end = Some(Ok(())),
        }
        self.arrived.advance(HEADER_BYTES);
        Ok(true)
    }

    /// Takes bytes to be sent, once all earlier ones are. `send` writes to the socket. End with [`Self::flush`].
    ///
    /// # Errors
    /// `WouldBlock` if the socket is full; otherwise the connection has ended.
    pub fn write(
        &mut self,
        slices: &[IoSlice<'_>],
        send: impl FnMut(&[IoSlice<'_>]) -> io::Result<usize>,
    ) -> io::Result<usize> {
        if !self.flush(send)? {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        let count = WRITE_BYTES.min(slices.iter().map(|slice| slice.len()).sum());
        self.output = SPARE_OUTPUT.take();
        self.records.seal(slices, count, &mut self.output).map(|()| count)
    }

    /// Returns whether everything is sent.
    ///
    /// # Errors
    /// The connection has ended.
    pub fn flush(
        &mut self,
        mut send: impl FnMut(&[IoSlice<'_>]) -> io::Result<usize>,
    ) -> io::Result<bool> {
        while let Some(rest @ [_, ..]) = self.output.get(self.sent..) {
            match send(&[IoSlice::new(rest)]) {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(count) => self.sent += count,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(false),
                Err(error) => return Err(error),
            }
        }
        if std::mem::take(&mut self.sent) > 0 {
            self.output.clear();
            SPARE_OUTPUT.set(std::mem::take(&mut self.output));
        }
        Ok(true)
    }
}
