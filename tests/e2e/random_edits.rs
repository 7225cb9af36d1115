//! Tests the stage cache against real runs, after each of many random edits to a repository.
//!
//! The oracle is the training itself, which the test also runs directly. It prints the path and the
//! content of every file that it uses, so the test needs no rule about what a stage depends on.

mod repository;

use std::path::Path;

use runyard_harness::{CliOutput, Cluster, SeededRng, skip, skip_without};
use runyard_testkit::{case_count, python3};

use self::repository::{HostData, Repository, Runtime};
use crate::containers::podman::Podman;
use crate::ordinary_user::OrdinaryUser;

const BINARY: &str = env!("CARGO_BIN_EXE_runyard");
const EDITS: u32 = 200;

/// What `runyard run` did with the training.
struct Outcome {
    is_cached: bool,
    reason: String,
    output: String,
}

/// Runs the pipeline. `cli` runs the binary in `folder`.
fn run_pipeline(folder: &Path, cli: &dyn Fn(&[&str]) -> CliOutput) -> Outcome {
    let run = cli(&["run", "--wait", "-o", "json"]).exits(0).json();
    let task = &run["stages"][0]["tasks"][0];

    let name = run["name"].as_str().expect("a name");
    let fetched = format!("../fetched/{name}");
    cli(&["artifacts", "get", name, "--into", &fetched]).exits(0);
    let output = fs_err::read_to_string(folder.join(fetched).join("train/model/model.txt"));
    Outcome {
        is_cached: task["cached"] == true,
        reason: task["cache_reason"].as_str().unwrap_or_default().to_owned(),
        output: output.expect("the training's output"),
    }
}

/// Makes `count` edits to a new repository in `folder`, and checks the run after each.
fn check_edits(
    count: u32,
    (folder, host): (&Path, &HostData),
    runtime: Runtime,
    cli: &dyn Fn(&[&str]) -> CliOutput,
) {
    let mut repository = Repository::create(folder, host, runtime, SeededRng::new());
    let mut real_output = repository.run_directly();
    assert_eq!(run_pipeline(folder, cli).output, real_output, "the first run");
    let mut edited = Vec::new();

    for number in 1..=count {
        let edit = repository.edit();
        let outcome = run_pipeline(folder, cli);
        let Outcome { is_cached, reason, .. } = &outcome;
        let step = format!("edit {number}, {edit:?}; cached: {is_cached}; {reason}");
        println!("{step}");

        let output_before = std::mem::replace(&mut real_output, repository.run_directly());
        assert_eq!(outcome.output, real_output, "a real run gives another output: {step}");
        if *is_cached {
            continue;
        }

        let was_used =
            |path: &String| output_before.lines().any(|it| it.starts_with(&format!("{path} ")));
        let is_unopened = edit.changes_only_content && !edit.paths.iter().any(was_used);
        assert!(!is_unopened, "an edit of an unopened file has trained: {step}");
        assert!(!edit.restores_last_run, "an edit that was taken back has trained: {step}");

        // A long list of changes is cut.
        let is_named = edit.names.iter().any(|name| reason.contains(name.as_str()));
        // An edit that restores an older snapshot differs from that one's result only in host data.
        let may_restore = edited.contains(&edit.paths);
        assert!(
            is_named || reason.ends_with(" more") || may_restore && reason.contains("`mount:"),
            "the reason omits the edited file: {step}"
        );
        edited.push(edit.paths);
    }
}

fn check_on_shared_cluster(count: u32) {
    if skip_without(&["python3"]) {
        return;
    }
    let (cluster, host) = (Cluster::shared(BINARY), HostData::new());
    let folder = cluster.folder("repository");
    check_edits(count, (&folder, &host), Runtime::Process, &|args| cluster.cli(&folder, args));
}

#[test]
fn cache_agrees_with_real_runs_and_unopened_files_never_train() {
    check_on_shared_cluster(case_count(25, EDITS));
}

#[test]
#[ignore = "long: 200 runs"]
fn cache_agrees_with_real_runs_as_root() {
    if !nix::unistd::geteuid().is_root() {
        return skip("it needs root");
    }
    check_on_shared_cluster(EDITS);
}

#[test]
#[ignore = "long: 200 runs"]
fn cache_agrees_with_real_runs_as_an_ordinary_user_without_namespaces() {
    let Some(user) = OrdinaryUser::new(python3()) else { return };
    let host = HostData::new();
    user.cli(&["dev", "--workstation"]).exits(0);
    check_edits(EDITS, (&user.code(), &host), Runtime::Process, &|args| user.cli(args));
    user.cli(&["dev", "--workstation", "--stop", "--yes"]).exits(0);
}

#[test]
#[ignore = "long: 200 runs"]
fn cache_agrees_with_real_runs_in_a_container() {
    let Some(podman) = Podman::here() else { return };
    let host = HostData::new();
    let cluster = podman.builder(1).mount(host.read_folder()).start();
    let folder = cluster.folder("repository");
    check_edits(EDITS, (&folder, &host), Runtime::Container, &|args| cluster.cli(&folder, args));
}
