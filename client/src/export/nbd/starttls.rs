//! TLS for NBD over TCP, on a host with a certificate.
//!
//! The process that accepts a client also decrypts for it, and serves the other end of a socket pair like any client.

use super::{ConnectionError, READ_BYTES, Socket};
use ashlar_client_core::nbd_wire::{Handshake, deny_options, starts_tls};
use ashlar_env::task::spawn_named;
use ashlar_tls::{Credentials, Permission, Principal, Subject};
use bytes::BytesMut;
use std::sync::OnceLock;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;

const FLAGS_BYTES: usize = 4;

static ALLOWED: OnceLock<Vec<String>> = OnceLock::new();

/// Lets only these certificates use the TCP listeners of this process. Empty: all whose role may.
pub fn allow_only(names: &[String]) {
    ALLOWED.get_or_init(|| names.to_vec());
}

/// An entry of that list: a certificate's name, or its start up to a slash.
///
/// # Errors
/// It would match no certificate.
pub fn parse_allowed(text: &str) -> Result<String, String> {
    let whole = if text.ends_with('/') { format!("{text}1") } else { text.to_owned() };
    whole.parse::<Subject>().map(|_| text.to_owned())
}

pub(super) fn allowed() -> &'static [String] {
    ALLOWED.get().map_or(&[], Vec::as_slice)
}

fn is_listed(name: &str, list: &[String]) -> bool {
    let fits = |entry: &String| name == entry || (entry.ends_with('/') && name.starts_with(entry));
    list.is_empty() || list.iter().any(fits)
}

/// A client, and what it has sent if it has been greeted.
pub(super) struct NbdArrival {
    pub(super) client: Socket,
    heard: Option<BytesMut>,
}

impl NbdArrival {
    /// Begins a handshake. Returns it with its input and output.
    pub(super) fn begin(
        &mut self,
        greet: impl FnOnce(&mut BytesMut) -> Handshake,
    ) -> (Handshake, BytesMut, BytesMut) {
        let (mut input, mut out) = (BytesMut::with_capacity(READ_BYTES), BytesMut::new());
        let handshake = greet(&mut out);
        if let Some(heard) = self.heard.take() {
            input.extend(heard);
            out.clear();
        }
        (handshake, input, out)
    }
}

/// Authenticates a client if the credentials ask for it. `None`: it has left.
pub(super) async fn secure(
    client: Socket,
    credentials: &Credentials,
) -> Result<Option<NbdArrival>, ConnectionError> {
    let mut tcp = match client {
        Socket::Tcp(tcp) if !credentials.is_plain() || !allowed().is_empty() => tcp,
        client => return Ok(Some(NbdArrival { client, heard: None })),
    };
    let (mut input, mut out, mut heard) =
        (BytesMut::new(), BytesMut::new(), BytesMut::zeroed(FLAGS_BYTES));
    Handshake::new(Vec::new(), &mut out);
    tcp.write_all_buf(&mut out).await?;
    tcp.read_exact(&mut heard).await?;
    loop {
        if tcp.read_buf(&mut input).await? == 0 {
            return Ok(None);
        }
        let needs_tls = !credentials.allows_plain() || !allowed().is_empty();
        let starts = starts_tls(&mut input, &mut out, needs_tls)?;
        tcp.write_all_buf(&mut out).await?;
        match starts {
            Some(true) => break,
            Some(false) => {
                heard.extend(input);
                return Ok(Some(NbdArrival { client: Socket::Tcp(tcp), heard: Some(heard) }));
            }
            None => {}
        }
    }
    let from = tcp.peer_addr()?;
    let mut tls = credentials.accept(tcp, None).await?;
    if let Err(why) = may_use(tls.peer(), credentials) {
        tracing::warn!(%from, why, "refused an NBD client");
        while tls.read_buf(&mut input).await? > 0 {
            deny_options(&mut input, &mut out, &why)?;
            tls.write_all_buf(&mut out).await?;
            tls.flush().await?;
        }
        return Ok(None);
    }
    let (near, mut far) = UnixStream::pair()?;
    spawn_named("client-nbd-tls", async move {
        if let Err(error) =
            tokio::io::copy_bidirectional_with_sizes(&mut tls, &mut far, READ_BYTES, READ_BYTES)
                .await
        {
            tracing::debug!(%from, %error, "NBD connection with TLS closed");
        }
    });
    Ok(Some(NbdArrival { client: Socket::Unix(near), heard: Some(heard) }))
}

/// The client of a project may use only a host of that project, whose volumes are all the project's.
fn may_use(peer: &Principal, credentials: &Credentials) -> Result<(), String> {
    peer.may(Permission::Attach)?;
    let name = peer.subject().map_or("a client without a certificate", Subject::name);
    if !is_listed(name, allowed()) {
        return Err(format!("{name} is not among the clients that this address allows"));
    }
    let own = credentials.own().ok().flatten();
    match peer.project() {
        Some(project) if own.is_none_or(|own| own.subject.project() != Some(project)) => {
            Err(format!("this host does not belong to project {project}"))
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_allows_whole_names_and_what_is_below_a_slash() {
        let list = ["client/vm", "client/shop/"].map(|text| parse_allowed(text).unwrap());
        assert!(is_listed("client/vm", &list) && is_listed("client/shop/a", &list));
        assert!(!is_listed("client/vm2", &list) && !is_listed("admin/a", &list));
        assert!(is_listed("admin/a", &[]) && parse_allowed("vm").is_err());
    }
}
