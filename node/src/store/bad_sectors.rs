//! Reads metadata around sectors that the disk cannot read. Callers decide what the loss of such a page means.

use std::ops::Range;

use ashlar_env::disk::{AlignedBuf, DiskError, DiskFile};

use super::OpenError;
use super::format::{PAGE, as_u64};

/// With more in one file, the disk or the path to it has failed, and nothing on it is given up.
const PAGES_MAX: usize = 32;

/// The unreadable pages of one file, by offset.
#[derive(Clone, Debug, Default)]
pub(super) struct BadSectors(Vec<(u64, DiskError)>);

impl BadSectors {
    /// Reads whole pages. One that is unreadable at a second attempt is noted, and reads as zeros.
    pub(super) fn read(
        &mut self,
        file: &dyn DiskFile,
        pages: &mut [u8],
        offset: u64,
    ) -> Result<(), DiskError> {
        match file.read_at(pages, offset) {
            Err(error) if error.is_medium_error() => {}
            other => return other,
        }
        for (page, offset) in pages.chunks_mut(PAGE).zip((offset..).step_by(PAGE)) {
            match file.read_at(page, offset) {
                Err(error) if error.is_medium_error() && self.0.len() < PAGES_MAX => {
                    tracing::warn!(offset, %error, "a page of the store is unreadable");
                    page.fill(0);
                    self.0.push((offset, error));
                }
                other => other?,
            }
        }
        Ok(())
    }

    /// Whether one of them begins in this range of the file.
    pub(super) fn any_in(&self, range: Range<u64>) -> bool {
        self.0.iter().any(|(offset, _)| range.contains(offset))
    }

    pub(super) fn has(&self, offset: u64) -> bool {
        self.any_in(offset..offset + as_u64(PAGE))
    }

    /// Leaves a page to the caller, who knows its content.
    pub(super) fn forget(&mut self, offset: u64) {
        self.0.retain(|(at, _)| *at != offset);
    }

    /// Writes the zeros that they were taken for. The disk then replaces the sectors, and their content cannot return.
    pub(super) fn wipe(&self, file: &dyn DiskFile) -> Result<(), DiskError> {
        self.0.iter().try_for_each(|(at, _)| file.write_durable(&AlignedBuf::zeroed(PAGE), *at))
    }

    /// Reports fatal damage as the read error that may have caused it. The store then stays in place for another try.
    pub(super) fn explain(&self, error: OpenError) -> OpenError {
        match (error, self.0.first()) {
            (OpenError::Damaged { .. }, Some((_, cause))) => cause.clone().into(),
            (error, _) => error,
        }
    }
}
