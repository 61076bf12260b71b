//! What a test needs from its host, and how to skip it if that is missing.

use std::path::Path;
use std::process::{Command, Stdio};

/// Something that not every host provides.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Need {
    /// Root privileges.
    Root,
    /// `/dev/fuse`.
    Fuse,
    /// Loop devices.
    Loop,
    /// A program in the search path.
    Tool(&'static str),
    /// This many free bytes in the file system of temporary folders.
    Space(u64),
}

impl Need {
    /// Whether the host provides it.
    #[must_use]
    pub fn is_met(self) -> bool {
        self.missing().is_none()
    }

    /// What is missing; `None` if it is available.
    fn missing(self) -> Option<String> {
        match self {
            Need::Root => (!nix::unistd::geteuid().is_root()).then(|| "not root".to_owned()),
            Need::Fuse => missing_path("/dev/fuse"),
            Need::Loop => missing_path("/dev/loop-control"),
            Need::Tool(name) => (!has_tool(name)).then(|| format!("no {name} in the path")),
            Need::Space(bytes) => missing_space(bytes),
        }
    }
}

fn missing_space(bytes: u64) -> Option<String> {
    let folder = std::env::temp_dir();
    let disk = nix::sys::statvfs::statvfs(&folder).expect("ask for free space");
    (disk.blocks_available() * disk.fragment_size() < bytes)
        .then(|| format!("{} has less than {} MiB free; set TMPDIR", folder.display(), bytes >> 20))
}

fn missing_path(path: &str) -> Option<String> {
    (!Path::new(path).exists()).then(|| format!("no {path}"))
}

fn has_tool(name: &str) -> bool {
    Command::new("sh")
        .args(["-c", "command -v \"$0\"", name])
        .stdout(Stdio::null())
        .status()
        .is_ok_and(|status| status.success())
}

/// Everything needed to mount a file system.
pub const MOUNT: &[Need] =
    &[Need::Root, Need::Fuse, Need::Loop, Need::Tool("losetup"), Need::Tool("mount")];

/// Everything needed for a separate network with firewall rules.
pub const NETWORK: &[Need] =
    &[Need::Root, Need::Tool("ip"), Need::Tool("ss"), Need::Tool("nft"), Need::Tool("nsenter")];

/// Whether the host provides everything. Otherwise prints what is missing, or fails in CI.
#[must_use]
pub fn has_all(test: &str, needs: &[Need]) -> bool {
    let missing: Vec<String> = needs.iter().filter_map(|need| need.missing()).collect();
    if missing.is_empty() {
        return true;
    }
    skip(test, &missing.join(", "));
    false
}

/// Prints why a test is skipped, or fails in CI.
pub fn skip(test: &str, reason: &str) {
    ashlar_test_size::skip_outside_ci(&format!("{test}: {reason}"));
}
