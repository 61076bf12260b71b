//! Tells the zone this host's name, drives and master keys. It touches no drive, because a dead one may hang.

use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use ashlar_admin::connect::ZoneClient;
use ashlar_admin::internal::{keys_in_files, warn};
use ashlar_admin::{ErrorReason, Failure};
use ashlar_env::mounts;
use ashlar_proto::connector::transport_with;
use ashlar_proto::v1;
use ashlar_tls::Credentials;

use super::certificates::Enrolment;
use super::drives::drive_of;
use super::files::{self, HostFiles, HostService};
use super::nodes::InstalledNode;

const DEFAULT_KEY_FILE: &str = "/etc/ashlar/volume.key";
const NAME_CHARS_MAX: usize = 64;
const TEXT_BYTES_MAX: usize = 255;
const MASTER_KEYS_MAX: usize = 16;

fn host_name() -> String {
    let name = ashlar_host_base::identity::client_name();
    let name = name.trim_start_matches(|one: char| !one.is_ascii_alphanumeric()).chars();
    let plain =
        |one: char| if one.is_ascii_alphanumeric() || "._".contains(one) { one } else { '-' };
    name.map(plain).take(NAME_CHARS_MAX).collect()
}

/// The serial numbers of the disks below a device. `None` if the device is gone.
fn serial_of(device: &Path) -> Option<String> {
    let mut lsblk = Command::new("timeout");
    lsblk.args([
        "--kill-after=1",
        "5",
        "lsblk",
        "--inverse",
        "--raw",
        "--noheadings",
        "--output=SERIAL",
        "--",
    ]);
    let listed =
        lsblk.arg(device).stderr(Stdio::null()).output().ok().filter(|it| it.status.success())?;
    let listed = String::from_utf8_lossy(&listed.stdout).replace("\\x20", " ");
    let serials: std::collections::BTreeSet<_> =
        listed.lines().map(str::trim).filter(|it| !it.is_empty()).collect();
    let mut all = Vec::from_iter(serials)
        .join(",")
        .replace(|one: char| !one.is_ascii() || one.is_control() || one == '`', "?");
    all.truncate(TEXT_BYTES_MAX);
    Some(all)
}

fn drive(node: &InstalledNode, folder: &Path) -> v1::ReportedDrive {
    let (store, was_on) = ashlar_node::last_store_in(&node.settings, folder).unwrap_or_default();
    // The folder of `--store` need not be a mount point.
    let mount = mounts::at(drive_of(folder)).or_else(|| mounts::at(&was_on?));
    let device = mount.map(|mount| mount.source).filter(|source| source.starts_with("/dev"));
    let found = device.and_then(|device| Some((device.display().to_string(), serial_of(&device)?)));
    let (device, serial) = found.unwrap_or_default();
    v1::ReportedDrive {
        node: node.number(),
        has_own_unit: node.service != HostService::Node,
        folder: folder.display().to_string(),
        store,
        mount_point: drive_of(folder).display().to_string(),
        device,
        serial,
    }
}

fn request(files: &HostFiles) -> v1::ReportHostRequest {
    let of_node = files.nodes.first().map(|node| node.settings.zone.to_string());
    let address = files.nodes.first().map(InstalledNode::address).unwrap_or_default();
    let drives =
        files.nodes.iter().flat_map(|node| node.settings.stores.iter().map(|it| drive(node, it)));
    let (key_file, keys) = keys_in_files(DEFAULT_KEY_FILE.as_ref());
    v1::ReportHostRequest {
        zone: of_node
            .or(files.member.as_ref().map(|member| member.zone.clone()))
            .unwrap_or_default(),
        name: host_name(),
        address: super::addresses::host_of(&address).to_owned(),
        member: files.member.as_ref().map_or(0, |member| member.member),
        drives: drives.collect(),
        master_keys: keys.into_iter().take(MASTER_KEYS_MAX).collect(),
        key_file: key_file.map(|file| file.display().to_string()).unwrap_or_default(),
        caller: String::new(),
    }
}

/// The commands of a host without a member have only the rights of a client, so its report comes from one of its nodes.
fn caller(files: &HostFiles, within: Duration) -> Result<ZoneClient, Failure> {
    let members = files::endpoints()?.join(",");
    let control = Enrolment::as_before(&members, within)?.control(&members)?;
    Ok(match files.nodes.first().filter(|_| files.member.is_none()) {
        Some(node) => {
            let folder = node.settings.tls_dir.clone().unwrap_or(node.service.tls_folder().0);
            control.over(transport_with(Credentials::open(folder, false)))
        }
        None => control,
    })
}

/// Sends the report. A failure is only a warning: `ashlar-renew.timer` repeats it, and no data depends on it.
pub(super) fn send(within: Duration) {
    let sent = HostFiles::read()
        .and_then(|files| caller(&files, within)?.ask("report this host", &request(&files)));
    // Below feature level 5 the zone keeps no reports.
    let is_too_old = |failure: &Failure| {
        ashlar_admin::internal::is_unknown_call(failure)
            || failure.exact_reason() == Some(ErrorReason::UnsupportedVersion)
    };
    if let Some(failure) = sent.err().filter(|failure| !is_too_old(failure)) {
        warn(&format!(
            "the zone may not know this host's name, drives and keys yet: {}",
            failure.outermost_cause()
        ));
    }
}
