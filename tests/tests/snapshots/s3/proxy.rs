//! An HTTP proxy on loopback that fails or slows the requests which a test chooses.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

#[derive(Clone, Copy, Debug)]
pub(super) enum Fault {
    /// This status and S3 error code, without asking the server.
    Answer(u16, &'static str),
    /// The connection is closed before the server is asked.
    Reset,
    /// It is closed after the server has acted.
    LoseReply,
    /// It is closed before the reply's last byte.
    CutReply,
}

/// The way to the server, which the content of all requests shares.
#[derive(Default)]
pub(super) struct Uplink {
    /// 0: unlimited.
    pub(super) bytes_per_second: u64,
    /// What has passed so far.
    pub(super) sent: u64,
    busy_until: Option<Instant>,
}

impl Uplink {
    /// Returns how long these bytes take, behind those of other connections.
    fn pass(&mut self, bytes: u64) -> Duration {
        self.sent += bytes;
        let needed = Duration::from_nanos(
            (bytes * 1_000_000_000).checked_div(self.bytes_per_second).unwrap_or(0),
        );
        // A connection that has overslept does not leave the link idle.
        let now = Instant::now();
        let until = self
            .busy_until
            .filter(|until| *until + Duration::from_millis(100) > now)
            .unwrap_or(now)
            + needed;
        self.busy_until = Some(until);
        until.saturating_duration_since(now)
    }
}

/// Chooses by the request's head.
type Decide = Mutex<Box<dyn Fn(&str) -> Option<Fault> + Send>>;

pub(super) struct Proxy {
    address: SocketAddr,
    decide: Option<Arc<Decide>>,
    pub(super) uplink: Arc<Mutex<Uplink>>,
}

impl Proxy {
    pub(super) fn before(server: &str) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let decide: Arc<Decide> = Arc::new(Mutex::new(Box::new(|_| None)));
        let (address, server) = (listener.local_addr().unwrap(), server.to_owned());
        let (shared, uplink) = (Arc::downgrade(&decide), Arc::<Mutex<Uplink>>::default());
        let link = Arc::clone(&uplink);
        std::thread::spawn(move || {
            for client in listener.incoming().flatten() {
                let (Some(decide), server) = (shared.upgrade(), server.clone()) else { return };
                let link = Arc::clone(&link);
                std::thread::spawn(move || serve(&client, &server, &decide, &link));
            }
        });
        Self { address, decide: Some(decide), uplink }
    }

    /// The option of a location that leads here.
    pub(super) fn endpoint(&self) -> String {
        format!("endpoint=http://{}", self.address)
    }

    pub(super) fn decide(&self, decide: impl Fn(&str) -> Option<Fault> + Send + 'static) {
        *self.decide.as_ref().unwrap().lock().unwrap() = Box::new(decide);
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        self.decide = None;
        // Wakes the listener, which then ends.
        TcpStream::connect(self.address).ok();
    }
}

/// One request on each connection.
fn serve(
    mut client: &TcpStream,
    server: &str,
    decide: &Decide,
    uplink: &Mutex<Uplink>,
) -> io::Result<()> {
    let (mut input, mut head) = (BufReader::new(client), String::new());
    while input.read_line(&mut head)? > 2 {}
    let length = head.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
    let mut body = vec![0; length.unwrap_or(0)];
    for piece in body.chunks_mut(16 << 10) {
        input.read_exact(piece)?;
        let time = uplink.lock().unwrap().pass(piece.len() as u64);
        std::thread::sleep(time);
    }
    let fault = decide.lock().unwrap()(&head);
    let mut reply = Vec::new();
    match fault {
        Some(Fault::Reset) => {}
        Some(Fault::Answer(status, code)) => {
            let error = format!("<Error><Code>{code}</Code><Message>injected</Message></Error>");
            write!(reply, "HTTP/1.1 {status} No\r\nconnection: close\r\n\r\n{error}")?;
        }
        None | Some(Fault::LoseReply | Fault::CutReply) => {
            let mut server = TcpStream::connect(server)?;
            let head = format!("{}\r\nconnection: close\r\n\r\n", head.trim_end());
            server.write_all(&[head.as_bytes(), &body].concat())?;
            server.read_to_end(&mut reply)?;
        }
    }
    match fault {
        Some(Fault::LoseReply) => reply.clear(),
        Some(Fault::CutReply) => drop(reply.pop()),
        _ => {}
    }
    client.write_all(&reply)
}
