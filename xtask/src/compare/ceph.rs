//! Ceph RBD, for the comparison: one monitor and three OSDs with BlueStore, on loopback, with an image of three
//! replicas.
//!
//! Uses Ceph's defaults, except that authentication and the client cache are off and all three replicas may be on one
//! host. All files are in the comparison's folder; an existing cluster of the host is never contacted.

use std::fs;
use std::net::{Ipv4Addr, TcpListener};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Context;

use super::fio::Fio;
use crate::programs::{self, ChildProcess};

/// Space for three OSDs.
pub(super) const ROOM_MIB: u64 = 3 * OSD_MIB;

/// Size of an OSD: the image, and room for its database.
const OSD_MIB: u64 = 3 << 10;

const CONFIGURATION: &str = "ceph.conf";

/// Id of the cluster, which has no other clients.
const FSID: &str = "a5b1a400-0000-4000-8000-000000000000";

/// A running cluster; stops when dropped.
#[derive(Debug)]
pub(super) struct Ceph {
    /// The OSDs, then the monitor, because OSDs notify it when they stop.
    daemons: Vec<ChildProcess>,
    folder: PathBuf,
}

impl Ceph {
    /// Starts it in a folder.
    ///
    /// # Errors
    /// If one of its programs fails.
    pub(super) fn start(folder: &Path) -> anyhow::Result<Self> {
        let port = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?.local_addr()?.port();
        let monitor = format!("[v2:127.0.0.1:{port}]");
        fs::write(folder.join(CONFIGURATION), configuration(&monitor))?;
        let mut ceph = Self { daemons: Vec::new(), folder: folder.to_owned() };
        ceph.run(&format!("monmaptool --create --fsid {FSID} --addv a {monitor} monmap"))?;
        ceph.run("ceph-mon --mkfs -i a --monmap monmap")?;
        ceph.start_daemon("mon", "ceph-mon -f -i a")?;
        for osd in 0..3 {
            let uuid = format!("a5b1a400-0000-4000-8000-10000000000{osd}");
            fs::create_dir(folder.join(format!("osd.{osd}")))?;
            ceph.run(&format!("ceph osd new {uuid} {osd}"))?;
            ceph.run(&format!("ceph-osd --mkfs -i {osd} --osd-uuid {uuid}"))?;
            ceph.start_daemon(&format!("osd-{osd}"), &format!("ceph-osd -f -i {osd}"))?;
        }
        ceph.run("ceph osd pool create rbd 32")?;
        // Blocks until the pool is ready.
        ceph.run("rbd create compare --size 1G")?;
        Ok(ceph)
    }

    /// fio on the image, through librbd.
    pub(super) fn fio(&self) -> Fio {
        let target = "--ioengine=rbd --clientname=admin --pool=rbd --rbdname=compare".to_owned();
        Fio { folder: self.folder.clone(), target, command }
    }

    /// Process ids of its daemons.
    pub(super) fn processes(&self) -> Vec<u32> {
        self.daemons.iter().map(ChildProcess::id).collect()
    }

    fn run(&self, line: &str) -> anyhow::Result<()> {
        programs::run("ceph", &mut command(line), &self.folder).map(drop).context(line.to_owned())
    }

    fn start_daemon(&mut self, name: &str, line: &str) -> anyhow::Result<()> {
        self.daemons.insert(0, ChildProcess::start(name, &mut command(line), &self.folder)?);
        Ok(())
    }
}

/// A command that uses only the cluster in its working directory.
fn command(line: &str) -> Command {
    let mut command = super::fio::command(line);
    command.env("CEPH_CONF", CONFIGURATION).env_remove("CEPH_ARGS");
    command
}

fn configuration(monitor: &str) -> String {
    format!(
        "[global]
fsid = {FSID}
mon_host = {monitor}
public_addr = 127.0.0.1
cluster_addr = 127.0.0.1
ms_bind_msgr1 = false
auth_cluster_required = none
auth_service_required = none
auth_client_required = none
keyring = keyring
run_dir = .
crash_dir = crash
admin_socket =
log_file = $name.log
mon_cluster_log_file = cluster.log
mon_data = $name
osd_data = $name
osd_crush_chooseleaf_type = 0
osd_objectstore = bluestore
bluestore_block_size = {OSD_MIB}M
rbd_cache = false
"
    )
}
