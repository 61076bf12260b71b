//! Memory aligned for O_DIRECT.
//!
//! A zeroed allocation of fixed length, aligned to [`IO_ALIGN`]. It can be passed on as `Bytes`
//! without a copy (`Bytes::from_owner`).

use std::fmt;
use std::ops::{Deref, DerefMut};

use super::IO_ALIGN;

/// An owned byte buffer whose address is a multiple of [`IO_ALIGN`].
pub struct AlignedBuf {
    /// Padding, then the buffer. It never grows, so it never moves.
    memory: Vec<u8>,
    padding: usize,
}

impl AlignedBuf {
    /// `len` zero bytes, rounded up to a non-zero multiple of [`IO_ALIGN`]. Fresh pages from the kernel take no memory
    /// until they are touched; an aligned allocation would write zeroes to all of them.
    #[must_use]
    pub fn zeroed(len: usize) -> Self {
        let len = len.max(1).next_multiple_of(IO_ALIGN);
        let mut memory = vec![0; len + IO_ALIGN];
        let padding = memory.as_ptr().addr().wrapping_neg() % IO_ALIGN;
        memory.truncate(padding + len);
        Self { memory, padding }
    }

    /// A buffer that starts with a copy of `bytes`; the rest is zero.
    #[must_use]
    pub fn copied(bytes: &[u8]) -> Self {
        let mut buf = Self::zeroed(bytes.len());
        if let Some(head) = buf.get_mut(..bytes.len()) {
            head.copy_from_slice(bytes);
        }
        buf
    }
}

impl Deref for AlignedBuf {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        self.memory.split_at(self.padding).1
    }
}

impl DerefMut for AlignedBuf {
    fn deref_mut(&mut self) -> &mut [u8] {
        self.memory.split_at_mut(self.padding).1
    }
}

impl AsRef<[u8]> for AlignedBuf {
    fn as_ref(&self) -> &[u8] {
        self
    }
}

impl fmt::Debug for AlignedBuf {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "AlignedBuf({} bytes)", self.len())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn is_aligned_zeroed_and_rounded_up() {
        let buf = AlignedBuf::zeroed(5000);
        assert_eq!(buf.len(), 8192);
        assert_eq!(buf.as_ptr().addr() % IO_ALIGN, 0);
        assert!(buf.iter().all(|b| *b == 0));
        assert_eq!(&AlignedBuf::copied(b"abc")[..4], b"abc\0");
    }

    /// A large frame that a peer announces but never sends must not consume memory.
    #[test]
    fn new_pages_take_no_memory_until_they_are_used() {
        use std::os::unix::fs::FileExt;
        // Large enough that the C library maps fresh pages, whatever other tests have freed.
        let buf = AlignedBuf::zeroed(256 << 20);
        let size = nix::unistd::sysconf(nix::unistd::SysconfVar::PAGE_SIZE).unwrap().unwrap();
        let page = (buf.as_ptr().addr() + buf.len() / 2) as u64 / size.unsigned_abs();
        let mut entry = [0; 8];
        let pages = std::fs::File::open("/proc/self/pagemap").unwrap();
        pages.read_exact_at(&mut entry, page * 8).unwrap();
        assert_eq!(u64::from_ne_bytes(entry) >> 63, 0, "the page is present");
    }
}
