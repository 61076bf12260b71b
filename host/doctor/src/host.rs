//! Checks of this host: what daemons and mounts need from its kernel, limits and clock.
//!
//! The facts come from `/proc`, `/sys` and harmless system calls. Each check is a function of these
//! facts, so that tests cover all outcomes.

use std::fs::{self, OpenOptions};
use std::path::Path;

use ashlar_client::daemon::may_lock_memory;
use ashlar_env::disk::{EngineChoice, IoEngine};
use ashlar_host::process::{self, ClockState};
use ashlar_types::ByteSize;
use nix::sys::resource::{RLIM_INFINITY, Resource, getrlimit};

use super::DoctorCheck;

const HOST: &str = "host";

/// Oldest kernel that the project was tested with.
const KERNEL_TRIED: (u32, u32) = (5, 10);

/// A node has a connection to every client of its volumes, and two to every peer.
const OPEN_FILES_WANTED: u64 = 4096;

/// Enough for a member, a node and a client with full queues.
const MEMORY_WANTED_BYTES: u64 = 512 << 20;

/// If tasks wait for more than this share of the time, timers fire late: leases expire, and peers
/// look slow.
const PRESSURE_MAX_PERCENT: f64 = 40.0;

/// Usage of the firewall's connection table above which new connections may soon be dropped.
const CONNTRACK_MAX_PERCENT: u64 = 80;

/// Runs all checks of the host.
pub(super) fn checks() -> Vec<DoctorCheck> {
    let is_root = nix::unistd::geteuid().is_root();
    let text = |path: &str| fs::read_to_string(path).unwrap_or_default();
    let limit = |resource| getrlimit(resource).map_or(0, |(soft, _)| soft);
    vec![
        kernel(text("/proc/sys/kernel/osrelease").trim()),
        engine(IoEngine::start(EngineChoice::Auto).map(|engine| engine.name())),
        fuse(opens("/dev/fuse"), is_root, in_path("fusermount3")),
        loop_devices(is_root, opens("/dev/loop-control")),
        nbd(Path::new("/sys/module/nbd").exists()),
        mount_tools(
            &["mount", "umount", "mkfs.ext4", "mkfs.xfs"].map(|tool| (tool, in_path(tool))),
        ),
        memory_lock(limit(Resource::RLIMIT_MEMLOCK), may_lock_memory(&text("/proc/self/status"))),
        open_files(limit(Resource::RLIMIT_NOFILE)),
        memory(&text("/proc/meminfo")),
        swap(&text("/proc/swaps")),
        clock(process::clock_state()),
        clock_source(&text("/sys/devices/system/clocksource/clocksource0/current_clocksource")),
        pressure("HOST_CPU_PRESSURE", "processors", &text("/proc/pressure/cpu")),
        pressure("HOST_IO_PRESSURE", "disks", &text("/proc/pressure/io")),
        tracked_connections(
            &text("/proc/sys/net/netfilter/nf_conntrack_count"),
            &text("/proc/sys/net/netfilter/nf_conntrack_max"),
        ),
    ]
}

fn opens(path: &str) -> bool {
    OpenOptions::new().read(true).write(true).open(path).is_ok()
}

/// Also searches the folders for administration tools, which may be missing from a user's PATH.
fn in_path(tool: &str) -> bool {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let more = ["/usr/sbin", "/sbin"].map(std::path::PathBuf::from);
    std::env::split_paths(&path).chain(more).any(|folder| folder.join(tool).exists())
}

fn kernel(release: &str) -> DoctorCheck {
    let code = "HOST_KERNEL";
    let mut numbers = release.split(['.', '-']).map(str::parse::<u32>);
    let (Some(Ok(major)), Some(Ok(minor))) = (numbers.next(), numbers.next()) else {
        return DoctorCheck::skipped(code, HOST, format!("`{release}` is not a Linux version"));
    };
    if (major, minor) >= KERNEL_TRIED {
        return DoctorCheck::ok(code, HOST, format!("Linux {release}"));
    }
    let (major, minor) = KERNEL_TRIED;
    let remedy = format!("use Linux {major}.{minor} or newer; older versions are untested");
    DoctorCheck::warning(code, HOST, format!("Linux {release}"), remedy)
}

