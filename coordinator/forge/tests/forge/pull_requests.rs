//! Listing pull requests, and fetching their heads from the mock.

use std::process::Command;

use runyard_forge::{ForgeKind, PullRequest};
use runyard_test_forge::MockPullRequest;

use crate::Fixture;

#[tokio::test]
async fn list_follows_pushes_edits_and_closing() {
    for Fixture { kind, mock, forge, .. } in Fixture::both() {
        assert!(!forge.list_open_pull_requests().await.unwrap()[0].draft);
        mock.update_pull_request(1, |pull| (pull.draft, pull.labels) = (true, vec!["gpu".into()]));
        let prefix = if kind == ForgeKind::GitHub { "pull" } else { "merge-requests" };
        let expected = PullRequest {
            number: 1,
            title: "Merge tune".into(),
            author: "developer".into(),
            head_commit: mock.add_empty_commit("refs/heads/tune"),
            head_ref: format!("refs/{prefix}/1/head"),
            source_branch: "tune".into(),
            target_branch: "main".into(),
            fork_owner: None,
            draft: true,
            labels: vec!["gpu".into()],
        };
        assert_eq!(forge.list_open_pull_requests().await.unwrap(), [expected]);
        mock.close_pull_request(1);
        assert_eq!(forge.list_open_pull_requests().await.unwrap(), []);
    }
}

#[tokio::test]
async fn pull_request_from_a_deleted_fork_is_still_a_fork() {
    for fixture in Fixture::both() {
        let (number, _) = fixture.open_fork();
        for is_deleted in [false, true] {
            fixture.mock.update_pull_request(number, |pull| pull.is_fork_deleted = is_deleted);
            assert!(fixture.forge.list_open_pull_requests().await.unwrap()[1].fork_owner.is_some());
        }
    }
}

#[tokio::test]
async fn new_page_after_an_unchanged_full_page_is_found() {
    for Fixture { mock, forge, .. } in Fixture::both() {
        for _ in 1..100 {
            mock.open_pull_request(MockPullRequest::new("tune"));
        }
        assert_eq!(forge.list_open_pull_requests().await.unwrap().len(), 100);
        let seen = mock.requests().len();
        mock.open_pull_request(MockPullRequest::new("tune"));
        let all = forge.list_open_pull_requests().await.unwrap();
        assert!(all.iter().map(|pull| pull.number).eq(1..=101));
        let statuses: Vec<_> = mock.requests()[seen..].iter().map(|one| one.status).collect();
        assert_eq!(statuses, [304, 200, 304]);
    }
}

#[tokio::test]
async fn mock_serves_git_with_the_token_and_moves_the_head_ref() {
    for fixture in Fixture::both() {
        let (mock, (_, fork_head)) = (&fixture.mock, fixture.open_fork());
        let clone = mock.git_dir().join("clone");
        let git = |args: &[&str]| {
            let mut git = Command::new("git");
            git.env_clear().envs(std::env::var_os("PATH").map(|path| ("PATH", path)));
            git.env("GIT_TERMINAL_PROMPT", "0")
                .env("GIT_DIR", &clone)
                .env("GIT_CONFIG_NOSYSTEM", "1");
            let output = git.args(args).output().unwrap();
            output.status.success().then(|| String::from_utf8(output.stdout).unwrap())
        };
        let url = |token| mock.clone_url().replace("://", &format!("://user:{token}@"));
        let head_ref = fixture.forge.list_open_pull_requests().await.unwrap().remove(1).head_ref;
        git(&["init", "--bare"]).unwrap();
        assert_eq!(git(&["ls-remote", &url("wrong")]), None);
        let url = url(&fixture.token);
        assert!(!git(&["ls-remote", &url]).unwrap().contains("refs/forks"));
        git(&["fetch", &url, &head_ref]).unwrap();
        git(&["push", "--force", &url, "FETCH_HEAD:refs/heads/tune"]).unwrap();
        assert_eq!(mock.head(1), fork_head);
        assert_eq!(git(&["ls-remote", &url, "refs/*/1/head"]).unwrap()[..40], fork_head);
    }
}

#[tokio::test]
async fn visibility_follows_the_forge() {
    for Fixture { mock, forge, .. } in Fixture::both() {
        assert!(!forge.is_public().await.unwrap());
        mock.make_public();
        assert!(forge.is_public().await.unwrap());
    }
}
