//! Measures how far each user's part of the GPU time is from the due part, over simulated days in
//! which all users have work waiting. The target is at most 5 points.

#[path = "../tests/scheduler/backlogs.rs"]
mod backlogs;
#[path = "../tests/scheduler/fleet_model.rs"]
mod fleet_model;

const SEEDS: u64 = 20;
const HOURS: u64 = 72;

fn main() {
    for case in backlogs::CASES {
        let runs: Vec<_> = (1..=SEEDS).map(|seed| case.run(seed, HOURS)).collect();
        let mean =
            |user: usize| runs.iter().map(|(parts, _)| parts[user]).sum::<f64>() / SEEDS as f64;
        let parts: Vec<f64> = (0..case.due.len()).map(mean).collect();
        let errors = runs.iter().flat_map(|(parts, _)| parts.iter().zip(case.due));
        let worst_error = errors.map(|(part, due)| (part - due).abs()).fold(0.0, f64::max);
        let allocated = runs.iter().map(|(_, allocated)| allocated).sum::<f64>() / SEEDS as f64;

        println!(
            "{:<36} mean {parts:.1?} %   worst error {worst_error:.1} points   allocated {allocated:.0} %",
            case.name
        );
    }
}
