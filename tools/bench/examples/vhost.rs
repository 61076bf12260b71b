//! Runs a load on a vhost-user-blk socket, as a guest's driver would, and reports it as `ashlar bench` does.
//!
//! `vhost SOCKET BLOCK_KIB DEPTH random|sequential READ_PERCENT SECONDS`
#![allow(clippy::print_stdout, reason = "the report")]

use std::mem::MaybeUninit;
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use blkio::{Blkio, ReqFlags};
use hdrhistogram::Histogram;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

fn main() -> anyhow::Result<()> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [socket, kib, depth, access, reads, seconds] = arguments.as_slice() else {
        bail!("usage: SOCKET BLOCK_KIB DEPTH random|sequential READ_PERCENT SECONDS");
    };
    let (block, depth, reads) =
        (kib.parse::<usize>()? << 10, depth.parse::<usize>()?, reads.parse()?);
    let mut device = Blkio::new("virtio-blk-vhost-user")?;
    device.set_str("path", socket)?;
    device.connect()?;
    let mut queue = device.start()?.queues.pop().context("no queue")?;
    let memory = device.alloc_mem_region(block * depth)?;
    device.map_mem_region(&memory)?;
    let file = format!("/proc/self/fd/{}", memory.fd);
    std::io::Write::write_all(
        &mut std::fs::File::options().write(true).open(file)?,
        &vec![0xa5; block * depth],
    )?;
    let (blocks, mut next, mut rng) =
        (device.get_u64("capacity")? / block as u64, 0, SmallRng::seed_from_u64(1));
    let (began, mut latency) = (Instant::now(), Histogram::<u64>::new(3)?);
    let (end, mut started) = (began + Duration::from_secs(seconds.parse()?), vec![began; depth]);
    let mut done: Vec<_> = (0..depth).map(|_| MaybeUninit::uninit()).collect();
    let mut free: Vec<usize> = (0..depth).collect();
    while Instant::now() < end {
        for slot in free.drain(..) {
            next =
                if access == "random" { rng.random_range(0..blocks) } else { (next + 1) % blocks };
            let (offset, buffer) = (next * block as u64, (memory.addr + slot * block) as *mut u8);
            match rng.random_ratio(reads, 100) {
                true => queue.read(offset, buffer, block, slot, ReqFlags::empty()),
                false => queue.write(offset, buffer, block, slot, ReqFlags::empty()),
            }
            *started.get_mut(slot).context("no slot")? = Instant::now();
        }
        let count = queue.do_io(&mut done, 1, None, None)?;
        for one in done.iter().take(count) {
            #[allow(unsafe_code, reason = "the library's interface")]
            // SAFETY: it has filled so many.
            let one = unsafe { one.assume_init_ref() };
            ensure!(one.ret == 0, "a request failed with {}", one.ret);
            latency.record(
                started.get(one.user_data).context("no slot")?.elapsed().as_micros().try_into()?,
            )?;
            free.push(one.user_data);
        }
    }
    let iops = u128::from(latency.len()) * 1_000_000 / began.elapsed().as_micros();
    println!(
        r#"{{"iops": {iops}, "latency": {{"p999_micros": {}}}}}"#,
        latency.value_at_quantile(0.999)
    );
    Ok(())
}
