//! The allocator of this program: jemalloc.
//!
//! The C library's took over a quarter of a busy coordinator's time, and kept what a load had taken.
#![expect(
    unsafe_code,
    reason = "jemalloc finds its settings by the name of a symbol, the C library by a call"
)]

use std::ffi::{CStr, c_char};

use tikv_jemalloc_ctl::{background_thread, max_background_threads};
use tikv_jemallocator::Jemalloc;

#[global_allocator]
static ALLOCATOR: Jemalloc = Jemalloc;

/// Threads share two heaps; by default there are four for each processor, each with gaps of its own. What is free goes
/// back to the system after a second. Of large pieces no thread keeps any for itself. And no small piece is cut from a large one
/// that was used before: HTTP/2 has a buffer for each connection that it hardly writes to, and all of it would be resident.
const SETTINGS: &CStr = c"narenas:2,lg_tcache_max:12,cache_oblivious:false,dirty_decay_ms:1000,muzzy_decay_ms:0,lg_extent_max_active_fit:0";

/// A pointer to text, as C has it.
#[repr(transparent)]
struct CStrPtr(*const c_char);

// SAFETY: it points to a constant.
unsafe impl Sync for CStrPtr {}

// SAFETY: jemalloc looks for a pointer to text by this name, which is its own, when memory is first asked for.
#[unsafe(export_name = "_rjem_malloc_conf")]
static CONF: CStrPtr = CStrPtr(SETTINGS.as_ptr());

/// Has all threads share one heap of the C library; to be called before any is started. zstd has its memory from there, and a
/// megabyte of it stays in each heap.
pub(crate) fn share_the_c_heap() {
    #[cfg(target_env = "gnu")]
    // SAFETY: it takes two numbers, and sets a limit under the library's own lock.
    unsafe {
        nix::libc::mallopt(nix::libc::M_ARENA_MAX, 1);
    }
}

/// Has agents and coordinators give back what a burst took though they rest afterwards: they live for months, beside other
/// people's work. It starts a thread, which a shim must not have.
pub(crate) fn give_back_at_rest() {
    let begun = max_background_threads::write(1).and_then(|()| background_thread::write(true));
    if let Err(error) = begun {
        tracing::warn!(%error, "free memory is given back only while there is work");
    }
}
