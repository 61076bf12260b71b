//! Socket reads and writes with few system calls, and the kernel's packet counters.
//!
//! TCP hides packet loss by retransmitting, so only these counters reveal it.

use bytes::BytesMut;
use socket2::SockRef;
use std::io::{self, IoSlice, IoSliceMut, Read};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, AsRawFd};
use tokio::io::Interest;
use tokio::net::{TcpStream, UnixStream};

/// Minimum spare buffer capacity for a read.
const READ_BYTES_MIN: usize = 4096;

/// A connection that [`read_ready`] reads from.
pub trait ReadableStream: AsFd {
    /// Calls `read` if the socket may be readable. `WouldBlock` clears the readiness until the kernel reports more
    /// data.
    ///
    /// # Errors
    /// `WouldBlock` if nothing has arrived, or the error of the call.
    fn when_readable<R>(&self, read: impl FnOnce() -> io::Result<R>) -> io::Result<R>;
}

impl ReadableStream for TcpStream {
    fn when_readable<R>(&self, read: impl FnOnce() -> io::Result<R>) -> io::Result<R> {
        self.try_io(Interest::READABLE, read)
    }
}

impl ReadableStream for UnixStream {
    fn when_readable<R>(&self, read: impl FnOnce() -> io::Result<R>) -> io::Result<R> {
        self.try_io(Interest::READABLE, read)
    }
}

/// Appends received data to `input`, up to its spare capacity; returns 0 if the other side has closed the connection.
/// After `try_read_buf`, `readable` waits only once a second read has found the socket empty. Here a short read clears
/// the readiness.
///
/// # Errors
/// `WouldBlock` if nothing has arrived, or the OS error.
pub fn read_ready(from: &impl ReadableStream, input: &mut BytesMut) -> io::Result<usize> {
    if input.len() == input.capacity() {
        input.reserve(READ_BYTES_MIN);
    }
    let size = input.capacity() - input.len();
    read_until_short(from, || Ok((receive(from, input)?, size)))
}

/// Reads once into the spare capacity of `input`, which must have some. Returns 0 if the other side has closed the
/// connection.
///
/// # Errors
/// As for [`read_ready`].
#[allow(unsafe_code, reason = "no safe API reads into uninitialised memory and reports its size")]
pub fn receive(from: &impl AsFd, input: &mut BytesMut) -> io::Result<usize> {
    let count = SockRef::from(from).recv(input.spare_capacity_mut())?;
    // SAFETY: the kernel has written `count` bytes to the spare capacity, which begins at the current length.
    unsafe { input.set_len(input.len() + count) };
    Ok(count)
}

