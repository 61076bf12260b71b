//! A program takes a volume through its life with `ashlar-host` alone, and repeats each step as a CSI driver may.
#![allow(clippy::unwrap_used, reason = "tests panic on failure")]

use std::fs;
use std::io::{Seek, SeekFrom};
use std::path::Path;
use std::sync::mpsc;
use std::time::Duration;

use ashlar_host::{
    AttachOptions, ExportOptions, Failure, FailureKind, FileSystem, Host, ImportOptions,
    MountOptions, TransferProgress,
};
use ashlar_tests::cluster::{Cluster, is_mounted};
use ashlar_tests::{binary, needs, wait};

const SIZE: u64 = 32 << 20;

#[track_caller]
fn twice<T: PartialEq + std::fmt::Debug>(step: impl Fn() -> T) -> T {
    wait::for_started_programs();
    let first = step();
    assert_eq!(step(), first);
    first
}

#[track_caller]
fn conflicts<T: std::fmt::Debug>(outcome: Result<T, Failure>) {
    let failure = outcome.unwrap_err();
    assert_eq!(failure.kind(), FailureKind::Conflict, "{failure}");
}

#[test]
fn every_operation_of_a_host_can_be_repeated() {
    if !needs::has_all("host-library", needs::MOUNT) {
        return;
    }
    let cluster = Cluster::start_alone(&[]);
    let folder = cluster.folder();
    let at = |name| folder.join(name);
    let host = Host::new(binary::ashlar(), &cluster.members().join(",")).unwrap();
    let host = host.attachments(at("attach")).timeout(Duration::from_secs(60));
    let mount = |volume, file_system, read_only| {
        let mut options = MountOptions::new(volume, at("mounted"));
        (options.format_if_blank, options.read_only) = (Some(file_system), read_only);
        host.mount(&options)
    };
    fs::File::create(at("blank")).unwrap().set_len(SIZE).unwrap();
    host.import(&ImportOptions::new(at("blank"), "first"), drop).unwrap();

    let mut attach = AttachOptions::new("first");
    let daemon = twice(|| host.attach(&attach).unwrap().status.pid);
    attach.read_only = true;
    conflicts(host.attach(&attach));

    let device = twice(|| mount("first", FileSystem::Ext4, false).unwrap().device);
    conflicts(mount("first", FileSystem::Ext4, true));
    conflicts(mount("first", FileSystem::Xfs, false));
    conflicts(mount("demo", FileSystem::Ext4, false));
    fs::write(at("mounted/file"), "kept").unwrap();

    assert_eq!(twice(|| host.grow("first", 2 * SIZE).unwrap()), 2 * SIZE);
    assert_eq!(host.grow("first", SIZE).unwrap(), 2 * SIZE);
    assert_eq!(fs::File::open(device).unwrap().seek(SeekFrom::End(0)).unwrap(), 2 * SIZE);

    twice(|| host.unmount(&at("mounted"), false).unwrap().folder);
    assert!(!is_mounted(&at("mounted")));
    twice(|| host.detach("first", false).unwrap());
    let is_gone = || (!Path::new(&format!("/proc/{daemon}")).exists()).then_some(());
    wait::until("the daemon to be reaped", Duration::from_secs(30), is_gone);

    let (export, (report, reports)) = (ExportOptions::new("first", at("image")), mpsc::channel());
    let exported =
        host.export(&export, move |now: TransferProgress| report.send(now).unwrap()).unwrap();
    let stages =
        reports.try_iter().filter(|now| now.is_last).map(|now| (now.stage, now.done_bytes));
    assert_eq!(stages.collect::<Vec<_>>(), [("exporting", 2 * SIZE), ("comparing", 2 * SIZE)]);
    conflicts(host.export(&export, drop));
    let import = ImportOptions::new(at("image"), "second");
    assert_eq!(host.import(&import, drop).unwrap().crc32c, exported.crc32c);
    conflicts(host.import(&import, drop));

    conflicts(mount("second", FileSystem::Xfs, false));
    std::thread::scope(|overlapping| {
        overlapping.spawn(|| mount("second", FileSystem::Ext4, false).unwrap());
        mount("second", FileSystem::Ext4, false).unwrap();
    });
    assert_eq!(fs::read(at("mounted/file")).unwrap(), b"kept", "it was not formatted again");
    twice(|| drop(host.detach("second", true).unwrap()));
    assert!(!is_mounted(&at("mounted")));
}
