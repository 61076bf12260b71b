//! Takes and gives up all the volumes together.

use std::path::{Path, PathBuf};

use ashlar_host::{AttachOptions, FileSystem, Host, MountOptions, internal};
use ashlar_proto::v1;

use crate::connect::{ZoneClient, client_token};
use crate::failure::{Failure, FailureKind};

#[derive(Debug)]
struct HeldVolume {
    id: String,
    folder: PathBuf,
}

#[derive(Debug)]
pub(super) struct HeldVolumes {
    control: ZoneClient,
    host: Host,
    volumes: Vec<HeldVolume>,
    format: Option<FileSystem>,
    /// False while an operator may have them attached to this host.
    is_own: bool,
}

impl HeldVolumes {
    pub(super) fn new(
        (control, host): (ZoneClient, Host),
        found: Vec<v1::Volume>,
        folder: &Path,
        format: Option<FileSystem>,
    ) -> Self {
        let is_alone = found.len() == 1;
        let held = |v1::Volume { id, name, .. }| {
            let is_folder = !name.trim_matches('.').is_empty();
            let folder = if is_alone {
                folder.to_owned()
            } else {
                folder.join(if is_folder { &name } else { &id })
            };
            HeldVolume { id, folder }
        };
        Self {
            control,
            host,
            volumes: found.into_iter().map(held).collect(),
            format,
            is_own: false,
        }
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

    /// Returns their generations.
    pub(super) fn acquire(
        &mut self,
        name: &str,
        seen: &v1::ReportStandbyResponse,
        zone: Option<&str>,
    ) -> Result<Vec<u64>, Failure> {
        // Members that answered before may be in the lost zone.
        self.control = self.control.clone().nearest_first(zone)?;
        self.host = self.host.clone().through(self.control.clone());
        let refused = |why: String| Failure::new(FailureKind::Conflict, "take over").because(why);
        // What an earlier run has left.
        self.end_all(true);
        self.is_own = true;
        let mut generations = Vec::new();
        for one in &self.volumes {
            let mut options = AttachOptions::new(&one.id);
            (options.force, options.client_name) = (!generations.is_empty(), Some(name.to_owned()));
            if !options.force && !seen.attached_to.is_empty() {
                let request = v1::DetachVolumeRequest {
                    volume: one.id.clone(),
                    generation: seen.generation,
                    force: true,
                    client_token: client_token(),
                    dry_run: false,
                };
                // If another host was quicker, the attach is refused too.
                drop(self.control.ask("fence the active host", &request));
            }
            generations.push(internal::ensure(&options, &self.host)?.status.generation);
        }
        for (one, generation) in self.volumes.iter().zip(&generations) {
            let mut options = MountOptions::new(&one.id, &one.folder);
            options.format_if_blank = self.format;
            self.host.mount(&options)?;
            // After all attaches: of two hosts that each have some of the volumes, neither starts.
            if self.get(&one.id)?.generation != *generation {
                return Err(refused(format!("another host has taken {}", one.id)));
            }
        }
        Ok(generations)
    }

    pub(super) fn release(&mut self, by_force: bool) {
        if std::mem::take(&mut self.is_own) {
            self.end_all(by_force);
        }
    }

    /// The first volume goes last, because that lets the next host begin.
    fn end_all(&self, by_force: bool) {
        for one in self.volumes.iter().rev() {
            let end = |force| {
                self.host.unmount(&one.folder, force).and_then(|_| self.host.detach(&one.id, force))
            };
            if let Err(failure) = end(by_force).or_else(|_| end(true)) {
                tracing::warn!("cannot release {}: {}", one.id, failure.outermost_cause());
            }
        }
    }
}
