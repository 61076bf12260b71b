//! The segmented log of the control plane's members.

use std::path::Path;
use std::sync::Arc;

use ashlar_env::disk::{Disk, RealDisk};
use ashlar_log::{Log, LogOptions};

use super::{acknowledge, check, sized, value};

#[test]
fn the_log_keeps_what_was_synced() {
    check("log", sized(3, 30));
}

pub(super) fn open_log(folder: &Path) -> Result<Log, String> {
    open_log_on(Arc::new(RealDisk::open(&folder.join("log")).unwrap()))
}

pub(super) fn open_log_on(disk: Arc<dyn Disk>) -> Result<Log, String> {
    let options = LogOptions { segment_bytes: 256 << 10, spare_segments: 2 };
    Log::open(disk, options).map(|(log, _)| log).map_err(|error| error.to_string())
}

pub(super) fn write_log(mut log: Log) {
    for n in 1..u64::MAX {
        log.append(n, &value(n)).unwrap();
        if n % 500 == 0 {
            log.truncate_prefix(n - 300).unwrap();
        }
        log.set_state(&n.to_le_bytes()).unwrap();
        log.sync().unwrap();
        acknowledge(n);
    }
}

pub(super) fn find_in_log(folder: &Path, acknowledged: u64) -> Result<(), String> {
    let log = open_log(folder)?;
    if log.next_index() <= acknowledged {
        return Err(format!("the log ends at {}, not {acknowledged}", log.next_index()));
    }
    let state = log.state().map(|s| u64::from_le_bytes(s.try_into().unwrap()));
    if state < Some(acknowledged) {
        return Err(format!("state {state:?}, not {acknowledged}"));
    }
    for n in log.first_index()..log.next_index() {
        if log.read(n).map_err(|error| error.to_string())? != value(n) {
            return Err(format!("record {n}"));
        }
    }
    Ok(())
}
