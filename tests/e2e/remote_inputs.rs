//! Tests remote inputs, in-place dataset versions and checks, with MinIO and a mock of the Hub.

pub(crate) mod hub;
mod streaming;

use std::path::PathBuf;
use std::time::Duration;

use runyard_harness::{
    Cluster, FaultProxy, ProxiedRequest, S3Server, skip_without, wait_for, write_files,
};
use serde_json::Value;

use self::hub::{COMMIT, MockHub, TOKEN};

const BINARY: &str = env!("CARGO_BIN_EXE_runyard");
const PATIENCE: Duration = Duration::from_secs(60);

const TRAIN: &str = r#"
  train:
    resources: { gpu: 1, cpu: 0.1 }
    inputs:
      data: { from: "s3://runyard/rows/", checks: { min-rows: 2 } }
      base: hf://org/name@v1
    run: |
      repo=$HF_HUB_CACHE/models--org--name
      test "$(cat "$repo/snapshots/$(cat "$repo/refs/main")/config.json")" = hello
      test -z "${AWS_SECRET_ACCESS_KEY:-}${HF_TOKEN:-}"
      echo "seen=$(tail -n 1 "$RUNYARD_INPUT_DATA/a.csv") $RUNYARD_COMMIT_BASE" >> "$RUNYARD_OUTPUT"
      echo done > out
    outputs: { out: out }
  report: { resources: { cpu: 0.1 }, inputs: { out: train.out }, run: "true" }
"#;

fn pipeline(cluster: &Cluster, name: &str, stages: &str) -> PathBuf {
    let folder = cluster.folder(name);
    write_files(
        &folder,
        &[("runyard.yaml", &format!("version: 3\nname: {name}\nstages:{stages}"))],
    );
    folder
}

fn set_s3_secrets(cluster: &Cluster, proxy: &FaultProxy) {
    set_prefixed_s3_secrets(cluster, "", proxy);
}

fn set_prefixed_s3_secrets(cluster: &Cluster, prefix: &str, proxy: &FaultProxy) {
    for (name, value) in proxy.variables().iter().filter(|(name, _)| *name != "AWS_ALLOW_HTTP") {
        cluster.set_secret(&format!("{prefix}{name}"), value);
    }
}

#[track_caller]
fn ended(cluster: &Cluster, run: &str, state: &str) -> Value {
    let run = cluster.wait_over(run, PATIENCE);
    assert_eq!(run["state"], state, "{run}");
    run
}

fn task<'a>(run: &'a Value, stage: &str) -> &'a Value {
    let stages = run["stages"].as_array().expect("stages");
    let found = stages.iter().find(|one| one["name"] == stage);
    &found.unwrap_or_else(|| panic!("no stage {stage} in {run}"))["tasks"][0]
}

/// Asserts that a run fails before `train` starts, and that its output and `why` have `words`.
#[track_caller]
fn assert_stops(cluster: &Cluster, folder: &std::path::Path, run: &str, words: &str) {
    let output = cluster.cli(folder, &["run", "--wait"]);
    assert!(format!("{}{}", output.stdout, output.stderr).contains(words), "{output}");
    assert_eq!(task(&ended(cluster, run, "failed"), "train")["state"], "skipped");
    let why = cluster.cli(folder, &["why", run]);
    assert!(why.stdout.contains(words), "{why}");
}

fn is_download(request: &ProxiedRequest) -> bool {
    request.method == "GET" && request.target.starts_with("/runyard/rows/a.csv")
}

