//! A node: one thread that reads all sockets, writes the journal once, and writes each socket once.
//!
//! As in a real store, small writes go to the journal and then to their place, and large ones only to their place. But
//! it writes no map and no checkpoints, and never syncs the data file for small writes.

use std::fs::File;
use std::io::{self, IoSlice};
use std::net::TcpListener;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;

use anyhow::{Context, bail, ensure};
use ashlar_env::disk::AlignedBuf;
use nix::fcntl::OFlag;
use nix::sys::uio::pwritev;

use crate::NODES;
use crate::link::{BareLinks, CONTENT, HEAD_BYTES, Head, Output, READ, WRITE, WRITTEN, digest};

/// The last of a node's connections.
const CLIENT: usize = NODES - 1;
const JOURNAL_BYTES: usize = 32 << 20;
/// Writes of this size bypass the journal.
const BYPASS_BYTES: usize = 256 << 10;

pub(crate) struct BareNode {
    number: usize,
    links: BareLinks,
    files: Files,
    /// By connection.
    replies: Vec<ReplyBuffer>,
    /// By slot: secondaries that have not acknowledged its write.
    awaited: Vec<u8>,
}

struct Files {
    journal: File,
    journal_end: usize,
    data: File,
}

/// Frames to be sent. The buffer is reused, so that reads need not clear it.
struct ReplyBuffer {
    buffer: AlignedBuf,
    filled: usize,
}

impl ReplyBuffer {
    /// Adds a frame, and returns the place for its content.
    fn add(&mut self, head: Head, content_bytes: usize) -> anyhow::Result<&mut [u8]> {
        let begin = self.filled;
        self.filled += HEAD_BYTES + content_bytes;
        let frame = self.buffer.get_mut(begin..self.filled).context("too many requests")?;
        let (start, content) = frame.split_at_mut(HEAD_BYTES);
        start.copy_from_slice(&head.encode());
        Ok(content)
    }
}

impl BareNode {
    /// `links` has the connections to the earlier nodes.
    pub(crate) fn open(
        folder: &Path,
        mut links: BareLinks,
        listener: &TcpListener,
    ) -> io::Result<Self> {
        let (number, depth) = (links.inputs.len(), usize::from(links.shape.depth));
        links.accept(listener)?;
        let open = |name: &str, flags: OFlag| {
            let mut options = File::options();
            options.read(true).write(true).create(true).custom_flags(flags.bits());
            options.open(folder.join(format!("{name}-{number}")))
        };
        let (journal, data) = (open("journal", OFlag::O_DSYNC)?, open("data", OFlag::empty())?);
        let replies = |_| ReplyBuffer {
            buffer: AlignedBuf::zeroed(depth * (HEAD_BYTES + links.shape.bytes)),
            filled: 0,
        };
        let (replies, awaited) = ((0..NODES).map(replies).collect(), vec![0; depth]);
        Ok(Self { number, links, files: Files { journal, journal_end: 0, data }, replies, awaited })
    }

    /// Serves until a connection ends.
    pub(crate) fn serve(mut self) -> anyhow::Result<()> {
        while self.links.wait()? {
            self.turn()?;
        }
        Ok(())
    }

    fn turn(&mut self) -> anyhow::Result<()> {
        let shape = self.links.shape;
        let (mut writes, mut mirrors) = (Vec::new(), [const { Vec::new() }; NODES]);
        let mut acknowledges = false;
        for (from, input) in self.links.inputs.iter_mut().enumerate() {
            for (head, frame) in input.frames(shape) {
                let awaited =
                    self.awaited.get_mut(usize::from(head.slot)).context("no such slot")?;
                let to = if head.kind == WRITTEN { CLIENT } else { from };
                let replies = self.replies.get_mut(to).context("no such connection")?;
                match head.kind {
                    WRITE => {
                        ensure!(
                            digest(frame.split_at(HEAD_BYTES).1) == head.digest,
                            "wrong checksum"
                        );
                        writes.push((head.offset, frame));
                        if from != CLIENT {
                            acknowledges = true;
                            replies.add(Head { kind: WRITTEN, ..head }, 0)?;
                            continue;
                        }
                        *awaited = 2;
                        for node in shape.replicas(head.offset).into_iter().skip(1) {
                            let to = mirrors.get_mut(node - usize::from(node > self.number));
                            to.context("no such node")?.push(IoSlice::new(frame));
                        }
                    }
                    WRITTEN => {
                        *awaited = awaited.checked_sub(1).context("acknowledged too often")?;
                        if *awaited == 0 {
                            replies.add(head, 0)?;
                        }
                    }
                    READ => {
                        let content = replies.add(Head { kind: CONTENT, ..head }, shape.bytes)?;
                        self.files.data.read_exact_at(content, head.offset)?;
                    }
                    kind => bail!("a frame of kind {kind}"),
                }
            }
        }
        let is_large = shape.bytes >= BYPASS_BYTES;
        // Mirrors leave first if they can, so that all replicas write in parallel.
        if acknowledges {
            self.files.make_durable(&writes, is_large)?;
        }
        send(&mut self.links.outputs, mirrors, &mut self.replies)?;
        if !acknowledges {
            self.files.make_durable(&writes, is_large)?;
        }
        if is_large { Ok(()) } else { Ok(self.files.place(&writes)?) }
    }
}

fn send(
    outputs: &mut [Output],
    mirrors: [Vec<IoSlice<'_>>; NODES],
    replies: &mut [ReplyBuffer],
) -> io::Result<()> {
    for ((output, mirrors), replies) in outputs.iter_mut().zip(mirrors).zip(replies) {
        let (mut parts, filled): (Vec<IoSlice<'_>>, _) =
            (mirrors, std::mem::take(&mut replies.filled));
        if filled > 0 {
            parts.push(IoSlice::new(replies.buffer.split_at(filled).0));
        }
        output.send(&mut parts)?;
    }
    Ok(())
}

impl Files {
    fn make_durable(&mut self, writes: &[(u64, &[u8])], is_large: bool) -> anyhow::Result<()> {
        if writes.is_empty() {
            return Ok(());
        }
        if is_large {
            self.place(writes)?;
            self.data.sync_data()?;
        }
        let journalled = |frame: &[u8]| if is_large { HEAD_BYTES } else { frame.len() };
        let records =
            writes.iter().map(|(_, frame)| IoSlice::new(frame.split_at(journalled(frame)).0));
        let records: Vec<_> = records.collect();
        let bytes: usize = records.iter().map(|record| record.len()).sum();
        if self.journal_end + bytes > JOURNAL_BYTES {
            self.journal_end = 0;
        }
        let written = pwritev(&self.journal, &records, self.journal_end.try_into()?)?;
        ensure!(written == bytes, "the disk is full");
        self.journal_end += bytes;
        Ok(())
    }

    fn place(&self, writes: &[(u64, &[u8])]) -> io::Result<()> {
        let mut contents =
            writes.iter().map(|(offset, frame)| (frame.split_at(HEAD_BYTES).1, *offset));
        contents.try_for_each(|(content, offset)| self.data.write_all_at(content, offset))
    }
}