fn engine(started: Result<&'static str, impl std::fmt::Display>) -> DoctorCheck {
    let code = "HOST_IO_ENGINE";
    match started {
        Ok("uring") => DoctorCheck::ok(code, HOST, "io_uring is available"),
        Ok(other) => DoctorCheck::warning(
            code,
            HOST,
            format!("io_uring is not available; nodes use {other}, which needs more CPU per write"),
            "sysctl kernel.io_uring_disabled=0, and allow it where a container forbids it",
        ),
        Err(error) => DoctorCheck::failure(
            code,
            HOST,
            format!("cannot start disk I/O: {error}"),
            "allow this user to use threads and io_uring (ulimit -u, container profile)",
        ),
    }
}

fn fuse(opens: bool, is_root: bool, has_helper: bool) -> DoctorCheck {
    let code = "HOST_FUSE";
    match (opens, is_root || has_helper) {
        (true, true) => DoctorCheck::ok(code, HOST, "/dev/fuse is accessible"),
        (true, false) => DoctorCheck::warning(
            code,
            HOST,
            "/dev/fuse is accessible, but users other than root need fusermount3",
            "install fuse3; without it volumes can only be attached with NBD",
        ),
        (false, _) => DoctorCheck::warning(
            code,
            HOST,
            "/dev/fuse is not accessible: volumes can only be attached with NBD, not mounted",
            "run modprobe fuse, and give this user or container access to the device",
        ),
    }
}

fn loop_devices(is_root: bool, opens: bool) -> DoctorCheck {
    let code = "HOST_LOOP";
    match (is_root, opens) {
        (_, true) => DoctorCheck::ok(code, HOST, "/dev/loop-control is accessible"),
        (false, false) => DoctorCheck::skipped(code, HOST, "mounting requires root"),
        (true, false) => DoctorCheck::warning(
            code,
            HOST,
            "/dev/loop-control is not accessible: `ashlar mount` does not work on this host",
            "run modprobe loop, and give the container access to the device",
        ),
    }
}

fn nbd(loaded: bool) -> DoctorCheck {
    let code = "HOST_NBD";
    if loaded {
        return DoctorCheck::ok(code, HOST, "the kernel module nbd is loaded");
    }
    let why = "the kernel module nbd is not loaded; only `nbd-client` on this host needs it \
               (modprobe nbd)";
    DoctorCheck::skipped(code, HOST, why)
}

fn mount_tools(tools: &[(&str, bool)]) -> DoctorCheck {
    let code = "HOST_MOUNT_TOOLS";
    let missing: Vec<&str> =
        tools.iter().filter(|(_, there)| !there).map(|(tool, _)| *tool).collect();
    if missing.is_empty() {
        return DoctorCheck::ok(code, HOST, "tools to create and mount file systems are installed");
    }
    DoctorCheck::warning(
        code,
        HOST,
        format!("not found: {}", missing.join(", ")),
        "install mount, e2fsprogs or xfsprogs if you mount volumes on this host",
    )
}

fn memory_lock(limit: u64, has_right: bool) -> DoctorCheck {
    let code = "HOST_MEMORY_LOCK";
    if limit == RLIM_INFINITY || has_right {
        return DoctorCheck::ok(code, HOST, "attach daemons can lock their memory");
    }
    DoctorCheck::warning(
        code,
        HOST,
        format!(
            "at most {} of memory may be locked, so attach daemons do not lock theirs: the host \
             can deadlock when it runs out of memory",
            ByteSize(limit)
        ),
        "ulimit -l unlimited (LimitMEMLOCK=infinity in a unit), or the capability IPC_LOCK",
    )
}

fn open_files(limit: u64) -> DoctorCheck {
    let code = "HOST_OPEN_FILES";
    if limit >= OPEN_FILES_WANTED {
        return DoctorCheck::ok(code, HOST, format!("the limit of open files is {limit}"));
    }
    DoctorCheck::warning(
        code,
        HOST,
        format!(
            "the limit of open files is {limit}; a node in a large zone needs more connections"
        ),
        format!("ulimit -n {OPEN_FILES_WANTED} or more (LimitNOFILE= in a unit)"),
    )
}

