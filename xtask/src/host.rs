//! This host in one line, for tables of measured figures.

use std::fs;
use std::path::Path;

/// Cores, processor, kernel, and the file system of `folder`.
pub(crate) fn describe(folder: &Path) -> String {
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let kernel = fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default();
    let mounts = fs::read_to_string("/proc/self/mounts").unwrap_or_default();
    let cpuinfo = fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
    format!(
        "{cores} cores of {}, Linux {}, replicas on {}",
        processor(&cpuinfo).unwrap_or("an unknown processor"),
        version(&kernel),
        file_system(&mounts, folder).unwrap_or("an unknown file system")
    )
}

/// The model name of the first processor. Not every architecture has one.
fn processor(cpuinfo: &str) -> Option<&str> {
    let line = cpuinfo.lines().find(|line| line.starts_with("model name"))?;
    Some(line.split_once(':')?.1.trim())
}

/// The version without the distribution's suffix.
fn version(kernel: &str) -> &str {
    kernel.trim().split('-').next().unwrap_or_default()
}

/// The file system that `folder` is in.
fn file_system<'a>(mounts: &'a str, folder: &Path) -> Option<&'a str> {
    let mounts = mounts.lines().filter_map(|line| {
        let mut fields = line.split(' ').skip(1);
        Some((Path::new(fields.next()?), fields.next()?))
    });
    let around = mounts.filter(|(place, _)| folder.starts_with(place));
    // Of several mounts at one path the last is visible, and `max_by_key` returns the last.
    around.max_by_key(|(place, _)| place.components().count()).map(|(_, kind)| kind)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_innermost_mount_counts() {
        let mounts =
            "/dev/vda / ext4 rw 0 0\ntmpfs /dev/shm tmpfs rw 0 0\nnone /dev devtmpfs rw 0 0\n";
        let of = |folder: &str| file_system(mounts, Path::new(folder));
        assert_eq!(of("/dev/shm/x"), Some("tmpfs"));
        assert_eq!(of("/dev/x"), Some("devtmpfs"));
        assert_eq!(of("/devices"), Some("ext4"));
        assert_eq!(file_system("", Path::new("/")), None);
    }

    #[test]
    fn a_processor_is_named_by_its_model() {
        let cpuinfo = "processor\t: 0\nmodel\t\t: 85\nmodel name\t: Xeon @ 2.00GHz\n";
        assert_eq!(processor(cpuinfo), Some("Xeon @ 2.00GHz"));
        assert_eq!(processor("processor\t: 0\n"), None);
    }

    #[test]
    fn a_kernel_is_named_by_its_version() {
        assert_eq!(version("6.1.0-18-amd64\n"), "6.1.0");
        assert_eq!(version("6.18.44\n"), "6.18.44");
    }
}
