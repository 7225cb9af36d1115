//! Continues the work that a release left behind, with its agent.
//!
//! Tests with the same recorded agent take turns, and each start restarts every replica. So checks
//! share a cluster unless they change the same project.

use crate::cluster::RecordedCluster;
use crate::deployments::{
    assert_rolled_back_model_stays_out_until_approved,
    assert_rolled_back_model_stays_out_until_fixed,
};
use crate::parallel::in_parallel;
use crate::release::Release;
use crate::{
    adoption, baselines, capture, chunk_index, committed_model, data, deployments, evaluations,
    file_versions, live, promotions, published, regions, repository, shards, sign_on, tiers,
    uploads,
};

/// A check, and the first release whose recording has what it needs.
type Check = (&'static str, fn(&RecordedCluster));

const CHECKS: &[Check] = &[
    ("0.1.0", live::assert_work_resumes_and_new_pipelines_run),
    ("0.2.0", deployments::assert_rollout_finishes_and_rolls_back),
    ("0.2.0", deployments::assert_approved_stage_deploys),
    ("0.2.0", deployments::assert_api_keys_authorize_and_deployment_follows_alias),
    ("0.2.0", |cluster| assert_rolled_back_model_stays_out_until_fixed(cluster, "rollback-log")),
    ("0.2.0", |cluster| {
        assert_rolled_back_model_stays_out_until_approved(cluster, "rollback-snapshot")
    }),
    ("0.2.0", repository::assert_only_a_new_commit_starts_a_run),
    ("0.2.0", data::assert_datasets_sweep_and_checkpoint_are_usable),
    ("0.3.0", |cluster| {
        data::assert_partial_outputs_download(cluster);
        sign_on::assert_new_login_finds_recorded_user(cluster);
    }),
    ("0.3.0", promotions::assert_pending_alias_returns),
    ("0.3.0", promotions::assert_hold_lasts_until_its_source_changes),
    ("0.3.0", promotions::assert_gate_evaluates_recorded_seeds),
    ("0.3.0", capture::assert_traffic_becomes_labelled_rows),
    ("0.4.0", evaluations::assert_pinned_test_champions_are_replaced),
    ("0.4.0", evaluations::assert_pinned_server_champions_are_replaced),
    ("0.4.0", committed_model::assert_only_new_revisions_replace_the_file),
    ("0.4.0", published::assert_predictions_take_labels_and_models_are_published),
    ("0.4.0", chunk_index::assert_recorded_index_finds_chunks),
    ("0.5.0", adoption::assert_generated_pipelines_stay_cached_and_judge),
    ("0.5.0", regions::assert_release_finishes_and_champion_follows_production),
    ("0.5.0", baselines::assert_recorded_anchors_limit_the_total_loss),
    ("0.5.0", baselines::assert_recorded_group_tables_are_compared),
    ("0.6.0", file_versions::assert_stored_work_keeps_its_rules),
    ("0.6.0", file_versions::assert_only_triggers_of_version_3_fire),
    ("0.6.0", tiers::assert_staged_model_goes_to_production),
    ("0.6.0", uploads::assert_project_keys_authorize_and_files_become_rows),
    ("0.6.0", shards::assert_failed_day_runs_only_its_new_shard),
];

#[test]
fn recorded_projects_continue_after_collection() {
    in_parallel(Release::all(), |release| {
        let mut checks = CHECKS.to_vec();
        checks.retain(|(first, _)| release.is_sampled_since(first));
        if !checks.is_empty() {
            let cluster = RecordedCluster::start_collected(&release);
            in_parallel(checks, |(_, check)| check(&cluster));
        }
    });
}

#[test]
#[ignore = "long: the default test ends the same two rollbacks, each in the other way"]
fn rolled_back_models_stay_out_in_snapshot_and_log() {
    in_parallel(Release::since("0.2.0"), |release| {
        let cluster = RecordedCluster::start_collected(&release);
        assert_rolled_back_model_stays_out_until_fixed(&cluster, "rollback-snapshot");
        assert_rolled_back_model_stays_out_until_approved(&cluster, "rollback-log");
    });
}
