//! Tests the NBD protocol against its specification, byte by byte, and with garbage input.

use super::*;
use alloc::vec;
use alloc::vec::Vec;
use bytes::{BufMut, Bytes, BytesMut};

fn export() -> Export {
    Export { name: "demo".into(), id: "vol-1".into(), size_bytes: 1 << 20, read_only: false }
}

fn agreed() -> HandshakeResult {
    HandshakeResult { export: export(), structured: true, allocation: true }
}

fn greeted() -> (Handshake, BytesMut, BytesMut) {
    let mut out = BytesMut::new();
    let handshake = Handshake::new(vec![export()], &mut out);
    assert_eq!(&out[..], b"NBDMAGICIHAVEOPT\0\x03");
    out.clear();
    let mut input = BytesMut::new();
    input.put_u32(3);
    (handshake, input, out)
}

fn option(input: &mut BytesMut, number: u32, data: &[u8]) {
    input.put_slice(b"IHAVEOPT");
    input.put_u32(number);
    input.put_u32(data.len() as u32);
    input.put_slice(data);
}

fn go(name: &[u8]) -> Vec<u8> {
    let mut data = Vec::new();
    data.put_u32(name.len() as u32);
    data.put_slice(name);
    data.put_u16(0);
    data
}

/// (option, type) of each reply.
fn replies(out: &[u8]) -> Vec<(u32, u32)> {
    let mut rest = out;
    let mut found = Vec::new();
    while !rest.is_empty() {
        use bytes::Buf;
        assert_eq!(rest.get_u64(), 0x0003_e889_0455_65a9);
        found.push((rest.get_u32(), rest.get_u32()));
        let len = rest.get_u32() as usize;
        rest.advance(len);
    }
    found
}

#[test]
fn go_gives_size_flags_and_block_sizes_then_requests_follow() {
    let (mut handshake, mut input, mut out) = greeted();
    option(&mut input, 8, &[]);
    option(&mut input, 7, &go(b"demo"));
    input.put_slice(b"rest");
    let step = handshake.feed(&mut input, &mut out);
    assert_eq!(
        step,
        Ok(HandshakeStep::Transmission(HandshakeResult { allocation: false, ..agreed() }))
    );
    assert_eq!(replies(&out), [(8, 1), (7, 3), (7, 3), (7, 1)]);
    assert_eq!(&input[..], b"rest");
}

#[test]
fn the_handshake_works_byte_by_byte() {
    let (mut handshake, whole, mut out) = greeted();
    let mut bytes = whole;
    option(&mut bytes, 6, &go(b""));
    option(&mut bytes, 3, &[]);
    option(&mut bytes, 2, &[]);
    let mut input = BytesMut::new();
    let mut last = HandshakeStep::More;
    for byte in bytes {
        assert_eq!(last, HandshakeStep::More);
        input.put_u8(byte);
        last = handshake.feed(&mut input, &mut out).unwrap();
    }
    assert_eq!(last, HandshakeStep::Closed);
    assert_eq!(replies(&out), [(6, 3), (6, 3), (6, 1), (3, 2), (3, 1), (2, 1)]);
}

#[test]
fn unknown_exports_options_and_malformed_ones_get_their_error() {
    let (mut handshake, mut input, mut out) = greeted();
    option(&mut input, 7, &go(b"other"));
    option(&mut input, 7, b"\xff\xff\xff\xff");
    option(&mut input, 5, &[]);
    option(&mut input, 99, &[]);
    option(&mut input, 10, &go(b""));
    assert_eq!(handshake.feed(&mut input, &mut out), Ok(HandshakeStep::More));
    let error = |n: u32| (1_u32 << 31) + n;
    let kinds: Vec<u32> = replies(&out).into_iter().map(|(_, kind)| kind).collect();
    assert_eq!(kinds, [error(6), error(3), error(2), error(1), error(3)]);
    option(&mut input, 1, b"other");
    assert_eq!(handshake.feed(&mut input, &mut out), Err(NbdError::UnknownExport));
}

#[test]
fn export_name_of_an_old_client_is_padded() {
    let mut out = BytesMut::new();
    let mut handshake = Handshake::new(vec![export()], &mut out);
    out.clear();
    let mut input = BytesMut::new();
    input.put_u32(1);
    option(&mut input, 1, b"demo");
    let step = handshake.feed(&mut input, &mut out);
    assert_eq!(
        step,
        Ok(HandshakeStep::Transmission(HandshakeResult {
            structured: false,
            allocation: false,
            ..agreed()
        }))
    );
    assert_eq!(out.len(), 8 + 2 + 124);
}

