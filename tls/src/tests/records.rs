//! The record layer of data connections against that of rustls, which earlier releases use.

use super::*;
use bytes::BytesMut;
use rustls::Connection;
use std::io::{IoSlice, IoSliceMut, Read, Write};

async fn pair(dials: bool) -> (LinkProtection, Connection) {
    let member = Party::named(&CertificateAuthority::generate().unwrap(), "member/a/1");
    let (ours, theirs): (PolledLink, SecuredStream) = match dials {
        true => meet_as(&member.1, &member.1).await.unwrap(),
        false => meet_as(&member.1, &member.1).await.map(|(far, near)| (near, far)).unwrap(),
    };
    (ours.1, theirs.into_rustls())
}

fn sealed_by(theirs: &mut Connection, data: &[u8]) -> Vec<u8> {
    let mut wire = Vec::new();
    theirs.writer().write_all(data).unwrap();
    while theirs.write_tls(&mut wire).unwrap() > 0 {}
    wire
}

fn sealed(ours: &mut LinkProtection, mut rest: &[u8]) -> Vec<u8> {
    let (mut wire, session, mut is_full) = (Vec::new(), ours.session.as_mut().unwrap(), false);
    let mut send = |slices: &[IoSlice<'_>]| {
        is_full = !is_full;
        match is_full {
            true => Err(io::ErrorKind::WouldBlock.into()),
            false => wire.write(&slices[0][..slices[0].len().min(7_001)]),
        }
    };
    while !rest.is_empty() {
        let slices: Vec<_> = rest.chunks(5_003).map(IoSlice::new).collect();
        rest = &rest[session.write(&slices, &mut send).unwrap_or(0)..];
    }
    while !session.flush(&mut send).unwrap() {}
    wire
}

/// What is read, and the last result.
fn opened(
    ours: &mut LinkProtection,
    wire: &[u8],
    step: usize,
) -> (Vec<u8>, Result<(), io::ErrorKind>) {
    let (mut pieces, mut got) = (wire.chunks(step), Vec::<u8>::new());
    while ours.has_unread() || pieces.len() > 0 {
        let receive = |input: &mut BytesMut| {
            let piece = pieces.next().ok_or(io::ErrorKind::WouldBlock)?;
            input.extend_from_slice(piece);
            Ok(piece.len())
        };
        let (mut one, mut two) = ([0; 1_000], [0; 2_001]);
        let places = &mut [IoSliceMut::new(&mut one), IoSliceMut::new(&mut two)];
        match ours.session.as_mut().unwrap().fill(places, receive).map_err(|error| error.kind()) {
            Ok(count @ 1..) => got.extend(one.iter().chain(&two).take(count)),
            Err(io::ErrorKind::WouldBlock) => {}
            end => return (got, end.map(drop)),
        }
    }
    (got, Err(io::ErrorKind::WouldBlock))
}

#[tokio::test]
async fn bytes_pass_whole_through_any_pieces_and_through_key_updates_of_both_sides() {
    let sent: Vec<u8> = (0..250 << 12).flat_map(u32::to_le_bytes).collect();
    for (dials, step) in [(true, 50_003), (false, 997)] {
        let ((mut ours, mut theirs), mut wire) = (pair(dials).await, Vec::new());
        for part in sent.chunks(60_000) {
            wire.extend(sealed_by(&mut theirs, part));
            theirs.refresh_traffic_keys().unwrap();
        }
        assert!(opened(&mut ours, &wire, step).0 == sent);

        let (wire, mut got) = (sealed(&mut ours, &sent), Vec::new());
        // One update was asked for, and two come after a hundred records each.
        assert_eq!(wire.len() - sent.len(), 250 * 22 + 3 * 27);
        let mut rest = &wire[..];
        while !rest.is_empty() {
            theirs.read_tls(&mut rest).unwrap();
            theirs.process_new_packets().unwrap();
            theirs.reader().read_to_end(&mut got).unwrap_err();
        }
        assert!(got == sent);
        theirs.send_close_notify();
        assert_eq!(opened(&mut ours, &sealed_by(&mut theirs, b""), 1), (Vec::new(), Ok(())));
    }
}

#[tokio::test]
async fn nothing_is_read_after_a_record_that_was_changed_repeated_or_dropped() {
    for case in 0..29 {
        let (mut ours, mut theirs) = pair(true).await;
        let mut records = [&b"one"[..], b"two", &[3; 999]].map(|data| sealed_by(&mut theirs, data));
        match case {
            25 => records[1] = records[0].clone(),
            26 => records[1].clear(),
            27 => records[1] = vec![23, 3, 3, 0, 0],
            28 => records[1] = vec![23, 3, 3, 255, 255],
            byte => records[1][byte] ^= 1,
        }
        let refused = Err(io::ErrorKind::InvalidData);
        assert_eq!(opened(&mut ours, &records.concat(), 7), (b"one".to_vec(), refused), "{case}");
        assert_eq!(opened(&mut ours, &records[2], 2_000), (Vec::new(), refused), "{case}");
    }
}

#[tokio::test]
async fn a_refused_handshake_is_answered_with_an_alert() {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    let member = Party::named(&CertificateAuthority::generate().unwrap(), "member/a/1");
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let mut far = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
    let empty_hello = [22, 3, 1, 0, 4, 1, 0, 0, 0];
    far.write_all(&empty_hello).await.unwrap();
    assert!(member.1.accept_link(listener.accept().await.unwrap().0).await.is_err());
    assert_eq!(far.read_u8().await.unwrap(), 21);
}
