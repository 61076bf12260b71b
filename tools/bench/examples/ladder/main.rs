//! The ladder: measures each stage of a write in isolation, to locate regressions.
//!
//! `ladder STAGE KIB DEPTH FOLDER` prints one line per measurement of the stage: name, writes per second, and
//! microseconds of CPU time per write. `cargo xtask ladder` runs all stages and compares them with a whole zone.
#![allow(clippy::print_stdout, reason = "this tool prints its results")]

mod exports;
mod fan_out;
mod frames;
mod store;

use std::path::Path;
use std::time::Duration;

use anyhow::{bail, ensure};
use ashlar_env::disk::AlignedBuf;
use ashlar_types::limit::IO_BYTES_MAX;
use ashlar_types::{
    BLOCK_SIZE, BlockChecksums, BlockData, BlockRange, ChunkId, ChunkIndex, VolumeId,
};
use bytes::Bytes;
use nix::time::ClockId;

const USAGE: &str = "usage: ladder checksum|framing|fan-out|store|nbd|fuse KIB DEPTH FOLDER";

/// Duration of a stage.
const RUN_TIME: Duration = Duration::from_secs(2);

/// Maximum writes in flight, as on a client connection.
const DEPTH_MAX: usize = 1024;

/// Writes of one size.
#[derive(Clone, Copy, Debug)]
struct WriteLoad {
    bytes: usize,
    /// Writes in flight.
    depth: usize,
    time: Duration,
}

/// What was measured.
#[derive(Debug)]
struct Cost {
    name: &'static str,
    writes: usize,
    elapsed: Duration,
    cpu: Duration,
}

fn main() -> anyhow::Result<()> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
    let (stage, load, folder) = match arguments.as_slice() {
        [fan_out::NODE, bytes, secondaries @ ..] => {
            return fan_out::node(bytes.parse()?, secondaries);
        }
        [stage, kib, depth, folder] => (*stage, WriteLoad::parse(kib, depth)?, Path::new(folder)),
        _ => bail!(USAGE),
    };
    let costs = match stage {
        "checksum" => vec![frames::checksum(load)],
        "framing" => vec![frames::framing(load)?],
        "fan-out" => vec![fan_out::measure(load)?],
        "store" => in_new_folder(folder, |own| store::measure(load, own, store::SPAN_BYTES))?,
        "nbd" => vec![in_new_folder(folder, |own| exports::nbd(load, own))?],
        "fuse" => vec![in_new_folder(folder, |own| exports::fuse(load, own))?],
        _ => bail!(USAGE),
    };
    for Cost { name, writes, elapsed, cpu } in costs {
        ensure!(writes > 0, "{name} has written nothing");
        let (rate, micros) = (writes as f64 / elapsed.as_secs_f64(), cpu.as_secs_f64() * 1e6);
        println!("{name} {rate:.0} {:.2}", micros / writes as f64);
    }
    Ok(())
}

impl WriteLoad {
    fn parse(kib: &str, depth: &str) -> anyhow::Result<Self> {
        let (bytes, depth) = (kib.parse::<usize>()?.saturating_mul(1024), depth.parse()?);
        let is_size = bytes.is_power_of_two() && (BLOCK_SIZE..=IO_BYTES_MAX).contains(&bytes);
        ensure!(is_size, "KIB is a power of two from 4 to {}", IO_BYTES_MAX / 1024);
        ensure!((1..=DEPTH_MAX).contains(&depth), "DEPTH is from 1 to {DEPTH_MAX}");
        Ok(Self { bytes, depth, time: RUN_TIME })
    }

    /// The content of a write at the start of a chunk. As on a node, only large writes have aligned buffers.
    fn content(&self) -> BlockData {
        let skipped = usize::from(self.bytes < ashlar_proto::frame::LARGE_BYTES);
        let data = Bytes::from_owner(AlignedBuf::copied(&vec![0x5a; skipped + self.bytes]));
        let data = data.slice(skipped..skipped + self.bytes);
        let sums: ashlar_types::Checksums = data.chunks(BLOCK_SIZE).map(crc32c::crc32c).collect();
        let range = BlockRange::new(0, u32::try_from(sums.len()).unwrap_or(u32::MAX));
        BlockData { range, sums: BlockChecksums::Full(sums), data }
    }
}

fn chunk(index: u32) -> ChunkId {
    let zone = "bench".parse().unwrap_or_default();
    ChunkId { volume: VolumeId { zone, uuid: 1 }, index: ChunkIndex(index) }
}

/// CPU time of this process so far.
fn own_cpu() -> anyhow::Result<Duration> {
    Ok(ClockId::CLOCK_PROCESS_CPUTIME_ID.now()?.into())
}

/// Calls `work` with a new folder in `place`, and removes that afterwards.
fn in_new_folder<T>(
    place: &Path,
    work: impl FnOnce(&Path) -> anyhow::Result<T>,
) -> anyhow::Result<T> {
    let folder = place.join(format!("ladder-{}", std::process::id()));
    std::fs::create_dir(&folder)?;
    let outcome = work(&folder);
    let removed = std::fs::remove_dir_all(&folder);
    outcome.and_then(|outcome| Ok(removed.map(|()| outcome)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn loads_that_no_node_takes_are_refused() {
        assert_eq!(WriteLoad::parse("64", "8").unwrap().bytes, 64 << 10);
        for (kib, depth) in [("2", "1"), ("12", "1"), ("2048", "1"), ("4", "0"), ("4", "x")] {
            assert!(WriteLoad::parse(kib, depth).is_err(), "{kib} {depth}");
        }
    }

    #[test]
    fn stages_of_one_process_complete_small_and_large_writes() {
        for bytes in [BLOCK_SIZE, IO_BYTES_MAX] {
            let load = WriteLoad { bytes, depth: 4, time: Duration::ZERO };
            let store = |folder: &Path| store::measure(load, folder, 8 << 20);
            let mut costs = in_new_folder(&std::env::temp_dir(), store).unwrap();
            costs.extend([frames::checksum(load), frames::framing(load).unwrap()]);
            let writes: Vec<_> = costs.iter().map(|cost| (cost.name, cost.writes)).collect();
            assert_eq!(writes, ["journal", "apply", "checksum", "framing"].map(|name| (name, 4)));
        }
    }
}
