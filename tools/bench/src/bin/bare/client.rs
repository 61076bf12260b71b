//! The client: keeps a workload in flight, and checksums what it writes and reads.

use std::hint::black_box;
use std::io::IoSlice;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use ashlar_bench::{Operation, Sequence, Workload};

use crate::NODES;
use crate::link::{BareLinks, CONTENT, HEAD_BYTES, Head, READ, WRITE, digest};

pub(crate) struct BareClient {
    links: BareLinks,
    /// Every write has this content, so that reads can be verified without stored checksums.
    content: Vec<u8>,
}

impl BareClient {
    pub(crate) fn new(links: BareLinks) -> Self {
        Self { content: vec![0x5a; links.shape.bytes], links }
    }

    /// Returns the number of operations, and their time. A workload without a duration has one for each block.
    pub(crate) fn run(mut self, workload: &Workload) -> anyhow::Result<(u64, Duration)> {
        let (shape, expected) = (self.links.shape, digest(&self.content));
        let mut sequence = Sequence::new(workload).context("the volume is too small")?;
        let blocks = workload.span_bytes / u64::from(workload.block_bytes);
        let mut free: Vec<u16> = (0..shape.depth).collect();
        let (began, mut operations) = (Instant::now(), 0);
        loop {
            let elapsed = began.elapsed();
            let left = match workload.duration {
                Duration::ZERO => usize::try_from(blocks - operations)?,
                duration if elapsed < duration => usize::MAX,
                _over => 0,
            };
            if left == 0 && free.len() == usize::from(shape.depth) {
                return Ok((operations, elapsed));
            }
            let slots = free.drain(..left.min(free.len()));
            operations += slots.len() as u64;
            self.submit(slots.map(|slot| (slot, sequence.draw())))?;
            ensure!(self.links.wait()?, "a node has ended");
            for (head, frame) in self.links.inputs.iter_mut().flat_map(|input| input.frames(shape))
            {
                let is_intact =
                    head.kind != CONTENT || digest(frame.split_at(HEAD_BYTES).1) == expected;
                ensure!(is_intact, "wrong checksum: was the volume filled?");
                free.push(head.slot);
            }
        }
    }

    /// Sends requests to their primaries, with one system call for each.
    fn submit(
        &mut self,
        requests: impl Iterator<Item = (u16, (Operation, u64))>,
    ) -> anyhow::Result<()> {
        let mut heads = [const { Vec::new() }; NODES];
        for (slot, (operation, offset)) in requests {
            let (kind, content) = match operation {
                Operation::Write => (WRITE, black_box(self.content.as_slice())),
                Operation::Read => (READ, [].as_slice()),
            };
            let [primary, ..] = self.links.shape.replicas(offset);
            let head = Head { kind, slot, digest: digest(content), offset }.encode();
            heads.get_mut(primary).context("no such node")?.push((head, content));
        }
        for (output, heads) in self.links.outputs.iter_mut().zip(&heads) {
            let parts = heads.iter().flat_map(|(head, content)| [head.as_slice(), content]);
            output.send(&mut parts.map(IoSlice::new).collect::<Vec<_>>())?;
        }
        Ok(())
    }
}
