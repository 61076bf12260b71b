//! How a workload wants to use a volume, and how large it may be.

use std::ops::RangeInclusive;

use ashlar_host::FileSystem;
use tonic::Status;

use super::missing;
use super::wire::{CapacityRange, StringMap, VolumeCapability};
use crate::local::file_system;
use crate::parameters::{LOCALITY, MIGRATABLE};

#[derive(Debug)]
pub(super) struct VolumeAccess {
    pub(super) is_block: bool,
    pub(super) file_system: Option<FileSystem>,
    pub(super) mount_flags: Vec<String>,
    pub(super) read_only: bool,
    /// A second node may stand by, and take over with its first write.
    pub(super) migrates: bool,
    pub(super) encrypted: bool,
    pub(super) locality: Option<ashlar_client::Locality>,
}

impl VolumeAccess {
    /// `context` is the volume's, or the parameters of its class.
    pub(super) fn of(
        capability: Option<&VolumeCapability>,
        context: &StringMap,
    ) -> Result<Self, Status> {
        let capability = capability.filter(|it| it.block.is_some() || it.mount.is_some());
        let capability = capability.ok_or_else(|| missing("the volume capability"))?;
        let is_set = |key| context.get(key).is_some_and(|value| value == "true");
        let is_block = capability.block.is_some();
        let (read_only, migrates) = match capability.access_mode.as_ref().map(|mode| mode.value) {
            // Writers on a single node.
            Some(1) => (false, false),
            // Readers on one node, or on several.
            Some(2 | 3) => (true, false),
            // ReadWriteMany, which KubeVirt demands for a live migration.
            Some(5) if is_block && is_set(MIGRATABLE) => (false, true),
            _ => {
                return Err(Status::invalid_argument(
                    "a volume has writers on one node, or readers; ReadWriteMany is only for the live migration of a \
                     raw block volume, and needs the parameter migratable",
                ));
            }
        };
        let mount = capability.mount.clone().unwrap_or_default();
        let flags = mount.mount_flags.iter().flat_map(|some| some.split(','));
        let locality = flags.clone().rev().find_map(|flag| flag.strip_prefix("locality="));
        let locality = locality.or(context.get(LOCALITY).map(String::as_str));
        Ok(Self {
            is_block,
            file_system: file_system(&mount.fs_type)?,
            mount_flags: flags.map(str::to_owned).collect(),
            read_only,
            migrates,
            encrypted: is_set("encrypted"),
            locality: locality.map(str::parse).transpose().map_err(Status::invalid_argument)?,
        })
    }

    pub(super) fn check_all(
        capabilities: &[VolumeCapability],
        context: &StringMap,
    ) -> Result<Vec<Self>, Status> {
        capabilities.first().ok_or_else(|| missing("the volume capability"))?;
        capabilities.iter().map(|one| Self::of(Some(one), context)).collect()
    }

    pub(super) fn has_flag(&self, flag: &str) -> bool {
        self.mount_flags.iter().any(|given| given == flag)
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
