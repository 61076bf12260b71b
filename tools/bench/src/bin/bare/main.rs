//! A bare replicator: the floor for any store that keeps three journalled, checksummed copies over TCP.
//!
//! It has the layout of a zone of `ashlar dev` (four node processes, chunks of 64 MiB) and makes the system calls that a
//! request needs, but has no protocol, no index, no runtime and no background work. It survives no failure.
//! `cargo xtask floor` runs it beside Ashlar, and `docs/internals/decisions/0022-data-path.md` has the conclusions.
//!
//! It prints the operations per second, and the microseconds of CPU time per operation of all its processes.
#![allow(clippy::print_stdout, reason = "this tool prints its results")]

mod client;
mod link;
mod node;

use std::io::{BufRead, BufReader};
use std::net::{Ipv4Addr, TcpListener};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use ashlar_bench::{CpuTime, Pattern, Workload};
use ashlar_types::limit::IO_BYTES_MAX;

use client::BareClient;
use link::{BareLinks, RunShape};
use node::BareNode;

const USAGE: &str = "usage: bare FOLDER sleep|spin KIB DEPTH random|sequential READ_PERCENT SECONDS
With 0 seconds it fills the volume. Its files stay in FOLDER, which should be on tmpfs.";

/// First argument that makes this program run as a node.
const NODE: &str = "--node";
const NODES: usize = 4;
const CHUNK_BYTES: u64 = 64 << 20;
const VOLUME_BYTES: u64 = 1 << 30;
/// Limit on the bytes in flight, for which each connection has a buffer.
const IN_FLIGHT_BYTES_MAX: usize = 16 << 20;

fn main() -> anyhow::Result<()> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
    match arguments.as_slice() {
        [NODE, folder, wait, kib, depth, ports @ ..] => {
            // Until the client has connected, nothing else would end it.
            nix::sys::prctl::set_pdeathsig(nix::sys::signal::Signal::SIGKILL)?;
            let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
            let ports = ports.iter().map(|port| port.parse()).collect::<Result<Vec<_>, _>>()?;
            let links = BareLinks::connect(shape(wait, kib, depth)?, &ports)?;
            println!("{}", listener.local_addr()?.port());
            BareNode::open(Path::new(folder), links, &listener)?.serve()
        }
        [folder, wait, kib, depth, access, reads, seconds] => {
            let shape = shape(wait, kib, depth)?;
            let workload = workload(shape, access, reads.parse()?, seconds.parse()?)?;
            measure(&[NODE, folder, wait, kib, depth], shape, &workload)
        }
        _ => bail!(USAGE),
    }
}

fn shape(wait: &str, kib: &str, depth: &str) -> anyhow::Result<RunShape> {
    let (bytes, depth) = (kib.parse::<usize>()?.saturating_mul(1024), depth.parse::<u16>()?);
    let is_size = bytes.is_power_of_two() && (4096..=IO_BYTES_MAX).contains(&bytes);
    ensure!(is_size, "KIB is a power of two from 4 to {}", IO_BYTES_MAX / 1024);
    let depth_max = (IN_FLIGHT_BYTES_MAX / bytes).min(256);
    ensure!((1..=depth_max).contains(&depth.into()), "DEPTH is from 1 to {depth_max}");
    ensure!(["sleep", "spin"].contains(&wait), USAGE);
    Ok(RunShape { bytes, depth, spins: wait == "spin", chunk_bytes: CHUNK_BYTES })
}

fn workload(shape: RunShape, access: &str, reads: u8, seconds: u16) -> anyhow::Result<Workload> {
    let pattern = match access {
        "random" => Pattern::Random,
        "sequential" => Pattern::Sequential,
        _ => bail!(USAGE),
    };
    Ok(Workload {
        pattern,
        read_percent: reads,
        block_bytes: u32::try_from(shape.bytes)?,
        depth: shape.depth.into(),
        flush: false,
        duration: Duration::from_secs(seconds.into()),
        span_bytes: VOLUME_BYTES,
        seed: 1,
    })
}

