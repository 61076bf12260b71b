//! Tests a standby's key and mounts long before it is needed. It mounts nothing, because another host writes the volumes.

use std::path::Path;
use std::time::Duration;
use std::{fs, io};

use ashlar_client::{daemon, mount};
use ashlar_env::mounts;
use ashlar_host_core::StandbyInput;
use nix::errno::Errno;
use nix::mount::MsFlags;

use super::reports::SharedStandby;
use super::volumes::HeldVolumes;

/// A key command may call a service that bills for it.
const FIT_EVERY: Duration = Duration::from_secs(30);
const UNFIT_EVERY: Duration = Duration::from_secs(2);

/// Runs the first test, and the later ones on a thread, so that none delays a takeover.
pub(super) fn start(core: SharedStandby, mut volumes: HeldVolumes) -> io::Result<()> {
    let mut last = Ok(());
    let mut test = move |volumes: &HeldVolumes| {
        let result = volumes.test(core.has_volumes());
        match &result {
            same if *same == last => {}
            Ok(()) => tracing::info!(target: "ashlar::standby", "fit to take over again"),
            Err(why) => tracing::warn!(target: "ashlar::standby", "unfit to take over: {why}"),
        }
        core.handle(StandbyInput::Tested(result.clone()));
        last = result;
        if last.is_ok() { FIT_EVERY } else { UNFIT_EVERY }
    };
    let mut pause = test(&volumes);
    let repeat = move || loop {
        std::thread::sleep(pause);
        volumes.refresh_keys();
        pause = test(&volumes);
    };
    ashlar_env::task::spawn_thread("standby-test", repeat).map(drop)
}

pub(super) fn test_mount(attachment: &Path, folder: &Path) -> Result<(), String> {
    mount::possible().map_err(|error| error.to_string())?;
    daemon::check_folder(attachment).map_err(|error| error.to_string())?;
    let probe = attachment.join("probe");
    fs::create_dir_all(attachment)
        .and_then(|()| fs::write(&probe, "\n"))
        .and_then(|()| fs::remove_file(&probe))
        .map_err(|error| format!("cannot write in {}: {error}", attachment.display()))?;
    let folder = crate::mount::full_path(folder);
    let failed =
        |why: &dyn std::fmt::Display| format!("cannot mount on {}: {why}", folder.display());
    // A takeover clears what an earlier run has left.
    if mount::find(&folder).is_some() {
        return Ok(());
    }
    if mounts::at(&folder).is_some() {
        return Err(failed(&"something else is mounted there"));
    }
    fs::create_dir_all(&folder)
        .map_err(|error| failed(&format_args!("it cannot be made a folder: {error}")))?;
    // The kernel checks the right to mount before it misses the source.
    match nix::mount::mount(None::<&str>, &folder, None::<&str>, MsFlags::MS_BIND, None::<&str>) {
        Err(Errno::EPERM) => Err(failed(&"this process lacks CAP_SYS_ADMIN")),
        _ => Ok(()),
    }
}
