//! A short GPU self-test that verifies computation and copies, and measures copy bandwidth. It runs
//! in its own process, in which only the device under test is visible.

use std::io::Write as _;
use std::path::Path;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

use crate::cuda::{Cuda, CudaError};
use crate::helper;

/// The first command-line argument, which selects self-test mode.
pub(crate) const SELF_TEST_ARGUMENT: &str = "__devices-check";
/// The first command-line argument that selects a CUDA probe: a self-test that ends once CUDA has
/// initialized.
pub(crate) const PROBE_ARGUMENT: &str = "__devices-probe";
/// `CUDA_ERROR_STUB_LIBRARY`: the library is the toolkit's stub for linking, not the driver's.
const STUB_LIBRARY: i32 = 34;

/// Size of the buffer that is filled, copied and compared. Large enough that copy speed reflects
/// the link's bandwidth.
const BUFFER_BYTES: usize = 16 << 20;
/// Number of threads with distinct results. All other threads repeat these results.
const LANES: u32 = 1_024;
const ROUNDS: u32 = 64;
/// Number of kernel launches. Each fills the whole buffer.
const LAUNCHES: u32 = 500;
/// Number of timed copies. The fastest counts, because other processes may share the link.
const TIMED_COPIES: u32 = 16;

/// The result that the self-test process reports.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) enum SelfTestResult {
    /// The device computes and copies correctly.
    #[serde(rename = "Right")]
    Passed {
        /// The host-to-device bandwidth, in bytes per second.
        copied_per_second: u64,
    },
    /// The device produced incorrect results.
    Wrong {
        #[serde(rename = "what")]
        detail: String,
    },
    /// The device failed with an error.
    Failed {
        #[serde(rename = "why")]
        reason: String,
    },
    /// CUDA failed to initialize, before reaching the device.
    CudaNotReady {
        #[serde(rename = "why")]
        reason: String,
    },
    /// CUDA initialized, which is all that a probe tests.
    CudaStarted,
    /// The test could not run, which implies nothing about the device.
    Unchecked {
        #[serde(rename = "why")]
        reason: String,
    },
}

/// Tests the visible device and writes the result to stdout.
pub(crate) fn serve(library: Option<&Path>, is_probe: bool) {
    // Exit when the agent closes stdin, even if the driver hangs.
    std::thread::spawn(|| {
        let _ = std::io::copy(&mut std::io::stdin().lock(), &mut std::io::sink());
        helper::kill_self();
    });

    let result = match Cuda::open(library) {
        Ok(cuda) => check(&cuda, is_probe),
        Err(error) => {
            SelfTestResult::Unchecked { reason: format!("CUDA is unavailable ({error})") }
        }
    };
    if let Ok(line) = serde_json::to_vec(&result) {
        let _ = std::io::stdout().lock().write_all(&line);
    }
}

fn check(cuda: &Cuda, is_probe: bool) -> SelfTestResult {
    match cuda.init() {
        Err(failure) if failure.code == STUB_LIBRARY => {
            return SelfTestResult::Unchecked { reason: failure.to_string() };
        }
        Err(failure) => return SelfTestResult::CudaNotReady { reason: failure.to_string() },
        Ok(()) if is_probe => return SelfTestResult::CudaStarted,
        Ok(()) => {}
    }

    run_device_self_test(cuda).unwrap_or_else(|failure| {
        let reason = failure.to_string();
        if is_cuda_device_fault(failure.code) {
            SelfTestResult::Failed { reason }
        } else {
            SelfTestResult::Unchecked { reason }
        }
    })
}

/// Returns whether a CUDA error code indicates a device fault. Other errors may be caused by other
/// users of the device or by the installed software.
fn is_cuda_device_fault(code: i32) -> bool {
    // From `cuda.h`: uncorrectable ECC and NVLink errors, then the errors that a correct kernel
    // hits on a failing device.
    matches!(code, 214 | 220 | 700 | 702 | 714..=719 | 999)
}

fn run_device_self_test(cuda: &Cuda) -> Result<SelfTestResult, CudaError> {
    cuda.activate_context()?;
    let memory = cuda.allocate(BUFFER_BYTES)?;
    let (sent, received) = (cuda.allocate_host(BUFFER_BYTES)?, cuda.allocate_host(BUFFER_BYTES)?);
    for (word, number) in sent.chunks_exact_mut(4).zip(0_u32..) {
        word.copy_from_slice(&number.wrapping_mul(2_654_435_761).to_le_bytes());
    }

    let mut fastest = Duration::MAX;
    for _ in 0..TIMED_COPIES {
        let started = Instant::now();
        cuda.upload(sent, &memory)?;
        fastest = fastest.min(started.elapsed());
    }
    cuda.download(&memory, received)?;
    if sent != received {
        return Ok(SelfTestResult::Wrong {
            detail: "data copied to the device came back corrupted".into(),
        });
    }

    let kernel = cuda.load_kernel()?;
    for _ in 0..LAUNCHES {
        cuda.run_kernel(&kernel, &memory, ROUNDS)?;
    }
    cuda.download(&memory, received)?;
    let expected: Vec<u8> =
        (0..LANES).flat_map(|lane| expected_result(lane, ROUNDS).to_le_bytes()).collect();
    let wrong_blocks =
        received.chunks_exact(expected.len()).filter(|block| *block != expected).count();
    if wrong_blocks > 0 {
        let blocks = BUFFER_BYTES / expected.len();
        return Ok(SelfTestResult::Wrong {
            detail: format!("{wrong_blocks} of {blocks} sums were wrong"),
        });
    }

    let bytes_per_second = BUFFER_BYTES as f64 / fastest.as_secs_f64().max(1e-9);
    Ok(SelfTestResult::Passed { copied_per_second: bytes_per_second as u64 })
}

/// Computes the expected result of one kernel thread. It uses integer and floating-point operations
/// whose results are exactly specified.
fn expected_result(lane: u32, rounds: u32) -> u32 {
    let (mut integer, mut float) = (lane, lane as f32);
    for _ in 0..rounds {
        integer = integer.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
        float = float.mul_add(0.5, f32::from_bits((integer >> 9) | 0x3f80_0000));
    }
    integer ^ float.to_bits()
}
