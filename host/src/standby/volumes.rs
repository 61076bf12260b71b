//! Attaches, mounts and releases a standby's volumes. The core decides the order.

use std::path::{Path, PathBuf};

use ashlar_admin::Failure;
use ashlar_client::encryption::Keyring;
use ashlar_proto::v1;

use super::fitness;
use crate::connect::{ZoneClient, client_token};
use crate::{AttachOptions, FileSystem, Host, MountOptions};

#[derive(Clone, Debug)]
struct HeldVolume {
    id: String,
    folder: PathBuf,
    /// Its wrapped key and the fingerprint of its master key, as last seen. The first is never emptied.
    key: (String, String),
}

#[derive(Clone, Debug)]
pub(super) struct HeldVolumes {
    control: ZoneClient,
    host: Host,
    volumes: Vec<HeldVolume>,
    format: Option<FileSystem>,
}

impl HeldVolumes {
    pub(super) fn new(
        (control, host): (ZoneClient, Host),
        found: Vec<v1::Volume>,
        folder: &Path,
        format: Option<FileSystem>,
    ) -> Self {
        let is_alone = found.len() == 1;
        let held = |v1::Volume { id, name, encryption_key, master_key, .. }| {
            let is_folder = !name.trim_matches('.').is_empty();
            let folder = if is_alone {
                folder.to_owned()
            } else {
                folder.join(if is_folder { &name } else { &id })
            };
            HeldVolume { id, folder, key: (encryption_key, master_key) }
        };
        Self { control, host, volumes: found.into_iter().map(held).collect(), format }
    }

    fn get(&self, id: &str) -> Result<v1::Volume, Failure> {
        let request = v1::GetVolumeRequest { volume: id.to_owned(), ..Default::default() };
        Ok(self.control.ask("look at the volume", &request)?.volume.unwrap_or_default())
    }

    /// Whether all chunks take writes, as the control plane sees it.
    pub(super) fn are_served(&self) -> bool {
        self.volumes.iter().all(|one| {
            self.get(&one.id)
                .is_ok_and(|volume| volume.chunks.is_some_and(|chunks| chunks.stuck == 0))
        })
    }

    /// Fetches the keys, which may have been rotated. A control plane that is away is no fault of this host.
    pub(super) fn refresh_keys(&mut self) {
        let mut volumes = std::mem::take(&mut self.volumes);
        for one in volumes.iter_mut().filter(|one| !one.key.0.is_empty()) {
            if let Some(now) = self.get(&one.id).ok().filter(|now| !now.encryption_key.is_empty()) {
                one.key = (now.encryption_key, now.master_key);
            }
        }
        self.volumes = volumes;
    }

    /// Tests what a takeover needs of this host. Mounts that it has need no test.
    pub(super) fn test(&self, has_volumes: bool) -> Result<(), String> {
        for HeldVolume { id, folder, key: (wrapped, needed) } in &self.volumes {
            if !wrapped.is_empty() {
                Keyring::default().cipher(wrapped, needed).map_err(|error| error.to_string())?;
            }
            if !has_volumes {
                let attachment = self.host.attachment_folder(id).map_err(|it| it.summary())?;
                fitness::test_mount(&attachment, folder)?;
            }
        }
        Ok(())
    }

    fn at(&self, volume: usize) -> &HeldVolume {
        self.volumes.get(volume).unwrap_or_else(|| unreachable!("the core has the same volumes"))
    }

    pub(super) fn connect(&mut self, zone: Option<&str>) -> Result<(), Failure> {
        self.control = self.control.clone().nearest_first(zone)?;
        self.host = self.host.clone().through(self.control.clone());
        Ok(())
    }

    pub(super) fn fence(&self, generation: u64) {
        let request = v1::DetachVolumeRequest {
            volume: self.at(0).id.clone(),
            generation,
            force: true,
            client_token: client_token(),
            dry_run: false,
        };
        // If another host was quicker, the attach is refused too.
        drop(self.control.ask("fence the active host", &request));
    }

    /// Returns the attachment's generation.
    pub(super) fn attach(&self, volume: usize, name: &str, force: bool) -> Result<u64, Failure> {
        let mut options = AttachOptions::new(&self.at(volume).id);
        (options.force, options.client_name) = (force, Some(name.to_owned()));
        options.encrypted = !self.at(volume).key.0.is_empty();
        Ok(self.host.find_or_attach(&options)?.report.status.generation)
    }

    /// Returns the generation that the volume has afterwards.
    pub(super) fn mount(&self, volume: usize) -> Result<u64, Failure> {
        let one = self.at(volume);
        let mut options = MountOptions::new(&one.id, &one.folder);
        options.format_if_blank = self.format;
        self.host.mount(&options)?;
        Ok(self.get(&one.id)?.generation)
    }

    pub(super) fn release(&self, volume: usize, by_force: bool) {
        let one = self.at(volume);
        let end = |force| {
            self.host.unmount(&one.folder, force).and_then(|_| self.host.detach(&one.id, force))
        };
        if let Err(failure) = end(by_force).or_else(|_| end(true)) {
            tracing::warn!(target: "ashlar::standby::volumes", "cannot release {}: {}", one.id, failure.outermost_cause());
        }
    }
}
