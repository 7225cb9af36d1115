//! What a pull request's comment says that merging will do.

use runyard_harness::{Cluster, skip_without};
use runyard_test_forge::{MockKind, MockPullRequest};

use super::mock_forge::{FILE, MAIN, Repository, assert_contains};

const PIPELINE: &str = "version: 3
name: app
triggers: { push: { branches: [main] }, pull_request: {} }
defaults: { resources: { cpu: 0.1 } }
params: { rate: { type: float, default: 0.5 } }
stages:
  train:
    run: mkdir out && cp skill scaling out/
    outputs: { model: { path: out, type: model } }
  eval: { evaluates: { model: train.model }, run: sh eval.sh, results: rows.csv }
  gate:
    gate:
      results: eval
      against: { model: app@champion, if-none: absolute }
      checks: { accuracy: { metric: correct, min: 0.5, margin: 2pt } }
      promote: { model: train.model, to: app@champion }
  serve:
    needs: gate
    if: trigger.kind == 'push'
    code: [serve.sh]
    deploy: { name: shop, model: app@champion, run: sh serve.sh, rollout: { steps: [100%], hold: 1s } }
";
/// A model is right on the examples up to its skill, or on half of them with another scaling.
const EVAL: &str = r#"n=$(cat "$RUNYARD_INPUT_MODEL"/sk*)
[ "$(cat scaling)" = "$(cat "$RUNYARD_INPUT_MODEL"/sc*)" ] || n=100
(echo id,y_true,y_pred; for i in $(seq 200); do echo e$i,1,$((i <= n)); done) > rows.csv
"#;
const SERVE: &str = r#"exec python3 -S -m http.server "$PORT" --bind "$HOST""#;

#[test]
#[ignore = "long: the unit tests of the forecast and of the comment cover it"]
fn comment_says_what_merging_will_promote_deploy_or_wait_for() {
    if skip_without(&["git", "python3"]) {
        return;
    }
    let cluster = Cluster::builder(env!("CARGO_BIN_EXE_runyard")).agents(1).gateway().start();
    let files = [
        (FILE, PIPELINE),
        ("eval.sh", EVAL),
        ("serve.sh", SERVE),
        ("skill", "180"),
        ("scaling", "a"),
    ];
    let repository = Repository::connect(&cluster, MockKind::GitHub, "app", &files);
    repository.poll();
    repository.wait_run("app-1", "succeeded");
    let propose = |branch: &str, files: &[(&str, &str)], state: &str| {
        let pull = repository.open(MockPullRequest::new(branch), files);
        (pull, repository.wait_comment(pull, state).replace('\u{200b}', ""))
    };

    let (_, body) = propose("readme", &[("README.md", "text")], "app: succeeded");
    assert_contains(&body, "Ready to merge");
    assert_contains(
        &body,
        "weights of app@champion and keep the model and the server code of shop.\n",
    );

    let (_, body) = propose("server", &[("serve.sh", "exit 1")], "app: succeeded");
    assert_contains(&body, "Check before merging: equal to the champion (the server changed");
    assert_contains(&body, "deploy to shop. The server of shop changed (file serve.sh)");

    let (pull, body) = propose("worse", &[("skill", "140")], "app: model rejected");
    assert_contains(&body, "deploy nothing, because stage gate rejects this model.\n");
    let run = repository.run_of(pull);
    repository.cli(&["gate", "approve", &run, "--override-reason", "a leak"]).exits(0);
    repository.wait_comment(pull, "Merging will promote the model");

    let rescaled = [("skill", "150"), ("scaling", "b")];
    let (pull, body) = propose("rescaled", &rescaled, "waiting for an approver");
    repository.wait_status(pull, "pending", "90.00 % at its release and has 50.00 % now");
    assert_contains(
        &body,
        "Stage gate will then wait for an operator, because accuracy: the champion",
    );

    let commit = repository.push(MAIN, &[("skill", "190")]);
    repository.poll();
    repository.wait_run(&repository.runs_of(&commit)[0], "succeeded");
    repository.cli(&["rollback", "shop"]).exits(0);
    let (_, body) = propose("after", &[("README.md", "more")], "app: succeeded");
    assert_contains(&body, "to app@champion and deploy to shop. The release will wait");
    assert_contains(&body, "for an operator: shop is pinned, because it was rolled back");
    assert_contains(&body, "These weights were rolled back, so they need an operator's approval");

    repository.cli(&["unpin", "shop"]).exits(0);
    repository.cli(&["pin", "shop", "--reason", "the sale"]).exits(0);
    let (_, body) = propose("frozen", &[("README.md", "again")], "app: succeeded");
    assert_contains(&body, "The release will wait for an operator: shop was pinned");
}