#[test]
fn a_client_without_fixed_newstyle_may_choose_an_export_and_nothing_else() {
    let answer = |number: u32, data: &[u8]| {
        let mut out = BytesMut::new();
        let mut handshake = Handshake::new(vec![export()], &mut out);
        out.clear();
        let mut input = BytesMut::from(&[0; 4][..]);
        option(&mut input, number, data);
        (handshake.feed(&mut input, &mut out), out.len())
    };
    let simple = HandshakeResult { structured: false, allocation: false, ..agreed() };
    assert_eq!(answer(1, b"demo"), (Ok(HandshakeStep::Transmission(simple)), 8 + 2 + 124));
    for number in [3, 7, 99] {
        assert_eq!(answer(number, &[]), (Err(NbdError::NoReplies(number)), 0));
    }
}

/// A query for one context of an export.
fn query(export: &[u8], name: &[u8]) -> Vec<u8> {
    let mut query = Vec::new();
    query.put_u32(export.len() as u32);
    query.put_slice(export);
    query.put_u32(1);
    query.put_u32(name.len() as u32);
    query.put_slice(name);
    query
}

#[test]
fn where_there_is_data_may_be_asked_by_who_selected_it_for_the_export_that_it_uses() {
    let select = |selections: &[(&[u8], &[u8])], used: &[u8]| {
        let (mut handshake, mut input, mut out) = greeted();
        option(&mut input, 8, &[]);
        for (export, context) in selections {
            option(&mut input, 10, &query(export, context));
        }
        option(&mut input, 7, &go(used));
        match handshake.feed(&mut input, &mut out) {
            Ok(HandshakeStep::Transmission(agreed)) => (agreed.allocation, replies(&out)[1]),
            other => panic!("{other:?}"),
        }
    };
    let allocation: &[u8] = b"base:allocation";
    assert_eq!(select(&[(b"demo", allocation)], b"demo"), (true, (10, 4)));
    assert_eq!(select(&[(b"demo", b"base:")], b"demo"), (false, (10, 1)), "no name of one");
    assert_eq!(select(&[(b"demo", b"qemu:dirty")], b"demo"), (false, (10, 1)));
    assert_eq!(select(&[(b"demo", allocation)], b""), (false, (10, 4)), "another selection");
    let again: &[(&[u8], &[u8])] = &[(b"demo", allocation), (b"demo", b"x:y")];
    assert_eq!(select(again, b"demo"), (false, (10, 4)), "the last one counts");
}

#[test]
fn contexts_are_listed_by_name_by_namespace_and_all() {
    for (data, listed) in [
        (query(b"", b"base:allocation"), true),
        (query(b"", b"base:"), true),
        (query(b"", b"other:"), false),
        (vec![0; 8], true),
    ] {
        let (mut handshake, mut input, mut out) = greeted();
        option(&mut input, 9, &data);
        assert_eq!(handshake.feed(&mut input, &mut out), Ok(HandshakeStep::More));
        assert_eq!(replies(&out).len(), 1 + usize::from(listed), "{data:?}");
    }
}

#[test]
fn one_of_many_exports_is_chosen_by_name_or_id_and_never_by_silence() {
    let exports = ["one", "two"].map(|name| Export {
        name: name.into(),
        id: alloc::format!("vol-{name}"),
        ..export()
    });
    let chosen = |name: &[u8]| {
        let mut out = BytesMut::new();
        let mut handshake = Handshake::new(exports.to_vec(), &mut out);
        let mut input = BytesMut::from(&3_u32.to_be_bytes()[..]);
        option(&mut input, 3, &[]);
        option(&mut input, 7, &go(name));
        let step = handshake.feed(&mut input, &mut out).unwrap();
        assert_eq!(replies(&out[18..])[..3], [(3, 2), (3, 2), (3, 1)]);
        match step {
            HandshakeStep::Transmission(agreed) => Some(agreed.export.name),
            _ => None,
        }
    };
    assert_eq!(chosen(b"two").as_deref(), Some("two"));
    assert_eq!(chosen(b"vol-one").as_deref(), Some("one"));
    assert_eq!(chosen(b""), None);
    assert_eq!(chosen(b"three"), None);
}

