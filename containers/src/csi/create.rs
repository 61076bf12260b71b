//! Creates volumes: blank, from a snapshot, or as a clone. The name makes it idempotent, and each repeated call
//! continues with the steps that are left.

use std::ops::RangeInclusive;

use ashlar_admin::connect::{block_on, client_token};
use ashlar_admin::wait::zone_of;
use ashlar_proto::v1;
use ashlar_types::regional::CELL;
use tonic::{Code, Status};

use super::access::{VolumeAccess, sizes};
use super::{CsiDriver, ZONE_KEY, controller, own_name, required, wire};
use crate::local::bytes_min;
use crate::parameters::VolumeParameters;
use crate::volumes::{DEFAULT_BYTES, differs, is_usable, size_of, status, unless_missing};

/// Between the clocks of two zones.
const SKEW_MILLIS: u64 = 1_000;

struct VolumeClaim {
    zone: String,
    name: String,
    sizes: RangeInclusive<u64>,
    parameters: VolumeParameters,
}

impl CsiDriver {
    pub(super) fn create_volume(
        &self,
        request: wire::CreateVolumeRequest,
    ) -> Result<wire::VolumeEntry, Status> {
        let name = own_name(&self.volumes.prefix, required("the name", &request.name)?);
        let access = VolumeAccess::check_all(&request.capabilities)?;
        if !request.mutable_parameters.is_empty() {
            return Err(Status::invalid_argument("there are no mutable parameters"));
        }
        let parameters = VolumeParameters::parse(&request.parameters, self.volumes.parse_size)?;
        let sizes = sizes(request.capacity_range.as_ref())?;
        let topology = request.topology.unwrap_or_default();
        let zone = self.zone_for(&parameters, &topology)?;
        let _turn = self.volumes.turn(&name)?;
        let found = self.volumes.find(&format!("{zone}/{name}"))?.or_else(|| {
            // An earlier call may have preferred another zone. That one may be down.
            let others = topology.requisite.iter().filter_map(|one| one.segments.get(ZONE_KEY));
            let mut others = others.filter(|other| **other != zone && parameters.zone.is_none());
            others.find_map(|other| self.volumes.find(&format!("{other}/{name}")).ok().flatten())
        });
        let zone = found.as_ref().map_or(zone, |found| zone_of(&found.id));
        let wanted = VolumeClaim { zone, name, sizes, parameters };
        let volume = match (&request.source, found) {
            (Some(source), found) => self.create_from(source, &wanted, found)?,
            (None, Some(found)) => {
                if !wanted.sizes.contains(&size_of(&found)) || !wanted.parameters.fit(&found) {
                    return Err(differs(&found));
                }
                self.volumes.wait((found, None), is_usable)?
            }
            (None, None) => {
                let mounts = access.iter().filter(|one| !one.is_block);
                let needed = mounts.map(|one| bytes_min(one.file_system)).max().unwrap_or(0);
                if needed > *wanted.sizes.end() {
                    return Err(Status::out_of_range(format!(
                        "the file system needs {needed} bytes"
                    )));
                }
                let size = match *wanted.sizes.start() {
                    0 => DEFAULT_BYTES,
                    least => least.max(needed),
                };
                let size = size.min(*wanted.sizes.end());
                self.volumes.create((&wanted.zone, &wanted.name), size, &wanted.parameters)?
            }
        };
        let volume = wire::Volume { content_source: request.source, ..controller::shown(&volume) };
        Ok(wire::VolumeEntry { volume: Some(volume), status: None })
    }

    fn zone_for(
        &self,
        parameters: &VolumeParameters,
        topology: &wire::TopologyRequirement,
    ) -> Result<String, Status> {
        let named = |one: &wire::Topology| one.segments.get(ZONE_KEY).cloned();
        let allowed: Vec<String> = topology.requisite.iter().filter_map(named).collect();
        let preferred = topology.preferred.iter().find_map(named);
        match parameters.zone.clone().or(preferred).or_else(|| allowed.iter().min().cloned()) {
            None => self.volumes.default_zone(),
            Some(zone) if zone == CELL || allowed.is_empty() || allowed.contains(&zone) => Ok(zone),
            Some(zone) => {
                Err(Status::resource_exhausted(format!("the topology excludes zone {zone}")))
            }
        }
    }

