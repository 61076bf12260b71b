//! Mounts at boot: one line of `/etc/fstab` for each, which systemd passes to `packaging/mount.ashlar`.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use ashlar_admin::internal::{quoted, warn};
use ashlar_admin::{Failure, FailureKind};
use ashlar_env::mounts::{self, FstabEntry};

use super::{MountOptions, full_path};

const FSTAB: &str = "/etc/fstab";
const KIND: &str = "ashlar";
const HELPERS: [&str; 2] = ["/sbin/mount.ashlar", "/usr/sbin/mount.ashlar"];
/// The boot goes on without the volume, and the mount waits for its zone however long that takes. So do the services
/// that require it.
const BOOT_OPTIONS: &str = "_netdev,nofail,retry,x-systemd.mount-timeout=infinity";

/// A mount that is to be made at each boot, by a line of `/etc/fstab`.
#[derive(Debug)]
pub struct BootMount {
    volume: String,
    folder: PathBuf,
    /// Those that the caller asks for.
    options: Vec<String>,
}

fn lines(table: &[u8]) -> impl Iterator<Item = &[u8]> {
    table.split_inclusive(|byte| *byte == b'\n')
}

fn is_of(folder: &Path, line: &[u8]) -> bool {
    FstabEntry::parse(line).is_some_and(|entry| entry.kind == KIND && entry.dir == folder)
}

fn read() -> io::Result<Vec<u8>> {
    fs::read(FSTAB).or_else(|error| {
        if error.kind() == io::ErrorKind::NotFound { Ok(Vec::new()) } else { Err(error) }
    })
}

/// Replaces the table whole or not at all, if `change` returns another. Returns whether it has.
fn edit(
    what: &str,
    change: impl FnOnce(&[u8]) -> Result<Option<Vec<u8>>, Failure>,
) -> Result<bool, Failure> {
    let failed = |error: io::Error| {
        Failure::new(FailureKind::Error, what).because(format!("{FSTAB}: {error}"))
    };
    // The file itself is replaced, so its folder is what two commands can lock.
    let lock = File::open("/etc").map_err(failed)?;
    lock.lock().map_err(failed)?;
    let Some(table) = change(&read().map_err(failed)?)? else { return Ok(false) };
    let path = full_path(FSTAB.as_ref());
    let access =
        fs::metadata(&path).map_or(fs::Permissions::from_mode(0o644), |old| old.permissions());
    let fill = |file: &mut File| file.set_permissions(access).and_then(|()| file.write_all(&table));
    ashlar_env::file::replace_through(&path.with_extension("ashlar-new"), &path, 0o600, fill)
        .map_err(failed)?;
    let reload =
        || Command::new("systemctl").arg("daemon-reload").status().is_ok_and(|end| end.success());
    if Path::new("/run/systemd/system").exists() && !reload() {
        warn("systemd has not read /etc/fstab again: run `systemctl daemon-reload`");
    }
    Ok(true)
}

impl BootMount {
    /// Checks that this host can make the mount at boot. Changes nothing.
    ///
    /// # Errors
    /// Without the package, or if `/etc/fstab` has another line for the volume or the folder.
    pub fn plan(mount: &MountOptions) -> Result<Self, Failure> {
        let given = mount.options.split(',').filter(|option| !option.is_empty()).map(str::to_owned);
        let mut options = Vec::from_iter(given);
        for (option, is_set) in [("ro", mount.read_only), ("encrypted", mount.encrypted)] {
            if is_set && options.iter().all(|given| given != option) {
                options.push(option.to_owned());
            }
        }
        let plan =
            Self { volume: mount.volume.clone(), folder: mounts::resolved(&mount.folder), options };
        if !HELPERS.iter().any(|helper| Path::new(helper).exists()) {
            let failure = Failure::new(FailureKind::Usage, plan.what());
            return Err(failure
                .because("this host has no mount.ashlar")
                .try_next("install Ashlar's package"));
        }
        let table = read().map_err(|error| {
            Failure::new(FailureKind::Error, plan.what()).because(format!("{FSTAB}: {error}"))
        })?;
        plan.is_in(&table).map(|_| plan)
    }

    fn what(&self) -> String {
        format!("mount volume {} on {} at boot", self.volume, self.folder.display())
    }

