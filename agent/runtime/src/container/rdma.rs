//! Gives containers the host's InfiniBand adapters, and the locked memory that RDMA needs. Without
//! the adapters, NCCL silently falls back to TCP.

use runyard_types::ByteSize;

use super::engine::{ContainerEngine, EngineKind};
use super::host_devices::{HostDevices, HostProblem};

impl ContainerEngine {
    /// Returns the options for InfiniBand and locked memory. A container with its own network gets
    /// no adapters, because RDMA traffic would bypass that network.
    pub(super) fn rdma_options(
        &self,
        host: &HostDevices,
        has_host_network: bool,
        has_gpus: bool,
    ) -> Vec<String> {
        let mut options = Vec::new();
        if has_host_network {
            options.extend(
                host.rdma_devices.iter().map(|path| format!("--device={}", path.display())),
            );
        }
        if options.is_empty() && !has_gpus {
            return options;
        }

        // In a user namespace, the capability has no effect on the limit.
        if !options.is_empty() && !self.rootless {
            options.push("--cap-add=IPC_LOCK".to_owned());
        }
        // Podman's containers inherit the agent's limit. Any `--ulimit` would make podman drop its
        // configured defaults for the other limits, and can keep the container from starting.
        if self.kind == EngineKind::Docker && host.can_raise_limits {
            options.push("--ulimit=memlock=-1:-1".to_owned());
        }
        options
    }

    /// Returns what keeps containers from using the host's InfiniBand adapters, if it has any.
    pub(super) fn rdma_problem(&self, host: &HostDevices) -> Option<HostProblem> {
        if let Some(denied) = host.rdma_denied.first() {
            return Some(HostProblem {
                problem: format!("no InfiniBand in containers: cannot open {}", denied.display()),
                remedy: "give the agent's user read and write access to /dev/infiniband".into(),
            });
        }

        let limit = match self.kind {
            _ if host.rdma_devices.is_empty() => return None,
            EngineKind::Podman if host.memlock_bytes == u64::MAX => return None,
            EngineKind::Podman => ByteSize(host.memlock_bytes).to_string(),
            EngineKind::Docker if host.can_raise_limits => return None,
            EngineKind::Docker => "the Docker daemon's limit".to_owned(),
        };
        Some(HostProblem {
            problem: format!("InfiniBand may fail in containers: locked memory is limited to {limit}"),
            remedy: "start the agent, and any Docker daemon, with `LimitMEMLOCK=infinity` or `ulimit -l unlimited`".into(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DEVICE: &str = "--device=/dev/infiniband/uverbs0";
    const IPC_LOCK: &str = "--cap-add=IPC_LOCK";
    const UNLIMITED: &str = "--ulimit=memlock=-1:-1";

    fn host(is_unlimited: bool) -> HostDevices {
        HostDevices {
            rdma_devices: vec!["/dev/infiniband/uverbs0".into()],
            memlock_bytes: if is_unlimited { u64::MAX } else { 65_536 },
            can_raise_limits: is_unlimited,
            ..HostDevices::default()
        }
    }

    #[test]
    fn engine_running_as_root_passes_infiniband_with_unlimited_locked_memory() {
        let (host, docker) = (host(true), ContainerEngine::fake_engine(EngineKind::Docker));
        assert_eq!(docker.rdma_options(&host, true, false), [DEVICE, IPC_LOCK, UNLIMITED]);
        assert_eq!(docker.rdma_options(&host, false, true), [UNLIMITED]);
        assert!(docker.rdma_options(&host, false, false).is_empty());
        let podman = ContainerEngine::fake_engine(EngineKind::Podman);
        assert_eq!(podman.rdma_options(&host, true, true), [DEVICE, IPC_LOCK]);
        assert_eq!((docker.rdma_problem(&host), podman.rdma_problem(&host)), (None, None));
    }

    #[test]
    fn rootless_engine_requests_no_higher_limit_and_warns() {
        for kind in [EngineKind::Podman, EngineKind::Docker] {
            let mut engine = ContainerEngine::fake_engine(kind);
            engine.rootless = true;
            assert_eq!(engine.rdma_options(&host(false), true, true), [DEVICE]);
            let found = engine.rdma_problem(&host(false)).expect("a low limit");
            assert!(found.remedy.contains("LimitMEMLOCK"), "{found}");
            assert_eq!(engine.rdma_problem(&HostDevices::default()), None, "no InfiniBand");
        }
    }
}