/// Writes once. Unlike `writev`, it bypasses the file layer and raises no `SIGPIPE`.
///
/// # Errors
/// `WouldBlock` if the socket is full, or the OS error.
pub fn send(to: &impl AsFd, slices: &[IoSlice<'_>]) -> io::Result<usize> {
    let socket = SockRef::from(to);
    match slices {
        [one] => socket.send_with_flags(one, libc::MSG_NOSIGNAL),
        several => socket.send_vectored_with_flags(several, libc::MSG_NOSIGNAL),
    }
}

/// Vectored [`read_ready`]. The buffers must not all be empty.
///
/// # Errors
/// As for [`read_ready`].
pub fn read_ready_into(
    from: &impl ReadableStream,
    places: &mut [IoSliceMut<'_>],
) -> io::Result<usize> {
    let size = places.iter().map(|place| place.len()).sum();
    read_until_short(from, || Ok(((&*SockRef::from(from)).read_vectored(places)?, size)))
}

/// Performs one read, which returns the bytes read and the buffer capacity. A short read means that the socket is
/// drained.
fn read_until_short(
    from: &impl ReadableStream,
    read: impl FnOnce() -> io::Result<(usize, usize)>,
) -> io::Result<usize> {
    let mut last = None;
    let more = from.when_readable(|| {
        let (count, size) = read()?;
        if count == 0 || count == size {
            return Ok(count);
        }
        last = Some(count);
        Err(io::ErrorKind::WouldBlock.into())
    });
    last.map_or(more, Ok)
}

/// Counters of the data packets sent on a connection.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SentPackets {
    /// The total. 0 before Linux 4.6, which lacks this counter.
    pub all: u32,
    /// Retransmitted packets.
    pub again: u32,
}

/// The packet counters of a connection since it was opened.
///
/// # Errors
/// If this is not a TCP socket.
pub fn sent_packets(socket: &impl AsFd) -> io::Result<SentPackets> {
    info(socket)
        .map(|info| SentPackets { all: info.tcpi_data_segs_out, again: info.tcpi_total_retrans })
}

/// The MTU of a connection's path, and its quickest round trip in microseconds.
///
/// # Errors
/// If this is not a TCP socket.
pub fn mtu_and_round_trip(socket: &impl AsFd) -> io::Result<(u32, u32)> {
    info(socket).map(|info| (info.tcpi_pmtu, info.tcpi_min_rtt))
}

#[allow(unsafe_code, reason = "neither the standard library, nix nor socket2 has TCP_INFO")]
fn info(socket: &impl AsFd) -> io::Result<libc::tcp_info> {
    let mut info = MaybeUninit::<libc::tcp_info>::zeroed();
    let mut size = libc::socklen_t::try_from(size_of::<libc::tcp_info>()).unwrap_or(0);
    // SAFETY: the descriptor is open as long as it is borrowed, and the kernel writes at most `size` bytes, the size of
    // `info`.
    let outcome = unsafe {
        libc::getsockopt(
            socket.as_fd().as_raw_fd(),
            libc::IPPROTO_TCP,
            libc::TCP_INFO,
            info.as_mut_ptr().cast(),
            &raw mut size,
        )
    };
    if outcome != 0 {
        return Err(io::Error::last_os_error());
    }
    // SAFETY: all fields are integers, so zeroes are valid where an older kernel writes less.
    Ok(unsafe { info.assume_init() })
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::{Read, Write};
    use std::net::{TcpListener, TcpStream, UdpSocket};

    #[tokio::test]
    async fn all_that_arrives_is_read_whatever_space_is_left_and_then_the_end() {
        let (from, to) = UnixStream::pair().unwrap();
        let mut to = to.into_std().unwrap();
        let mut input = BytesMut::with_capacity(8);
        let long = "i".repeat(3 * READ_BYTES_MIN);
        // Less than the buffer's capacity, exactly as much, and more.
        for text in ["ab", "cdefgh", long.as_str()] {
            to.write_all(text.as_bytes()).unwrap();
            let wanted = input.len() + text.len();
            while input.len() < wanted {
                from.readable().await.unwrap();
                let read = read_ready(&from, &mut input);
                assert!(read.is_ok_and(|count| count > 0), "it is ready, and not closed");
            }
            assert!(input.ends_with(text.as_bytes()));
        }
        let empty = read_ready(&from, &mut input).unwrap_err();
        assert_eq!(empty.kind(), io::ErrorKind::WouldBlock);
        drop(to);
        from.readable().await.unwrap();
        assert_eq!(read_ready(&from, &mut input).unwrap(), 0);
    }

    #[test]
    fn packets_are_counted_as_they_are_sent() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let mut stream = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let (mut other, _) = listener.accept().unwrap();
        assert_eq!(sent_packets(&stream).unwrap(), SentPackets::default());
        stream.write_all(b"beat").unwrap();
        other.read_exact(&mut [0; 4]).unwrap();
        assert!(sent_packets(&stream).unwrap().all >= 1);
        assert_eq!(sent_packets(&other).unwrap().all, 0, "it has only received");
    }

    #[test]
    fn other_sockets_have_no_such_counters() {
        let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
        assert!(sent_packets(&socket).is_err());
    }
}
