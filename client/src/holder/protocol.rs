//! The protocol between a holder, daemons and commands: one line of JSON, with the FUSE connection as a passed file
//! descriptor where there is one.

use crate::fd_passing;
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::path::PathBuf;

/// File name of the holder's socket in the attachment's folder.
pub(super) const SOCKET: &str = "holder.sock";

/// Longest line; it contains a command line.
const LINE_BYTES_MAX: usize = 64 << 10;

/// What a daemon tells its holder about the connection.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct HeldConnection {
    /// Process id of the holder; zero until it has the connection.
    pub(crate) holder: u32,
    /// Volume and generation of the attachment: a connection never continues with another one.
    pub(crate) volume: String,
    pub(crate) generation: u64,
    pub(crate) read_only: bool,
    /// Mount point of the FUSE file system.
    pub(crate) dir: PathBuf,
    /// The kernel can resend unanswered requests (Linux 6.9).
    pub(crate) resends: bool,
    /// The last daemon has answered all requests.
    pub(crate) is_all_answered: bool,
    /// Command line that starts the daemon again; empty if a supervisor does that.
    pub(crate) again: Vec<String>,
}

/// A request to a holder.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "ask", rename_all = "lowercase")]
pub(crate) enum HolderRequest {
    /// Keep this connection. The sender is the daemon, as long as it keeps this socket open.
    Keep(HeldConnection),
    /// Pass the connection to the sender, which is the daemon from now on.
    Take {
        /// As in [`HeldConnection::again`].
        again: Vec<String>,
    },
    /// The daemon is ending and has answered all requests.
    Rested,
    /// The daemon exits without having served: start the next one with the previous command line.
    Declined,
    /// Report the status.
    Status,
    /// Start the daemon now.
    Hurry,
    /// Close the connection and end.
    End,
}

/// A reply of a holder.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum HolderReply {
    /// Done.
    Done,
    /// The connection is passed with this reply.
    Held(HeldConnection),
    /// The status.
    Status(HolderStatus),
    /// Refused, with the reason.
    Refused(String),
}

/// Status of a holder.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HolderStatus {
    /// Process id.
    pub pid: u32,
    /// Whether a daemon serves the file. If not, programs that use it wait.
    pub is_served: bool,
    /// How long there has been no daemon, in milliseconds.
    pub waiting_millis: u64,
    /// Whether it starts the next daemon itself.
    pub starts_again: bool,
    /// Number of starts since then.
    pub tries: u32,
}

/// Encodes a message.
pub(crate) fn line(words: &impl Serialize) -> io::Result<Vec<u8>> {
    let mut line = serde_json::to_vec(words)?;
    line.push(b'\n');
    Ok(line)
}

/// A partly received message, and the descriptor that came with it.
#[derive(Debug, Default)]
pub(crate) struct Incoming {
    line: Vec<u8>,
    passed: Option<OwnedFd>,
}

impl Incoming {
    /// Reads once from the socket; returns the message when it is complete.
    ///
    /// # Errors
    /// `UnexpectedEof` if the other end is closed; `InvalidData` for a malformed message.
    pub(crate) fn read<T: DeserializeOwned>(
        &mut self,
        socket: BorrowedFd<'_>,
    ) -> io::Result<Option<(T, Option<OwnedFd>)>> {
        let mut bytes = [0; 4096];
        let (len, passed) = fd_passing::receive(socket.as_fd(), &mut bytes)?;
        if len == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        self.passed = self.passed.take().or(passed);
        self.line.extend_from_slice(bytes.get(..len).unwrap_or_default());
        // A peer never sends a second message before the first is answered.
        if self.line.last() == Some(&b'\n') {
            let words = serde_json::from_slice(&self.line)?;
            self.line.clear();
            return Ok(Some((words, self.passed.take())));
        }
        if self.line.len() > LINE_BYTES_MAX {
            return Err(io::ErrorKind::InvalidData.into());
        }
        Ok(None)
    }
}
