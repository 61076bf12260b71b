//! Tests of the FUSE protocol with well-formed and malformed kernel messages.

use super::*;
use alloc::vec::Vec;

const FACTS: FileAttributes =
    FileAttributes { size_bytes: 1 << 20, read_only: false, user: 5, group: 6, made_seconds: 7 };
const READ: u32 = 15;
const WRITE: u32 = 16;
const FALLOCATE: u32 = 43;

fn message(opcode: u32, node: u64, body: &[&[u8]]) -> Vec<u8> {
    let body = body.concat();
    let mut bytes = Vec::new();
    bytes.extend((40 + body.len() as u32).to_ne_bytes());
    bytes.extend(opcode.to_ne_bytes());
    bytes.extend(9_u64.to_ne_bytes());
    bytes.extend(node.to_ne_bytes());
    bytes.extend([0; 16]);
    bytes.extend(body);
    bytes
}

/// A message with `offset` and `len`, followed by the rest of its body.
fn ranged(opcode: u32, offset: u64, len: u32, behind: &[u8]) -> Vec<u8> {
    let (offset, len) = (offset.to_ne_bytes(), len.to_ne_bytes());
    message(opcode, FILE, &[&[0; 8], &offset, &len, &[0; 20], behind])
}

fn allocate(offset: u64, len: u64, mode: u32) -> Vec<u8> {
    let (offset, len) = (offset.to_ne_bytes(), len.to_ne_bytes());
    message(FALLOCATE, FILE, &[&[0; 8], &offset, &len, &mode.to_ne_bytes(), &[0; 4]])
}

/// The errno of an immediate reply; zero on success.
fn errno(message: &[u8], facts: &FileAttributes) -> i32 {
    let FuseAction::Now(bytes) = answer(message, facts).unwrap().answer else {
        panic!("not at once")
    };
    assert_eq!(bytes[8..16], 9_u64.to_ne_bytes(), "answers name their request");
    assert_eq!(u32::from_ne_bytes(bytes[..4].try_into().unwrap()) as usize, bytes.len());
    -i32::from_ne_bytes(bytes[4..8].try_into().unwrap())
}

#[test]
fn a_kernel_that_is_too_old_and_one_that_says_something_else_are_refused() {
    let hello = |minor: u32, more: &[u8]| {
        let numbers = [7, minor, 131_072, u32::MAX].map(u32::to_ne_bytes).concat();
        message(26, 0, &[&numbers, more])
    };
    let (reply, terms) = negotiate(&hello(45, &(1_u32 << 7).to_ne_bytes())).unwrap();
    assert!(terms.resends && reply.len() == 80);
    assert!(!negotiate(&hello(31, &[])).unwrap().1.resends);
    assert_eq!(negotiate(&hello(30, &[])), Err(FuseError::Version(7, 30)));
    assert_eq!(negotiate(&message(READ, 1, &[])), Err(FuseError::NoVersion(READ)));
    assert_eq!(negotiate(&hello(31, &[])[..50]), Err(FuseError::NotWhole));
}

#[test]
fn requests_are_cut_to_the_file() {
    let asked = |message: &[u8]| match answer(message, &FACTS).unwrap().answer {
        FuseAction::Read { offset, len } => (offset, u64::from(len)),
        FuseAction::Write { offset, data } => (offset, data.len() as u64),
        FuseAction::Zero { offset, len } => (offset, len),
        other => panic!("{other:?}"),
    };
    let end = FACTS.size_bytes;
    assert_eq!(asked(&ranged(READ, end - 10, 4096, &[])), (end - 10, 10));
    assert_eq!(asked(&ranged(WRITE, end - 10, 4096, &[1; 4096])), (end - 10, 10));
    assert_eq!(asked(&allocate(end - 10, u64::MAX, 3)), (end - 10, 10));
    assert_eq!(errno(&ranged(READ, u64::MAX, u32::MAX, &[]), &FACTS), 0);
    assert_eq!(errno(&ranged(WRITE, end, 1, &[1]), &FACTS), errno::NO_SPACE);
    assert_eq!(errno(&allocate(end, 1, 0), &FACTS), errno::TOO_LARGE);
    assert_eq!(errno(&allocate(0, 1, 64), &FACTS), errno::NOT_SUPPORTED);
}

#[test]
fn a_range_that_is_zeroed_becomes_a_hole_and_waits_for_no_space() {
    const ZERO_RANGE: u32 = 16;
    for len in [1, 4096, FACTS.size_bytes] {
        let message = allocate(0, len, 1 | ZERO_RANGE);
        let zeroed = answer(&message, &FACTS).unwrap().answer;
        assert_eq!(zeroed, FuseAction::Zero { offset: 0, len });
    }
}

#[test]
fn a_read_only_file_refuses_every_change() {
    let facts = FileAttributes { read_only: true, ..FACTS };
    assert_eq!(errno(&ranged(WRITE, 0, 1, &[1]), &facts), errno::READ_ONLY);
    assert_eq!(errno(&allocate(0, 1, 3), &facts), errno::READ_ONLY);
}

#[test]
fn a_message_that_is_cut_short_or_lies_about_its_length_does_no_harm() {
    let whole = [
        ranged(READ, 0, 4096, &[]),
        ranged(WRITE, 0, 5, b"bytes"),
        allocate(0, 4096, 3),
        message(1, ROOT, &[b"volume\0"]),
        message(4, FILE, &[&[0xff; 88]]),
        message(28, ROOT, &[&[0; 40]]),
    ];
    for message in whole {
        for len in 0..message.len() {
            assert_eq!(answer(&message[..len], &FACTS), Err(FuseError::NotWhole));
            // The same with a matching header: the body is validated, and never read past its end.
            let mut cut = message[..len].to_vec();
            if len >= 40 {
                cut[..4].copy_from_slice(&(len as u32).to_ne_bytes());
                assert!(answer(&cut, &FACTS).is_ok());
            }
        }
    }
    assert_eq!(errno(&ranged(WRITE, 0, 6, b"bytes"), &FACTS), errno::INVALID);
    for opcode in 0..70 {
        assert!(answer(&message(opcode, 77, &[&[0xff; 60]]), &FACTS).is_ok());
    }
}

#[test]
fn a_request_that_is_asked_again_is_answered_under_its_new_number() {
    let mut again = ranged(READ, 0, 4096, &[]);
    let unique = 9 | 1 << 63;
    again[8..16].copy_from_slice(&u64::to_ne_bytes(unique));
    assert_eq!(answer(&again, &FACTS).unwrap().unique, unique);
    assert_eq!(done(unique)[8..], unique.to_ne_bytes());
}
