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
        let devices = host.rdma.iter().filter(|_| has_host_network);
        let mut options: Vec<_> =
            devices.map(|path| format!("--device={}", path.display())).collect();
        if options.is_empty() && !has_gpus {
            return options;
        }
        // In a user namespace, the capability has no effect on the limit.
        if !options.is_empty() && !self.rootless {
            options.push("--cap-add=IPC_LOCK".to_owned());
        }
        options.extend(self.memlock(host).map(|bytes| match bytes {
            u64::MAX => "--ulimit=memlock=-1:-1".to_owned(),
            bytes => format!("--ulimit=memlock={bytes}:{bytes}"),
        }));
        options
    }

    /// Returns the highest limit on locked memory that is safe to request. Returns `None` for a
    /// daemon that cannot raise limits, since its own limit is unknown.
    fn memlock(&self, host: &HostDevices) -> Option<u64> {
        match self.kind {
            _ if host.can_raise_limits => Some(u64::MAX),
            EngineKind::Podman => Some(host.memlock_max),
            EngineKind::Docker => None,
        }
    }

    /// Returns what keeps containers from using the host's InfiniBand adapters, if it has any.
    pub(super) fn rdma_problem(&self, host: &HostDevices) -> Option<HostProblem> {
        if let Some(denied) = host.rdma_denied.first() {
            return Some(HostProblem {
                problem: format!("no InfiniBand in containers: cannot open {}", denied.display()),
                remedy: "give the agent's user read and write access to /dev/infiniband".into(),
            });
        }
        let limit = match self.memlock(host) {
            _ if host.rdma.is_empty() => return None,
            Some(u64::MAX) => return None,
            Some(bytes) => ByteSize(bytes).to_string(),
            None => "the Docker daemon's limit".to_owned(),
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

    fn host(can_raise_limits: bool) -> HostDevices {
        let rdma = vec!["/dev/infiniband/uverbs0".into()];
        HostDevices { rdma, memlock_max: 65_536, can_raise_limits, ..HostDevices::default() }
    }

    #[test]
    fn engine_running_as_root_passes_infiniband_with_unlimited_locked_memory() {
        for kind in [EngineKind::Podman, EngineKind::Docker] {
            let engine = ContainerEngine::fake_engine(kind);
            let unlimited = "--ulimit=memlock=-1:-1";
            assert_eq!(
                engine.rdma_options(&host(true), true, false),
                [DEVICE, "--cap-add=IPC_LOCK", unlimited]
            );
            assert_eq!(engine.rdma_options(&host(true), false, true), [unlimited]);
            assert!(engine.rdma_options(&host(true), false, false).is_empty());
            assert_eq!(engine.rdma_problem(&host(true)), None);
        }
    }

    #[test]
    fn rootless_engine_stays_within_the_hard_limit_and_warns() {
        let limited = [DEVICE, "--ulimit=memlock=65536:65536"];
        for (kind, expected) in
            [(EngineKind::Podman, &limited[..]), (EngineKind::Docker, &[DEVICE][..])]
        {
            let mut engine = ContainerEngine::fake_engine(kind);
            engine.rootless = true;
            assert_eq!(engine.rdma_options(&host(false), true, true), expected);
            let found = engine.rdma_problem(&host(false)).expect("a low limit");
            assert!(found.remedy.contains("LimitMEMLOCK"), "{found}");
            assert_eq!(engine.rdma_problem(&HostDevices::default()), None, "no InfiniBand");
        }
    }
}
