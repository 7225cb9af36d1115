//! Runs that a user starts at a ref or as a repeat, and the rights that they get.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt as _;

use runyard_harness::{CliOutput, Cluster, skip_without};
use runyard_test_forge::{MockKind, MockPullRequest};
use serde_json::Value;

use super::git_repo::{GitRepo, ended, task};
use super::mock_forge::{FILE, Repository, assert_contains, pipeline};
use super::{shared_cluster, start_cluster};
use crate::web_ui::user_token;

/// It has no push trigger, so only users start it.
const GATED: &str = r#"version: 3
name: app
params: { wrong: 0 }
secrets: [KEY]
triggers: { schedule: [{ cron: "0 3 29 2 *" }] }
defaults: { resources: { cpu: 0.1 } }
stages:
  train:
    run: mkdir out && echo "$RUNYARD_PARAM_WRONG ${KEY:+secret}" > out/model && echo "key=${KEY:+given}" >> "$RUNYARD_OUTPUT"
    secrets: [KEY]
    outputs: { model: { path: out, type: model } }
  eval:
    evaluates: { model: train.model }
    run: (echo id,correct; for i in $(seq 200); do echo "$i,$((i > RUNYARD_PARAM_WRONG))"; done) > rows.csv
    results: rows.csv
  gate:
    gate:
      results: eval
      checks: { accuracy: { metric: correct, min: 0.5 } }
      promote: { model: train.model, to: m@champion }
  upload: { needs: gate, run: "true" }
"#;

/// Runs `runyard run -d ARGS` outside any checkout.
fn start(cluster: &Cluster, args: &[&str]) -> CliOutput {
    cluster.cli(cluster.root(), &[&["run", "-d"], args].concat())
}

