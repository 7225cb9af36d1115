//! Resource limits for the child processes that parse users' data.

use nix::sys::resource::{Resource, getrlimit, setrlimit};

/// How far the hard CPU limit lies above the soft one. If they were equal, the kernel would send
/// `SIGKILL` instead of `SIGXCPU`, which looks like a lack of memory.
const CPU_SECONDS_GRACE: u64 = 10;

/// Limits the address space and CPU time of this process, a child that parses users' data.
pub fn limit_own_resources(memory_bytes: u64, cpu_seconds: u64) {
    lower_limit(Resource::RLIMIT_AS, memory_bytes, 0);
    lower_limit(Resource::RLIMIT_CPU, cpu_seconds, CPU_SECONDS_GRACE);
    lower_limit(Resource::RLIMIT_CORE, 0, 0);
    // If the host runs out of memory, the kernel should kill this process, not the coordinator.
    let _ = std::fs::write("/proc/self/oom_score_adj", "1000");
}

/// Sets a soft limit, and the hard limit `grace` above it, within the inherited hard limit.
fn lower_limit(resource: Resource, soft: u64, grace: u64) {
    let inherited = getrlimit(resource).map_or(u64::MAX, |(_, hard)| hard);
    let hard = inherited.min(soft + grace);
    // Continue even if a limit cannot be set: the parent still enforces its timeout.
    let _ = setrlimit(resource, hard.saturating_sub(grace).max(hard / 2), hard);
}