fn memory(meminfo: &str) -> DoctorCheck {
    let code = "HOST_MEMORY";
    let line = meminfo.lines().find_map(|line| line.strip_prefix("MemAvailable:"));
    let kibibytes = line.and_then(|line| line.trim().trim_end_matches(" kB").parse::<u64>().ok());
    let Some(available) = kibibytes.map(|count| count << 10) else {
        return DoctorCheck::skipped(code, HOST, "/proc/meminfo has no such value");
    };
    let found = format!("{} available", ByteSize(available));
    if available >= MEMORY_WANTED_BYTES {
        return DoctorCheck::ok(code, HOST, found);
    }
    let remedy = format!("free some memory: {} should be available", ByteSize(MEMORY_WANTED_BYTES));
    DoctorCheck::warning(code, HOST, found, remedy)
}

fn swap(swaps: &str) -> DoctorCheck {
    let code = "HOST_SWAP";
    let places: Vec<&str> =
        swaps.lines().skip(1).filter_map(|line| line.split_whitespace().next()).collect();
    if places.is_empty() {
        return DoctorCheck::ok(code, HOST, "no swap");
    }
    DoctorCheck::warning(
        code,
        HOST,
        format!("swap on {}: a node that is swapped out misses heartbeats", places.join(", ")),
        "swapoff -a, or MemorySwapMax=0 in the units of nodes and members",
    )
}

fn clock(state: Result<ClockState, impl std::fmt::Display>) -> DoctorCheck {
    let code = "HOST_CLOCK_SYNC";
    match state {
        Ok(ClockState { synchronised: true, error_micros }) => DoctorCheck::ok(
            code,
            HOST,
            format!("synchronised to within {} ms", error_micros / 1000),
        ),
        Ok(ClockState { synchronised: false, .. }) => DoctorCheck::warning(
            code,
            HOST,
            "the clock is not synchronised; tokens and recorded times depend on it",
            "run chrony or systemd-timesyncd (timedatectl set-ntp true)",
        ),
        Err(error) => DoctorCheck::skipped(code, HOST, format!("cannot query the kernel: {error}")),
    }
}

fn clock_source(name: &str) -> DoctorCheck {
    let code = "HOST_CLOCK_SOURCE";
    match name.trim() {
        "" => DoctorCheck::skipped(code, HOST, "the kernel does not report it"),
        slow @ ("hpet" | "acpi_pm" | "jiffies" | "refined-jiffies") => DoctorCheck::warning(
            code,
            HOST,
            format!("{slow}: reading the time is slow, or too coarse for leases"),
            "boot with a stable TSC (or kvm-clock in a guest)",
        ),
        fast => DoctorCheck::ok(code, HOST, fast),
    }
}

/// Parses `some avg10=0.00 avg60=1.50 ...`.
fn pressure(code: &'static str, of: &str, text: &str) -> DoctorCheck {
    let some = text.lines().find(|line| line.starts_with("some"));
    let average =
        some.and_then(|line| line.split(' ').find_map(|word| word.strip_prefix("avg60=")));
    let Some(percent) = average.and_then(|text| text.parse::<f64>().ok()) else {
        return DoctorCheck::skipped(code, HOST, "the kernel does not report pressure");
    };
    let found = format!("tasks waited for {of} {percent:.0} % of the last minute");
    if percent <= PRESSURE_MAX_PERCENT {
        return DoctorCheck::ok(code, HOST, found);
    }
    DoctorCheck::warning(
        code,
        HOST,
        found,
        "reduce the load of this host: delayed nodes lose their leases",
    )
}

fn tracked_connections(count: &str, most: &str) -> DoctorCheck {
    let code = "HOST_CONNTRACK";
    let (Ok(count), Ok(most)) = (count.trim().parse::<u64>(), most.trim().parse::<u64>()) else {
        return DoctorCheck::ok(code, HOST, "connections are not tracked");
    };
    let found = format!("{count} of {most} connections tracked");
    if count.saturating_mul(100) <= most.saturating_mul(CONNTRACK_MAX_PERCENT) {
        return DoctorCheck::ok(code, HOST, found);
    }
    let remedy = "raise net.netfilter.nf_conntrack_max, or exclude the zone's ports from tracking";
    DoctorCheck::warning(code, HOST, found, remedy)
}

