//! TLS on the data path, for callers that poll their sockets themselves.
//!
//! A poller sees neither what has been read from the socket but not passed on ([`LinkProtection::has_unread`]), nor what
//! has been encrypted but not sent ([`TlsSession::flush`]).

use crate::standing::Standing;
use crate::{Principal, invalid};
use bytes::{Buf, BytesMut};
use rustls::Connection;
use std::io::{self, BufRead, IoSlice, IoSliceMut, Write};

/// Bytes of one read of the socket. rustls by itself would read 4 KiB at a time.
const READ_BYTES: usize = 128 << 10;
/// Bytes that are encrypted for one write, while they are in the processor's cache.
const WRITE_BYTES: usize = 256 << 10;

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
#[derive(Debug)]
pub struct TlsSession {
    pub(crate) connection: Connection,
    /// Read from the socket, and not yet given to rustls.
    arrived: BytesMut,
    has_unread: bool,
}

impl TlsSession {
    pub(crate) fn new(mut connection: Connection) -> Box<Self> {
        connection.set_buffer_limit(Some(WRITE_BYTES));
        Box::new(Self { connection, arrived: BytesMut::new(), has_unread: true })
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
        while count < room {
            let mut reader = self.connection.reader();
            match reader.fill_buf() {
                // The peer has closed the connection.
                Ok([]) => break,
                Ok(bytes) => {
                    let taken = bytes.len().min(room - count);
                    put(bytes.split_at(taken).0);
                    reader.consume(taken);
                    count += taken;
                }
                Err(error) if error.kind() != io::ErrorKind::WouldBlock => return Err(error),
                Err(_) if !self.arrived.is_empty() => {
                    let taken = self.connection.read_tls(&mut &self.arrived[..])?;
                    self.arrived.advance(taken);
                    self.connection.process_new_packets().map_err(invalid)?;
                }
                Err(nothing) => {
                    self.has_unread = false;
                    let Some(receive) = receive.take().filter(|_| count == 0) else {
                        return if count == 0 { Err(nothing) } else { Ok(count) };
                    };
                    self.arrived.reserve(READ_BYTES);
                    if receive(&mut self.arrived)? == 0 {
                        break;
                    }
                    self.has_unread = true;
                }
            }
        }
        Ok(count)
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
        match self.flush(send)? {
            true => self.connection.writer().write_vectored(slices),
            false => Err(io::ErrorKind::WouldBlock.into()),
        }
    }

    /// Returns whether everything is sent.
    ///
    /// # Errors
    /// The connection has ended.
    pub fn flush(
        &mut self,
        send: impl FnMut(&[IoSlice<'_>]) -> io::Result<usize>,
    ) -> io::Result<bool> {
        let mut socket = VectoredWriter(send);
        while self.connection.wants_write() {
            match self.connection.write_tls(&mut socket) {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(_) => {}
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(false),
                Err(error) => return Err(error),
            }
        }
        Ok(true)
    }
}

struct VectoredWriter<F>(F);

impl<F: FnMut(&[IoSlice<'_>]) -> io::Result<usize>> Write for VectoredWriter<F> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0(&[IoSlice::new(bytes)])
    }

    fn write_vectored(&mut self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        self.0(slices)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
