//! Chooses how many cases a randomized or exhaustive test runs.

/// Returns `quick`, or `full` times `RUNYARD_TEST_SCALE` if that is set, as it is by `.ci/full`.
///
/// # Panics
/// Panics if the variable is not a positive integer.
pub fn case_count(quick: u32, full: u32) -> u32 {
    let Ok(text) = std::env::var("RUNYARD_TEST_SCALE") else { return quick };
    match text.parse::<u32>() {
        Ok(scale @ 1..) => full * scale,
        _ => panic!("RUNYARD_TEST_SCALE is {text:?}; set it to a whole number from 1"),
    }
}

/// Returns the step through an exhaustive list of cases: `quick`, or 1 if `RUNYARD_TEST_SCALE` is set.
pub fn case_step(quick: usize) -> usize {
    if std::env::var("RUNYARD_TEST_SCALE").is_ok() { 1 } else { quick }
}
