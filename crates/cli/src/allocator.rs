//! Returns the free memory of glibc's allocator to the system. With another C library it does nothing.
//!
//! By itself glibc raises both thresholds to the largest block that was ever freed, up to 32 MiB, and from then on each thread's arena
//! keeps such blocks: a node then holds twice what it uses. See mallopt(3).

#![allow(unsafe_code, reason = "the C library has no other interface for this")]

/// Fixes the thresholds, unless the operator has set the allocator up. To be called before there is a second thread.
pub(crate) fn configure() {
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    {
        /// Blocks from this size on are mapped by themselves, and go back to the system when they are freed.
        const MAPPED_BYTES_MIN: libc::c_int = 1 << 20;
        /// Free bytes that an arena keeps at its end.
        const KEPT_BYTES_MAX: libc::c_int = 4 << 20;

        let names = ["GLIBC_TUNABLES", "MALLOC_MMAP_THRESHOLD_", "MALLOC_TRIM_THRESHOLD_"];
        if names.iter().all(|name| std::env::var_os(name).is_none()) {
            // SAFETY: both calls take numbers only, and no other thread allocates.
            unsafe {
                libc::mallopt(libc::M_MMAP_THRESHOLD, MAPPED_BYTES_MIN);
                libc::mallopt(libc::M_TRIM_THRESHOLD, KEPT_BYTES_MAX);
            }
        }
    }
}

/// Gives the pages back that are free now; takes a few milliseconds.
pub(crate) fn release_free_memory() {
    // SAFETY: the call takes a number, and locks each arena itself.
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    unsafe {
        libc::malloc_trim(0);
    }
}
