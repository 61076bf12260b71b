//! Validates an export's destination when it is not a plain new file.
//!
//! Only inspects paths: nothing is opened or created here.

use std::fs;
use std::os::unix::fs::FileTypeExt;
use std::path::{Path, PathBuf};

use ashlar_admin::internal::quoted;
use ashlar_admin::{Failure, FailureKind};
use ashlar_host_base::export_format::implies_other_format;

use super::part::folder_of;
use super::{FileFormat, is_pipe};

/// Other names of standard output.
const STANDARD_OUTPUT: [&str; 3] = ["/dev/stdout", "/dev/fd/1", "/proc/self/fd/1"];

/// The file to export `volume` to; `-` for every name of standard output.
///
/// # Errors
/// It is a folder, a device or a pipe, or its folder is missing.
pub(super) fn check(what: &str, volume: &str, file: &Path) -> Result<PathBuf, Failure> {
    if is_pipe(file) || STANDARD_OUTPUT.iter().any(|name| file == Path::new(name)) {
        return Ok(PathBuf::from("-"));
    }
    let export = format!("ashlar volume export {}", quoted(volume));
    let path = quoted(&file.to_string_lossy());
    let refuse = |kind: &str, next: String| {
        let why = format!("{} is {kind}", file.display());
        Err(Failure::new(FailureKind::Conflict, what).because(why).try_next(next))
    };
    match fs::metadata(file).map(|metadata| metadata.file_type()) {
        Ok(kind) if kind.is_file() => Ok(file.to_owned()),
        Ok(kind) if kind.is_dir() => {
            let inside = quoted(&file.join(format!("{volume}.img")).to_string_lossy());
            refuse("a folder", format!("{export} {inside}"))
        }
        Ok(kind) if kind.is_block_device() => {
            refuse("a disk", format!("{export} - > {path}, if its content may be overwritten"))
        }
        Ok(_) => refuse("a pipe or a device", format!("{export} - > {path}")),
        Err(_) if folder_of(file).try_exists().is_ok_and(|exists| !exists) => {
            let folder = folder_of(file);
            Err(Failure::new(FailureKind::NotFound, what)
                .because(format!("there is no folder {}", folder.display()))
                .try_next(format!("mkdir -p {}", quoted(&folder.to_string_lossy()))))
        }
        Err(_) => Ok(file.to_owned()),
    }
}

/// A warning if the file name implies a format other than raw, which is what it gets without `--form`.
pub(super) fn misleading_name(file: &Path, given: Option<FileFormat>) -> Option<String> {
    let is_other = implies_other_format(file);
    (is_other && given.is_none() && FileFormat::of(None, file) == FileFormat::Raw).then(|| {
        format!(
            "{} will contain a raw image, regardless of its extension; `.zst` compresses it, `-` writes it to a \
             pipe, and `qemu-img convert` converts it to other formats",
            file.display()
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_no_file_is_refused_with_a_way_that_works_and_nobody_is_told_to_delete_it() {
        let folder = tempfile::tempdir().unwrap();
        let checked = |file: &Path| check("export", "v", file).map_err(|error| error.to_string());
        for name in ["-", "/dev/stdout", "/dev/fd/1"] {
            assert_eq!(checked(Path::new(name)), Ok(PathBuf::from("-")));
        }
        let (new, pipe) = (folder.path().join("new"), folder.path().join("pipe"));
        assert_eq!(checked(&new), Ok(new.clone()));
        nix::unistd::mkfifo(&pipe, nix::sys::stat::Mode::S_IRWXU).unwrap();
        for (file, words) in [
            (pipe, "try: ashlar volume export v - > "),
            (folder.path().to_owned(), "/v.img"),
            (new.join("file"), "try: mkdir -p "),
        ] {
            let refused = checked(&file).unwrap_err();
            assert!(refused.contains(words) && !refused.contains("delete"), "{refused}");
        }
    }

    #[test]
    fn a_name_that_promises_another_format_is_warned_of() {
        let is_warned = |name, given| misleading_name(Path::new(name), given).is_some();
        for name in ["d.qcow2", "d.img.gz", "D.VHDX", "D.ZST"] {
            assert!(is_warned(name, None) && !is_warned(name, Some(FileFormat::Raw)), "{name}");
        }
        assert!(["d", "d.img", "d.zst", "-"].into_iter().all(|name| !is_warned(name, None)));
    }
}
