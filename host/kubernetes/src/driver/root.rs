//! The files that attach daemons need, in folders of the host.
//!
//! The kubelet deletes a container's files with its pod, and later the image. So each image gets a small root folder on
//! the host, with the binary and its libraries. Certificates, keys and the members' addresses are shared by all of them.

use std::collections::BTreeSet;
use std::fs;
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, symlink};
use std::path::{Path, PathBuf};

use ashlar_admin::Failure;
use ashlar_env::file::{replace, replace_through};
use ashlar_tls::TlsFile;

use super::{ENDPOINT_KEY, SECRET_FILES};
use crate::{PROGRAM, at};

/// Where the chart mounts the host's folder of roots. Mounts below it do not propagate to the host.
pub(super) const ROOTS: &str = "/roots";
/// The file in the plugin's state folder that gives the members' present addresses the names in [`MEMBER_NAMES`].
pub(super) const HOSTS: &str = "hosts";
/// A daemon keeps its command line for as long as it runs. With these names it finds members that have all moved.
pub(super) const MEMBER_NAMES: [&str; 3] =
    ["member-1.ashlar.invalid", "member-2.ashlar.invalid", "member-3.ashlar.invalid"];
/// The only other program that a daemon runs. It needs no library that Ashlar does not.
const SYNC: &str = "/usr/bin/sync";

/// The files that this process has mapped: the binary, the dynamic loader and the libraries.
fn mapped_files() -> io::Result<BTreeSet<PathBuf>> {
    let maps = fs::read_to_string("/proc/self/maps")?;
    let paths = maps.lines().filter_map(|line| line.get(line.find(" /")? + 1..));
    Ok(paths.map(PathBuf::from).filter(|path| path.is_file()).collect())
}

/// Copies a file to the same path below `root`.
fn copy_into(root: &Path, file: &Path) -> io::Result<()> {
    let copy = root.join(file.strip_prefix("/").unwrap_or(file));
    fs::create_dir_all(copy.parent().unwrap_or(root))?;
    fs::copy(file, &copy).map(drop)
}

/// Copies the files, and the symbolic links by which the kernel and the loader find them.
fn fill(root: &Path, files: &BTreeSet<PathBuf>) -> io::Result<()> {
    files.iter().try_for_each(|file| copy_into(root, file))?;
    let folders = files.iter().filter_map(|file| file.parent());
    let folders = BTreeSet::from_iter(
        folders.chain(["/", "/usr/lib", "/usr/lib64", "/lib", "/lib64"].map(Path::new)),
    );
    for folder in folders.into_iter().filter(|folder| folder.is_dir() && !folder.is_symlink()) {
        for entry in fs::read_dir(folder)? {
            let link = entry?.path();
            let is_wanted = |real: PathBuf| {
                files.contains(&real) || (folder == Path::new("/") && real.starts_with("/usr"))
            };
            if link.is_symlink() && link.canonicalize().is_ok_and(is_wanted) {
                let copy = root.join(link.strip_prefix("/").unwrap_or(&link));
                fs::create_dir_all(copy.parent().unwrap_or(root))?;
                symlink(fs::read_link(&link)?, copy)?;
            }
        }
    }
    ["etc", "tmp", "run"]
        .into_iter()
        .try_for_each(|folder| fs::create_dir_all(root.join(folder)))?;
    fs::write(root.join("etc/nsswitch.conf"), "hosts: files\n")?;
    Ok(nix::unistd::syncfs(fs::File::open(root)?)?)
}

