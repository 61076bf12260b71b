//! How a workload wants to use a volume, and how large it may be.

use std::ops::RangeInclusive;

use ashlar_host::FileSystem;
use tonic::Status;

use super::missing;
use super::wire::{CapacityRange, VolumeCapability};
use crate::local::file_system;

#[derive(Debug)]
pub(super) struct VolumeAccess {
    pub(super) is_block: bool,
    pub(super) file_system: Option<FileSystem>,
    pub(super) mount_flags: Vec<String>,
    pub(super) read_only: bool,
}

impl VolumeAccess {
    pub(super) fn of(capability: Option<&VolumeCapability>) -> Result<Self, Status> {
        let capability = capability.filter(|it| it.block.is_some() || it.mount.is_some());
        let capability = capability.ok_or_else(|| missing("the volume capability"))?;
        let read_only = match capability.access_mode.as_ref().map(|mode| mode.value) {
            // Writers on a single node.
            Some(1) => false,
            // Readers on one node, or on several.
            Some(2 | 3) => true,
            _ => {
                return Err(Status::invalid_argument(
                    "a volume has writers on one node, or readers",
                ));
            }
        };
        let mount = capability.mount.clone().unwrap_or_default();
        Ok(Self {
            is_block: capability.block.is_some(),
            file_system: file_system(&mount.fs_type)?,
            mount_flags: mount.mount_flags,
            read_only,
        })
    }

    pub(super) fn check_all(capabilities: &[VolumeCapability]) -> Result<Vec<Self>, Status> {
        capabilities.first().ok_or_else(|| missing("the volume capability"))?;
        capabilities.iter().map(|one| Self::of(Some(one))).collect()
    }
}

/// The sizes of whole blocks in a range.
pub(super) fn sizes(range: Option<&CapacityRange>) -> Result<RangeInclusive<u64>, Status> {
    let CapacityRange { required_bytes, limit_bytes } = range.cloned().unwrap_or_default();
    let (Ok(least), Ok(most)) = (u64::try_from(required_bytes), u64::try_from(limit_bytes)) else {
        return Err(Status::invalid_argument("the size is negative"));
    };
    let most = if most == 0 { u64::MAX } else { most / 4096 * 4096 };
    Some(least.next_multiple_of(4096)..=most)
        .filter(|sizes| !sizes.is_empty() && most > 0)
        .ok_or_else(|| Status::out_of_range("no multiple of 4096 bytes is in the range"))
}
