//! Sets up jemalloc as the global allocator.
//!
//! The C library's allocator took over a quarter of a busy coordinator's time and did not release
//! memory after a load spike. mimalloc is as fast as jemalloc but uses more memory.
//!
//! jemalloc's page size is fixed at build time, so `.cargo/config.toml` sets it to the largest that
//! Arm hosts have.
#![expect(
    unsafe_code,
    reason = "jemalloc is configured through an exported symbol, and the C allocator through an FFI call"
)]

use std::ffi::{CStr, c_char};

use tikv_jemalloc_ctl::{background_thread, max_background_threads};
use tikv_jemallocator::Jemalloc;

#[global_allocator]
static ALLOCATOR: Jemalloc = Jemalloc;

/// jemalloc settings that reduce resident memory:
///
/// * All threads share two arenas. The default is four per CPU, each with its own fragmentation.
/// * Free memory returns to the OS after one second.
/// * Large allocations bypass the per-thread caches.
/// * Small allocations are not split from a large, previously used extent. HTTP/2 has a mostly
///   unwritten buffer per connection, which would then be fully resident.
const SETTINGS: &CStr = c"narenas:2,lg_tcache_max:12,cache_oblivious:false,dirty_decay_ms:1000,muzzy_decay_ms:0,lg_extent_max_active_fit:0";

/// A pointer to a C string.
#[repr(transparent)]
struct CStrPtr(*const c_char);

// SAFETY: the pointer refers to an immutable static string.
unsafe impl Sync for CStrPtr {}

// SAFETY: this symbol name is reserved for jemalloc, which reads it as a C string pointer on the
// first allocation.
#[unsafe(export_name = "_rjem_malloc_conf")]
static CONF: CStrPtr = CStrPtr(SETTINGS.as_ptr());

/// Limits the C library's allocator to one arena. Must be called before any thread starts.
///
/// zstd allocates from the C library and would leave a megabyte in every arena.
pub(crate) fn limit_malloc_arenas() {
    #[cfg(target_env = "gnu")]
    // SAFETY: `mallopt` takes two integers and sets a limit under the library's own lock.
    unsafe {
        nix::libc::mallopt(nix::libc::M_ARENA_MAX, 1);
    }
}

/// Starts jemalloc's background thread, which releases memory after a burst even if the process
/// then idles.
///
/// Agents and coordinators need this because they run for months next to other workloads. A shim
/// must not call it, because it must not have extra threads.
pub(crate) fn start_jemalloc_background_thread() {
    let result = max_background_threads::write(1).and_then(|()| background_thread::write(true));
    if let Err(error) = result {
        tracing::warn!(%error, "failed to start jemalloc's background thread; free memory is not released while idle");
    }
}
