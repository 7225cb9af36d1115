//! Which of GitLab's pipelines gets a status, and how an unfinished status changes.

use runyard_forge::StatusState::{Failure, Pending, Running, Success};
use runyard_forge::{CommitStatus, ForgeKind};
use runyard_test_forge::MockPipelineKind::{Branch, MergeRequest, MergedResults};
use runyard_test_forge::{MockPullRequest, WebhookReceiver};

use crate::{Fixture, status};

const CONTEXT: &str = "runyard/train";

#[tokio::test]
async fn status_joins_the_head_pipeline_and_makes_no_other() {
    for kind in [Branch, MergeRequest, MergedResults] {
        let Some(Fixture { mock, forge, head, .. }) = Fixture::start(ForgeKind::GitLab) else {
            return;
        };
        let pipeline = mock.start_pipeline(1, kind);
        for state in [Pending, Running, Failure] {
            forge.set_status(&head, &status(state)).await.unwrap();
        }
        let shown = mock.merge_request_status(1, CONTEXT).unwrap();
        assert_eq!((shown.pipeline_id, shown.state.as_str()), (Some(pipeline), "failed"));
        assert_eq!(mock.pipeline_count(), 1, "{kind:?}");
    }
}

#[tokio::test]
async fn each_merge_request_with_that_head_gets_the_status() {
    let Some(Fixture { mock, forge, head, .. }) = Fixture::start(ForgeKind::GitLab) else { return };
    mock.add_empty_commit("refs/heads/release");
    mock.open_pull_request(MockPullRequest {
        base: "release".into(),
        ..MockPullRequest::new("tune")
    });
    for number in [1, 2] {
        mock.start_pipeline(number, MergeRequest);
    }
    forge.set_status(&head, &status(Failure)).await.unwrap();
    assert!([1, 2].iter().all(|&number| mock.merge_request_status(number, CONTEXT).is_some()));
}

#[tokio::test]
async fn status_stays_out_of_the_pipeline_of_another_commit() {
    for kind in [MergeRequest, MergedResults] {
        let Some(Fixture { mock, forge, head, .. }) = Fixture::start(ForgeKind::GitLab) else {
            return;
        };
        let older_pipeline = mock.start_pipeline(1, kind);
        let newer = mock.add_empty_commit("refs/heads/tune");
        assert!(forge.pipeline_without_status(1, &newer, CONTEXT).await.unwrap().is_none());
        forge.set_status(&newer, &status(Pending)).await.unwrap();
        assert_ne!(mock.statuses(&newer)[0].pipeline_id, Some(older_pipeline));

        mock.start_pipeline(1, kind);
        assert!(forge.pipeline_without_status(1, &head, CONTEXT).await.unwrap().is_none());
        forge.set_status(&head, &status(Success)).await.unwrap();
        assert_eq!(mock.merge_request_status(1, CONTEXT), None);
    }
}

#[tokio::test]
async fn later_pipeline_is_reported_until_it_has_the_status() {
    let Some(Fixture { mock, forge, head, .. }) = Fixture::start(ForgeKind::GitLab) else { return };
    forge.set_status(&head, &status(Failure)).await.unwrap();
    for kind in [MergeRequest, MergeRequest, MergedResults] {
        assert!(forge.pipeline_without_status(1, &head, CONTEXT).await.unwrap().is_none());
        mock.start_pipeline(1, kind);
        assert_eq!(mock.merge_request_status(1, CONTEXT), None);
        let pipeline = forge.pipeline_without_status(1, &head, CONTEXT).await.unwrap().unwrap();
        forge.add_status_to_pipeline(&pipeline, &status(Failure)).await.unwrap();
        assert_eq!(mock.merge_request_status(1, CONTEXT).unwrap().state, "failed");
    }
}

