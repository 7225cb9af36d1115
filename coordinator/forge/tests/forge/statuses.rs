//! Setting commit statuses.

use runyard_forge::StatusState::{Cancelled, Error, Failure, Pending, Running, Success};
use runyard_forge::{CommitStatus, ForgeKind};

use crate::{Fixture, status};

#[tokio::test]
async fn every_state_is_accepted_even_when_repeated() {
    for Fixture { kind, mock, forge, head, .. } in Fixture::both() {
        for state in [Pending, Pending, Running, Running, Cancelled, Failure, Error, Success] {
            forge.set_status(&head, &status(state)).await.unwrap();
        }
        let states: Vec<_> = mock.statuses(&head).into_iter().map(|one| one.state).collect();
        let expected = match kind {
            ForgeKind::GitLab => "pending running canceled failed failed success",
            _ => "pending pending pending pending error failure error success",
        };
        assert_eq!(states.join(" "), expected);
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
