//! GPUs on which nobody trains, with the memory figures and process lists of real machines. All other
//! values are those of [`FakeGpu::new`].

use crate::{FakeGpu, GpuProcess};

/// A KDE desktop, whose compositor also computes. The other processes are summed. Source: the capture
/// `linux-x86_64__nvidia-geforce-rtx-4080-super__595.71.05.txt` in
/// <https://github.com/utkuozdemir/nvidia_gpu_exporter>.
pub fn linux_desktop(number: u32) -> FakeGpu {
    FakeGpu {
        processes: process(1, Some(25)),
        graphics_processes: [process(1, Some(25)), process(2, Some(327))].concat(),
        ..gpu(number, "GeForce RTX 4080 SUPER", 16_376, 596)
    }
}

/// A host with RustDesk, which the driver lists as a compute process. Source: `nvidia-smi` output of
/// 2026-05-08 with driver 570.211.01, in the notes of <https://github.com/BaochaiXue/proj-QQTT-v2>.
pub fn remote_desktop(number: u32) -> FakeGpu {
    FakeGpu {
        processes: process(2, Some(495)),
        graphics_processes: process(1, Some(8)),
        ..gpu(number, "GeForce RTX 4090", 24_564, 529)
    }
}

/// WSL2, where Windows' desktop has memory but no process. Source: `nvidia-smi` output of 2026-05-21
/// with driver 596.36, in the notes of <https://github.com/adamdroberts/llm.kittens>.
pub fn wsl(number: u32) -> FakeGpu {
    FakeGpu { minor: None, ..gpu(number, "GeForce RTX 5090", 32_607, 2_467) }
}

/// WSL2, where Xwayland is listed without a size. Source:
/// <https://github.com/XuehaiPan/nvitop/issues/49>.
pub fn wsl_with_xwayland(number: u32) -> FakeGpu {
    FakeGpu {
        minor: None,
        graphics_processes: process(1, None),
        ..gpu(number, "GeForce RTX 3070", 8_192, 2_880)
    }
}

/// A DGX Spark, whose driver supports no memory query. Source:
/// <https://github.com/XuehaiPan/nvitop/pull/208>.
pub fn dgx_spark(number: u32) -> FakeGpu {
    FakeGpu { memory_bytes: None, ..gpu(number, "GB10", 0, 0) }
}

/// A GH200 after a job. `nvml.h` says at `nvmlDeviceGetMemoryInfo` that pages stay allocated where a
/// GPU is a NUMA node. The amount is assumed, not measured.
pub fn grace_hopper(number: u32) -> FakeGpu {
    gpu(number, "GH200 480GB", 96 << 10, 900)
}

fn gpu(number: u32, model: &str, total_mib: u64, used_mib: u64) -> FakeGpu {
    FakeGpu {
        name: format!("NVIDIA {model}"),
        memory_bytes: Some(total_mib << 20),
        memory_used_bytes: used_mib << 20,
        ..FakeGpu::new(number)
    }
}

fn process(pid: u32, mib: Option<u64>) -> Vec<GpuProcess> {
    vec![GpuProcess { pid, memory_bytes: mib.map(|mib| mib << 20) }]
}
