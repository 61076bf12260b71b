//! The record layer of data connections against that of OpenSSL, which shares no code with it or with rustls.

use super::*;
use bytes::BytesMut;
use std::io::{BufRead, BufReader, IoSlice, Read, Write};
use std::process::{Child, Command, Stdio};

const WITHIN: Duration = Duration::from_secs(120);

/// Connects `openssl s_client` to a data connection's end.
async fn connected(options: &[&str]) -> (Child, std::net::TcpStream, LinkProtection) {
    let member = Party::named(&CertificateAuthority::generate().unwrap(), "member/a/1");
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let client = Command::new("openssl")
        .current_dir(member.0.path())
        .args(["s_client", "-brief", "-tls1_3", "-verify_return_error", "-connect", &address])
        .args(["-CAfile", "ca.crt", "-cert", "tls.crt", "-key", "tls.key"])
        .args(options)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let (tcp, _) = tokio::time::timeout(WITHIN, listener.accept()).await.unwrap().unwrap();
    let (tcp, protection): PolledLink = member.1.accept_as(tcp, None).await.unwrap();
    let tcp = tcp.into_std().unwrap();
    tcp.set_nonblocking(false).unwrap();
    tcp.set_read_timeout(Some(WITHIN)).unwrap();
    (client, tcp, protection)
}

/// Reads so many bytes, or fewer if the peer closes the session.
fn receive(session: &mut TlsSession, mut tcp: &std::net::TcpStream, count: usize) -> Vec<u8> {
    let mut plain = BytesMut::with_capacity(count);
    while plain.len() < count {
        let from_socket = |arrived: &mut BytesMut| {
            let mut piece = [0; 5_003];
            let len = tcp.read(&mut piece).unwrap();
            assert!(len > 0, "the connection has ended without an alert");
            arrived.extend_from_slice(&piece[..len]);
            Ok(len)
        };
        match session.append(&mut plain, from_socket) {
            Ok(0) => break,
            Ok(_) => {}
            Err(error) => assert_eq!(error.kind(), io::ErrorKind::WouldBlock, "{error}"),
        }
    }
    plain.to_vec()
}

/// Sends one record.
fn send(session: &mut TlsSession, mut tcp: &std::net::TcpStream, bytes: &[u8]) {
    let mut to_socket = |slices: &[IoSlice<'_>]| tcp.write_vectored(slices);
    assert_eq!(session.write(&[IoSlice::new(bytes)], &mut to_socket).unwrap(), bytes.len());
    assert!(session.flush(to_socket).unwrap());
}

#[tokio::test]
async fn openssl_exchanges_bytes_with_every_cipher_through_padding_and_key_updates() {
    if Command::new("openssl").arg("version").output().is_err() {
        return ashlar_test_size::skip("openssl is not installed");
    }
    for options in [
        ["-ciphersuites", "TLS_AES_128_GCM_SHA256", "-record_padding", "4096"],
        ["-ciphersuites", "TLS_AES_256_GCM_SHA384", "-max_send_frag", "512"],
        ["-ciphersuites", "TLS_CHACHA20_POLY1305_SHA256", "-record_padding", "16384"],
    ] {
        let (mut client, tcp, mut protection) = connected(&options).await;
        let session = protection.session.as_mut().unwrap();
        let (mut input, mut output) = (client.stdin.take().unwrap(), client.stdout.take().unwrap());
        let mut said = BufReader::new(client.stderr.take().unwrap()).lines();
        // In tests, our side changes its key after a hundred records.
        for round in 0..260_usize {
            // These commands make OpenSSL change its key. `K` also asks us to change ours.
            if let Some((_, command)) = [(10, "K"), (20, "k")].iter().find(|(at, _)| *at == round) {
                input.write_all(format!("{command}\n").as_bytes()).unwrap();
                assert!(said.any(|line| line.unwrap() == "KEYUPDATE"));
            }
            // Digits are no command. The longest content fills a record.
            let len = [1, 1 << 14, 1 + round * 61][round % 3];
            let sent: Vec<u8> = (b'0'..=b'9').cycle().skip(round).take(len).collect();
            input.write_all(&sent).unwrap();
            assert!(receive(session, &tcp, len) == sent, "{options:?}, round {round}");
            send(session, &tcp, &sent);
            let mut echoed = vec![0; len];
            output.read_exact(&mut echoed).unwrap();
            assert!(echoed == sent, "{options:?}, round {round}");
        }
        drop(input);
        assert_eq!(receive(session, &tcp, 1), []);
        drop(tcp);
        assert!(client.wait().unwrap().success());
    }
}
