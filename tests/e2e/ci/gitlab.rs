//! The status in the pipelines of a merge request, on the mock of GitLab.

use runyard_harness::{skip_without, wait_for};
use runyard_test_forge::{MockKind, MockPipelineKind, MockPullRequest};

use super::mock_forge::{FILE, Repository, TIMEOUT, pipeline};
use super::shared_cluster;

#[test]
fn status_follows_its_run_and_every_later_pipeline_of_the_commit() {
    if skip_without(&["git"]) {
        return;
    }
    let cluster = shared_cluster();
    let file = pipeline("lab", "", "  test: { run: exec sleep 600 }\n");
    let repository = Repository::connect(&cluster, MockKind::GitLab, "lab", &[(FILE, &file)]);
    let forge = &repository.forge;
    let wait_shown = |state: &str, part: &str| {
        wait_for(&format!("{state} with `{part}` in the head pipeline"), TIMEOUT, || {
            match forge.merge_request_status(1, "runyard/lab") {
                Some(shown) if shown.state == state && shown.description.contains(part) => Ok(()),
                shown => Err(format!("{shown:?}")),
            }
        });
    };

    repository.open(MockPullRequest { draft: true, ..MockPullRequest::new("change") }, &[]);
    wait_shown("pending", "is a draft");
    forge.start_pipeline(1, MockPipelineKind::MergeRequest);
    repository.poll();
    wait_shown("pending", "is a draft");

    forge.update_pull_request(1, |fields| fields.draft = false);
    repository.poll();
    wait_shown("running", "is running");

    forge.set_down(true);
    repository.cli(&["cancel", &repository.run_of(1)]).exits(0);
    wait_for("the failed delivery to be shown", TIMEOUT, || {
        let shown = repository.cli(&["repos", "get", "lab"]).exits(0).stdout;
        if shown.contains("503") { Ok(()) } else { Err(shown) }
    });
    forge.fail_next_status();
    forge.set_down(false);
    wait_shown("canceled", "");

    // If a recheck of the merge request fell into the outage, only the next poll repeats it.
    wait_for("the failed delivery to be cleared", TIMEOUT, || {
        let polled = repository.cli(&["repos", "poll", "lab"]);
        if polled.code == Some(0) { Ok(()) } else { Err(polled.to_string()) }
    });

    forge.start_pipeline(1, MockPipelineKind::MergedResults);
    repository.poll();
    wait_shown("canceled", "");
    assert_eq!(forge.pipeline_count(), 3);
}
