//! The handshake of a data connection. It reads no byte beyond its last record: those belong to the session.

use super::records::{HEADER_BYTES, RecordLayer, record_bytes};
use super::{LinkProtection, TlsSession};
use crate::handshake::{PeerChain, Securable, unnamed};
use crate::invalid;
use crate::standing::Standing;
use rustls::client::UnbufferedClientConnection;
use rustls::server::UnbufferedServerConnection;
use rustls::unbuffered::{ConnectionState, UnbufferedConnectionCommon, UnbufferedStatus};
use rustls::{ClientConfig, ServerConfig};
use std::io;
use std::sync::Arc;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

/// Twice the largest message that rustls accepts.
const HANDSHAKE_BYTES_MAX: usize = 128 << 10;
/// More than any record.
const ENCODED_BYTES_MAX: usize = 17 << 10;

/// rustls has this method once for each side.
type ProcessRecords<Side> = for<'c, 'i> fn(
    &'c mut UnbufferedConnectionCommon<Side>,
    &'i mut [u8],
) -> UnbufferedStatus<'c, 'i, Side>;

async fn shake_hands<Side>(
    tcp: &mut TcpStream,
    connection: &mut UnbufferedConnectionCommon<Side>,
    process: ProcessRecords<Side>,
) -> io::Result<PeerChain> {
    let (mut input, mut output) = (Vec::new(), Vec::new());
    let mut failure: Option<rustls::Error> = None;
    loop {
        let UnbufferedStatus { discard, state } = process(connection, &mut input);
        let mut waits = false;
        match state {
            Ok(ConnectionState::EncodeTlsData(mut record)) => {
                let start = output.len();
                output.resize(start + ENCODED_BYTES_MAX, 0);
                let len = record.encode(output.split_at_mut(start).1).map_err(invalid)?;
                output.truncate(start + len);
            }
            // Its alert follows, which tells the peer why.
            Err(error) => failure = Some(error),
            Ok(ConnectionState::TransmitTlsData(flight)) => flight.done(),
            Ok(ConnectionState::BlockedHandshake | ConnectionState::WriteTraffic(_)) => {
                waits = true
            }
            _ => return Err(io::ErrorKind::UnexpectedEof.into()),
        }
        input.drain(..discard);
        if let Some(error) = failure.take_if(|_| !connection.wants_write()) {
            tcp.write_all(&output).await.ok();
            return Err(invalid(error));
        }
        if waits {
            tcp.write_all(&std::mem::take(&mut output)).await?;
            if !connection.is_handshaking() {
                return Ok(connection.peer_certificates().unwrap_or_default().to_vec());
            }
            read_record(tcp, &mut input).await?;
        }
    }
}

async fn read_record(tcp: &mut TcpStream, input: &mut Vec<u8>) -> io::Result<()> {
    let (start, mut header) = (input.len(), [0; HEADER_BYTES]);
    tcp.read_exact(&mut header).await?;
    let len = record_bytes(&header)?.filter(|len| start + len <= HANDSHAKE_BYTES_MAX);
    input.extend(header);
    input.resize(start + len.ok_or_else(|| invalid("the TLS handshake is too long"))?, 0);
    tcp.read_exact(input.split_at_mut(start + HEADER_BYTES).1).await.map(drop)
}

fn link(tcp: TcpStream, records: RecordLayer) -> (TcpStream, LinkProtection) {
    (tcp, LinkProtection { session: Some(TlsSession::new(records)), ..LinkProtection::default() })
}

impl Securable for (TcpStream, LinkProtection) {
    fn plain(tcp: TcpStream) -> Self {
        (tcp, LinkProtection::default())
    }

    async fn connect(
        config: Arc<ClientConfig>,
        mut tcp: TcpStream,
    ) -> io::Result<(Self, PeerChain)> {
        let mut tls = UnbufferedClientConnection::new(config, unnamed()).map_err(invalid)?;
        let chain =
            shake_hands(&mut tcp, &mut *tls, |tls, input| tls.process_tls_records(input)).await?;
        let records = RecordLayer::new(tls.dangerous_into_kernel_connection().map_err(invalid)?)?;
        Ok((link(tcp, records), chain))
    }

    async fn accept(
        config: Arc<ServerConfig>,
        mut tcp: TcpStream,
    ) -> io::Result<(Self, PeerChain)> {
        let mut tls = UnbufferedServerConnection::new(config).map_err(invalid)?;
        let chain =
            shake_hands(&mut tcp, &mut *tls, |tls, input| tls.process_tls_records(input)).await?;
        let records = RecordLayer::new(tls.dangerous_into_kernel_connection().map_err(invalid)?)?;
        Ok((link(tcp, records), chain))
    }

    fn with(mut self, standing: impl FnOnce(&TcpStream) -> Standing) -> Self {
        self.1.standing = standing(&self.0);
        self
    }
}
