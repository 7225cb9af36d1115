//! Continues the work that a release left behind, with its agent.
//!
//! Tests with the same recorded agent take turns, and each start restarts every replica. So checks
//! share a cluster unless they change the same project.

use crate::cluster::RecordedCluster;
use crate::parallel::in_parallel;
use crate::release::Release;
use crate::{capture, data, deployments, live, promotions, repository, sign_on};

/// A check, and the first release whose recording has what it needs.
type Check = (&'static str, fn(&RecordedCluster));

const SINCE_0_3: [Check; 5] = [
    ("0.3.0", |cluster| {
        data::assert_partial_outputs_download(cluster);
        sign_on::assert_new_login_finds_recorded_user(cluster);
    }),
    ("0.3.0", promotions::assert_pending_aliases_settle),
    ("0.3.0", promotions::assert_hold_lasts_until_its_source_changes),
    ("0.3.0", promotions::assert_gate_evaluates_recorded_seeds),
    ("0.3.0", capture::assert_traffic_becomes_labelled_rows),
];

fn run_checks(cluster: &RecordedCluster, checks: impl IntoIterator<Item = Check>) {
    let checks = checks.into_iter().filter(|(first, _)| cluster.release.is_since(first));
    in_parallel(checks, |(_, check)| check(cluster));
}

#[test]
fn runs_and_deployments_continue_before_finalize() {
    let checks: [Check; 5] = [
        ("0.1.0", live::assert_work_resumes_and_new_pipelines_run),
        ("0.2.0", deployments::assert_rollout_finishes),
        ("0.2.0", deployments::assert_approved_stage_deploys),
        ("0.2.0", deployments::assert_api_keys_authorize_and_deployment_follows_alias),
        ("0.2.0", deployments::assert_rolled_back_models_stay_out),
    ];

    in_parallel(Release::all(), |release| run_checks(&RecordedCluster::start(&release), checks));
}

#[test]
#[ignore = "long: the default tests continue the same deployments, and fix a rollback of 0.3.0"]
fn deployments_continue_after_finalize_in_mid_rollout() {
    let checks: [Check; 4] = [
        ("0.2.0", deployments::assert_rollout_finishes_and_rolls_back),
        ("0.2.0", deployments::assert_approved_stage_deploys),
        ("0.2.0", deployments::assert_api_keys_authorize_and_deployment_follows_alias),
        ("0.2.0", deployments::assert_rolled_back_models_stay_out_until_fixed),
    ];

    in_parallel(Release::since("0.2.0"), |release| {
        let cluster = RecordedCluster::start(&release);
        deployments::assert_rollout_is_in_first_step(&cluster);
        cluster.finalize();
        run_checks(&cluster, checks);
    });
}

#[test]
#[ignore = "long: the next test runs the same checks after `finalize`"]
fn holds_seeds_capture_and_sign_on_continue_after_collection_before_finalize() {
    in_parallel(Release::since("0.3.0"), |release| {
        run_checks(&RecordedCluster::start_collected(&release, false), SINCE_0_3);
    });
}

#[test]
fn data_gates_holds_seeds_capture_and_sign_on_continue_after_finalize_and_collection() {
    let checks: [Check; 4] = [
        ("0.2.0", deployments::assert_rollout_finishes_and_rolls_back),
        ("0.2.0", repository::assert_only_a_new_commit_starts_a_run),
        ("0.2.0", data::assert_datasets_sweep_and_checkpoint_are_usable),
        ("0.2.0", deployments::assert_gates_of_rolled_back_models_are_approved),
    ];

    in_parallel(Release::since("0.2.0"), |release| {
        let cluster = RecordedCluster::start_collected(&release, true);
        run_checks(&cluster, checks.into_iter().chain(SINCE_0_3));
    });
}