#[test]
fn remote_inputs_are_fetched_once_and_bad_ones_stop_the_run_before_it_takes_a_gpu() {
    let Some(s3) = S3Server::minio() else { return };
    let (proxy, hub) = (FaultProxy::start(&s3, 1), MockHub::start());
    let cluster =
        Cluster::builder(BINARY).agents(2).gpus(1).env("HF_ENDPOINT", hub.endpoint()).start();
    let downloads = || proxy.requests().iter().filter(|request| is_download(request)).count();
    let (one, two) = (pipeline(&cluster, "one", TRAIN), pipeline(&cluster, "two", TRAIN));
    s3.put("rows/a.csv", "n\n1\n2\n");
    set_s3_secrets(&cluster, &proxy);
    cluster.set_secret("HF_TOKEN", TOKEN);

    // The second run reaches its fetch while the first one is still downloading.
    proxy.hold_matching(is_download);
    cluster.cli(&one, &["run", "--detach"]).exits(0);
    wait_for("the download", PATIENCE, || {
        (proxy.held() > 0).then_some(()).ok_or("none".to_owned())
    });
    cluster.cli(&two, &["run", "--detach"]).exits(0);
    wait_for("the second pin", PATIENCE, || {
        let run = cluster.run("two-1")?;
        (task(&run, "data.pin")["state"] == "succeeded").then_some(()).ok_or(run.to_string())
    });
    proxy.release();
    for run in ["one-1", "two-1"] {
        assert_eq!(
            task(&ended(&cluster, run, "succeeded"), "train")["values"]["seen"],
            format!("2 {COMMIT}")
        );
    }
    assert_eq!((downloads(), hub.downloads()), (1, 1));

    cluster.cli(&one, &["run", "--wait"]).exits(0);
    let run = ended(&cluster, "one-2", "succeeded");
    for stage in ["data.fetch", "data.check", "base.fetch", "train"] {
        assert_eq!(task(&run, stage)["cached"], true, "{stage}: {run}");
    }
    let requests = proxy.requests().len();
    cluster.cli(&one, &["run", "--wait", "--only", "report"]).exits(0);
    assert_eq!(proxy.requests().len(), requests, "a deselected stage's source is not contacted");

    s3.put("rows/a.csv", "n\n1\n3\n");
    cluster.cli(&one, &["run", "--wait"]).exits(0);
    assert_eq!(
        task(&ended(&cluster, "one-4", "succeeded"), "train")["values"]["seen"],
        format!("3 {COMMIT}")
    );
    assert_eq!((downloads(), hub.downloads()), (2, 1));

    s3.put("rows/a.csv", "n\n1\n");
    assert_stops(&cluster, &one, "one-5", "1 row");

    s3.put("rows/a.csv", "n\n1\n2\n");
    cluster.set_secret("AWS_SECRET_ACCESS_KEY", "not-the-right-key");
    assert_stops(&cluster, &one, "one-6", "runyard secrets set");
    set_s3_secrets(&cluster, &proxy);
    cluster.cli(&one, &["retry", "one-6"]).exits(0);
    ended(&cluster, "one-6", "succeeded");

    let escape = pipeline(&cluster, "escape", &reading("hf://org/escape@v1"));
    assert_stops(&cluster, &escape, "escape-1", "`../x`");
}

#[test]
fn stage_that_loads_another_commit_of_a_hub_model_is_stopped() {
    let hub = MockHub::start();
    let cluster = Cluster::builder(BINARY).agents(1).env("HF_ENDPOINT", hub.endpoint()).start();
    cluster.set_secret("HF_TOKEN", TOKEN);
    let command = "printf new > $HF_HUB_CACHE/models--org--name/refs/main; tail -f /dev/null";
    let code = pipeline(&cluster, "p", &reading("hf://org/name@v1").replace("true", command));
    cluster.cli(&code, &["run", "--detach"]).exits(0);
    let run = ended(&cluster, "p-1", "failed");
    assert!(task(&run, "train")["reason"].to_string().contains("got another commit"), "{run}");
}

/// Returns a stage `train` with one input.
fn reading(input: &str) -> String {
    format!(
        "\n  train: {{ resources: {{ cpu: 0.1 }}, inputs: {{ data: {input} }}, run: 'true' }}\n"
    )
}

