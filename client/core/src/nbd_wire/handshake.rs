//! The fixed newstyle handshake: options until GO or EXPORT_NAME.

use super::{Export, NAME_BYTES_MAX, NbdError, OPTION_BYTES_MAX, PAYLOAD_BYTES_MAX, context};
use crate::narrow::narrow;
use alloc::string::String;
use alloc::vec::Vec;
use ashlar_types::BLOCK_SIZE;
use bytes::{Buf, BufMut, Bytes, BytesMut};

const GREETING_MAGIC: u64 = 0x4e42_444d_4147_4943;
const OPTION_MAGIC: u64 = 0x4948_4156_454f_5054;
const REPLY_MAGIC: u64 = 0x0003_e889_0455_65a9;

const FLAG_FIXED_NEWSTYLE: u16 = 1;
const FLAG_NO_ZEROES: u16 = 1 << 1;

pub(super) const OPTION_EXPORT_NAME: u32 = 1;
const OPTION_ABORT: u32 = 2;
const OPTION_LIST: u32 = 3;
pub(super) const OPTION_STARTTLS: u32 = 5;
const OPTION_INFO: u32 = 6;
const OPTION_GO: u32 = 7;
const OPTION_STRUCTURED_REPLY: u32 = 8;
pub(super) const OPTION_LIST_META_CONTEXT: u32 = 9;
const OPTION_SET_META_CONTEXT: u32 = 10;

pub(super) const REPLY_ACK: u32 = 1;
const REPLY_SERVER: u32 = 2;
const REPLY_INFO: u32 = 3;
const REPLY_META_CONTEXT: u32 = 4;
const ERROR_UNSUPPORTED: u32 = (1 << 31) + 1;
pub(super) const ERROR_POLICY: u32 = (1 << 31) + 2;
const ERROR_INVALID: u32 = (1 << 31) + 3;
const ERROR_UNKNOWN: u32 = (1 << 31) + 6;

const INFO_EXPORT: u16 = 0;
const INFO_NAME: u16 = 1;
const INFO_DESCRIPTION: u16 = 2;
const INFO_BLOCK_SIZE: u16 = 3;

/// Replies of this size or more are sent before further options are parsed: a client that repeats requests for a
/// long list has to receive each reply.
const OUT_BYTES_MAX: usize = 64 << 10;

/// What to do next in a handshake.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HandshakeStep {
    /// Send the output, then read more.
    More,
    /// Send the output, then call again before reading more.
    Again,
    /// Send the output; requests follow.
    Transmission(HandshakeResult),
    /// Send the output, then hand the client over to the process that serves the export with this id, together with the
    /// current input, which begins with the option that selects the export.
    HandOver(String, NegotiatedOptions),
    /// Send the output and close the connection.
    Closed,
}

/// Result of the handshake, for the requests of a connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HandshakeResult {
    /// The export as described to the client, which keeps using this size.
    pub export: Export,
    /// Reads must be answered by structured replies.
    pub structured: bool,
    /// The client has selected `base:allocation` and may send BLOCK_STATUS.
    pub allocation: bool,
}

/// What a client has negotiated before it chooses an export.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NegotiatedOptions {
    /// It wants no zero padding after EXPORT_NAME.
    pub no_zeroes: bool,
    /// It has asked for structured replies.
    pub structured: bool,
    /// The export for which it has selected `base:allocation`, by the name that it used.
    pub allocation_of: Option<Vec<u8>>,
}

/// One client's handshake.
#[derive(Debug)]
pub struct Handshake {
    exports: Vec<Export>,
    /// Other processes serve the exports.
    hands_over: bool,
    /// The client supports only the first version of this handshake: it may only select an export by EXPORT_NAME.
    only_chooses: bool,
    /// Why the client is denied all exports.
    refusal: Option<&'static str>,
    greeted: Option<NegotiatedOptions>,
}

