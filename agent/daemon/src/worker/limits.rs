//! A worker's limits on memory, CPU, processes and open files.

use nix::sys::resource::{Resource, getrlimit};
use runyard_proto::agent as wire;
use runyard_runtime::{CgroupLimits, Isolation, PIDS_BY_NAMESPACE_MIN};

/// Maximum number of processes and threads per worker, which contains a fork bomb.
pub(super) const PIDS_MAX: u64 = 32_768;
/// A stage's soft limit on open files, unless the host allows fewer or the stage raises it
/// (`ulimit -n`). Data loaders use one descriptor per tensor in flight, but some old software
/// closes every possible descriptor, so the limit is not higher.
const OPEN_FILES_LIMIT: u64 = 65_536;
/// Minimum CPU share of a server, in millicores. The CPU that it requests for placement says little
/// about what it needs to serve a request.
const SERVER_CPU_MILLI: u64 = 1_000;

/// Returns the rlimits for a stage's processes. A stage may raise them up to the host's hard
/// limits.
pub(super) fn rlimits() -> Vec<(i32, u64, u64)> {
    let raise = |(soft, hard): (u64, u64)| (soft.max(OPEN_FILES_LIMIT.min(hard)), hard);
    // Disable core dumps: that of a training job is as large as its memory, and lands in its
    // workspace.
    let disable = |(_, hard): (u64, u64)| (0, hard);
    let files = getrlimit(Resource::RLIMIT_NOFILE).map(raise);
    let core = getrlimit(Resource::RLIMIT_CORE).map(disable);

    let limits = [(Resource::RLIMIT_NOFILE, files), (Resource::RLIMIT_CORE, core)];
    let to_rlimit = |(resource, limit): (Resource, nix::Result<(u64, u64)>)| {
        let (soft, hard) = limit.ok()?;
        Some((resource as i32, soft, hard))
    };
    limits.into_iter().filter_map(to_rlimit).collect()
}

pub(super) fn cgroup_limits(isolation: &Isolation, spec: &wire::WorkerSpec) -> CgroupLimits {
    let cgroups = &isolation.cgroups;
    let requested = spec.resources.as_ref().map_or(0, |resources| resources.memory_bytes);
    let memory_bytes = Some(requested).filter(|bytes| *bytes > 0 && cgroups.can_limit("memory"));
    let can_limit_pids = cgroups.can_limit("pids") || namespace_limits_pids(isolation, PIDS_MAX);
    let pids = can_limit_pids.then_some(PIDS_MAX);
    let cpu_milli = cgroups.can_limit("cpu").then(|| cpu_share_milli(spec));
    CgroupLimits { memory_bytes, pids, cpu_milli }
}

/// Returns a worker's CPU share under contention, in millicores. This is not a limit: the worker
/// may use CPU that others leave idle.
pub(super) fn cpu_share_milli(spec: &wire::WorkerSpec) -> u64 {
    let requested = spec.resources.as_ref().map_or(0, |resources| resources.cpu_milli);
    let minimum = if spec.serve.is_some() { SERVER_CPU_MILLI } else { 1 };
    requested.max(minimum)
}

/// Returns whether the stage's PID namespace can enforce this process limit without a cgroup.
pub(super) fn namespace_limits_pids(isolation: &Isolation, pids: u64) -> bool {
    isolation.pids_by_namespace && pids >= PIDS_BY_NAMESPACE_MIN
}