/// Makes sure that the host has a root folder for this image, and deletes those that no daemon uses any more.
pub(super) fn install() -> Result<PathBuf, Failure> {
    let mut files = mapped_files().map_err(at("/proc/self/maps"))?;
    files.extend([PROGRAM, SYNC].map(PathBuf::from));
    let mut digest = blake3::Hasher::new();
    for file in &files {
        fs::File::open(file)
            .and_then(|opened| digest.update_reader(opened).map(drop))
            .map_err(at(file))?;
    }
    let root = Path::new(ROOTS).join(format!("{:.16}", digest.finalize().to_hex().as_str()));
    let identity = |path: PathBuf| fs::metadata(path).ok().map(|found| (found.dev(), found.ino()));
    let processes = fs::read_dir("/proc").map_err(at("/proc"))?.flatten();
    let in_use =
        BTreeSet::from_iter(processes.filter_map(|process| identity(process.path().join("root"))));
    for other in fs::read_dir(ROOTS).map_err(at(ROOTS))?.flatten().map(|entry| entry.path()) {
        if other != root && identity(other.clone()).is_some_and(|found| !in_use.contains(&found)) {
            // A root that is half deleted must not pass for a whole one after a rollback.
            let leftover = other.with_extension("unused");
            fs::rename(&other, &leftover)
                .and_then(|()| fs::remove_dir_all(&leftover))
                .map_err(at(&other))?;
        }
    }
    if !root.exists() {
        let draft = root.with_extension("new");
        fill(&draft, &files).and_then(|()| fs::rename(&draft, &root)).map_err(at(&draft))?;
    }
    Ok(root)
}

fn write_secret(path: &Path, content: &[u8]) -> Result<(), Failure> {
    let draft = path.with_file_name(".draft");
    replace_through(&draft, path, 0o600, |file| file.write_all(content)).map_err(at(path))
}

/// Copies the secret into the plugin's state folder, and returns the folder of the copy.
///
/// Daemons renew the copy of the certificate by themselves, also while no pod runs. So it is replaced only when the
/// secret has changed. A master key is never deleted, because a daemon that restarts may still need it.
pub(super) fn share_secrets(
    secret: &Path,
    state_dir: &Path,
    endpoint: &str,
) -> Result<PathBuf, Failure> {
    let copy = state_dir.join("secret");
    fs::DirBuilder::new().recursive(true).mode(0o700).create(&copy).map_err(at(&copy))?;
    // The kubelet replaces all files at once, by moving this link.
    let version = secret.join("..data").canonicalize().unwrap_or_else(|_| secret.to_owned());
    let names =
        fs::read_dir(&version).map_err(at(&version))?.flatten().map(|entry| entry.file_name());
    let keys = names
        .filter_map(|name| name.into_string().ok())
        .filter(|name| name.starts_with("volume.key"));
    let mut names = Vec::from_iter(keys);
    names.sort_unstable();
    names.extend(SECRET_FILES.map(TlsFile::name).map(str::to_owned));
    let (mut files, mut digest) = (Vec::new(), blake3::Hasher::new());
    for name in names {
        let content = fs::read(version.join(&name)).map_err(at(version.join(&name)))?;
        digest.update(name.as_bytes()).update(&content);
        files.push((name, content));
    }
    let (mark, digest) = (copy.join("copied"), digest.finalize().to_hex());
    if !fs::read(&mark).is_ok_and(|copied| copied == digest.as_bytes()) {
        files.iter().try_for_each(|(name, content)| write_secret(&copy.join(name), content))?;
        write_secret(&mark, digest.as_bytes())?;
    }
    write_hosts(&state_dir.join(HOSTS), endpoint).map_err(at(secret.join(ENDPOINT_KEY)))?;
    Ok(copy)
}

fn write_hosts(path: &Path, endpoint: &str) -> io::Result<()> {
    let members =
        endpoint.split(',').filter_map(|member| member.parse::<std::net::SocketAddr>().ok());
    let lines =
        members.cycle().zip(MEMBER_NAMES).map(|(member, name)| format!("{} {name}\n", member.ip()));
    let text = String::from_iter(lines);
    if fs::read_to_string(path).is_ok_and(|present| present == text) {
        Ok(())
    } else {
        replace(path, text.as_bytes())
    }
}
