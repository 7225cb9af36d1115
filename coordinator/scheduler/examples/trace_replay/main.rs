//! Replays a production GPU cluster's trace through the scheduler and through a plain best fit, and
//! prints how much of the GPU capacity each allocates.
//!
//! ```sh
//! cargo run --release -p runyard-scheduler --example trace_replay -- DIR [SEEDS [VARIANT…]]
//! ```
//!
//! `DIR` holds `nodes_gpu.csv` and `tasks_VARIANT.csv`; see `trace.rs` for the columns. The trace and
//! the protocol are from Weng et al., "Beware of Fragmentation: Scheduling GPU-Sharing Workloads
//! with Fragmentation Gradient Descent", USENIX ATC 2023 (Alibaba; repository
//! hkust-adsl/kubernetes-scheduler-simulator, Apache-2.0).
//!
//! The tasks are resampled to 130 % of the GPU capacity and shuffled. Each is placed on arrival or
//! dropped, and none ends. The scheduler sees only the arriving task and the running ones.

mod best_fit;
mod fleet;
mod trace;

use std::path::Path;
use std::process::ExitCode;

use runyard_scheduler::{ClusterSnapshot, Demand, PassOptions, WorkerPlacement, schedule};

const USAGE: &str = "usage: trace_replay DIR [SEEDS [VARIANT…]]";
const VARIANTS: [&str; 4] = ["default", "gpushare40", "gpuspec33", "multigpu20"];
const SEEDS: u64 = 10;
/// The total demand, in percent of the GPU capacity.
const DEMAND_PERCENT: u64 = 130;

type Policy = fn(&ClusterSnapshot, &Demand) -> Option<WorkerPlacement>;

fn main() -> ExitCode {
    let args: Vec<String> = std::env::args().skip(1).collect();
    match run(&args) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("error: {error}");
            ExitCode::FAILURE
        }
    }
}

fn run(args: &[String]) -> Result<(), String> {
    let dir = Path::new(args.first().ok_or(USAGE)?);
    let seeds = match args.get(1).map(|text| text.parse()) {
        None => SEEDS,
        Some(Ok(seeds @ 1..)) => seeds,
        Some(_) => return Err(format!("SEEDS must be a positive number; {USAGE}")),
    };
    let variants = match args.get(2..) {
        None | Some([]) => VARIANTS.to_vec(),
        Some(names) => names.iter().map(String::as_str).collect(),
    };

    let cluster = trace::read_nodes(&dir.join("nodes_gpu.csv"))?;
    let capacity: u64 = cluster.nodes.values().map(|node| node.devices.len() as u64 * 1_000).sum();

    println!("GPU capacity allocated at {DEMAND_PERCENT} % demand, seeds 1 to {seeds}");
    println!("{:<12} {:<9} {:>6} {:>6} {:>6}", "tasks", "policy", "mean", "min", "max");
    for variant in variants {
        let tasks = trace::read_tasks(&dir.join(format!("tasks_{variant}.csv")))?;
        let policies: [(&str, Policy); 2] = [("BestFit", best_fit::place), ("Runyard", runyard)];
        for (name, policy) in policies {
            let percents = (1..=seeds).map(|seed| {
                let arrivals = trace::arrivals(&tasks, capacity * DEMAND_PERCENT / 100, seed);
                100.0 * replay(cluster.clone(), &arrivals, policy) as f64 / capacity as f64
            });
            let mut percents: Vec<f64> = percents.collect();
            percents.sort_by(f64::total_cmp);

            let mean = percents.iter().sum::<f64>() / seeds as f64;
            let (min, max) = (percents[0], percents[percents.len() - 1]);
            println!("{variant:<12} {name:<9} {mean:>6.2} {min:>6.2} {max:>6.2}");
        }
    }
    Ok(())
}

/// Returns the thousandths of a GPU that `policy` has allocated once all tasks have arrived.
fn replay(mut cluster: ClusterSnapshot, arrivals: &[&Demand], policy: Policy) -> u64 {
    let mut allocated = 0;
    for demand in arrivals {
        if let Some(worker) = policy(&cluster, demand) {
            fleet::start(&mut cluster, demand, &worker);
            allocated += demand.gpu_thousandths();
        }
    }
    allocated
}

fn runyard(cluster: &ClusterSnapshot, demand: &Demand) -> Option<WorkerPlacement> {
    let options = PassOptions { computes_wait_reasons: false, ..PassOptions::default() };
    schedule(cluster, std::slice::from_ref(demand), &options).placements.pop()?.workers.pop()
}