#[cfg(test)]
mod tests {
    use super::super::CheckOutcome::{self, Failure, Ok as Fine, Skipped, Warning};
    use super::*;

    #[test]
    fn a_kernel_is_judged_by_its_numbers() {
        for (release, wanted) in [
            ("6.1.0-18-amd64", Fine),
            ("5.10.0", Fine),
            ("5.4.0-1.el8", Warning),
            ("4.19", Warning),
            ("plan9", Skipped),
        ] {
            assert_eq!(kernel(release).outcome(), wanted, "{release}");
        }
    }

    #[test]
    fn engines_devices_and_tools_are_judged_by_what_is_there() {
        assert_eq!(engine(Ok::<_, String>("uring")).outcome(), Fine);
        assert_eq!(engine(Ok::<_, String>("threads")).outcome(), Warning);
        assert_eq!(engine(Err("no threads")).outcome(), Failure);
        assert_eq!(fuse(true, false, true).outcome(), Fine);
        assert_eq!(fuse(true, false, false).outcome(), Warning);
        assert_eq!(fuse(false, true, true).outcome(), Warning);
        assert_eq!(loop_devices(true, true).outcome(), Fine);
        assert_eq!(loop_devices(true, false).outcome(), Warning);
        assert_eq!(loop_devices(false, false).outcome(), Skipped);
        assert_eq!((nbd(true).outcome(), nbd(false).outcome()), (Fine, Skipped));
        assert_eq!(mount_tools(&[("mount", true)]).outcome(), Fine);
        assert!(mount_tools(&[("mount", true), ("mkfs.xfs", false)]).found.contains("mkfs.xfs"));
    }

    #[test]
    fn limits_and_memory_are_judged_by_what_is_wanted() {
        assert_eq!(memory_lock(8 << 20, false).outcome(), Warning);
        assert_eq!(memory_lock(8 << 20, true).outcome(), Fine);
        assert_eq!(memory_lock(RLIM_INFINITY, false).outcome(), Fine);
        assert_eq!(open_files(1024).outcome(), Warning);
        assert_eq!(open_files(4096).outcome(), Fine);
        let of =
            |kibibytes: u64| memory(&format!("MemTotal: 1 kB\nMemAvailable:  {kibibytes} kB\n"));
        assert_eq!(of(4 << 20).outcome(), Fine);
        assert_eq!(of(1 << 10).outcome(), Warning);
        assert_eq!(memory("").outcome(), Skipped);
        assert_eq!(swap("Filename Type\n").outcome(), Fine);
        assert_eq!(swap("Filename Type\n/dev/sda2 partition\n").outcome(), Warning);
    }

    #[test]
    fn clocks_are_judged_by_the_kernels_word() {
        let state = |synchronised| Ok::<_, String>(ClockState { synchronised, error_micros: 9 });
        assert_eq!(clock(state(true)).outcome(), Fine);
        assert_eq!(clock(state(false)).outcome(), Warning);
        assert_eq!(clock(Err("not allowed")).outcome(), Skipped);
        assert_eq!(clock_source("tsc\n").outcome(), Fine);
        assert_eq!(clock_source("acpi_pm\n").outcome(), Warning);
    }

    #[test]
    fn pressure_and_tracked_connections_have_a_limit() {
        let of = |text: &str| -> CheckOutcome { pressure("X", "disks", text).outcome() };
        assert_eq!(of("some avg10=90.00 avg60=3.10 avg300=1.00 total=1\nfull avg60=99.0"), Fine);
        assert_eq!(of("some avg10=1.00 avg60=73.10 avg300=1.00 total=1"), Warning);
        assert_eq!(of(""), Skipped);
        assert_eq!(tracked_connections("", "").outcome(), Fine);
        assert_eq!(tracked_connections("10\n", "100\n").outcome(), Fine);
        assert_eq!(tracked_connections("90\n", "100\n").outcome(), Warning);
    }
}