#[test]
#[ignore = "long: three runs of main and three pull requests"]
fn verdict_of_the_base_is_not_held_against_a_pull_request_and_an_override_reaches_the_squash() {
    if skip_without(&["git", "python3"]) {
        return;
    }
    let cluster = Cluster::builder(env!("CARGO_BIN_EXE_runyard")).agents(1).gateway().start();
    // No check reads the added column, which differs in every run.
    let eval = EVAL.replace("y_pred;", "y_pred,note;").replace("n));", "n)),at$(date +%N);");
    let files = [
        (FILE, PIPELINE),
        ("eval.sh", &eval),
        ("serve.sh", SERVE),
        ("skill", "180"),
        ("scaling", "a"),
    ];
    let repository = Repository::connect(&cluster, MockKind::GitHub, "app", &files);
    repository.poll();
    repository.wait_run("app-1", "succeeded");
    repository.push(MAIN, &[("skill", "140"), ("serve.sh", &format!("# edited\n{SERVE}"))]);
    repository.poll();
    repository.wait_run("app-2", "failed");

    let pull = repository.open(MockPullRequest::new("readme"), &[("README.md", "text")]);
    repository.wait_status(pull, "success", "keeps the model of app-2");
    repository.wait_comment(pull, "Ready to merge: the same model as app-2\n");
    let pull = repository.open(MockPullRequest::new("server"), &[("serve.sh", "exit 1")]);
    repository.wait_status(pull, "failure", "rejected");

    let pull = repository.open(MockPullRequest::new("smaller"), &[("skill", "150")]);
    repository.wait_run("app-5", "failed");
    repository.cli(&["gate", "approve", "app-5", "--override-reason", "smaller"]).exits(0);
    repository.wait_run("app-5", "succeeded");
    repository.push(MAIN, &[("skill", "150"), ("NOTES.md", "another change")]);
    repository.forge.close_pull_request(pull);
    repository.poll();
    repository.wait_run("app-6", "succeeded");
}

#[test]
#[ignore = "long: a release and four pull requests"]
fn comment_warns_only_of_servers_that_no_evaluation_started() {
    if skip_without(&["git", "python3"]) {
        return;
    }
    let deploy = |name: &str, command: &str| {
        format!(
            "  {name}: {{ needs: gate, code: [serve.sh, other.sh], env: {{ PLACE: {name} }}, \
             deploy: {{ name: {name}, model: app@champion, run: {command} }} }}\n"
        )
    };
    let (head, _) = PIPELINE.split_once("  serve:").expect("a deploy stage");
    let pipeline = head.replace(
        "run: sh eval.sh",
        "server: shop, allow: [unused-model], code: [eval.sh], run: sh eval.sh",
    ) + &deploy("shop", "sh serve.sh")
        + &deploy("twin", "sh serve.sh")
        + &deploy("other", "sh other.sh");
    let pipeline = pipeline.replace("  train:\n", "  train:\n    code: [skill, scaling]\n");

    let cluster = Cluster::builder(env!("CARGO_BIN_EXE_runyard")).agents(1).gateway().start();
    let files = [
        (FILE, pipeline.as_str()),
        ("eval.sh", &EVAL.replace("$(cat scaling)", "a")),
        ("other.sh", SERVE),
        ("serve.sh", SERVE),
        ("skill", "180"),
        ("scaling", "a"),
    ];
    let repository = Repository::connect(&cluster, MockKind::GitHub, "app", &files);
    repository.poll();
    repository.wait_run("app-1", "succeeded");

    let edited = format!("# edited\n{SERVE}");
    let moved = pipeline.replace("PLACE: twin", "PLACE: elsewhere");
    let failing = pipeline.replace("run: mkdir out", "run: exit 1 && mkdir out");
    for (branch, extra, state, expected) in [
        ("started", ("other.sh", edited.as_str()), "app: succeeded", ["other"].as_slice()),
        ("shared", ("README.md", "two"), "app: succeeded", &[]),
        ("variable", (FILE, moved.as_str()), "app: succeeded", &["twin"]),
        ("skipped", (FILE, failing.as_str()), "app: failed", &["shop", "twin", "other"]),
    ] {
        let pull = repository.open(MockPullRequest::new(branch), &[("serve.sh", &edited), extra]);
        let body = repository.wait_comment(pull, state);
        let is_named = |name: &&str| body.contains(&format!("The server of {name} changed"));
        let named = Vec::from_iter(["shop", "twin", "other"].into_iter().filter(is_named));
        assert_eq!(named, expected, "{body}");
    }
}
