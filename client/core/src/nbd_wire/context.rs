//! Metadata contexts: which of a client's queries match `base:allocation`, the only one supported.
//!
//! A query is a name or, in a list request, a namespace prefix up to the colon. A selection applies to its export until
//! the next selection.

use super::handshake::{OPTION_LIST_META_CONTEXT, take_name};
use bytes::{Buf, BufMut, Bytes, BytesMut};

/// The context that tells where an export has data.
const ALLOCATION: &[u8] = b"base:allocation";
/// Namespace of the contexts that the protocol defines.
const BASE: &[u8] = b"base:";
/// Number of the context in block status replies.
pub(super) const ALLOCATION_ID: u32 = 1;

/// A client's queries for the contexts of an export.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Query {
    /// Name of the export.
    pub(super) export: Bytes,
    /// A query matches `base:allocation`.
    pub(super) allocation: bool,
}

/// Parses an option's data; `None` if it is malformed.
pub(super) fn read(option: u32, mut data: Bytes) -> Option<Query> {
    let lists = option == OPTION_LIST_META_CONTEXT;
    let export = take_name(&mut data)?;
    let count = data.try_get_u32().ok()?;
    // A list request without queries is for all contexts.
    let mut allocation = lists && count == 0;
    for _ in 0..count {
        let query = take_name(&mut data)?;
        allocation |= query == ALLOCATION || (lists && query == BASE);
    }
    data.is_empty().then_some(Query { export, allocation })
}

/// The data of the reply that names the context.
pub(super) fn reply(option: u32) -> BytesMut {
    let mut context = BytesMut::with_capacity(4 + ALLOCATION.len());
    // In a reply to a list request the number has no meaning.
    context.put_u32(if option == OPTION_LIST_META_CONTEXT { 0 } else { ALLOCATION_ID });
    context.put_slice(ALLOCATION);
    context
}