    /// Whether the table has this mount. Any other line for its volume or its folder is a conflict.
    fn is_in(&self, table: &[u8]) -> Result<bool, Failure> {
        let has_volume =
            |entry: &FstabEntry| entry.kind == KIND && entry.source == Path::new(&self.volume);
        let is_same = |entry: &FstabEntry| {
            let has = |option: &str| entry.options.split(',').any(|given| given == option);
            has_volume(entry)
                && entry.dir == self.folder
                && self.options.iter().all(|option| has(option))
                && has("ro") == self.options.iter().any(|option| option == "ro")
                && !has("noauto")
        };
        let entries = lines(table).filter_map(FstabEntry::parse);
        let related =
            Vec::from_iter(entries.filter(|entry| has_volume(entry) || entry.dir == self.folder));
        let Some(other) = related.iter().find(|entry| !is_same(entry)) else {
            return Ok(!related.is_empty());
        };
        let place = quoted(&other.dir.to_string_lossy());
        let next = match other.kind == KIND {
            true => format!("ashlar umount --not-at-boot {place}, then repeat this command"),
            false => format!("choose another folder, or delete that line from {FSTAB}"),
        };
        let why = format!(
            "{FSTAB} mounts {} on {place}, with the options {}",
            other.source.display(),
            other.options
        );
        Err(Failure::new(FailureKind::Conflict, self.what())
            .with_reason("ALREADY_MOUNTED")
            .because(why)
            .try_next(next))
    }

    fn added_to(&self, table: &[u8]) -> Vec<u8> {
        let options = [&self.options[..], &[BOOT_OPTIONS.to_owned()]].concat().join(",");
        let fields =
            [self.volume.as_ref(), self.folder.as_os_str(), KIND.as_ref(), options.as_ref()];
        let ending: &[u8] =
            if table.last().is_none_or(|last| *last == b'\n') { b"" } else { b"\n" };
        [table, ending, &fields.map(mounts::escaped).join(&b' '), b" 0 0\n"].concat()
    }

    /// Adds its line to `/etc/fstab`, unless that has it. Returns whether it did.
    ///
    /// # Errors
    /// If another line has been added meanwhile, or the file cannot be written.
    pub fn record(&self) -> Result<bool, Failure> {
        edit(&self.what(), |table| Ok((!self.is_in(table)?).then(|| self.added_to(table))))
    }

    /// Whether `/etc/fstab` mounts a volume on this folder.
    #[must_use]
    pub fn exists_at(folder: &Path) -> bool {
        let folder = full_path(folder);
        read().is_ok_and(|table| lines(&table).any(|line| is_of(&folder, line)))
    }

    /// Deletes the lines of `/etc/fstab` that mount a volume on this folder. Returns whether there was one.
    ///
    /// # Errors
    /// If the file cannot be written.
    pub fn forget(folder: &Path) -> Result<bool, Failure> {
        let folder = full_path(folder);
        edit(&format!("stop mounting {} at boot", folder.display()), |table| {
            let kept = Vec::from_iter(lines(table).filter(|line| !is_of(&folder, line))).concat();
            Ok((kept != table).then_some(kept))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn plan(volume: &str, folder: &str, options: &[&str]) -> BootMount {
        let options = options.iter().map(|&it| it.into()).collect();
        BootMount { volume: volume.into(), folder: folder.into(), options }
    }

    #[test]
    fn a_line_is_found_again_and_any_other_for_its_volume_or_folder_is_a_conflict() {
        let before = b"# db /srv/x ashlar\n/dev/sda1 /srv/\xff xfs defaults";
        let db = plan("db", "/srv/my db\n#", &["nodev"]);
        assert!(!db.is_in(before).unwrap());
        let table = db.added_to(before);
        assert!(table.starts_with(before) && lines(&table).count() == 3);
        assert!(db.is_in(&table).unwrap());
        for other in [
            plan("db", "/srv/other", &[]),
            plan("other", "/srv/my db\n#", &[]),
            plan("db", "/srv/my db\n#", &["ro"]),
            plan("db", "/srv/my db\n#", &["noexec"]),
        ] {
            assert_eq!(other.is_in(&table).unwrap_err().kind(), FailureKind::Conflict, "{other:?}");
        }
    }
}
