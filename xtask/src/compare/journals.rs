//! The least that three replicas ask of a disk: each appends the writes that are due, and syncs.

use std::fs::File;
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::Context;
use nix::libc::{O_DIRECT, O_DSYNC};

const BLOCK: usize = 4096;
/// A group is a head and up to 255 blocks.
const GROUP_BYTES_MAX: usize = 256 * BLOCK;
const JOURNAL_BYTES: u64 = 64 << 20;

/// The 99.9th percentile of the time until all three have a write, in microseconds.
pub(super) fn tail(folder: &Path, per_second: u32, seconds: u32) -> anyhow::Result<f64> {
    let memory = vec![0x5a; GROUP_BYTES_MAX + BLOCK];
    let aligned =
        memory.split_at(memory.as_ptr().align_offset(BLOCK)).1.split_at(GROUP_BYTES_MAX).0;
    let open = |nth: u8| {
        let mut options = File::options();
        options.create(true).write(true).custom_flags(O_DIRECT | O_DSYNC);
        let file = options.open(folder.join(format!("journal-{nth}")))?;
        // A first write would also sync the file's extents.
        let mut unwritten = (file.metadata()?.len()..JOURNAL_BYTES).step_by(GROUP_BYTES_MAX);
        unwritten.try_for_each(|at| file.write_all_at(aligned, at)).map(|()| file)
    };
    let (files, began) = ([open(1)?, open(2)?, open(3)?], Instant::now());
    let due: Vec<_> = (0..per_second * seconds)
        .map(|nth| began + Duration::from_secs(1) / per_second * nth)
        .collect();
    let mut slowest = vec![Duration::ZERO; due.len()];
    std::thread::scope(|threads| {
        for journal in files.each_ref().map(|file| threads.spawn(|| append(file, aligned, &due))) {
            let took = journal.join().ok().context("a journal has panicked")??;
            slowest.iter_mut().zip(took).for_each(|(all, one)| *all = one.max(*all));
        }
        anyhow::Ok(())
    })?;
    slowest.sort_unstable();
    Ok(slowest.get(due.len() * 999 / 1_000).context("no writes")?.as_secs_f64() * 1e6)
}

fn append(file: &File, blocks: &[u8], mut due: &[Instant]) -> io::Result<Vec<Duration>> {
    let (mut took, mut at) = (Vec::new(), 0);
    while let Some(first) = due.first() {
        std::thread::sleep(first.saturating_duration_since(Instant::now()));
        let now = Instant::now();
        let (group, later) =
            due.split_at(due.partition_point(|at| *at <= now).min(blocks.len() / BLOCK - 1));
        let bytes = (1 + group.len()) * BLOCK;
        file.write_all_at(blocks.split_at(bytes).0, at)?;
        took.extend(group.iter().map(Instant::elapsed));
        (due, at) = (later, (at + bytes as u64) % (JOURNAL_BYTES - blocks.len() as u64));
    }
    Ok(took)
}