#[track_caller]
fn started(cluster: &Cluster, args: &[&str]) -> String {
    start(cluster, args).exits(0).stdout.trim().to_owned()
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

fn has_stage(run: &Value, name: &str) -> bool {
    run["stages"].as_array().expect("stages").iter().any(|stage| stage["name"] == name)
}

#[test]
fn only_an_operator_releases_and_only_the_newest_release_ref() {
    if skip_without(&["git"]) {
        return;
    }
    let cluster = start_cluster();
    cluster.set_secret("KEY", "a long value");
    let repo = GitRepo::new(&cluster, "app");
    let old_commit = repo.commit("first", &[(FILE, GATED)]);
    repo.push("release/old");
    repo.push("topic");
    repo.commit("second", &[]);
    repo.push("main");
    repo.add(&cluster, &["--release", "main", "--release", "release/*"]);

    let release = started(&cluster, &["--ref", "main", "-p", "wrong=10"]);
    let token_file = cluster.folder("sam").join("token");
    fs_err::write(&token_file, user_token(&cluster, "sam", "submitter", "default"))
        .expect("a file");
    fs_err::set_permissions(&token_file, Permissions::from_mode(0o600)).expect("its mode");
    let as_submitter = ["--ref", "main", "--token-file", &token_file.to_string_lossy()];
    let others = [
        (&as_submitter[..], "without the operator role", "given"),
        (&["--ref", "release/old"], "later release run app-1", "given"),
        (&["--ref", "topic"], "refs/heads/topic is not a release ref", ""),
        (&["--ref", &old_commit[..8]], "is not a release ref", ""),
        (&["--repeat", "app-3"], "repeats app-3", "given"),
        (&["--repeat", "app-4", "-p", "wrong=1"], "repeats app-4", ""),
        (&["--repeat", "app-1", "-p", "wrong=20"], "repeats app-1", "given"),
    ];
    let others = others.map(|(args, no_promote, key)| (started(&cluster, args), no_promote, key));
    for (name, no_promote, key) in others {
        let run = ended(&cluster, &name, "succeeded");
        assert_contains(text(&run["no_promote"]), no_promote);
        assert_eq!(text(&task(&run, "train")["values"]["key"]), key, "{run}");
        assert_eq!(has_stage(&run, "upload"), key.is_empty(), "{run}");
        let description = cluster.cli(cluster.root(), &["describe", &name]).exits(0).stdout.clone();
        assert_eq!(description.contains("seem to publish: upload"), !key.is_empty(), "{run}");
    }

    assert!(has_stage(&ended(&cluster, &release, "succeeded"), "upload"));
    let releases = cluster.cli(cluster.root(), &["releases", "m", "-o", "json"]).exits(0).json();
    let runs = releases["items"].as_array().expect("releases").iter().map(|it| &it["run"]);
    assert_eq!(Vec::from_iter(runs), ["app-1"]);

    let list = cluster.cli(cluster.root(), &["pipelines", "-o", "json"]).exits(0).json();
    let app = &list["items"][0];
    assert!(app["next_firing_ms"].as_u64() > Some(0), "{app}");
    assert_eq!(app["runs"][0]["repeats"], "app-1");
    assert_eq!(app["runs"][0]["gate"]["metric"]["value"], 0.9);

    for (args, words) in [
        (&["--ref=--all"][..], "not a branch"),
        (&["--ref", "main", "-p", "wrnog=1"], "wrnog"),
        (&["--ref", "main", "-f", "other.yaml"], "choose from"),
        (&["--ref", "main", "--gpus", "1"], "cannot be used with"),
        (&["--repeat", "app-1", "-p", "wrong=many"], "cannot repeat"),
    ] {
        assert_contains(&start(&cluster, args).stderr, words);
    }
}

#[test]
fn old_tag_stays_behind_after_a_later_run_of_the_default_branch() {
    if skip_without(&["git"]) {
        return;
    }
    let cluster = shared_cluster();
    let repo = GitRepo::new(&cluster, "app");
    let file = "version: 3\nname: app\ntriggers: { schedule: [{ cron: '0 3 29 2 *' }] }\n\
                stages: { a: { run: 'true', resources: { cpu: 0.1 } } }\n";
    repo.commit("first", &[(FILE, file)]);
    repo.push("main");
    repo.git(&["push", "origin", "HEAD:refs/tags/v1"]);
    repo.commit("second", &[]);
    repo.git(&["push", "origin", "HEAD:refs/tags/v2"]);
    repo.add(&cluster, &["--release", "main", "--release", "refs/tags/v*"]);

    let no_promote = ["v2", "main", "v1"].map(|git_ref| {
        let run = cluster.run(&started(&cluster, &["--ref", git_ref])).expect("the run");
        text(&run["no_promote"]).to_owned()
    });
    assert_eq!(no_promote[..2], ["", ""]);
    assert_contains(&no_promote[2], "later release run app-1");
}

#[test]
#[ignore = "long: the leader's `repeat` and the state's `manual_runs` tests cover the rules"]
fn fork_runs_only_as_a_repeat_which_leaves_its_status_alone() {
    if skip_without(&["git"]) {
        return;
    }
    let cluster = shared_cluster();
    let stages = "  test: { run: 'exit $RUNYARD_PARAM_CODE' }\nparams: { code: 1 }\n";
    let file = pipeline("hub", "", stages);
    let repository = Repository::connect(&cluster, MockKind::GitHub, "hub", &[(FILE, &file)]);
    let pull = repository.open(MockPullRequest::from_fork("outsider", "fix"), &[("a.txt", "a")]);
    let (head, original) = (repository.forge.head(pull), repository.run_of(pull));

    assert_contains(&start(&cluster, &["--ref", &head]).stderr, "no branch or tag");
    assert_contains(&start(&cluster, &["--repeat", &original]).stderr, "approved");
    repository.cli(&["approve", &original]).exits(0);
    repository.wait_status(pull, "failure", "test failed");

    let repeat = started(&cluster, &["--repeat", &original, "-p", "code=0"]);
    assert_eq!(repository.wait_run(&repeat, "succeeded")["trigger"]["fork"], true);
    assert_eq!(repository.run_of(pull), original);
    assert!(repository.forge.statuses(&head).iter().all(|status| status.state != "success"));
}
