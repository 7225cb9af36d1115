//! Tests that each planted bug is detected by a seed that passes without the bug.

use runyard_simulation::SimOptions;
use runyard_simulation::planted::{NAMES, detect};

/// Seeds to try per bug. Most bugs are found within the first ten.
const SEEDS_MAX: u64 = 100;
/// Bugs that few histories expose. `--planted all` covers them too, since it can search for longer
/// than a test may.
const RARE: [&str; 4] = ["stale-read", "double-placement", "suffix-kept", "ungated-change"];

/// Returns whether some seed detects the bug, which is planted for the calling thread only.
fn is_found(name: &str) -> bool {
    (0..SEEDS_MAX).any(|seed| {
        detect(name, SimOptions { seed, steps: 15_000, ..SimOptions::default() }).is_some()
    })
}

#[test]
#[ignore = "long: searches up to 100 seeds for each planted bug"]
fn simulation_finds_every_injected_bug_not_marked_rare() {
    let names = NAMES.into_iter().filter(|name| !RARE.contains(name));
    let missed: Vec<&str> = std::thread::scope(|scope| {
        let looks: Vec<_> = names.map(|name| (name, scope.spawn(move || is_found(name)))).collect();
        let missed = looks.into_iter().filter_map(|(name, look)| {
            let found = look.join().expect("a history that breaks does not panic");
            (!found).then_some(name)
        });
        missed.collect()
    });
    assert!(missed.is_empty(), "not found by {SEEDS_MAX} seeds: {missed:?}");
}