#[test]
fn a_volume_that_is_exported_to_readers_too_is_found_by_silence_and_they_by_name() {
    let choose = |name: &[u8]| {
        let mut out = BytesMut::new();
        let mut handshake = Handshake::new(vec![export().for_readers(), export()], &mut out);
        let mut input = BytesMut::from(&3_u32.to_be_bytes()[..]);
        option(&mut input, 7, &go(name));
        match handshake.feed(&mut input, &mut out) {
            Ok(HandshakeStep::Transmission(agreed)) => agreed.export,
            other => panic!("{other:?}"),
        }
    };
    assert_eq!(choose(b""), export());
    assert_eq!(choose(b"demo"), export());
    assert_eq!(choose(b"demo/ro"), choose(b"vol-1/ro"));
    assert!(choose(b"demo/ro").read_only);
}

#[test]
fn a_front_gives_the_client_away_with_its_choice_and_what_was_said_before() {
    let exports = || vec![export(), Export { name: "two".into(), id: "vol-2".into(), ..export() }];
    let mut out = BytesMut::new();
    let mut front = Handshake::of_front(exports(), &mut out);
    let mut input = BytesMut::from(&3_u32.to_be_bytes()[..]);
    option(&mut input, 8, &[]);
    option(&mut input, 10, &query(b"two", b"base:allocation"));
    option(&mut input, 6, &go(b"demo"));
    option(&mut input, 7, &go(b"two"));
    input.put_slice(b"rest");
    let Ok(HandshakeStep::HandOver(id, greeted)) = front.feed(&mut input, &mut out) else {
        panic!()
    };
    assert_eq!(id, "vol-2");
    // The process that serves the export replies to the selection.
    let mut out = BytesMut::new();
    let mut server = Handshake::resume(exports().split_off(1), greeted.clone());
    let step = server.feed(&mut input.clone(), &mut out);
    let export = exports().remove(1);
    assert_eq!(step, Ok(HandshakeStep::Transmission(HandshakeResult { export, ..agreed() })));
    // If none does, the client may select another export.
    out.clear();
    Handshake::refuse(&mut input, &mut out, "asleep").unwrap();
    assert_eq!((&input[..], replies(&out)), (&b"rest"[..], vec![(7, (1 << 31) + 6)]));
    let mut input = BytesMut::new();
    option(&mut input, 1, b"two");
    let chosen = front.feed(&mut input, &mut out);
    assert_eq!(chosen, Ok(HandshakeStep::HandOver("vol-2".into(), greeted)));
    assert_eq!(Handshake::refuse(&mut input, &mut out, ""), Err(NbdError::UnknownExport));
}

#[test]
fn a_client_that_asks_for_long_lists_must_take_them_before_it_gets_more() {
    let mut out = BytesMut::new();
    let exports = (0..100).map(|i| Export { name: alloc::format!("{i:0200}"), ..export() });
    let mut handshake = Handshake::new(exports.collect(), &mut out);
    let mut input = BytesMut::from(&3_u32.to_be_bytes()[..]);
    (0..1_000).for_each(|_| option(&mut input, 3, &[]));
    let mut answered = 0;
    while handshake.feed(&mut input, &mut out) == Ok(HandshakeStep::Again) {
        assert!(out.len() < 128 << 10, "{} bytes wait", out.len());
        out.clear();
        answered += 1;
    }
    assert!(answered > 100 && input.is_empty());
}

fn request(flags: u16, command: u16, offset: u64, len: u32) -> BytesMut {
    let mut input = BytesMut::new();
    input.put_u32(0x2560_9513);
    input.put_u16(flags);
    input.put_u16(command);
    input.put_u64(77);
    input.put_u64(offset);
    input.put_u32(len);
    input
}

