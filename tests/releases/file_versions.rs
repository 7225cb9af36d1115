//! Continues what pipeline files of versions 1 and 2 left in the projects `version-1` and `version-2`.
//!
//! Their commands say that they run under `lenient` rules if the shell goes on after a failure, and
//! otherwise under `strict` ones. Version 1 of the model serves, with the quality 80. The training of
//! `ranker-2`, whose quality is 90, had saved the checkpoint `step-1` when its host went down.

use runyard_harness::wait_for;
use runyard_test_forge::WebhookReceiver;

use crate::cluster::{RecordedCluster, TIMEOUT};
use crate::live::task;
use crate::parallel::in_parallel;
use crate::ranker::Ranker;

const REMEDY: &str = "version: 3";

pub(crate) fn assert_stored_work_keeps_its_rules(cluster: &RecordedCluster) {
    // Version 1 restores only the newest checkpoint, and version 2 the whole folder.
    let projects = [("version-1", "lenient", "step-2"), ("version-2", "strict", "step-1 step-2")];

    in_parallel(projects, |(project, rules, restored)| {
        let ranker = Ranker::with_own_files(cluster, project);
        ranker.assert_live(1, &format!("80 {rules}"));
        assert_ad_hoc_runs_keep_rules(cluster, &ranker, rules);
        assert_unfinished_run_keeps_rules(&ranker, rules, restored);

        ranker.upgrade_and_submit("runyard.yaml", "-p quality=100");
        ranker.wait_succeeded("ranker-3");
        ranker.assert_compared("ranker-3", "margin", "pass", [1.0, 0.9]);
        ranker.assert_live(3, "100 strict");

        ranker.cli("rollback ranker --to 1 --reason complaints --yes").exits(0);
        ranker.assert_live(1, &format!("80 {rules}"));
        assert_cache_serves_version_3_only_from_version_2(&ranker);
    });
}

/// Trains again with the code and the parameters of `ranker-1`.
fn assert_cache_serves_version_3_only_from_version_2(ranker: &Ranker) {
    ranker.edit("score.sh", "300 examples", "200 examples");
    ranker.edit("score.sh", "seq 0 299", "seq 0 199");
    ranker.cli("run --stage train -d").exits(0);
    ranker.wait_succeeded("ranker-4");

    let run = ranker.json("describe ranker-4");
    assert_eq!(task(&run, "train")["cached"], ranker.project == "version-2", "{run:#}");
}

fn assert_ad_hoc_runs_keep_rules(cluster: &RecordedCluster, ranker: &Ranker, rules: &str) {
    let line = format!("ad hoc under {rules} rules\n");
    let folder = format!("adhoc-{}", ranker.project);
    ranker.cli(&format!("artifacts get adhoc-1 --into ../../{folder}")).exits(0);
    assert_eq!(cluster.read(&format!("{folder}/main/rules/rules.txt")), line);

    ranker.cli("retry adhoc-2").exits(0);
    ranker.wait_state("adhoc-2", "failed");
    assert_eq!(ranker.cli("logs adhoc-2/main --attempt 2").exits(0).stdout, line);
}

/// The resumed training saves `step-2` and fails. Its retry succeeds.
fn assert_unfinished_run_keeps_rules(ranker: &Ranker, rules: &str, restored: &str) {
    ranker.wait_state("ranker-2", "failed");
    ranker.assert_logged("ranker-2/train", &format!("training under {rules} rules, from [step-1]"));

    ranker.cli("retry ranker-2").exits(0);
    ranker.wait_succeeded("ranker-2");
    ranker.assert_logged(
        "ranker-2/train",
        &format!("training under {rules} rules, from [{restored}]"),
    );
    ranker.assert_logged("ranker-2/eval.champion", &format!("evaluating under {rules} rules"));
    ranker.assert_logged("ranker-2/eval.champion", "scoring 80 on 300 examples");
    ranker.assert_live(2, &format!("90 {rules}"));
}

pub(crate) fn assert_only_triggers_of_version_3_fire(cluster: &RecordedCluster) {
    let receiver = WebhookReceiver::start();
    let projects = ["version-1", "version-2", "version-3"];
    for project in projects {
        cluster.set_secret(project, "HOOK_URL", &receiver.url());
        add_reviews(cluster, project, "better");
    }

    cluster.wait_field("describe counts-2 --project version-3", "/state", "succeeded");
    for project in &projects[..2] {
        wait_refused_firing(cluster, project);
        cluster.cli(&format!("describe counts-2 --project {project}")).exits(5);

        wait_for(&format!("the notification of {project}"), TIMEOUT, || {
            let mut notifications = receiver.deliveries().into_iter().map(|request| request.json());
            let found = notifications
                .find(|it| it["project"] == *project && it["message"].to_string().contains(REMEDY));
            found.ok_or_else(|| format!("{:?}", receiver.requests()))
        });
    }
}

/// Adds a version of the dataset `reviews`, which the project's trigger watches.
pub(crate) fn add_reviews(cluster: &RecordedCluster, project: &str, text: &str) {
    let folder = cluster.path(&format!("reviews-{project}"));
    runyard_harness::write_files(&folder, &[("rows.txt", &format!("{text}\n"))]);
    cluster.cli_in(&folder, &format!("datasets add reviews . --project {project}")).exits(0);
}

/// Waits until the project's only trigger has refused its latest firing, and names the remedy.
#[track_caller]
pub(crate) fn wait_refused_firing(cluster: &RecordedCluster, project: &str) {
    wait_for(&format!("the refused firing in {project}"), TIMEOUT, || {
        let trigger = &cluster.json(&format!("triggers ls --project {project}"))["items"][0];
        let firing = trigger["firings"].as_array().and_then(|firings| firings.last());
        let is_refused = firing.is_some_and(|firing| firing["state"] == "refused");
        let has_remedy = trigger["problem"].to_string().contains(REMEDY);
        if is_refused && has_remedy { Ok(()) } else { Err(trigger.to_string()) }
    });
}
