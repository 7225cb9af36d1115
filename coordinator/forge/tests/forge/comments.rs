//! Reading comments, and the one comment that is edited in place.

use runyard_forge::ForgeKind;
use runyard_test_forge::MockForge;

use crate::Fixture;

const MARKER: &str = "<!-- runyard -->";

/// Returns the comments of pull request 1 without the marker's line.
fn bodies(mock: &MockForge) -> Vec<String> {
    mock.comments(1).iter().map(|one| one.body.replace(&format!("{MARKER}\n"), "")).collect()
}

#[tokio::test]
async fn comment_is_edited_in_place_and_only_when_it_changes() {
    for fixture in Fixture::both() {
        fixture.forge.upsert_comment(1, MARKER, "running").await.unwrap();
        for forge in [&fixture.forge, &fixture.forge, &fixture.new_client()] {
            forge.upsert_comment(1, MARKER, "passed\r\n").await.unwrap();
        }
        assert_eq!(bodies(&fixture.mock), ["passed"]);
        assert_eq!(fixture.write_count(), 2);
    }
}

#[tokio::test]
async fn deleted_comment_is_created_again() {
    for Fixture { mock, forge, .. } in Fixture::both() {
        forge.upsert_comment(1, MARKER, "passed").await.unwrap();
        mock.delete_comment(mock.comments(1)[0].id);
        forge.upsert_comment(1, MARKER, "passed").await.unwrap();
        assert_eq!(bodies(&mock), ["passed"]);
    }
}

#[tokio::test]
async fn lost_response_and_a_copied_marker_leave_one_comment_of_ours() {
    use ForgeKind::{GitHub, GitLab};
    for (kind, is_app) in [(GitHub, false), (GitHub, true), (GitLab, false)] {
        let Some(fixture) = Fixture::start(kind) else { return };
        let Fixture { mock, forge, .. } = &fixture;
        if is_app {
            mock.use_app_token();
        }
        mock.add_comment(1, "guest", false, &format!("{MARKER}\ncopied"));
        mock.lose_next_write_response();
        assert!(!forge.upsert_comment(1, MARKER, "one").await.unwrap_err().is_permanent());
        let id = mock.comments(1)[1].id;
        for (forge, body) in [(forge, "two"), (&fixture.new_client(), "three")] {
            forge.upsert_comment(1, MARKER, body).await.unwrap();
            assert_eq!(bodies(mock), ["copied", body]);
            assert_eq!(mock.comments(1)[1].id, id);
        }
    }
}

#[tokio::test]
async fn long_comment_is_cut_to_the_limit() {
    for Fixture { mock, forge, .. } in Fixture::both() {
        forge.upsert_comment(1, MARKER, &"é".repeat(forge.comment_chars_max())).await.unwrap();
        assert_eq!(mock.comments(1)[0].body.chars().count(), forge.comment_chars_max());
    }
}

#[tokio::test]
async fn log_lines_do_not_become_gitlab_quick_actions() {
    let Some(Fixture { mock, forge, .. }) = Fixture::start(ForgeKind::GitLab) else { return };
    forge.upsert_comment(1, MARKER, "/merge\nlog\n\r/approve\r\n/close").await.unwrap();
    assert_eq!(mock.quick_actions(), [""; 0]);
    assert_eq!(bodies(&mock), [" /merge\nlog\n /approve\n /close"]);
}

#[tokio::test]
async fn comments_of_all_pages_are_listed_with_their_authors_access() {
    for Fixture { mock, forge, .. } in Fixture::both() {
        for _ in 0..220 {
            mock.add_comment(1, "guest", false, "/runyard run");
        }
        mock.add_comment(1, "maintainer", true, "/runyard run");
        forge.upsert_comment(1, MARKER, "by a user who is not a member").await.unwrap();
        let comments = forge.comments(1).await.unwrap();
        assert_eq!(comments.len(), 222);
        for (comment, expected) in comments[219..].iter().zip([false, true, false]) {
            assert_eq!(forge.author_can_write(comment).await.unwrap(), expected);
        }
    }
}

#[tokio::test]
async fn comment_on_a_missing_pull_request_fails_permanently() {
    for Fixture { forge, .. } in Fixture::both() {
        assert!(forge.upsert_comment(99, MARKER, "passed").await.unwrap_err().is_permanent());
    }
}
