//! A further member of the control plane is added and removed, again and again.
//!
//! It runs on this host, behind a proxy that cuts connections while it catches up (`members/proxy.rs`). The zone's own
//! members stay, so the region is the same afterwards.

use std::fs::{self, File};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener, UdpSocket};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use ashlar_env::task::PARENT_VARIABLE;
use ashlar_proto::address::Address;
use ashlar_proto::v1;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde::Serialize;
use tokio::process::{Child, Command};
use tokio::time::{sleep, timeout};

use super::SideLoadProgress;
use crate::load::context::RunTarget;
use crate::region::api::ZoneApi;
use crate::region::backends::RunningRegion;
use crate::scenario::Observed;
use crate::scenario::side_load::MEMBERS_MIN;

mod proxy;

use proxy::CuttingProxy;

/// Time allowed for a new member to catch up, and to stop.
const VOTES_WITHIN: Duration = Duration::from_secs(60);

/// Polling interval for that, and pause between two members.
const PAUSE: Duration = Duration::from_millis(200);

/// What a member logs when it has received a whole snapshot.
const INSTALLED: &str = "installed a snapshot";

/// The side load.
#[derive(Debug)]
pub(super) struct Newcomers {
    api: ZoneApi,
    zone: String,
    folder: PathBuf,
    proxy: CuttingProxy,
}

/// The configuration file of a new member.
#[derive(Serialize)]
struct MemberFile<'a> {
    zone: &'a str,
    member: u64,
    data_dir: PathBuf,
    listen: SocketAddr,
    join: &'a [String],
}

impl Newcomers {
    /// Opens the address of the new members, and records it for cleanup.
    pub(super) fn new(place: &RunTarget<'_>, api: ZoneApi) -> anyhow::Result<Self> {
        ensure!(api.members.len() >= MEMBERS_MIN, "fewer than {MEMBERS_MIN} members are up");
        let own = own_address(api.endpoints()).context("find this host's address in the region")?;
        let behind = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?.local_addr()?;
        let proxy = CuttingProxy::start(own, behind).context("listen for the new members")?;
        place.faults.record(|undo| undo.member(place.zone, &proxy.address().to_string()))?;
        let folder = std::path::absolute(folder(place.region))?;
        Ok(Self { api, zone: place.zone.to_owned(), folder, proxy })
    }

    /// Adds and removes members until stopped; returns their number.
    pub(super) async fn run(mut self, progress: SideLoadProgress) -> anyhow::Result<u64> {
        let mut rounds = 0;
        while !progress.is_ending() {
            rounds += 1;
            self.round(&progress).await.with_context(|| format!("member {rounds}"))?;
            sleep(PAUSE).await;
        }
        Ok(rounds)
    }

    async fn round(&mut self, progress: &SideLoadProgress) -> anyhow::Result<()> {
        let added =
            self.api.add_member(self.proxy.address().to_string()).await.context("add it")?;
        self.note_change(added.member, progress).await;
        let log = self.folder.join("member.log");
        let mut child = self.spawn(&added, &log).context("start it")?;
        let has_snapshot =
            move || fs::read_to_string(&log).is_ok_and(|log| log.contains(INSTALLED));
        self.proxy.cut_until(has_snapshot.clone());
        let votes = timeout(VOTES_WITHIN, self.await_vote(added.member, &mut child)).await;
        votes.context("it has not caught up")??;
        let cuts = self.proxy.stop_cutting();
        progress.answered();
        self.api.remove_member(added.member).await.context("remove it")?;
        self.note_change(added.member, progress).await;
        // It votes as soon as its snapshot is durable, and logs that only later.
        stop(child).await.context("stop it")?;
        // Without a snapshot, it was entries of the log that were cut.
        progress.count(Observed::CutSnapshots, if has_snapshot() { cuts } else { 0 });
        Ok(())
    }

    /// Starts the process of a member, with an empty folder.
    fn spawn(&self, added: &v1::AddMemberResponse, log: &Path) -> anyhow::Result<Child> {
        remove_folder(&self.folder)?;
        fs::create_dir_all(&self.folder)?;
        let config = self.folder.join("member.toml");
        let file = MemberFile {
            zone: &self.zone,
            member: added.member,
            data_dir: self.folder.join("data"),
            listen: self.proxy.behind(),
            join: &added.join,
        };
        fs::write(&config, toml::to_string(&file)?)?;
        let log = File::create(log)?;
        let mut command = Command::new(std::env::current_exe()?);
        command.args(["controlplane", "run", "--config"]).arg(config);
        command.env(PARENT_VARIABLE, std::process::id().to_string()).env("NO_COLOR", "1");
        command.env_remove("RUST_LOG").stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
        // Ctrl-C in the terminal must reach only the run, which removes the member.
        Ok(command.process_group(0).kill_on_drop(true).spawn()?)
    }

    async fn await_vote(&mut self, id: u64, child: &mut Child) -> anyhow::Result<()> {
        let votes = |member: &v1::Member| {
            member.id == id && member.role() == v1::MemberRole::Voter && member.reachable
        };
        while !self.api.list_members().await.is_ok_and(|members| members.iter().any(votes)) {
            if let Some(status) = child.try_wait()? {
                let log = fs::read_to_string(self.folder.join("member.log")).unwrap_or_default();
                bail!("it ended ({status}): {}", log.lines().last().unwrap_or_default());
            }
            sleep(PAUSE).await;
        }
        Ok(())
    }

    /// Counts a change of the members, if another member has missed it.
    async fn note_change(&mut self, newcomer: u64, progress: &SideLoadProgress) {
        progress.answered();
        let is_away =
            |member: &v1::Member| member.id != newcomer && !member.reachable && !member.leader;
        let is_cut = self.api.list_members().await.is_ok_and(|members| members.iter().any(is_away));
        progress.count(Observed::MemberChangesInACut, u64::from(is_cut));
    }
}

/// Lets a member finish what it is doing, and waits for its end.
async fn stop(mut child: Child) -> anyhow::Result<()> {
    if let Some(pid) = child.id() {
        kill(Pid::from_raw(i32::try_from(pid)?), Signal::SIGTERM)?;
    }
    timeout(VOTES_WITHIN, child.wait()).await??;
    Ok(())
}

/// Removes the member at this address, if there is one, and its folder.
pub(crate) async fn remove(
    region: &RunningRegion,
    mut api: ZoneApi,
    address: &str,
) -> anyhow::Result<()> {
    for member in api.list_members().await?.iter().filter(|member| member.address == address) {
        api.remove_member(member.id).await?;
    }
    remove_folder(&folder(region))
}

/// The folder of the new members, next to the state file.
fn folder(region: &RunningRegion) -> PathBuf {
    region.undo.with_extension("member")
}

fn remove_folder(folder: &Path) -> anyhow::Result<()> {
    if !folder.exists() {
        return Ok(());
    }
    fs::remove_dir_all(folder).with_context(|| format!("delete {}", folder.display()))
}

/// The address from which this host reaches these members.
fn own_address(endpoints: &[String]) -> anyhow::Result<IpAddr> {
    let endpoint = endpoints.first().context("no member has an address")?;
    let member: SocketAddr = Address::new(endpoint).authority().parse()?;
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0))?;
    // This sends nothing; it only looks up the route.
    socket.connect(member)?;
    Ok(socket.local_addr()?.ip())
}