    fn create_from(
        &self,
        source: &wire::ContentSource,
        wanted: &VolumeClaim,
        found: Option<v1::Volume>,
    ) -> Result<v1::Volume, Status> {
        let label = own_name("clone-", &wanted.name);
        let snapshot = match (&source.snapshot, &source.volume) {
            (Some(snapshot), _) => required("the snapshot", &snapshot.id)?.to_owned(),
            (_, Some(volume)) => format!("{}@{label}", required("the source", &volume.id)?),
            _ => return Err(super::missing("the source")),
        };
        if let Some(found) = found {
            self.check_origin(&found, source, wanted)?;
        } else {
            if let Some(volume) = &source.volume {
                let volume = self.volumes.get(&volume.id)?;
                check_source(wanted, size_of(&volume), &volume.encryption_key)?;
                if !self.take_snapshot(&volume, &label)?.ready_to_use {
                    return Err(Status::aborted("the source is being uploaded"));
                }
            }
            self.restore(&snapshot, wanted)?;
        }
        let volume = self.volumes.get(&format!("{}/{}", wanted.zone, wanted.name))?;
        let mut volume = self.volumes.wait((volume, None), is_usable)?;
        if size_of(&volume) > *wanted.sizes.end() {
            return Err(differs(&volume));
        }
        // A purge waits for the restores that have pinned the snapshot.
        if source.volume.is_some()
            && let Some(taken) = self.find_snapshot(&snapshot)?
            && (!taken.used_by.is_empty() || volume.restore.is_none())
        {
            let purge = v1::DeleteSnapshotRequest { snapshot: taken.id, purge: true, force: false };
            unless_missing(self.volumes.ask("purge the clone's snapshot", &purge))?;
        }
        let v1::VolumeLimits { iops, bytes_per_second } = wanted.parameters.limits;
        if volume.limits.unwrap_or_default() != wanted.parameters.limits {
            let request = v1::ModifyVolumeRequest {
                volume: volume.id.clone(),
                iops: Some(iops),
                bytes_per_second: Some(bytes_per_second),
                ..Default::default()
            };
            block_on(self.volumes.control.admin().modify(request)).map_err(status)?;
        }
        if size_of(&volume) < *wanted.sizes.start() {
            // It grows only once it is filled.
            volume = self.volumes.wait((volume, None), |now| now.restore.is_none())?;
            self.volumes.host.grow(&volume.id, *wanted.sizes.start()).map_err(status)?;
            volume = self.volumes.get(&volume.id)?;
        }
        Ok(volume)
    }

    /// Refuses a volume that no earlier call with this source can have made. A filled one does not record its source.
    fn check_origin(
        &self,
        found: &v1::Volume,
        source: &wire::ContentSource,
        wanted: &VolumeClaim,
    ) -> Result<(), Status> {
        let (origin, since) = match (&source.snapshot, &source.volume) {
            (Some(snapshot), _) => {
                self.find_snapshot(&snapshot.id)?.map(|it| (it.volume_id, it.taken_unix_millis))
            }
            (_, Some(volume)) => {
                self.volumes.find(&volume.id)?.map(|it| (it.id, it.created_unix_millis))
            }
            _ => None,
        }
        .ok_or_else(|| Status::not_found("the source does not exist"))?;
        // Restoring attaches a volume.
        let is_blank = found.generation == 0 && found.restore.is_none();
        let is_older = found.id == origin || found.created_unix_millis + SKEW_MILLIS < since;
        // Its limits are set later.
        let limited = v1::Volume { limits: Some(wanted.parameters.limits), ..found.clone() };
        if is_blank || is_older || !wanted.parameters.fit(&limited) {
            return Err(differs(found));
        }
        Ok(())
    }

    fn restore(&self, snapshot: &str, wanted: &VolumeClaim) -> Result<(), Status> {
        let missing = || Status::not_found(format!("there is no snapshot {snapshot}"));
        let snapshot = self.find_snapshot(snapshot)?.ok_or_else(missing)?;
        check_source(wanted, snapshot.size_bytes, &snapshot.encryption_key)?;
        let request = v1::RestoreSnapshotRequest {
            snapshot: snapshot.id,
            zone: wanted.zone.clone(),
            name: wanted.name.clone(),
            copies: wanted.parameters.copies.unwrap_or(3),
            allow_unpinned: wanted.parameters.unpinned,
            client_token: client_token(),
            ..Default::default()
        };
        match self.follow("restore the snapshot", &request) {
            Ok(phase) if phase == "done" => Ok(()),
            Ok(phase) => Err(Status::aborted(format!("the restore is under way: {phase}"))),
            // By the restore of an earlier call.
            Err(status) if status.code() == Code::AlreadyExists => Ok(()),
            Err(status) => Err(status),
        }
    }
}

fn check_source(wanted: &VolumeClaim, size_bytes: u64, key: &str) -> Result<(), Status> {
    if size_bytes > *wanted.sizes.end() {
        return Err(Status::out_of_range(format!("the source has {size_bytes} bytes")));
    }
    if wanted.parameters.encrypted == key.is_empty() {
        return Err(Status::invalid_argument("parameter encrypted: it must be as in the source"));
    }
    Ok(())
}
