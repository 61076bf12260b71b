//! A program written against the client library of commit 69206d0. The check is that it still compiles.
//!
//! Never adapt this file to a change of the library: keep the old name or signature, hidden if need be.
#![allow(
    dead_code,
    unused_imports,
    clippy::let_underscore_must_use,
    reason = "compiled, never run"
)]

use ashlar_client::control::{Attached, ControlError, ControlPlane, VolumeMap};
use ashlar_client::daemon::{
    self, DaemonConfig, DaemonError, DaemonStatus, Ended, FORCED_WITHIN, HeldBy, StateError, Waits,
    kill_silent, offers,
};
use ashlar_client::device::{
    BlockDevice, ChannelSink, Command, Completion, Content, DeviceInfo, Io, IoError, Piece,
    SUBMISSIONS_MAX, Sink, Submission,
};
use ashlar_client::export::fuse::{self, Connection, FILE_NAME, FuseFile, SOURCE_PREFIX};
use ashlar_client::export::nbd::{self, Export, Listener, Offer, serve_front};
use ashlar_client::holder::{self, HolderCommand, HolderStatus, hurry, let_go};
use ashlar_client::mount::{self, FileSystem, MountError, Mounted};
use ashlar_client::volume::{ATTACH_WITHIN, client_token};
use ashlar_client::{Attachment, Volume, VolumeOptions, VolumeStatus, WaitPolicy, Whereabouts};
use ashlar_proto::reach::{Reach, Tcp};
use ashlar_types::{Generation, Geometry, SessionId, VolumeId};
use bytes::Bytes;
use std::error::Error;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio_util::sync::CancellationToken;

type Ran = Result<(), Box<dyn Error>>;

async fn control(endpoints: &[String], within: Duration) -> Ran {
    let reach: Arc<dyn Reach> = Arc::new(Tcp);
    reach.knock("127.0.0.1:1").await?;
    let _: ControlPlane = ControlPlane::over(reach, endpoints)?;
    let mut control = ControlPlane::new(endpoints)?;
    let _: bool = control.learn(&control.members());
    let Attached { map, token } =
        control.attach("v", "c", &client_token(), false, None, within).await?;
    let _: Attached = control.attach_reader("v", "c", within).await?;
    let _: Attached = control.map("v", &token, within).await?;
    let _: Vec<String> = control.ask_members(map.volume.zone, within).await?;
    let _: u64 = control.size(map.volume, within).await?;
    let detached: Result<(), ControlError> = control.detach("v", map.generation, "t", within).await;
    let _: Option<bool> =
        detached.unwrap_err().reason().map(|reason| reason.refuses_node_for_good());
    let attachment = Attachment { map, token, first_session: SessionId(1) };
    Volume::open(control, attachment, &VolumeOptions::default()).give_up().await;
    Ok(())
}

async fn volume(endpoints: &[String], within: Duration) -> Ran {
    let policy = Some(WaitPolicy::EioAfter(within));
    let options = VolumeOptions {
        client_name: String::new(),
        force: false,
        read_only: false,
        reader: false,
        policy,
    };
    let volume = Volume::attach(endpoints, "v", options.clone()).await?;
    let _: (VolumeId, Geometry, Generation) = (volume.id(), volume.geometry(), volume.generation());
    let Whereabouts { configs: _, addresses: _, token: _, members: _ } =
        **volume.whereabouts().borrow();
    let content: Content = volume.read_content(0, 1).await?;
    let _: (usize, bool, Option<&Piece>) =
        (content.len(), content.is_empty(), content.pieces.first());
    volume.write(0, content.into_bytes()).await?;
    let _: Bytes = volume.read(0, 1).await?;
    volume.discard(0, 1).await?;
    volume.write_zeroes(0, 1).await?;
    let _: Result<(), i32> = volume.flush().await.map_err(IoError::errno);
    let _: VolumeStatus = volume.status().await;
    let _: bool = volume.close(within).await;
    Ok(Volume::attach(endpoints, "v", options).await?.detach(within).await?)
}

