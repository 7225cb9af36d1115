//! Runs by hand of what a connected repository releases, with other code than a release ref's head.

use std::path::Path;

use runyard_harness::{Cluster, skip_without, write_files};
use serde_json::Value;

use super::git_repo::{GitRepo, ended};
use super::mock_forge::{FILE, assert_contains};
use super::shared_cluster;

/// Its deploy stage is always skipped, so it needs no gateway.
const JUDGING: &str = r#"version: 3
name: app
triggers: { push: { branches: [main], tags: ["v*"] } }
defaults: { resources: { cpu: 0.1 } }
stages:
  train:
    run: mkdir out && cp weights out/model
    outputs: { model: { path: out, type: model } }
  eval:
    evaluates: { model: train.model }
    run: (echo id,correct; for i in $(seq 200); do echo "$i,1"; done) > rows.csv
    results: rows.csv
  gate:
    gate:
      results: eval
      checks: { accuracy: { metric: correct, min: 0.5 } }
      promote: { model: train.model, to: m@champion }
  serve:
    needs: gate
    if: git.branch == 'none'
    deploy: { name: app, model: m@champion, run: "sleep 60 # $PORT" }
"#;

fn releasing() -> String {
    format!("{JUDGING}experiments: release\n")
}

/// What the coordinator says that a run would do.
#[derive(Debug, PartialEq)]
enum Forecast {
    NoWarning,
    OnlyJudged,
}

#[track_caller]
fn plan(cluster: &Cluster, folder: &Path, flags: &[&str]) -> Forecast {
    let plan = cluster.cli(folder, &[&["plan", "-o", "json"], flags].concat()).exits(0).json();
    let warnings = plan["warnings"].to_string();
    if warnings.contains("is an experiment") { Forecast::OnlyJudged } else { Forecast::NoWarning }
}

/// Runs `weights` without committing them. Returns the ended run, and what the submission printed.
#[track_caller]
fn try_weights(
    cluster: &Cluster,
    repo: &GitRepo,
    weights: &str,
    flags: &[&str],
) -> (Value, String) {
    write_files(&repo.work, &[("weights", weights)]);
    let output = cluster.cli(&repo.work, &[&["run", "-d"], flags].concat());
    let output = output.exits(0);
    (ended(cluster, output.stdout.trim(), "succeeded"), output.stderr.clone())
}

fn shown(cluster: &Cluster, args: &[&str]) -> String {
    cluster.cli(cluster.root(), args).exits(0).stdout
}

/// Returns the run and the mark of each release, newest first.
fn releases(cluster: &Cluster) -> Vec<String> {
    let list = cluster.cli(cluster.root(), &["releases", "m", "-o", "json"]).exits(0).json();
    let text = |value: &Value| value.as_str().expect("a string").to_owned();
    let items = list["items"].as_array().expect("releases").iter();
    items.map(|it| format!("{}:{}", text(&it["run"]), text(&it["experiment"]))).collect()
}

#[test]
fn experiment_is_marked_and_releases_only_if_the_release_ref_or_the_user_allows_it() {
    if skip_without(&["git"]) {
        return;
    }
    let cluster = shared_cluster();
    let repo = GitRepo::new(&cluster, "app");
    repo.commit("first", &[(FILE, &releasing()), ("weights", "1")]);
    repo.push("main");
    ended(&cluster, &repo.add(&cluster, &[]).run(), "succeeded");

    // The working copy's key does not count.
    let code = "uncommitted changes on branch main";
    write_files(&repo.work, &[(FILE, JUDGING)]);
    let (run, stderr) = try_weights(&cluster, &repo, "2", &[]);
    assert_contains(&stderr, &format!("this run can release m@champion, with {code}"));
    assert_eq!((run["experiment"].as_str(), run["no_promote"].as_str()), (Some(code), Some("")));
    assert_contains(&shown(&cluster, &["gate", "show", "app-2"]), &format!("experiment: {code}"));
    assert_contains(&shown(&cluster, &["releases", "m"]), &format!("experiment: {code}"));

    ended(&cluster, &repo.publish(&cluster, "main", &[("weights", "3")]).run(), "succeeded");
    let upload =
        format!("{JUDGING}  upload: {{ needs: gate, run: 'false' }}\nexperiments: release\n");
    write_files(&repo.work, &[(FILE, &upload)]);
    let (run, stderr) = try_weights(&cluster, &repo, "4", &[]);
    assert_contains(&stderr, "`--release`");
    assert_contains(run["no_promote"].as_str().expect("a reason"), "is an experiment");
    assert_contains(&stderr, "seem to publish: upload");
    for stage in ["serve", "upload"] {
        let refused = cluster.cli(&repo.work, &["run", "-d", "--only", stage]);
        assert!(refused.code != Some(0) && refused.stderr.contains("`--release`"), "{refused}");
    }
    assert_contains(&shown(&cluster, &["gate", "show", "app-4"]), code);
    let keeps_upload = |flags: &[&str]| {
        let plan =
            cluster.cli(&repo.work, &[&["plan", "-o", "json", "--no-promote"], flags].concat());
        !plan.exits(0).stdout.contains("seem to publish: upload")
    };
    assert!(!keeps_upload(&[]) && keeps_upload(&["--release"]));

    write_files(&repo.work, &[(FILE, JUDGING)]);
    try_weights(&cluster, &repo, "5", &["--release"]);
    let marked = |run| format!("{run}:{code}");
    assert_eq!(
        releases(&cluster),
        [marked("app-5"), "app-3:".into(), marked("app-2"), "app-1:".into()]
    );

    // A hotfix needs the flag too.
    let flags = ["--from", "eval", "--reuse", "app-5"];
    assert_eq!(plan(&cluster, &repo.work, &flags), Forecast::OnlyJudged);
    let hotfix = cluster.cli(&repo.work, &[&["run", "-d", "--release"], &flags[..]].concat());
    let hotfix = cluster.run(hotfix.exits(0).stdout.trim()).expect("the run");
    assert_eq!(
        (hotfix["experiment"].as_str(), hotfix["no_promote"].as_str()),
        (Some(code), Some(""))
    );
    shown(&cluster, &["cancel", "app-6"]);
}