impl Handshake {
    /// Begins the handshake of a new connection to a server with these exports. Appends the greeting to `out`.
    pub fn new(exports: Vec<Export>, out: &mut BytesMut) -> Self {
        out.put_u64(GREETING_MAGIC);
        out.put_u64(OPTION_MAGIC);
        out.put_u16(FLAG_FIXED_NEWSTYLE | FLAG_NO_ZEROES);
        Self { exports, hands_over: false, only_chooses: false, refusal: None, greeted: None }
    }

    /// The same, for a server whose exports are served by other processes.
    pub fn of_front(exports: Vec<Export>, out: &mut BytesMut) -> Self {
        Self { hands_over: true, ..Self::new(exports, out) }
    }

    /// Continues a handshake that such a server began.
    #[must_use]
    pub const fn resume(exports: Vec<Export>, greeted: NegotiatedOptions) -> Self {
        Self {
            exports,
            hands_over: false,
            only_chooses: false,
            refusal: None,
            greeted: Some(greeted),
        }
    }

    /// If a reason is given, the handshake ends when the client requests an export. The reason is sent to the client,
    /// unless it used EXPORT_NAME.
    #[must_use]
    pub fn refusing(self, refusal: Option<&'static str>) -> Self {
        Self { refusal, ..self }
    }

    /// The process that serves the chosen export does not answer: removes the option from the front of `input` and
    /// replies with the error. The client may choose another export.
    ///
    /// # Errors
    /// The client chose by EXPORT_NAME, which cannot be answered with an error.
    pub fn refuse(input: &mut BytesMut, out: &mut BytesMut, why: &str) -> Result<(), NbdError> {
        match next_option(input)? {
            Some((OPTION_GO, _)) => reply(out, OPTION_GO, ERROR_UNKNOWN, why.as_bytes()),
            _other => return Err(NbdError::UnknownExport),
        }
        Ok(())
    }

    /// Removes complete options from the front of `input` and appends the replies to `out`. Call again when more has
    /// arrived. After [`HandshakeStep::Transmission`], the rest of `input` is requests.
    ///
    /// # Errors
    /// The connection must be closed.
    pub fn feed(
        &mut self,
        input: &mut BytesMut,
        out: &mut BytesMut,
    ) -> Result<HandshakeStep, NbdError> {
        if self.greeted.is_none() {
            if input.len() < 4 {
                return Ok(HandshakeStep::More);
            }
            let flags = input.get_u32();
            let known = u32::from(FLAG_FIXED_NEWSTYLE | FLAG_NO_ZEROES);
            if flags & !known != 0 {
                return Err(NbdError::ClientFlags(flags));
            }
            self.only_chooses = flags & u32::from(FLAG_FIXED_NEWSTYLE) == 0;
            let no_zeroes = flags & u32::from(FLAG_NO_ZEROES) != 0;
            self.greeted = Some(NegotiatedOptions { no_zeroes, ..NegotiatedOptions::default() });
        }
        let mut greeted = self.greeted.take().unwrap_or_default();
        let step = self.options(&mut greeted, input, out);
        self.greeted = Some(greeted);
        step
    }

    fn options(
        &self,
        greeted: &mut NegotiatedOptions,
        input: &mut BytesMut,
        out: &mut BytesMut,
    ) -> Result<HandshakeStep, NbdError> {
        while out.len() < OUT_BYTES_MAX {
            let Some((option, data)) = next_option(input)? else { return Ok(HandshakeStep::More) };
            if self.only_chooses && option != OPTION_EXPORT_NAME {
                return Err(NbdError::NoReplies(option));
            }
            match (self.refusal, option) {
                (Some(_), OPTION_EXPORT_NAME) => return Ok(HandshakeStep::Closed),
                (Some(why), OPTION_INFO | OPTION_GO) => {
                    reply(out, option, ERROR_POLICY, why.as_bytes());
                    return Ok(HandshakeStep::Closed);
                }
                _other => {}
            }
            if let Some(name) = self.chosen(option, &data).filter(|_| self.hands_over) {
                put_back(option, &data, input);
                return Ok(HandshakeStep::HandOver(name, greeted.clone()));
            }
            let step = self.on_option(greeted, option, data, out)?;
            if step != HandshakeStep::More {
                return Ok(step);
            }
        }
        Ok(HandshakeStep::Again)
    }

