//! A short check of a device: that it computes and copies right, and how fast it copies. It is done in a process of its
//! own, which shows the driver that one device alone.

use std::io::Write as _;
use std::path::Path;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

use crate::cuda::{Cuda, CudaError};
use crate::helper;

/// The first argument by which the process knows what it is.
pub(crate) const VERB: &str = "__devices-check";

/// Memory that is filled, copied and compared: enough that a copy's speed is that of the way.
const BYTES: usize = 16 << 20;
/// Threads whose sums differ; all others have the same.
const LANES: u32 = 1_024;
const ROUNDS: u32 = 64;
/// Each time the device fills all of the memory.
const RUNS: u32 = 500;
/// The fastest copy counts: others may use the same way.
const COPIES: u32 = 16;

/// What became of it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) enum SelfTestResult {
    /// It computes and copies right; from the host so many bytes a second.
    Right { copied_per_second: u64 },
    /// It does not: what came out is not what must.
    Wrong { what: String },
    /// The device fails.
    Failed { why: String },
    /// CUDA fails before it comes to the device.
    NoCuda { why: String },
    /// It could not be checked, and that says nothing of it.
    Unchecked { why: String },
}

/// Checks the device that the environment shows, and says what became of it.
pub(crate) fn serve(library: Option<&Path>) {
    std::thread::spawn(|| {
        let _ = std::io::copy(&mut std::io::stdin().lock(), &mut std::io::sink());
        helper::die();
    });
    let found = match Cuda::open(library) {
        Ok(cuda) => check(&cuda),
        Err(error) => SelfTestResult::Unchecked { why: format!("there is no CUDA here ({error})") },
    };
    if let Ok(line) = serde_json::to_vec(&found) {
        let _ = std::io::stdout().lock().write_all(&line);
    }
}

fn check(cuda: &Cuda) -> SelfTestResult {
    if let Err(refused) = cuda.start() {
        return SelfTestResult::NoCuda { why: refused.to_string() };
    }
    on_device(cuda).unwrap_or_else(|refused| match is_its_fault(refused.code) {
        true => SelfTestResult::Failed { why: refused.to_string() },
        false => SelfTestResult::Unchecked { why: refused.to_string() },
    })
}

/// Whether an error is the device's own. All others may come of who else uses it, or of what is installed.
fn is_its_fault(code: i32) -> bool {
    // By `cuda.h`: memory and NVLink errors that can't be corrected, then what becomes of a right program on a device
    // that fails.
    matches!(code, 214 | 220 | 700 | 702 | 714..=719 | 999)
}

fn on_device(cuda: &Cuda) -> Result<SelfTestResult, CudaError> {
    cuda.begin()?;
    let memory = cuda.allocate(BYTES)?;
    let (sent, back) = (cuda.allocate_host(BYTES)?, cuda.allocate_host(BYTES)?);
    for (word, number) in sent.chunks_exact_mut(4).zip(0_u32..) {
        word.copy_from_slice(&number.wrapping_mul(2_654_435_761).to_le_bytes());
    }
    let mut fastest = Duration::MAX;
    for _ in 0..COPIES {
        let begun = Instant::now();
        cuda.upload(sent, &memory)?;
        fastest = fastest.min(begun.elapsed());
    }
    cuda.download(&memory, back)?;
    if sent != back {
        return Ok(SelfTestResult::Wrong {
            what: "what was copied to it came back changed".into(),
        });
    }
    let sums = cuda.sums()?;
    for _ in 0..RUNS {
        cuda.run(&sums, &memory, ROUNDS)?;
    }
    cuda.download(&memory, back)?;
    let right: Vec<u8> = (0..LANES).flat_map(|lane| sum(lane, ROUNDS).to_le_bytes()).collect();
    let wrong = back.chunks_exact(right.len()).filter(|part| *part != right).count();
    if wrong > 0 {
        let all = BYTES / right.len();
        return Ok(SelfTestResult::Wrong { what: format!("{wrong} of {all} sums were wrong") });
    }
    let per_second = BYTES as f64 / fastest.as_secs_f64().max(1e-9);
    Ok(SelfTestResult::Right { copied_per_second: per_second as u64 })
}

/// What a thread of the device's program comes to: whole numbers and fractions, each step exact by its standard.
fn sum(lane: u32, rounds: u32) -> u32 {
    let (mut whole, mut fraction) = (lane, lane as f32);
    for _ in 0..rounds {
        whole = whole.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
        fraction = fraction.mul_add(0.5, f32::from_bits((whole >> 9) | 0x3f80_0000));
    }
    whole ^ fraction.to_bits()
}