#[derive(Debug)]
struct OwnSink;

impl Sink for OwnSink {
    fn complete(&self, completions: &mut Vec<Completion>) {
        completions.retain(|Completion { tag: _, result: _ }| false);
    }
}

async fn device(volume: &Volume, io: Io) -> Ran {
    match io {
        Io::Read { offset: _, len: _ } | Io::Survey { offset: _, len: _ } | Io::Flush => {}
        Io::Write { offset: _, data: _ } | Io::Zero { offset: _, len: _ } => {}
    }
    let BlockDevice { info: _, size: _, queue } = volume.device();
    let (sink, _) = ChannelSink::new(SUBMISSIONS_MAX);
    Ok(queue.send(Submission { commands: vec![Command { tag: 0, io }], sink }).await?)
}

async fn exports(device: BlockDevice, path: &Path, stop: CancellationToken) -> Ran {
    nbd::serve(device.clone(), path, stop.clone()).await?;
    nbd::serve_on(device.clone(), Listener::unix(path)?, stop.clone()).await?;
    nbd::serve_given(device.clone(), Listener::unix(path)?, stop).await?;
    let file: FuseFile = fuse::mount(device.clone(), path)?;
    let connection: Connection = file.connection()?;
    let _: (&Path, [bool; 3]) =
        (file.dir(), [file.resends(), file.is_over(), connection.is_alive()]);
    let _: bool = file.rest(Duration::ZERO);
    if let Err((file, _)) = fuse::take_over(device, path, connection)?.unmount() {
        file.end_abandoned();
    }
    Ok(())
}

async fn daemons(config: DaemonConfig, dir: &Path, stop: CancellationToken) -> Ran {
    daemon::run(config, stop, |_: &DaemonStatus| {}).await?;
    let _: DaemonStatus = daemon::status(dir)?;
    daemon::stop(dir, true)?;
    let _: Ended = daemon::stop_by_force(dir)?;
    daemon::detach_kept(dir, &[], FORCED_WITHIN).await?;
    let _: Vec<(PathBuf, String, String)> = daemon::list(dir);
    let _: Option<PathBuf> = daemon::find(dir, "v");
    let _: Option<HolderStatus> = holder::status(dir)?;
    Ok(holder::run(std::os::unix::net::UnixListener::bind(dir)?, async {}).await?)
}

fn mounts(file: &Path, dir: &Path) -> Ran {
    mount::possible()?;
    if let Err(MountError::NotEmpty(what)) = mount::mount(file, dir, Some(FileSystem::Ext4), false)
    {
        return Err(what.into());
    }
    let _: Option<Mounted> = mount::find(dir);
    let _: [Vec<PathBuf>; 2] = [mount::mounts_of(file), mount::abandon(file)];
    let _: Vec<(PathBuf, io::Result<()>)> = mount::grown(file);
    let () = mount::flush(file);
    let _: PathBuf = mount::umount(dir)?;
    Ok(mount::release(file)?)
}

fn mount_types(mounted: Mounted, path: &Path) -> Result<(), MountError> {
    let Mounted { dir, device, file, file_system } = mounted;
    match file_system {
        FileSystem::Ext4 | FileSystem::Xfs => {}
    }
    let _ = Mounted { dir, device, file, file_system };
    let _: [Result<(), MountError>; 2] = [mount::possible(), mount::release(path)];
    let _: Result<PathBuf, MountError> = mount::umount(path);
    let _: Result<Mounted, MountError> = mount::mount(path, path, None, true);
    Err(MountError::Program { program: "mkfs", status: String::new(), said: String::new() })
}