#[test]
fn requests_are_taken_whole_and_in_order() {
    let mut input = request(0, 1, 512, 3);
    assert_eq!(next_request(&mut input, &agreed()), Ok(None));
    input.put_slice(b"abc");
    input.unsplit(request(4, 0, 0, 4096));
    let write = NbdCommand::Write { offset: 512, data: Bytes::from_static(b"abc") };
    let parsed = |command| Ok(Some(ParsedRequest::Request(NbdRequest { cookie: 77, command })));
    assert_eq!(next_request(&mut input, &agreed()), parsed(write));
    let read = NbdCommand::Read { offset: 0, len: 4096, one_piece: true };
    assert_eq!(next_request(&mut input, &agreed()), parsed(read));
    assert!(input.is_empty());
    for (command, expected) in [
        (3, NbdCommand::Flush),
        (2, NbdCommand::Disconnect),
        (4, NbdCommand::Zero { offset: 0, len: 0x10_0000 }),
        (5, NbdCommand::Cache { offset: 0, len: 0x10_0000 }),
        (7, NbdCommand::Status { offset: 0, len: 0x10_0000, one: false }),
    ] {
        let len = if command > 3 { 0x10_0000 } else { 0 };
        // FUA may come with every command.
        let found = next_request(&mut request(1, command, 0, len), &agreed());
        assert_eq!(found, parsed(expected));
    }
    let fast = next_request(&mut request(1 << 4, 6, 0, 512), &agreed());
    assert_eq!(fast, parsed(NbdCommand::Zero { offset: 0, len: 512 }));
    let no_hole = next_request(&mut request(1 << 1, 6, 0, 512), &agreed());
    assert_eq!(no_hole, parsed(NbdCommand::Provision { offset: 0, len: 512 }));
    let one = next_request(&mut request(1 << 3, 7, 0, 512), &agreed());
    assert_eq!(one, parsed(NbdCommand::Status { offset: 0, len: 512, one: true }));
}

#[test]
fn requests_outside_the_export_or_too_large_get_their_error() {
    let refused = |errno, chunked| Ok(Some(ParsedRequest::Refuse { cookie: 77, errno, chunked }));
    let mut read_only = agreed();
    read_only.export.read_only = true;
    let cases = [
        (request(0, 0, 1 << 20, 1), refused(NbdErrno::Invalid, true)),
        (request(0, 0, u64::MAX, 2), refused(NbdErrno::Invalid, true)),
        (request(0, 0, 0, 0), refused(NbdErrno::Invalid, true)),
        (request(1 << 15, 0, 0, 512), refused(NbdErrno::Invalid, true)),
        (request(1 << 3, 6, 0, 512), refused(NbdErrno::Invalid, false)),
        (request(1 << 4, 4, 0, 512), refused(NbdErrno::Invalid, false)),
        (request(0, 7, 0, 0), refused(NbdErrno::Invalid, true)),
        (request(0, 7, 1 << 20, 1), refused(NbdErrno::Invalid, true)),
        (request(0, 5, 0, u32::MAX), refused(NbdErrno::Overflow, false)),
        (request(0, 0, 0, u32::MAX), refused(NbdErrno::Overflow, true)),
        (request(0, 6, 1, u32::MAX), refused(NbdErrno::NoSpace, false)),
        (request(0, 4, 1, 1 << 20), refused(NbdErrno::Invalid, false)),
        // Allocated zeroes are no faster than a normal write.
        (request(1 << 1 | 1 << 4, 6, 0, 512), refused(NbdErrno::NotSupported, false)),
        (request(0, 42, 0, 0), refused(NbdErrno::Invalid, false)),
    ];
    for (mut input, expected) in cases {
        assert_eq!(next_request(&mut input, &agreed()), expected);
    }
    let found = next_request(&mut request(0, 4, 0, 512), &read_only);
    assert_eq!(found, refused(NbdErrno::Perm, false));
    // Features that were not negotiated are rejected.
    let simple = HandshakeResult { structured: false, allocation: false, ..agreed() };
    for (flags, command) in [(0, 7), (1 << 2, 0)] {
        let found = next_request(&mut request(flags, command, 0, 512), &simple);
        assert_eq!(found, refused(NbdErrno::Invalid, true), "command {command}");
    }
}

#[test]
fn a_read_or_write_has_32_mib_and_a_trim_as_much_as_can_be_said() {
    let mut agreed = agreed();
    agreed.export.size_bytes = 1 << 40;
    let answer = |command, len| next_request(&mut request(0, command, 0, len), &agreed);
    for (command, len) in [(0, 32 << 20), (4, u32::MAX)] {
        assert!(matches!(answer(command, len), Ok(Some(ParsedRequest::Request(_)))), "{command}");
    }
    let beyond = (32 << 20) + 1;
    let (cookie, errno, chunked) = (77, NbdErrno::Overflow, true);
    assert_eq!(answer(0, beyond), Ok(Some(ParsedRequest::Refuse { cookie, errno, chunked })));
    // Waits for its payload.
    assert_eq!(answer(1, 32 << 20), Ok(None));
    assert_eq!(answer(1, beyond), Err(NbdError::PayloadTooLarge(beyond)));
}

