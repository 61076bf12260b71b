//! Grows a volume, and waits until the control plane and this host have the new size.

use ashlar_admin::Failure;
use ashlar_host_base::resize::wait_local_resize;

use crate::Host;
use crate::connect::block_on;

impl Host {
    /// Grows a volume and its device on this host to at least `size_bytes`, and returns its size. The caller enlarges
    /// the file system.
    ///
    /// # Errors
    /// If the control plane rejects the call. After a timeout the volume keeps growing.
    pub fn grow(&self, volume: &str, size_bytes: u64) -> Result<u64, Failure> {
        let what = format!("grow volume {volume}");
        let volume = block_on(self.zone()?.admin().grow(volume, size_bytes))?;
        wait_local_resize(&what, &volume, &self.attachments)?;
        Ok(volume.geometry.unwrap_or_default().size_bytes)
    }
}
