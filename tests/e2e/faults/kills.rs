//! Tests hundreds of randomly timed kills of every process that makes up a stage or an agent.

use std::collections::BTreeMap;
use std::num::NonZeroUsize;

use runyard_soak::{PodmanConfig, SoakPlan, StopCondition, TOGETHER, run};

use runyard_harness::{exclusive_host, skip_without};

use super::BINARY;
use crate::containers::podman::{IMAGE, Podman};

/// The number of attempts to kill, multiplied by `RUNYARD_TEST_SCALE`. For more, run
/// `cargo run -p runyard-soak -- --kills 10000`.
const KILLS: u64 = 200;

#[test]
#[ignore = "long: the F24 and F25 tests of the agent and of `containers` cover the kills"]
fn few_random_kills_leak_nothing() {
    kill_attempts(8, NonZeroUsize::new(4).expect("it is not zero"));
}

#[test]
#[ignore = "long: 200 kills"]
fn f25_f32_hundreds_of_random_kills_leak_nothing() {
    let _host = exclusive_host();
    let scale = std::env::var("RUNYARD_TEST_SCALE").ok().and_then(|text| text.parse().ok());
    kill_attempts(KILLS * scale.unwrap_or(1), TOGETHER);
}

/// Kills this many attempts at random moments, and checks that nothing of them is left on the host.
fn kill_attempts(kills: u64, together: NonZeroUsize) {
    if skip_without(&["ps"]) {
        return;
    }
    let podman = Podman::here();
    let containers = podman.as_ref().map(|podman| {
        let told = podman.command();
        let text = |text: &std::ffi::OsStr| text.to_str().expect("text").to_owned();
        let env: BTreeMap<String, String> =
            told.get_envs().filter_map(|(key, value)| Some((text(key), text(value?)))).collect();
        PodmanConfig { image: IMAGE.to_owned(), env }
    });
    let until = StopCondition::Killed(kills);
    run(&SoakPlan { program: BINARY.into(), containers, until, together });
}
