//! What the exports of volumes and of snapshots have in common: their compression, and the names of their files.

use std::io::{self, Write};
use std::path::Path;

/// Compression level of zstd files; 3 is the default of `zstd`.
pub const ZSTD_LEVEL: i32 = 3;

/// Extensions that imply a format which an export does not write.
const OTHER_FORMATS: [&str; 17] = [
    "qcow", "qcow2", "vmdk", "vhd", "vhdx", "vdi", "gz", "tgz", "xz", "bz2", "lz4", "lzo", "zip",
    "7z", "tar", "zst", "zstd",
];

/// Compresses a stream as an export does, but into one frame, for a file that is never resumed.
///
/// # Errors
/// If the compressor cannot be set up.
pub fn compressing<W: Write>(out: W) -> io::Result<zstd::Encoder<'static, W>> {
    let mut encoder = zstd::Encoder::new(out, ZSTD_LEVEL)?;
    encoder.include_checksum(true)?;
    Ok(encoder)
}

/// Whether the file name implies a format other than raw.
#[must_use]
pub fn implies_other_format(file: &Path) -> bool {
    let ending = file.extension().unwrap_or_default();
    OTHER_FORMATS.iter().any(|other| ending.eq_ignore_ascii_case(other))
}