#[test]
#[ignore = "long: waits for all retries of a download"]
fn download_that_is_truncated_or_has_another_digest_stops_the_run() {
    let hub = MockHub::start();
    let cluster = Cluster::builder(BINARY).agents(1).env("HF_ENDPOINT", hub.endpoint()).start();
    cluster.set_secret("HF_TOKEN", TOKEN);
    let url = |sha256: &str| {
        reading(&format!("{{ from: '{}/hello.txt', sha256: '{sha256}' }}", hub.endpoint()))
    };
    let right = pipeline(
        &cluster,
        "right",
        &url("5891b5b522d5df086d0ff0b110fbd9d21bb4fc7163af34d08286a2e846f6be03"),
    );
    cluster.cli(&right, &["run", "--wait"]).exits(0);
    let wrong = pipeline(&cluster, "wrong", &url(&"a".repeat(64)));
    assert_stops(&cluster, &wrong, "wrong-1", "hello.txt");

    let short = pipeline(&cluster, "short", &reading("hf://org/short@v1"));
    cluster.cli(&short, &["run", "--detach"]).exits(0);
    let run = cluster.wait_over("short-1", 5 * PATIENCE);
    assert_eq!(task(&run, "train")["state"], "skipped", "{run}");
    let fetch = task(&run, "data.fetch");
    assert!(fetch["reason"].to_string().contains("config.json was truncated"), "{fetch}");
    assert!(fetch["outputs"].as_array().is_none_or(Vec::is_empty), "{fetch}");
}

const LOAD: &str = r#"
import os
from pathlib import Path
from huggingface_hub import hf_hub_download, snapshot_download, try_to_load_from_cache

for revision in [None, "v1", os.environ["RUNYARD_COMMIT_BASE"]]:
    for kind in ["model", "dataset"]:
        where = {"revision": revision, "repo_type": kind}
        for path in [
            hf_hub_download("org/name", "config.json", **where),
            try_to_load_from_cache("org/name", "config.json", **where),
            Path(snapshot_download("org/name", **where), "config.json"),
        ]:
            assert Path(path).read_text() == "hello\n", path
"#;

/// `from_pretrained` finds its files with these functions.
#[test]
#[ignore = "long: installs huggingface_hub from a package index"]
fn huggingface_hub_loads_pinned_repositories_offline() {
    if skip_without(&["python3"]) {
        return;
    }
    let hub = MockHub::start();
    let cluster = Cluster::builder(BINARY).agents(1).env("HF_ENDPOINT", hub.endpoint()).start();
    cluster.set_secret("HF_TOKEN", TOKEN);
    let stages = r#"
  train:
    inputs: { base: "hf://org/name@v1", rows: "hf://datasets/org/name@v1" }
    env: { HF_HUB_OFFLINE: "1" }
    python: requirements.txt
    run: python load.py
"#;
    let code = pipeline(&cluster, "p", stages);
    write_files(&code, &[("load.py", LOAD), ("requirements.txt", "huggingface_hub\n")]);
    cluster.cli(&code, &["run", "--wait"]).exits(0);
}

