//! Runs the simulation of turns on GPUs.

use runyard_simulation::turns::run;
use runyard_testkit::case_count;

#[test]
fn everything_that_waits_for_a_gpu_gets_its_turn() {
    for seed in 0..case_count(16, 200) {
        assert_eq!(run(seed.into()), Ok(()));
    }
}

#[test]
#[ignore = "long: ten simulated minutes for each seed"]
fn turns_hold_for_200_seeds() {
    let failures: Vec<String> = (0..200).filter_map(|seed| run(seed).err()).collect();
    assert!(failures.is_empty(), "{failures:#?}");
}