#[test]
fn only_the_unchanged_head_of_a_release_ref_is_no_experiment() {
    if skip_without(&["git"]) {
        return;
    }
    let cluster = shared_cluster();
    let repo = GitRepo::new(&cluster, "app");
    let forecast = |flags: &[&str]| plan(&cluster, &repo.work, flags);
    // Nothing starts a run, so the repository has never released.
    let file = JUDGING.replace(r#"triggers: { push: { branches: [main], tags: ["v*"] } }"#, "");
    let older = repo.commit("first", &[(FILE, &file), ("weights", "1")]);
    repo.push("topic");
    let head = repo.commit("second", &[]);
    repo.push("main");
    repo.commit("not pushed", &[]);
    assert_eq!(forecast(&[]), Forecast::NoWarning, "nothing is connected");

    repo.add(&cluster, &[]);
    assert_eq!(forecast(&[]), Forecast::OnlyJudged, "an unpushed commit");
    for flags in [
        &["--release"][..],
        &["--no-promote"],
        &["--only", "serve", "--release"],
        &["--stage", "eval"],
    ] {
        assert_eq!(forecast(flags), Forecast::NoWarning, "{flags:?}");
    }
    repo.git(&["checkout", "--detach", &older]);
    assert_eq!(forecast(&[]), Forecast::OnlyJudged, "another branch's head");
    repo.git(&["checkout", "--detach", &head]);
    assert_eq!(forecast(&[]), Forecast::NoWarning, "the head, detached");
    repo.git(&["checkout", "main"]);
    repo.push("main");
    assert_eq!(forecast(&[]), Forecast::NoWarning, "pushed since the last poll");
    repo.commit("third", &[(FILE, &format!("{file}  report: {{ needs: gate, run: 'true' }}\n"))]);
    repo.push("main");
    let judged = cluster.cli(&repo.work, &["plan", "-o", "json", "--no-promote"]).exits(0);
    assert!(!judged.stdout.contains("seem to publish"), "{judged}");

    let copy = cluster.folder("copy");
    let other_alias = file.replace("m@champion", "m@mine");
    for (text, expected) in [
        (&file, Forecast::OnlyJudged),
        (&other_alias, Forecast::OnlyJudged),
        (&other_alias.replace("{ name: app,", "{ name: mine,"), Forecast::NoWarning),
    ] {
        write_files(&copy, &[(FILE, text), ("weights", "1")]);
        assert_eq!(plan(&cluster, &copy, &[]), expected, "{text}");
    }

    write_files(&copy, &[(FILE, &file)]);
    repo.publish(&cluster, "main", &[(FILE, "stages: [")]);
    assert_eq!(plan(&cluster, &copy, &[]), Forecast::OnlyJudged, "the last valid file counts");
    repo.repos(&cluster, "rm", &["--yes"]).exits(0);
    assert_eq!(plan(&cluster, &copy, &[]), Forecast::NoWarning);
}

#[test]
fn key_counts_as_the_last_released_tag_has_it() {
    if skip_without(&["git"]) {
        return;
    }
    let cluster = shared_cluster();
    let repo = GitRepo::new(&cluster, "app");
    let on_tags = |file: &str| file.replace("branches: [main], ", "");
    repo.commit("first", &[(FILE, &on_tags(JUDGING)), ("weights", "1")]);
    repo.push("main");
    repo.add(&cluster, &["--release", "refs/tags/v*"]);
    assert_eq!(
        plan(&cluster, &repo.work, &[]),
        Forecast::OnlyJudged,
        "main counts until a tag runs"
    );

    let release = |tag: &str| {
        repo.git(&["tag", "--annotate", "--message", tag, tag]);
        repo.git(&["push", "origin", tag]);
        ended(&cluster, &repo.poll(&cluster).run(), "succeeded");
    };
    release("v1");
    assert_eq!(plan(&cluster, &repo.work, &[]), Forecast::NoWarning);

    repo.publish(&cluster, "main", &[(FILE, &on_tags(&releasing()))]);
    assert_eq!(plan(&cluster, &repo.work, &[]), Forecast::OnlyJudged);
    release("v2");
    repo.commit("third", &[]);
    assert_eq!(plan(&cluster, &repo.work, &[]), Forecast::NoWarning);
}