#[test]
fn in_place_version_whose_data_has_changed_is_an_error_that_names_the_object() {
    let Some(s3) = S3Server::minio() else { return };
    let (proxy, disk) = (FaultProxy::start(&s3, 1), tempfile::tempdir().expect("a folder"));
    let cluster = Cluster::builder(BINARY).agents(1).mount(disk.path()).start();
    let stored = cluster.folder("stored");
    for folder in [disk.path(), &stored] {
        write_files(folder, &[("a.csv", "n\n1\n"), ("b.txt", "b")]);
    }
    s3.put("rows/a.csv", "n\n1\n");
    set_s3_secrets(&cluster, &proxy);
    cluster.cli(&stored, &["datasets", "add", "stored", "."]).exits(0);
    for (name, place) in
        [("bucket", s3.url("rows/")), ("disk", format!("mount:{}", disk.path().display()))]
    {
        let mut add =
            cluster.command(cluster.root(), &["datasets", "add", name, &place, "--in-place"]);
        let added = add.envs(s3.variables()).output().expect("it runs");
        assert!(added.status.success(), "{added:?}");
    }
    let stages = r#"
  train:
    resources: { cpu: 0.1 }
    cache: true
    inputs:
      bucket: dataset://bucket@1
      disk: { from: "dataset://disk@1", checks: { min-rows: 1 } }
      part: { from: "dataset://disk@1", include: ["*.csv"] }
      stored: { from: "dataset://stored@latest", include: ["*.csv"], checks: { columns: [n] } }
    run: |
      for input in "$RUNYARD_INPUT_BUCKET" "$RUNYARD_INPUT_PART" "$RUNYARD_INPUT_STORED"; do
        test "$(ls "$input")" = a.csv
      done
      test -f "$RUNYARD_INPUT_DISK/b.txt"
"#;
    let code = pipeline(&cluster, "p", stages);
    cluster.cli(&code, &["run", "--wait"]).exits(0);

    write_files(&stored, &[("b.txt", "outside `include`")]);
    cluster.cli(&stored, &["datasets", "add", "stored", "."]).exits(0);
    cluster.cli(&code, &["run", "--wait"]).exits(0);
    let run = ended(&cluster, "p-2", "succeeded");
    for stage in ["bucket.fetch", "disk.check", "train"] {
        assert_eq!(task(&run, stage)["cached"], true, "{stage}: {run}");
    }

    write_files(disk.path(), &[("a.csv", "n\n2\n")]);
    assert_stops(&cluster, &code, "p-3", "/a.csv has changed");
    write_files(disk.path(), &[("a.csv", "n\n1\n")]);
    s3.put("rows/a.csv", "n\n2\n");
    assert_stops(&cluster, &code, "p-4", "s3://runyard/rows/a.csv has changed");
}

#[test]
fn two_stores_are_read_with_their_own_secrets_and_only_new_objects_are_downloaded() {
    let (Some(usual), Some(lab)) = (S3Server::minio(), S3Server::minio()) else { return };
    let (usual_proxy, lab_proxy) = (FaultProxy::start(&usual, 1), FaultProxy::start(&lab, 1));
    let cluster = Cluster::shared(BINARY);
    set_s3_secrets(&cluster, &usual_proxy);
    usual.put("rows/a.csv", "usual");
    for (key, content) in [("rows/a.csv", "a"), ("rows/b.csv", "b"), ("rows/c.csv", "c")] {
        lab.put(key, content);
    }
    let stages = r#"
  train:
    resources: { cpu: 0.1 }
    inputs: { usual: "s3://runyard/rows/", lab: { from: "s3://runyard/rows/", connection: LAB } }
    run: echo "seen=$(cat "$RUNYARD_INPUT_USUAL"/* "$RUNYARD_INPUT_LAB"/*)" >> "$RUNYARD_OUTPUT"
"#;
    let code = pipeline(&cluster, "p", stages);
    let seen =
        |run: &str| task(&ended(&cluster, run, "succeeded"), "train")["values"]["seen"].clone();

    assert_stops(&cluster, &code, "p-1", "the connection LAB has no secrets");
    set_prefixed_s3_secrets(&cluster, "LAB_", &lab_proxy);
    cluster.cli(&code, &["retry", "p-1"]).exits(0);
    assert_eq!(seen("p-1"), "usualabc");

    lab.put("rows/b.csv", "B");
    lab.delete("rows/c.csv");
    lab.put("rows/d.csv", "d");
    cluster.cli(&code, &["run", "--wait"]).exits(0);
    assert_eq!(seen("p-2"), "usualaBd");
    assert_eq!(lab_proxy.requests().iter().filter(|request| is_download(request)).count(), 1);
}

#[test]
fn retry_of_a_fetch_keeps_the_files_that_had_arrived() {
    let hub = MockHub::start();
    let cluster = Cluster::builder(BINARY).agents(1).env("HF_ENDPOINT", hub.endpoint()).start();
    cluster.set_secret("HF_TOKEN", TOKEN);
    let code = pipeline(&cluster, "p", &reading("hf://org/limited@v1"));

    cluster.cli(&code, &["run", "--wait"]).exits(0);
    let logs = cluster.cli(&code, &["logs", "p-1/data.fetch", "--no-follow"]);
    assert!(logs.stdout.contains("1 file was downloaded before"), "{logs}");
}

