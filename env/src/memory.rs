//! Returns unused memory to the host.

/// Returns the free pages of the heap to the kernel. By itself, the GNU C library returns only those at its end. Blocks
/// other threads' allocations meanwhile, for some milliseconds.
pub fn release_free_pages() {
    #[cfg(target_env = "gnu")]
    #[allow(unsafe_code, reason = "neither the standard library nor nix wraps it")]
    // SAFETY: it takes no pointer, touches only free memory, and locks the heap itself.
    unsafe {
        libc::malloc_trim(0);
    }
}