    /// The id of the export that an option chooses, if it chooses one.
    fn chosen(&self, option: u32, data: &Bytes) -> Option<String> {
        let name = match option {
            OPTION_EXPORT_NAME => data.clone(),
            OPTION_GO => take_name(&mut data.clone())?,
            _ => return None,
        };
        self.find(&name).map(|export| export.id.clone())
    }

    fn on_option(
        &self,
        greeted: &mut NegotiatedOptions,
        option: u32,
        data: Bytes,
        out: &mut BytesMut,
    ) -> Result<HandshakeStep, NbdError> {
        match option {
            OPTION_EXPORT_NAME => return self.on_export_name(greeted, &data, out),
            OPTION_ABORT => {
                reply(out, option, REPLY_ACK, &[]);
                return Ok(HandshakeStep::Closed);
            }
            OPTION_LIST if data.is_empty() => {
                for export in &self.exports {
                    let name = export.name.as_bytes();
                    let mut server = BytesMut::with_capacity(4 + name.len());
                    server.put_u32(narrow(name.len()));
                    server.put_slice(name);
                    reply(out, option, REPLY_SERVER, &server);
                }
                reply(out, option, REPLY_ACK, &[]);
            }
            OPTION_STRUCTURED_REPLY if data.is_empty() => {
                greeted.structured = true;
                reply(out, option, REPLY_ACK, &[]);
            }
            OPTION_INFO | OPTION_GO => return Ok(self.on_info(greeted, option, data, out)),
            OPTION_LIST_META_CONTEXT | OPTION_SET_META_CONTEXT => {
                self.on_meta_context(greeted, option, data, out);
            }
            OPTION_LIST | OPTION_STRUCTURED_REPLY => reply(out, option, ERROR_INVALID, &[]),
            OPTION_STARTTLS => reply(out, option, ERROR_POLICY, b"TLS is not offered here"),
            _ => reply(out, option, ERROR_UNSUPPORTED, &[]),
        }
        Ok(HandshakeStep::More)
    }

    fn on_export_name(
        &self,
        greeted: &NegotiatedOptions,
        name: &[u8],
        out: &mut BytesMut,
    ) -> Result<HandshakeStep, NbdError> {
        let export = self.find(name).ok_or(NbdError::UnknownExport)?;
        out.put_u64(export.size_bytes);
        out.put_u16(export.flags(greeted.structured));
        if !greeted.no_zeroes {
            out.put_bytes(0, 124);
        }
        Ok(agreed(greeted, name, export))
    }

    fn on_info(
        &self,
        greeted: &NegotiatedOptions,
        option: u32,
        mut data: Bytes,
        out: &mut BytesMut,
    ) -> HandshakeStep {
        let Some((name, wanted)) = take_name(&mut data).and_then(|name| {
            let count = data.try_get_u16().ok()?;
            let whole = data.len() == usize::from(count) * 2;
            whole.then_some((name, data))
        }) else {
            reply(out, option, ERROR_INVALID, b"malformed request for an export");
            return HandshakeStep::More;
        };
        let Some(export) = self.find(&name) else {
            reply(out, option, ERROR_UNKNOWN, b"no such export");
            return HandshakeStep::More;
        };
        let mut info = BytesMut::with_capacity(16);
        info.put_u16(INFO_EXPORT);
        info.put_u64(export.size_bytes);
        info.put_u16(export.flags(greeted.structured));
        reply(out, option, REPLY_INFO, &info);
        // Sent even if not requested: clients ignore unknown information.
        info.clear();
        info.put_u16(INFO_BLOCK_SIZE);
        info.put_u32(1);
        info.put_u32(narrow(BLOCK_SIZE));
        info.put_u32(PAYLOAD_BYTES_MAX);
        reply(out, option, REPLY_INFO, &info);
        for (kind, text) in [(INFO_NAME, &export.name), (INFO_DESCRIPTION, &export.id)] {
            if wanted.as_chunks::<2>().0.contains(&kind.to_be_bytes()) {
                info.clear();
                info.put_u16(kind);
                info.put_slice(text.as_bytes());
                reply(out, option, REPLY_INFO, &info);
            }
        }
        reply(out, option, REPLY_ACK, &[]);
        if option == OPTION_GO { agreed(greeted, &name, export) } else { HandshakeStep::More }
    }