#[test]
fn room_for_a_large_write_grows_with_what_has_come() {
    let len = PAYLOAD_BYTES_MAX;
    let mut agreed = agreed();
    agreed.export.size_bytes = len.into();
    let mut input = request(0, 1, 0, len);
    let payload = vec![7; len as usize];
    for piece in payload.chunks(100_000) {
        assert_eq!(next_request(&mut input, &agreed), Ok(None));
        // A vector at least doubles when it grows.
        assert!(input.capacity() <= 4 * input.len() + (2 << 20), "{} bytes", input.capacity());
        input.put_slice(piece);
    }
    let Ok(Some(ParsedRequest::Request(write))) = next_request(&mut input, &agreed) else {
        panic!("the write is there");
    };
    assert_eq!(write.command, NbdCommand::Write { offset: 0, data: Bytes::from(payload) });
}

#[test]
fn garbage_and_huge_lengths_end_the_connection_without_an_allocation() {
    let mut input = request(0, 1, 0, u32::MAX);
    let before = input.capacity();
    assert_eq!(next_request(&mut input, &agreed()), Err(NbdError::PayloadTooLarge(u32::MAX)));
    assert_eq!(input.capacity(), before);
    let mut input = BytesMut::from(&[0xff; 28][..]);
    assert_eq!(next_request(&mut input, &agreed()), Err(NbdError::Magic("request")));

    let (mut handshake, mut input, mut out) = greeted();
    input.put_slice(b"IHAVEOPT");
    input.put_u32(7);
    input.put_u32(u32::MAX);
    let found = handshake.feed(&mut input, &mut out);
    assert_eq!(found, Err(NbdError::OptionTooLarge(u32::MAX)));

    let mut out = BytesMut::new();
    let mut handshake = Handshake::new(vec![export()], &mut out);
    let found = handshake.feed(&mut BytesMut::from(&b"GET / HTTP/1.1"[..]), &mut out);
    assert_eq!(found, Err(NbdError::ClientFlags(0x4745_5420)));
}

#[test]
fn random_bytes_never_panic_or_ask_for_much_memory() {
    let mut state = 1_u64;
    let mut next = || {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        state
    };
    for _ in 0..2_000 {
        let (mut handshake, mut input, mut out) = greeted();
        if next() % 2 == 0 {
            input.put_slice(b"IHAVEOPT");
            input.put_u32((next() % 12) as u32);
            input.put_u32((next() % 64) as u32);
        }
        let mut requests =
            request(0, (next() % 9) as u16, next() % (1 << 21), (next() % 999) as u32);
        for _ in 0..next() % 200 {
            input.put_u8(next() as u8);
            requests.put_u8(next() as u8);
        }
        while matches!(handshake.feed(&mut input, &mut out), Ok(HandshakeStep::More))
            && next() % 3 > 0
        {}
        while matches!(next_request(&mut requests, &agreed()), Ok(Some(_))) {}
        assert!(requests.capacity() < 64 << 10 && out.len() < 64 << 10);
    }
}

#[test]
fn replies_have_the_lengths_that_the_protocol_gives_them() {
    assert_eq!(simple_reply(1, 5), *b"\x67\x44\x66\x98\0\0\0\x05\0\0\0\0\0\0\0\x01");
    let head = data_head(1, 512, 4096, true);
    assert_eq!(head[16..20], 4104_u32.to_be_bytes());
    assert_eq!(head[4..8], [0, 1, 0, 1]);
    let hole = hole_chunk(1, 512, 4096, false);
    assert_eq!((&hole[4..8], &hole[28..]), (&[0, 0, 0, 2][..], &4096_u32.to_be_bytes()[..]));
    assert_eq!(error_chunk(1, NbdErrno::Io)[4..8], [0, 1, 0x80, 1]);
    let mut status = BytesMut::new();
    let extents = [StatusExtent { len: 4096, hole: true }, StatusExtent { len: 512, hole: false }];
    status_chunk(&mut status, 1, &extents);
    assert_eq!(status[4..8], [0, 1, 0, 5]);
    assert_eq!(status[16..24], [0, 0, 0, 20, 0, 0, 0, 1]);
    assert_eq!(status[24..], *b"\0\0\x10\0\0\0\0\x03\0\0\x02\0\0\0\0\0");
}
