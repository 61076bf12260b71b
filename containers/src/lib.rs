//! Volumes for containers: a CSI driver and a Docker plugin, as adapters over `ashlar-host` (docs/use/containers.md).
//!
//! Neither keeps state in memory that a repeated call would miss, so either may be killed at any time.
//! Only for the command line: this is not part of the API.

mod csi;
mod docker;
mod local;
mod parameters;
mod volumes;

#[doc(hidden)]
pub use csi::wire;
pub use csi::{CsiDriver, serve_csi};
pub use docker::{DockerPlugin, serve_docker};
pub use volumes::ManagedVolumes;
