//! Hundreds of kills at any moment, of all that a stage and an agent consist of.

use std::collections::BTreeMap;

use runyard_soak::{Containers, Plan, TOGETHER, Until, run};

use crate::BINARY;
use crate::podman::{IMAGE, Podman};

/// Attempts to be killed, times RUNYARD_TEST_SCALE. `cargo run -p runyard-soak -- --kills 10000` kills more.
const KILLS: u64 = 200;

#[test]
fn f25_f32_after_hundreds_of_kills_at_any_moment_nothing_is_left() {
    let test = "f25_f32_after_hundreds_of_kills_at_any_moment_nothing_is_left, in containers";
    let scale = std::env::var("RUNYARD_TEST_SCALE").ok().and_then(|text| text.parse().ok());
    let podman = Podman::here(test);
    let containers = podman.as_ref().map(|podman| {
        let told = podman.command();
        let text = |text: &std::ffi::OsStr| text.to_str().expect("text").to_owned();
        let env: BTreeMap<String, String> =
            told.get_envs().filter_map(|(key, value)| Some((text(key), text(value?)))).collect();
        Containers { image: IMAGE.to_owned(), env }
    });
    let until = Until::Killed(KILLS * scale.unwrap_or(1));
    run(&Plan { program: BINARY.into(), containers, until, together: TOGETHER });
}
