//! Words for an attachment that several commands print.

use std::path::Path;

use ashlar_client::daemon;

/// Describes a daemon's access: its attachment's generation, or that it is a reader.
pub fn right(status: &daemon::DaemonStatus) -> String {
    match status.generation {
        0 => "reader without an attachment".to_owned(),
        generation => format!("generation {generation}"),
    }
}

/// The URI of an export. With the name in it, it never leads to another volume that gets the same socket later.
pub fn nbd_uri(export: &str, socket: &Path) -> String {
    let encoded = |byte: &u8| match byte.is_ascii_alphanumeric() || b"/-._~".contains(byte) {
        true => char::from(*byte).to_string(),
        false => format!("%{byte:02X}"),
    };
    let socket: String = socket.as_os_str().as_encoded_bytes().iter().map(encoded).collect();
    format!("nbd+unix:///{export}?socket={socket}")
}

/// Describes a loop device that outlives its attachment.
pub fn held(device: &Path) -> String {
    format!(
        "{} is still open in a program or published to a container; it is freed when that ends",
        device.display()
    )
}
