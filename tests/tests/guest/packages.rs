//! What the guest has and the host lacks: a kernel with its modules, and a few programs. Debian's packages, unpacked
//! and never installed.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

/// Depends on the package of the newest kernel of its kind, the one for virtual machines. Debian 12's usual one lacks ublk.
const KERNEL: &str = "linux-image-6.12-cloud-amd64";
/// `busybox` starts the guest. The others are clients and targets, with the libraries that few hosts have.
const PROGRAMS: &[&str] = &[
    "busybox-static",
    "iputils-arping",
    "libibverbs1",
    "libisns0",
    "libnl-3-200",
    "libnl-genl-3-200",
    "libnl-route-3-200",
    "libnvme1",
    "libopeniscsiusr",
    "librdmacm1",
    "nbd-client",
    "nvme-cli",
    "open-iscsi",
    "tgt",
];

/// The packages' files.
pub(crate) struct Packages(PathBuf);

impl Packages {
    /// The files from an earlier run, or fresh ones; otherwise the reason why there are none.
    pub(crate) fn get() -> Result<Self, String> {
        let name = format!("{KERNEL}-{:08x}", crc32c::crc32c(PROGRAMS.concat().as_bytes()));
        let folder = Path::new(env!("CARGO_TARGET_TMPDIR")).join(name);
        if !folder.exists() {
            // Renamed only once it is complete.
            let begun = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
            unpack(begun.path())?;
            // Another test may have been quicker.
            assert!(fs::rename(begun.path(), &folder).is_ok() || folder.exists());
        }
        Ok(Self(folder))
    }

    /// A file from the packages.
    pub(crate) fn file(&self, path: &str) -> PathBuf {
        self.0.join(path)
    }

    /// The kernel.
    pub(crate) fn kernel(&self) -> PathBuf {
        let files = fs::read_dir(self.file("boot")).unwrap().map(|entry| entry.unwrap().path());
        files.into_iter().find(|path| path.to_string_lossy().contains("/vmlinuz-")).unwrap()
    }

    /// Where the kernel's modules are.
    pub(crate) fn modules(&self) -> PathBuf {
        let versions = fs::read_dir(self.file("usr/lib/modules"));
        let mut versions = versions.or_else(|_| fs::read_dir(self.file("lib/modules"))).unwrap();
        versions.next().unwrap().unwrap().path().join("kernel")
    }
}

fn unpack(folder: &Path) -> Result<(), String> {
    let depends = run(folder, "apt-cache", &["depends", "--important", KERNEL])?;
    let kernel = depends.lines().find_map(|line| line.trim().strip_prefix("Depends: "));
    let kernel = kernel.ok_or_else(|| format!("apt knows no {KERNEL}"))?;
    run(folder, "apt-get", &[&["download", kernel], PROGRAMS].concat())?;
    let entries = fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path());
    for package in entries.collect::<Vec<_>>() {
        run(folder, "dpkg-deb", &["-x", package.to_str().unwrap(), "."])?;
        fs::remove_file(package).unwrap();
    }
    Ok(())
}

fn run(folder: &Path, program: &str, arguments: &[&str]) -> Result<String, String> {
    let output = Command::new(program).args(arguments).current_dir(folder).output();
    let output = output.map_err(|error| format!("{program}: {error}"))?;
    if !output.status.success() {
        let why = String::from_utf8_lossy(&output.stderr);
        return Err(format!("{program} {}: {}", arguments.join(" "), why.trim()));
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}