/// Node processes; stopped when dropped.
#[derive(Default)]
struct RunningNodes(Vec<Child>);

impl Drop for RunningNodes {
    fn drop(&mut self) {
        for process in &mut self.0 {
            // It may already have exited when a connection closed.
            process.kill().ok();
            process.wait().ok();
        }
    }
}

fn measure(arguments: &[&str], shape: RunShape, workload: &Workload) -> anyhow::Result<()> {
    let (mut nodes, mut ports) = (RunningNodes::default(), Vec::<u16>::new());
    for _ in 0..NODES {
        let mut command = Command::new(std::env::current_exe()?);
        command.args(arguments).args(ports.iter().map(u16::to_string)).stdout(Stdio::piped());
        let mut process = command.spawn()?;
        let output = process.stdout.take();
        nodes.0.push(process);
        let port = BufReader::new(output.context("a node has no output")?).lines().next();
        ports.push(port.context("a node has ended")??.parse()?);
    }
    let processes: Vec<u32> = nodes.0.iter().map(Child::id).chain([std::process::id()]).collect();
    let client = BareClient::new(BareLinks::connect(shape, &ports)?);
    let before = CpuTime::of(&processes);
    let (operations, elapsed) = client.run(workload)?;
    let cpu = CpuTime::of(&processes).since(before);
    let operations = operations as f64;
    println!(
        "{:.0} {:.2}",
        operations / elapsed.as_secs_f64(),
        cpu.as_secs_f64() * 1e6 / operations
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::FileExt;

    /// Runs a workload on nodes that are threads.
    fn run(folder: &Path, shape: RunShape, workload: &Workload) -> anyhow::Result<u64> {
        std::thread::scope(|scope| {
            let mut ports = Vec::new();
            for _ in 0..NODES {
                let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
                let links = BareLinks::connect(shape, &ports).unwrap();
                ports.push(listener.local_addr().unwrap().port());
                scope.spawn(move || BareNode::open(folder, links, &listener)?.serve());
            }
            Ok(BareClient::new(BareLinks::connect(shape, &ports).unwrap()).run(workload)?.0)
        })
    }

    #[test]
    fn each_write_reaches_three_nodes_and_reads_notice_other_content() {
        for (kib, wait) in [("4", "sleep"), ("1024", "spin")] {
            let folder = tempfile::tempdir().unwrap();
            let shape = shape(wait, kib, "8").unwrap();
            let shape = RunShape { chunk_bytes: shape.bytes as u64, ..shape };
            let run = |reads| {
                let whole = workload(shape, "sequential", reads, 0).unwrap();
                run(folder.path(), shape, &Workload { span_bytes: 12 * shape.chunk_bytes, ..whole })
            };
            assert_eq!((run(0).unwrap(), run(100).unwrap()), (12, 12));
            let mut options = std::fs::File::options();
            let open = |node| {
                options.read(true).write(true).open(folder.path().join(format!("data-{node}")))
            };
            let files: Vec<_> = (0..NODES).map(open).map(Result::unwrap).collect();
            for offset in (0..12).map(|chunk| chunk * shape.chunk_bytes) {
                let has = |file: &&std::fs::File| {
                    let mut first = [0];
                    file.read_at(&mut first, offset).unwrap();
                    first != [0]
                };
                assert_eq!(files.iter().filter(has).count(), 3);
            }
            files.iter().for_each(|file| file.write_all_at(b"other", 0).unwrap());
            assert!(run(100).unwrap_err().to_string().contains("checksum"));
        }
    }

    #[test]
    fn loads_that_need_much_memory_or_that_no_node_takes_are_refused() {
        for (kib, depth) in [("2", "1"), ("12", "1"), ("4", "0"), ("4", "257"), ("1024", "17")] {
            assert!(shape("sleep", kib, depth).is_err(), "{kib} {depth}");
        }
    }
}
