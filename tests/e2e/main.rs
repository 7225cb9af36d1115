//! End-to-end tests: real coordinator and agent processes, driven through the command line.
//!
//! They are one binary so that their waits overlap. A test that saturates the host starts with
//! `runyard_harness::exclusive_host()`, and runs while no other test has a cluster.

mod approvals;
mod archive;
mod auto_rollback;
mod autoscale;
mod backup;
mod checkpoint_folders;
mod checkpoints;
mod ci;
mod client_build;
mod cluster;
mod collection;
mod confusions;
mod containers;
mod contracts;
mod data_triggers;
mod datasets;
mod days;
mod demo;
mod dev;
mod digits;
mod direct_transfers;
mod drift;
mod environments;
mod examples;
mod exec;
mod fair_share;
mod faults;
mod files;
mod frameworks;
mod from_run;
mod gangs;
mod gate_diff;
mod gate_override;
mod gates;
mod git_requirements;
mod gpus;
mod hangs;
mod hardware_check;
mod histories;
mod http_api;
mod init_from_run;
mod install;
mod kept_files;
mod launchers;
mod leakage;
mod lineage;
mod linearizable;
mod monitoring;
mod network;
mod object_store;
mod onboarding;
mod ordinary_user;
mod overload;
mod placement;
mod power_loss;
mod projects;
mod python;
mod queue;
mod random_edits;
mod random_pause;
mod recipes;
mod remote_inputs;
mod reuse;
mod rollouts;
mod secrets;
mod serving;
mod shards;
mod shared_inputs;
mod smoke;
mod spread_work;
mod sso;
mod stage_start;
mod startup;
mod storage;
mod store_faults;
mod sweeps;
mod tracking;
mod tuning_example;
mod upgrade;
mod web_ui;
mod workstation;

runyard_testkit::kill_descendants_on_exit!();

/// Returns cargo's directory for test data that is kept between runs.
///
/// Symlinks are resolved, as the product resolves them in the paths that it prints and passes to its children.
fn target_tmpdir() -> std::path::PathBuf {
    fs_err::canonicalize(env!("CARGO_TARGET_TMPDIR")).expect("cargo creates the directory")
}
