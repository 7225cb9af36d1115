//! Inspects what a host offers for passing GPUs and InfiniBand adapters to containers.

use std::os::unix::fs::FileTypeExt as _;
use std::path::{Path, PathBuf};

use nix::sys::resource::{Resource, getrlimit};
use nix::unistd::{AccessFlags, access};

use super::cdi::{self, GpuCdiSpec};
use super::engine::{ContainerEngine, find_on_path};

/// The program that Docker runs for `--gpus`.
const GPU_HOOK: &str = "nvidia-container-runtime-hook";
/// The bit of `CAP_SYS_RESOURCE`, which allows raising a hard limit.
const CAP_SYS_RESOURCE: u64 = 1 << 24;

/// Something that an operator must fix on a host.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{problem}; {remedy}")]
pub struct HostProblem {
    /// What is wrong.
    pub problem: String,
    /// How to fix it.
    pub remedy: String,
}

/// The state of the host at one moment. It is read for every container, because specifications and
/// drivers change while the agent runs.
#[derive(Debug, Clone, Default)]
pub(super) struct HostDevices {
    /// The Container Device Interface (CDI) specifications of the GPUs.
    pub(super) cdi_specs: Vec<GpuCdiSpec>,
    /// Whether NVIDIA's hook for Docker's `--gpus` is installed.
    pub(super) has_gpu_hook: bool,
    /// The InfiniBand device files that the engine can pass on.
    pub(super) rdma_devices: Vec<PathBuf>,
    /// The InfiniBand device files that the user of a rootless engine may not open.
    pub(super) rdma_denied: Vec<PathBuf>,
    /// This process's limit on locked memory in bytes, or `u64::MAX`.
    pub(super) memlock_bytes: u64,
    /// Whether the engine may exceed hard limits. A container that asks for more than the engine
    /// may grant does not start.
    pub(super) can_raise_limits: bool,
}

impl HostDevices {
    /// Inspects this host. Blocks briefly.
    pub(super) fn inspect(engine: &ContainerEngine) -> Self {
        let can_open = |path: &PathBuf| {
            !engine.rootless || access(path, AccessFlags::R_OK | AccessFlags::W_OK).is_ok()
        };
        let (rdma, rdma_denied) =
            rdma_devices(Path::new("/dev/infiniband")).into_iter().partition(can_open);

        let read = |path| std::fs::read_to_string(path).unwrap_or_default();
        Self {
            cdi_specs: cdi::gpu_specs(&engine.cdi_folders),
            has_gpu_hook: find_on_path(GPU_HOOK).is_some(),
            rdma_devices: rdma,
            rdma_denied,
            memlock_bytes: getrlimit(Resource::RLIMIT_MEMLOCK).map_or(0, |(soft, _)| soft),
            can_raise_limits: !engine.rootless
                && root_can_raise_limits(&read("/proc/self/status"), &read("/proc/self/uid_map")),
        }
    }
}

/// Returns the device files for RDMA traffic in `folder`. Those that manage the fabric (`umad`,
/// `issm`) are left out.
fn rdma_devices(folder: &Path) -> Vec<PathBuf> {
    let is_rdma_device = |path: &PathBuf| {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        (name.starts_with("uverbs") || name == "rdma_cm")
            && path.metadata().is_ok_and(|meta| meta.file_type().is_char_device())
    };
    let entries = std::fs::read_dir(folder).into_iter().flatten().flatten();
    let mut devices: Vec<PathBuf> =
        entries.map(|entry| entry.path()).filter(is_rdma_device).collect();
    devices.sort();
    devices
}

/// Returns whether root may raise hard limits here, which it often may not inside a container.
fn root_can_raise_limits(status: &str, uid_map: &str) -> bool {
    let bounding = status.lines().find_map(|line| line.strip_prefix("CapBnd:"));
    let bounding = bounding.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok());
    let is_initial_namespace = uid_map.split_whitespace().eq(["0", "0", "4294967295"]);
    is_initial_namespace && bounding.is_some_and(|mask| mask & CAP_SYS_RESOURCE != 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_rdma_traffic_devices_are_found() {
        let dir = tempfile::tempdir().expect("a folder");
        for name in ["uverbs0", "rdma_cm", "umad0", "issm0"] {
            std::os::unix::fs::symlink("/dev/null", dir.path().join(name)).expect("linked");
        }
        assert_eq!(
            rdma_devices(dir.path()),
            ["rdma_cm", "uverbs0"].map(|name| dir.path().join(name))
        );
        assert!(rdma_devices(&dir.path().join("absent")).is_empty());
    }

    #[test]
    fn limits_cannot_be_raised_without_the_capability_or_in_a_user_namespace() {
        let (all, host) = ("CapBnd:\t000001ffffffffff\n", "   0   0 4294967295\n");
        assert!(root_can_raise_limits(all, host));
        assert!(!root_can_raise_limits("CapBnd:\t000001fffeffffff\n", host));
        assert!(!root_can_raise_limits(all, "0 100000 65536\n"));
    }
}
