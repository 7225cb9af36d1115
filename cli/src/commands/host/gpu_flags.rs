//! The flags of `agent` and `dev --workstation` that choose which real GPUs take work.

use runyard_daemon::{GpuPolicy, GpuSelection};
use runyard_types::ByteSize;
use serde::{Deserialize, Serialize};

use crate::commands::value_parsers::parse_size;

/// The ID of the flags' group.
pub(super) const GPU_FLAGS: &str = "gpu_flags";

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, clap::Args)]
#[group(id = GPU_FLAGS)]
pub(crate) struct GpuArgs {
    /// The real GPUs to offer: indexes or UUIDs from `nvidia-smi -L`, such as 2,3, or `all` or `none`
    /// [default: $CUDA_VISIBLE_DEVICES, or all]
    #[arg(long, value_name = "LIST")]
    use_gpus: Option<GpuSelection>,
    /// A GPU is busy while a compute-only process outside Runyard uses more of its memory than this
    /// [default: 512MiB]
    #[arg(long, value_name = "SIZE", value_parser = parse_size)]
    gpu_busy_process: Option<ByteSize>,
    /// A GPU is busy while more than this percentage of its memory is used by no listed process
    /// [default: 25]
    #[arg(long, value_name = "PERCENT", value_parser = clap::value_parser!(u8).range(1..=100))]
    gpu_busy_unlisted: Option<u8>,
}

impl GpuArgs {
    /// Returns the policy of an agent with these flags and this process's variables.
    pub(super) fn policy(self) -> GpuPolicy {
        let visible = std::env::var_os("CUDA_VISIBLE_DEVICES");
        let visible =
            visible.map(|text| GpuSelection::from_visible_devices(&text.to_string_lossy()));
        let default = GpuPolicy::default();
        GpuPolicy {
            selection: self.use_gpus.or(visible).unwrap_or(default.selection),
            busy_process_memory: self.gpu_busy_process.unwrap_or(default.busy_process_memory),
            busy_unlisted_percent: self.gpu_busy_unlisted.unwrap_or(default.busy_unlisted_percent),
        }
    }

    /// Fills the flags that were not given from `saved`.
    pub(super) fn or(self, saved: Self) -> Self {
        Self {
            use_gpus: self.use_gpus.or(saved.use_gpus),
            gpu_busy_process: self.gpu_busy_process.or(saved.gpu_busy_process),
            gpu_busy_unlisted: self.gpu_busy_unlisted.or(saved.gpu_busy_unlisted),
        }
    }

    /// Returns the flags for an agent's command line.
    pub(super) fn to_flags(&self) -> Vec<String> {
        let flags = [
            self.use_gpus.as_ref().map(|selection| format!("--use-gpus={selection}")),
            self.gpu_busy_process.map(|size| format!("--gpu-busy-process={}B", size.get())),
            self.gpu_busy_unlisted.map(|percent| format!("--gpu-busy-unlisted={percent}")),
        ];
        flags.into_iter().flatten().collect()
    }
}
