//! Huge pages for I/O buffers, and the return of unused memory to the host.

mod arena;
mod free_ranges;

use std::sync::atomic::{AtomicBool, Ordering};

use nix::sys::prctl::{get_thp_disable, set_thp_disable};

pub use arena::HugeBuf;

static ONLY_FOR_BUFFERS: AtomicBool = AtomicBool::new(false);

/// From now on only [`HugeBuf`] gets huge pages, whatever the C library asks for.
///
/// # Errors
/// If a sandbox refuses the call.
pub fn keep_huge_pages_for_buffers() -> nix::Result<()> {
    // If the operator has disabled them, they stay so.
    ONLY_FOR_BUFFERS.fetch_or(!get_thp_disable()?, Ordering::SeqCst);
    set_thp_disable(true)
}

/// The kernel has only one switch for the whole process, so that is lifted for a moment.
fn with_huge_pages(touch: impl FnOnce()) {
    let is_lifted = ONLY_FOR_BUFFERS.load(Ordering::SeqCst) && set_thp_disable(false).is_ok();
    touch();
    if is_lifted {
        set_thp_disable(true).ok();
    }
}

/// Returns the free pages to the kernel. By itself, the GNU C library returns only those at the heap's end. Blocks
/// other threads' allocations meanwhile, for some milliseconds.
pub fn release_free_pages() {
    arena::release_free_pages();
    #[cfg(target_env = "gnu")]
    #[allow(unsafe_code, reason = "neither the standard library nor nix wraps it")]
    // SAFETY: it takes no pointer, touches only free memory, and locks the heap itself.
    unsafe {
        libc::malloc_trim(0);
    }
}
