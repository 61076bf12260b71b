//! Reading one record back by its index.

use ashlar_env::disk::{AlignedBuf, IO_ALIGN};

use crate::format::{self, RECORD_HEAD, RecordKind};
use crate::{Log, LogError, RecordPosition, as_u64, as_usize};

impl Log {
    /// The payload of record `index`, pending or stored; its checksum is verified.
    ///
    /// # Errors
    /// `OutOfRange`, `Damaged`, `Disk`, `Failed`.
    pub fn read(&self, index: u64) -> Result<Vec<u8>, LogError> {
        if self.failed {
            return Err(LogError::Failed);
        }
        let (first, next) = (self.first, self.next_index());
        let out_of_range = || LogError::OutOfRange { index, first, next };
        let at = index.checked_sub(first).ok_or_else(out_of_range)?;
        match self.places.get(as_usize(at)).ok_or_else(out_of_range)? {
            RecordPosition::Pending(nth) => {
                let Some(waiting) = self.pending.get(*nth) else {
                    unreachable!("record {index} is missing from the pending records")
                };
                Ok(waiting.payload.clone())
            }
            RecordPosition::Stored { segment, offset, len } => {
                self.read_stored(index, *segment, *offset, *len)
            }
        }
    }

    fn read_stored(
        &self,
        index: u64,
        segment: u64,
        offset: u64,
        len: usize,
    ) -> Result<Vec<u8>, LogError> {
        let damaged = |why| LogError::Damaged { segment, offset, why };
        let Some(found) = self.segments.find(segment) else {
            return Err(damaged("the segment of a live record is missing"));
        };
        let into = as_usize(offset % as_u64(IO_ALIGN));
        let mut buf = AlignedBuf::zeroed(into + RECORD_HEAD + len);
        found.file.read_at(&mut buf, offset - as_u64(into))?;
        let record = format::read_record(buf.split_at(into).1);
        let Some((head, payload, _)) = record else {
            return Err(damaged("checksum mismatch in a synced record"));
        };
        if head.kind != RecordKind::Entry || head.index != index || head.segment != segment {
            return Err(damaged("found a different record at its offset"));
        }
        Ok(payload.to_vec())
    }
}
