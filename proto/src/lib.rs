//! The wire formats: the gRPC schema and the frames of the data path, converted to and from
//! `ashlar-types`.
//!
//! [`v1`] is generated from `ashlar/v1/*.proto`, and [`convert`] checks it field by field.
//! [`reason`] lists all typed errors of the API, [`token`] is the signed proof of an attachment,
//! [`deadline`] adds deadlines to calls, and [`connector`] makes the connections for them.

#[doc(hidden)]
pub mod address;
#[doc(hidden)]
pub mod caller;
#[doc(hidden)]
pub mod capacity;
mod cells;
pub mod checksum;
pub mod client;
mod compat;
pub mod connector;
pub mod convert;
pub mod deadline;
#[doc(hidden)]
pub mod drill;
pub mod frame;
#[doc(hidden)]
pub mod keeper;
#[doc(hidden)]
pub mod link;
pub mod mask;
#[doc(hidden)]
pub mod master_key;
#[doc(hidden)]
pub mod operation_error;
pub mod reason;
#[doc(hidden)]
pub mod retry;
#[doc(hidden)]
pub mod revert;
#[doc(hidden)]
pub mod rpc;
pub mod token;
mod version;

#[doc(hidden)]
pub use compat::{reach, within};

/// Messages, clients and servers generated from `ashlar/v1/*.proto` by `proto/generator`; documented there.
pub mod v1 {
    #![allow(
        missing_docs,
        unreachable_pub,
        missing_debug_implementations,
        unused_qualifications,
        clippy::all,
        clippy::allow_attributes_without_reason,
        clippy::let_underscore_must_use,
        clippy::wildcard_enum_match_arm,
        clippy::missing_errors_doc,
        clippy::too_many_lines,
        reason = "generated code"
    )]
    include!("../generated/ashlar.v1.rs");
}

/// All messages and services of [`v1`] as an encoded `FileDescriptorSet`, for reflection and JSON.
pub const FILE_DESCRIPTOR_SET: &[u8] = include_bytes!("../generated/ashlar.v1.bin");

/// Largest gRPC message in bytes, for clients and servers: the map of the largest volume (65,536
/// chunks of some 300 bytes) fits. tonic's default of 4 MiB is too small for it.
pub const GRPC_MESSAGE_BYTES_MAX: usize = 32 << 20;

/// Domain of every `google.rpc.ErrorInfo` that Ashlar sends.
pub const ERROR_DOMAIN: &str = "ashlar.dev";
