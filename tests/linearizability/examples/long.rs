//! Measures the time and memory that a check takes:
//! `cargo run --release --example long -p runyard-linearizability -- [SECONDS [CALLS_PER_SECOND [CLIENTS]]]`.

#[path = "../tests/linearizability/dice.rs"]
#[expect(dead_code, reason = "tests use the rest")]
mod dice;
#[path = "../tests/linearizability/workload.rs"]
mod workload;

use std::time::Instant;

use runyard_linearizability::{CallOutcome, CallResponse, CheckLimits};
use workload::Workload;

#[expect(clippy::print_stdout, reason = "this is a command line tool")]
fn main() {
    let mut given = std::env::args().skip(1).map_while(|text| text.parse::<u64>().ok());
    let mut next = |usual| given.next().unwrap_or(usual);
    let (seconds, calls_per_second, clients) = (next(30), next(100), next(16) as u32);
    for (tells_revisions, is_spoilt) in [(true, false), (false, false), (true, true), (false, true)]
    {
        let workload =
            Workload { seed: 1, seconds, clients, calls_per_second, aliases: 4, tells_revisions };
        let mut history = workload.play();
        if is_spoilt {
            // Corrupt the last alias read so that it returns a version that was never set.
            let read = history.events.iter_mut().rev().find_map(|event| match &mut event.end {
                CallOutcome::Answered { answer: CallResponse::Alias { version, .. }, .. } => {
                    Some(version)
                }
                _ => None,
            });
            *read.expect("an alias was read") = Some(99);
        }
        let began = Instant::now();
        let report = history.check(CheckLimits::default());
        let took = began.elapsed();
        let verdict = report.to_string();
        println!(
            "{}; revisions told: {tells_revisions}; {took:.1?}, peak memory {}",
            verdict.lines().next().unwrap_or_default(),
            peak_memory(),
        );
    }
}

/// Returns this process's peak resident memory, as reported by the kernel.
fn peak_memory() -> String {
    let status = fs_err::read_to_string("/proc/self/status").unwrap_or_default();
    let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:"));
    peak.map_or_else(|| "unknown".into(), |peak| peak.trim().to_owned())
}
