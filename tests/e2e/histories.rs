//! Plays one short history of the release checker in `tests/histories`. `.ci/full histories` plays more.

use std::path::Path;
use std::process::Command;

use runyard_harness::CliOutput;

const BINARY: &str = env!("CARGO_BIN_EXE_runyard");

#[track_caller]
fn run_module(arguments: &[&str]) {
    let mut python = Command::new(runyard_testkit::python3());
    python.args(["-B", "-m"]).args(arguments);
    python.current_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join(".."));
    CliOutput::new(arguments.join(" "), python.output().expect("python3 runs")).exits(0);
}

#[test]
fn oracle_tells_breaches_from_what_the_team_chose() {
    run_module(&["unittest", "tests.histories.test_oracle", "tests.histories.test_slips"]);
}

#[test]
fn generated_history_keeps_the_five_guarantees() {
    if runyard_testkit::skip_without(&["bash", "git"]) {
        return;
    }
    // This seed needs no forge, and release 0.5.0 fails it.
    run_module(&["tests.histories", BINARY, "--seed", "5", "--actions", "4"]);
}