#[tokio::test]
async fn unfinished_status_gets_each_new_text_and_never_passes_meanwhile() {
    let Some(Fixture { mock, forge, head, .. }) = Fixture::start(ForgeKind::GitLab) else { return };
    for (state, name, text) in [
        (Pending, "pending", "is a draft"),
        (Pending, "pending", "is queued"),
        (Running, "running", "is running"),
        (Running, "running", "another run is running"),
        (Pending, "pending", "waits for approval"),
    ] {
        let status = CommitStatus { description: text.into(), ..status(state) };
        forge.set_status(&head, &status).await.unwrap();
        let shown = mock.merge_request_status(1, CONTEXT).unwrap();
        assert_eq!((shown.state.as_str(), shown.description.as_str()), (name, text));
    }
    let states: Vec<_> = mock.statuses(&head).into_iter().map(|one| one.state).collect();
    let expected = "pending canceled pending running canceled running canceled pending";
    assert_eq!(states.join(" "), expected);
}

#[tokio::test]
async fn only_a_400_for_an_invalid_request_is_permanent() {
    let Some(Fixture { mock, forge, head, .. }) = Fixture::start(ForgeKind::GitLab) else { return };
    mock.fail_next_status();
    let fault = forge.set_status(&head, &status(Success)).await.unwrap_err();
    assert!(fault.to_string().contains("400") && !fault.is_permanent(), "{fault:?}");
    forge.set_status(&head, &status(Success)).await.unwrap();

    let server = WebhookReceiver::start();
    let forge = crate::failures::client_of(ForgeKind::GitLab, &server);
    for body in [
        r#"{"error": "state is invalid"}"#,
        r#"{"message": {"name": ["is too long"]}}"#,
        r#"{"message": "400 Bad request - Note is blank"}"#,
    ] {
        server.respond_with(400, &[], body);
        assert!(forge.set_status(&head, &status(Success)).await.unwrap_err().is_permanent());
    }
}

#[tokio::test]
async fn forks_pipeline_gets_the_status_if_the_token_may_write_there() {
    for (kind, can_write, is_joined) in
        [(MergeRequest, true, true), (MergeRequest, false, false), (MergedResults, false, true)]
    {
        let Some(fixture) = Fixture::start(ForgeKind::GitLab) else { return };
        if can_write {
            fixture.mock.allow_writes_to_forks();
        }
        let (number, head) = fixture.open_fork();
        fixture.mock.start_pipeline(number, kind);
        fixture.forge.set_status(&head, &status(Failure)).await.unwrap();
        assert_eq!(fixture.mock.merge_request_status(number, CONTEXT).is_some(), is_joined);
    }
}

#[tokio::test]
async fn without_a_pipeline_the_status_goes_to_the_merge_requests_branch() {
    let Some(Fixture { mock, forge, head, .. }) = Fixture::start(ForgeKind::GitLab) else { return };
    let mut git = std::process::Command::new("git");
    assert!(
        git.current_dir(mock.git_dir()).args(["branch", "a", "tune"]).status().unwrap().success()
    );
    forge.set_status(&head, &status(Success)).await.unwrap();
    assert_eq!(mock.statuses(&head)[0].pipeline_ref.as_deref(), Some("tune"));
}

#[tokio::test]
async fn status_of_a_fork_goes_to_the_fork_if_the_token_may_write_there() {
    for (can_write, expected_ref) in [(true, "main"), (false, "refs/merge-requests/2/head")] {
        let Some(fixture) = Fixture::start(ForgeKind::GitLab) else { return };
        if can_write {
            fixture.mock.allow_writes_to_forks();
        }
        let (_, head) = fixture.open_fork();
        for state in [Pending, Pending, Success] {
            fixture.forge.set_status(&head, &status(state)).await.unwrap();
        }
        let statuses = fixture.mock.statuses(&head);
        let places: Vec<_> =
            statuses.iter().map(|one| (one.is_on_fork, one.pipeline_ref.as_deref())).collect();
        assert_eq!(places, [(can_write, Some(expected_ref)); 2]);
    }
}
