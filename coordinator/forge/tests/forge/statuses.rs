//! Setting commit statuses.

use runyard_forge::StatusState::{Error, Failure, Pending, Success};
use runyard_forge::{CommitStatus, ForgeKind};

use crate::{Fixture, status};

#[tokio::test]
async fn every_state_is_accepted_even_when_repeated() {
    for Fixture { kind, mock, forge, head, .. } in Fixture::both() {
        for state in [Pending, Pending, Failure, Error, Success] {
            forge.set_status(&head, &status(state)).await.unwrap();
        }
        let states: Vec<_> = mock.statuses(&head).into_iter().map(|one| one.state).collect();
        match kind {
            ForgeKind::GitLab => assert_eq!(states, ["pending", "failed", "failed", "success"]),
            _ => assert_eq!(states, ["pending", "pending", "failure", "error", "success"]),
        }
    }
}

#[tokio::test]
async fn long_fields_are_shortened_and_contexts_stay_distinct() {
    for Fixture { mock, forge, head, .. } in Fixture::both() {
        for suffix in ["a", "b"] {
            let long = "é🚀\n".repeat(200);
            let link = Some(format!("https://example.com/{}", "x".repeat(300)));
            let context = format!("{long}{suffix}");
            let status = CommitStatus { context, state: Success, description: long, link };
            forge.set_status(&head, &status).await.unwrap();
        }
        let statuses = mock.statuses(&head);
        assert_ne!(statuses[0].context, statuses[1].context);
        assert!(statuses[0].description.ends_with('…'));
    }
}

#[tokio::test]
async fn status_of_an_unknown_commit_fails_permanently() {
    for Fixture { forge, .. } in Fixture::both() {
        for commit in ["1".repeat(40).as_str(), "../x"] {
            assert!(forge.set_status(commit, &status(Success)).await.unwrap_err().is_permanent());
        }
    }
}

#[tokio::test]
async fn gitlab_status_goes_to_the_merge_requests_branch() {
    let Some(Fixture { mock, forge, head, .. }) = Fixture::start(ForgeKind::GitLab) else { return };
    let mut git = std::process::Command::new("git");
    assert!(
        git.current_dir(mock.git_dir()).args(["branch", "a", "tune"]).status().unwrap().success()
    );
    forge.set_status(&head, &status(Success)).await.unwrap();
    assert_eq!(mock.statuses(&head)[0].pipeline_ref.as_deref(), Some("tune"));
}

#[tokio::test]
async fn gitlab_status_of_a_fork_goes_to_the_fork_if_the_token_may_write_there() {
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