fn mount_error(error: MountError) {
    match error {
        MountError::NotRoot
        | MountError::File { path: _, cause: _ }
        | MountError::NoLoop(_)
        | MountError::NoDirectIo(_)
        | MountError::Detach { device: _, cause: _ }
        | MountError::NotEmpty(_)
        | MountError::Empty
        | MountError::Foreign(_)
        | MountError::NoProgram { program: _, cause: _ }
        | MountError::Program { program: _, status: _, said: _ }
        | MountError::Mount { kind: _, device: _, dir: _, cause: _ }
        | MountError::Mounted(_, _)
        | MountError::InUse(_)
        | MountError::Unmount { dir: _, cause: _ }
        | MountError::NotMounted(_)
        | MountError::Folder { dir: _, cause: _ } => {}
    }
}

/// Destructures a struct without `..` and builds it again: both fail if it has gained a field.
macro_rules! has_exactly {
    ($name:ident: $($field:ident),+) => {
        let _ = |$name { $($field),+ }: $name| $name { $($field),+ };
    };
}

fn structs() {
    has_exactly!(DaemonStatus: volume, name, size_bytes, generation, pid, nbd_socket, nbd_listen, fuse_file, held_by,
        mounts, read_only, requests, waiting_millis, nodes_up, nodes_down, stuck_chunks, fenced);
    has_exactly!(DaemonConfig: endpoints, volume, state_dir, nbd_socket, nbd_listen, insecure, fuse_dir, read_only,
        force, resume, holder, old_client_fenced_by, policy, client_name);
    has_exactly!(HeldBy: pid, after_crash);
    has_exactly!(Waits: requests, millis, chunks, nodes_down);
    has_exactly!(Ended: given_up, held);
    has_exactly!(HolderStatus: pid, is_served, waiting_millis, starts_again, tries);
    has_exactly!(HolderCommand: program, arguments, again);
    has_exactly!(VolumeMap: volume, name, geometry, policy, generation, configs, addresses, members);
    has_exactly!(VolumeStatus: requests, parts, in_flight, doubtful_chunks, nodes_up, nodes_down, waiting_since,
        fenced);
    has_exactly!(DeviceInfo: name, id, read_only);
    has_exactly!(Content: pieces);
    has_exactly!(Piece: len, data);
    has_exactly!(Connection: kernel, resends, is_all_answered);
    has_exactly!(Export: name, id, size_bytes, read_only);
    has_exactly!(Offer: export, daemon);
    let _: fn(&DaemonStatus) -> Waits = Waits::of;
}

fn daemon_errors(daemon: DaemonError, state: StateError) {
    match daemon {
        DaemonError::State(_)
        | DaemonError::Control(_)
        | DaemonError::OtherVolume { dir: _, kept: _ }
        | DaemonError::Over(_)
        | DaemonError::Export { what: _, path: _, cause: _ }
        | DaemonError::Ask { socket: _, cause: _ }
        | DaemonError::Stuck(_)
        | DaemonError::NotFenced(_)
        | DaemonError::Refused(_) => {}
    }
    match state {
        StateError::Locked(_)
        | StateError::Io { what: _, path: _, cause: _ }
        | StateError::Damaged { path: _, problem: _ }
        | StateError::Version { path: _, found: _ } => {}
    }
}

fn volume_enums(control: ControlError, io: IoError, policy: WaitPolicy) {
    match control {
        ControlError::Endpoint(_)
        | ControlError::Unreachable { within: _, endpoints: _, last: _ }
        | ControlError::Refused(_)
        | ControlError::Status { code: _, message: _ }
        | ControlError::NoReaders
        | ControlError::Answer(_)
        | ControlError::Id(_) => {}
    }
    match io {
        IoError::Fenced(_)
        | IoError::OutOfRange
        | IoError::ReadOnly
        | IoError::Damaged
        | IoError::TimedOut
        | IoError::Closed
        | IoError::GivenUp
        | IoError::Internal => {}
    }
    match policy {
        WaitPolicy::Wait | WaitPolicy::EioAfter(_) => {}
    }
}