    fn on_meta_context(
        &self,
        greeted: &mut NegotiatedOptions,
        option: u32,
        data: Bytes,
        out: &mut BytesMut,
    ) {
        let sets = option == OPTION_SET_META_CONTEXT;
        if sets {
            // It replaces the previous selection, even if it fails.
            greeted.allocation_of = None;
        }
        let query = context::read(option, data).filter(|_| greeted.structured || !sets);
        let Some(query) = query else {
            return reply(out, option, ERROR_INVALID, b"malformed metadata query");
        };
        if self.find(&query.export).is_none() {
            return reply(out, option, ERROR_UNKNOWN, b"no such export");
        }
        if query.allocation {
            reply(out, option, REPLY_META_CONTEXT, &context::reply(option));
        }
        reply(out, option, REPLY_ACK, &[]);
        if sets && query.allocation {
            greeted.allocation_of = Some(query.export.to_vec());
        }
    }

    fn find(&self, name: &[u8]) -> Option<&Export> {
        if name.is_empty() {
            let mut all = self.exports.iter().filter(|export| !export.is_for_readers());
            return all.next().filter(|_| all.next().is_none());
        }
        let named =
            |export: &&Export| [&export.name, &export.id].iter().any(|n| n.as_bytes() == name);
        self.exports.iter().find(named)
    }
}

fn agreed(greeted: &NegotiatedOptions, name: &[u8], export: &Export) -> HandshakeStep {
    HandshakeStep::Transmission(HandshakeResult {
        export: export.clone(),
        structured: greeted.structured,
        allocation: greeted.allocation_of.as_deref() == Some(name),
    })
}

/// Puts an option back to the front of the input.
fn put_back(option: u32, data: &[u8], input: &mut BytesMut) {
    let behind = input.split();
    input.put_u64(OPTION_MAGIC);
    input.put_u32(option);
    input.put_u32(narrow(data.len()));
    input.put_slice(data);
    input.unsplit(behind);
}

pub(super) fn next_option(input: &mut BytesMut) -> Result<Option<(u32, Bytes)>, NbdError> {
    let mut head: &[u8] = input;
    if head.len() < 16 {
        return Ok(None);
    }
    if head.get_u64() != OPTION_MAGIC {
        return Err(NbdError::Magic("option"));
    }
    let (option, len) = (head.get_u32(), head.get_u32());
    if len > OPTION_BYTES_MAX {
        return Err(NbdError::OptionTooLarge(len));
    }
    let len = usize::try_from(len).unwrap_or(usize::MAX);
    if head.len() < len {
        return Ok(None);
    }
    input.advance(16);
    Ok(Some((option, input.split_to(len).freeze())))
}

/// A 32-bit length and that many bytes.
pub(super) fn take_name(data: &mut Bytes) -> Option<Bytes> {
    let len = usize::try_from(data.try_get_u32().ok()?).ok()?;
    if len > NAME_BYTES_MAX || len > data.len() {
        return None;
    }
    Some(data.split_to(len))
}

pub(super) fn reply(out: &mut BytesMut, option: u32, kind: u32, data: &[u8]) {
    out.put_u64(REPLY_MAGIC);
    out.put_u32(option);
    out.put_u32(kind);
    out.put_u32(narrow(data.len()));
    out.put_slice(data);
}
