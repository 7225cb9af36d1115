//! Benchmarks a real cluster against comparable systems and hardware limits:
//! `cargo run --release -p runyard-bench -- [ROW]…`.
//!
//! Invariant: a result is only compared with one measured in the same run, interleaved with it, on
//! the same machine. Anything that could not be measured is reported prominently, never assumed.
#![allow(clippy::print_stdout, reason = "printing is what it is for")]

mod admin_access;
mod args;
mod baselines;
mod benchmarks;
mod client;
mod cluster;
mod load;
mod mlflow_client;
mod payload;
mod processes;
mod serving;
mod stats;
mod throttled_link;

use std::process::ExitCode;

/// Any error. The benchmarks only report errors and never recover from them.
type BenchError = Box<dyn std::error::Error + Send + Sync>;

fn main() -> ExitCode {
    let mut args = std::env::args().skip(1);
    // Stages and baselines run this same binary as their payload.
    if let Some(name) = args.next().filter(|name| name.starts_with("__")) {
        return payload::main(&name, &args.collect::<Vec<_>>());
    }
    runyard_transport::install_crypto();
    let args = <args::Args as clap::Parser>::parse();
    let runtime = match tokio::runtime::Builder::new_multi_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => {
            eprintln!("cannot start the runtime: {error}");
            return ExitCode::FAILURE;
        }
    };
    runtime.block_on(benchmarks::run(&args))
}
