//! A loop device on the file of a standby attachment, as for a raw block volume that migrates.

use std::fs::File;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use ashlar_client::{daemon, mount};
use ashlar_tests::cluster::Cluster;
use ashlar_tests::needs::{self, Need};
use ashlar_tests::wait;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::{WITHIN, on, zone};

#[repr(align(4096))]
struct Block([u8; 4096]);

struct Disk {
    host: &'static str,
    folder: PathBuf,
    device: File,
}

impl Disk {
    fn open(cluster: &Cluster, host: &'static str) -> Self {
        let status = cluster.json(&format!("attach disk --standby {}", on(cluster, host)));
        let file = Path::new(status["fuse_file"].as_str().unwrap());
        let device = mount::block_device(file, false).unwrap();
        let device =
            File::options().read(true).write(true).custom_flags(libc::O_DIRECT).open(device);
        Self { host, folder: cluster.folder().join(host).join("disk"), device: device.unwrap() }
    }

    fn write(&self, byte: u8) -> bool {
        let block = Block([byte; 4096]);
        self.device.write_all_at(&block.0, 0).is_ok()
    }

    fn read(&self) -> u8 {
        let mut block = Block([0; 4096]);
        self.device.read_exact_at(&mut block.0, 0).unwrap();
        block.0[0]
    }

    fn await_standby(&self) {
        wait::until("a standby", WITHIN, || daemon::machine(&self.folder).standby.then_some(()));
    }

    fn await_takeover(&self) -> daemon::DaemonStatus {
        let status = wait::until("a holder", WITHIN, || {
            daemon::status(&self.folder).ok().filter(|status| status.held_by.is_some())
        });
        assert!(!daemon::machine(&self.folder).standby);
        status
    }

    fn detach(self, cluster: &Cluster) {
        drop(self.device);
        wait::for_started_programs();
        wait::until_ok("its release", WITHIN, || mount::release(&self.folder.join("fuse/volume")));
        cluster.line(&format!("detach disk {}", on(cluster, self.host)));
    }
}

#[test]
fn a_loop_device_on_a_standby_takes_over_only_by_a_write_or_when_its_source_has_left() {
    if !needs::has_all("standby files", &[Need::Root, Need::Fuse, Need::Loop]) {
        return;
    }
    let cluster = zone();
    let [one, failed, two, late] =
        ["one", "failed", "two", "late"].map(|host| Disk::open(&cluster, host));
    for byte in [1, 2] {
        assert!(one.write(byte));
        assert_eq!([failed.read(), two.read()], [byte; 2]);
        failed.device.sync_all().unwrap();
    }
    failed.detach(&cluster);
    two.await_standby();
    assert!(one.write(3) && two.write(4));
    assert!(!one.write(5) && !late.write(6));
    late.await_standby();
    two.await_takeover();
    [one, late].into_iter().for_each(|disk| disk.detach(&cluster));

    // A guest that writes nothing goes back to its first host, and on at once.
    let one = Disk::open(&cluster, "one");
    two.detach(&cluster);
    let three = Disk::open(&cluster, "three");
    let status = one.await_takeover();
    let signal =
        if status.held_by.unwrap().after_crash { Signal::SIGKILL } else { Signal::SIGTERM };
    kill(Pid::from_raw(status.pid.cast_signed()), signal).unwrap();
    wait::until("the next daemon", WITHIN, || {
        daemon::status(&one.folder).ok().filter(|next| next.pid != status.pid)
    });
    assert_eq!(one.read(), 4);
    assert!(one.write(7));
    assert_eq!(three.read(), 7);
    assert!(three.write(8) && !one.write(9));
    [one, three].into_iter().for_each(|disk| disk.detach(&cluster));
}