#[test]
fn cli_adds_a_changed_prefix_without_downloading_its_unchanged_objects() {
    let Some(s3) = S3Server::minio() else { return };
    let proxy = FaultProxy::start(&s3, 1);
    let cluster = Cluster::shared(BINARY);
    let add = |source: &str| {
        let mut add = cluster.command(cluster.root(), &["datasets", "add", "rows", source]);
        let added = add.envs(proxy.variables()).output().expect("it starts");
        assert!(added.status.success(), "{added:?}");
        String::from_utf8_lossy(&added.stdout).trim().to_owned()
    };
    for (key, content) in [("rows/a.csv", "a"), ("rows/b.csv", "b"), ("rows/old/c.csv", "c")] {
        s3.put(key, content);
    }
    assert_eq!([add(&s3.url("rows/")), add(&s3.url("rows/"))], ["rows@1", "rows@1"]);

    s3.put("rows/b.csv", "B");
    s3.delete("rows/old/c.csv");
    s3.put("rows/new/d.csv", "d");
    assert_eq!(add(&s3.url("rows/")), "rows@2");
    assert_eq!(proxy.requests().iter().filter(|request| is_download(request)).count(), 1);

    write_files(&cluster.folder("same"), &[("a.csv", "a"), ("b.csv", "B"), ("new/d.csv", "d")]);
    assert_eq!(add("same"), "rows@2", "the version has exactly these files");

    s3.put("rows/page.csv", "<!DOCTYPE html><title>Sign in</title>");
    let args = ["datasets", "add", "rows", &s3.url("rows/"), "--allow-placeholders"];
    let added = cluster.command(cluster.root(), &args).envs(proxy.variables()).output();
    assert_eq!(String::from_utf8_lossy(&added.expect("it starts").stdout).trim(), "rows@3");
    let args = ["datasets", "add", "other", &s3.url("rows/"), "--append"];
    let refused = cluster.command(cluster.root(), &args).envs(proxy.variables()).output();
    assert_eq!(refused.expect("it starts").status.code(), Some(3), "the page is found again");
}

#[test]
fn cli_reads_a_bucket_with_a_saved_profile() {
    let Some(s3) = S3Server::minio() else { return };
    let cluster = Cluster::shared(BINARY);
    s3.put("rows/a.csv", "n\n1\n");
    let settings = s3.variables().into_iter().map(|(name, value)| {
        let name = name.to_lowercase().replace("aws_region", "region");
        format!("{} = {value}\n", name.replace("aws_endpoint_url", "endpoint_url"))
    });
    let home = cluster.folder("home");
    write_files(&home, &[("config", &format!("[profile lab]\n{}", settings.collect::<String>()))]);

    let mut add = cluster.command(&home, &["datasets", "add", "rows", &s3.url("rows/")]);
    for name in runyard_s3::S3Settings::VARIABLES {
        add.env_remove(name);
    }
    let added = add.env("AWS_CONFIG_FILE", "config").env("AWS_PROFILE", "lab").output();
    assert!(added.as_ref().is_ok_and(|added| added.status.success()), "{added:?}");
}

#[test]
fn drift_compares_an_s3_input_with_the_objects_on_which_the_champion_was_trained() {
    let Some(s3) = S3Server::minio() else { return };
    let proxy = FaultProxy::start(&s3, 1);
    let cluster = Cluster::shared(BINARY);
    set_s3_secrets(&cluster, &proxy);
    let stages = r#"
  train:
    inputs: { data: { from: "s3://runyard/rows/", checks: { drift: { on-fail: reject } } } }
    run: echo weights > model
    outputs: { model: { path: model, register: shop } }
"#;
    let folder = pipeline(&cluster, "shop", stages);

    s3.put("rows/a.csv", crate::drift::clicks("price", false));
    cluster.cli(&folder, &["run", "--wait"]).exits(0);
    cluster.cli(&folder, &["models", "alias", "shop@champion", "1"]).exits(0);

    s3.put("rows/a.csv", crate::drift::clicks("price", true));
    assert_stops(&cluster, &folder, "shop-2", "price");
}
