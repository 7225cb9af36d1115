//! Tests inputs with `fetch: false`, and inputs that fit no node.

use std::path::Path;

use runyard_harness::{
    Cluster, FaultProxy, S3Server, skip, wait_for, with_disks, with_network, write_files,
};
use serde_json::Value;

use super::hub::{COMMIT, MockHub, TOKEN};
use super::{
    BINARY, PATIENCE, ended, is_download, pipeline, reading, set_prefixed_s3_secrets,
    set_s3_secrets, task,
};

const LISTING: &str = r#"
  train:
    inputs: { data: { from: "SOURCE", include: "[ac]*", fetch: false } }
    run: |
      test -z "${AWS_SECRET_ACCESS_KEY:-}"
      echo "list=$(cat "$RUNYARD_INPUT_DATA/manifest.json")" >> "$RUNYARD_OUTPUT"
      echo weights > model
    outputs: { model: { path: model, type: model, register: m } }
"#;

/// Only the second worker still runs when the object changes.
const GANG: &str = r#"
  train:
    nodes: 2
    inputs:
      data: { from: "s3://runyard/rows/", connection: LAB, fetch: false }
      hold: { from: "mount:HOLD", at: hold }
    run: |
      echo '{"source": "s3://runyard/rows/", "files": []}' > "$RUNYARD_INPUT_DATA/manifest.json"
      echo reading
      while [ "$NODE_RANK" = 1 ] && [ ! -e hold/go ]; do sleep 0.1; done
"#;

const EVALUATION: &str = r#"
  eval:
    evaluates: { model: train.model }
    inputs: { rows: "s3://runyard/rows/a.csv" }
    run: printf 'id,correct\n1,1\n' > rows.csv
    results: rows.csv
"#;

const HELD: &str = r#"
  train:
    inputs:
      data: { from: "s3://runyard/rows/", fetch: false }
      hold: { from: "mount:HOLD", at: hold }
    run: echo reading; until [ -e hold/go ]; do sleep 0.1; done
  wait:
    inputs: { hold: { from: "mount:HOLD", at: hold } }
    run: until [ -e hold/go ]; do sleep 0.1; done
  late:
    needs: wait
    inputs: { data: { from: "s3://runyard/rows/", fetch: false } }
    run: exit 1
"#;

const GATED_SWEEP: &str = r#"
  search:
    inputs: { data: { from: "s3://runyard/rows/", fetch: false } }
    tune: { method: grid, metric: { name: loss, goal: min }, parameters: { x: { values: [1, 2] } } }
    run: |
      cp "$RUNYARD_INPUT_DATA/manifest.json" model
      echo '{"loss": 1}' >> "$RUNYARD_METRICS"
    outputs: { model: { path: model, type: model } }
  eval:
    evaluates: { model: search.best.model }
    inputs:
      data: { from: "s3://runyard/test/", fetch: false }
      vocab: { from: "s3://runyard/vocab", fetch: false }
    test: { inputs: [data] }
    allow: misread-inputs
    run: |
      echo "list=$(cat "$RUNYARD_INPUT_DATA/manifest.json")" >> "$RUNYARD_OUTPUT"
      (echo example_id,correct; seq -f %g,1 200) > rows.csv
    results: rows.csv
  gate:
    gate:
      results: eval
      against: { model: m@champion, if-none: absolute }
      checks: { accuracy: { metric: correct, min: 0.3, margin: 10pt } }
      promote: { model: search.best.model, to: m@champion }
"#;

/// Runs the pipeline to success, and returns the task of `train`.
#[track_caller]
fn train(cluster: &Cluster, folder: &Path) -> Value {
    let run = cluster.cli(folder, &["run", "--detach"]).exits(0).stdout.trim().to_owned();
    task(&ended(cluster, &run, "succeeded"), "train").clone()
}

fn listed_urls(task: &Value) -> Vec<Value> {
    let list: Value =
        serde_json::from_str(task["values"]["list"].as_str().expect("a list")).expect("JSON");
    list["files"].as_array().expect("files").iter().map(|file| file["url"].clone()).collect()
}

fn add_in_place(cluster: &Cluster, s3: &S3Server, name: &str) {
    let place = s3.url(&format!("{name}/"));
    let mut add = cluster.command(cluster.root(), &["datasets", "add", name, &place, "--in-place"]);
    let added = add.envs(s3.variables()).output().expect("it runs");
    assert!(added.status.success(), "{added:?}");
}

#[track_caller]
fn assert_has(output: impl std::fmt::Display, words: &str) {
    assert!(output.to_string().contains(words), "no `{words}` in {output}");
}

#[test]
fn streamed_input_is_listed_and_cached_and_a_change_fails_its_stage() {
    let Some(s3) = S3Server::minio() else { return };
    let (proxy, cluster) = (FaultProxy::start(&s3, 1), Cluster::builder(BINARY).agents(2).start());
    s3.put("rows/a.csv", "n\n1\n");
    set_prefixed_s3_secrets(&cluster, "LAB_", &proxy);
    let stages = LISTING.replace("\"SOURCE\"", "'s3://runyard/rows/', connection: LAB");
    let list = pipeline(&cluster, "list", &stages);
    assert_eq!(listed_urls(&train(&cluster, &list)), ["s3://runyard/rows/a.csv"]);
    assert_eq!(train(&cluster, &list)["cached"], true);
    assert_has(cluster.cli(&list, &["lineage", "m@1"]), "s3://runyard/rows/");

    let gang = pipeline(&cluster, "gang", &cluster.hold().named_in(GANG));
    cluster.cli(&gang, &["run", "--detach"]).exits(0);
    wait_for("both workers", PATIENCE, || {
        let logs = cluster.cli(&gang, &["logs", "gang-1", "--no-follow"]);
        (logs.stdout.matches("reading").count() == 2).then_some(()).ok_or(logs.to_string())
    });
    s3.put("rows/a.csv", "n\n2\n");
    cluster.hold().release();
    assert_has(&task(&ended(&cluster, "gang-1", "failed"), "train")["reason"], "a.csv has changed");

    assert_ne!(train(&cluster, &list)["cached"], true);
    assert!(!proxy.requests().iter().any(is_download));
}

#[test]
fn copy_of_a_stored_test_in_a_streamed_input_makes_the_gate_ask() {
    const STAGES: &str = r#"
  train:
    inputs: { data: { from: "s3://runyard/rows/", connection: LAB, fetch: false } }
    run: echo weights > model
    outputs: { model: model }
  eval:
    evaluates: { model: train.model }
    inputs: { data: "file:test.csv" }
    run: (echo id,correct; seq 60 | sed 's/$/,1/') > rows.csv
    results: rows.csv
  gate:
    gate: { results: eval, checks: { correct: { metric: correct, min: 0.5 } } }
"#;
    let Some(s3) = S3Server::minio() else { return };
    let (proxy, cluster) = (FaultProxy::start(&s3, 1), Cluster::builder(BINARY).agents(1).start());
    s3.put("rows/a.csv", "n\n1\n");
    s3.put("rows/b.csv", "n\n2\n");
    set_prefixed_s3_secrets(&cluster, "LAB_", &proxy);
    let code = pipeline(&cluster, "copy", STAGES);

    write_files(&code, &[("test.csv", "n\n3\n")]);
    cluster.cli(&code, &["run", "--wait"]).exits(0);
    write_files(&code, &[("test.csv", "n\n2\n")]);
    let output = cluster.cli(&code, &["run", "--wait"]).exits(8);
    assert_has(output, "a copy of the test, s3://runyard/rows/b.csv");
}

#[test]
#[ignore = "long: further kinds of streamed inputs"]
fn hub_commits_and_versions_in_place_are_streamed() {
    let Some(s3) = S3Server::minio() else { return };
    let (proxy, hub) = (FaultProxy::start(&s3, 1), MockHub::start());
    let cluster = Cluster::builder(BINARY).agents(1).env("HF_ENDPOINT", hub.endpoint()).start();
    cluster.set_secret("HF_TOKEN", TOKEN);
    set_s3_secrets(&cluster, &proxy);
    let listing = |name, source| pipeline(&cluster, name, &LISTING.replace("SOURCE", source));

    let urls = listed_urls(&train(&cluster, &listing("hub", "hf://datasets/org/name@v1")));
    assert_eq!(urls, [format!("hf://datasets/org/name@{COMMIT}/config.json")]);
    assert_eq!(hub.downloads(), 0);

    s3.enable_versioning();
    s3.put("rows/a.csv", "n\n1\n");
    s3.put("rows/b.csv", "n\n2\n");
    add_in_place(&cluster, &s3, "rows");
    s3.put("rows/a.csv", "n\n3\n");
    let strict = listing("strict", "dataset://rows@1");
    assert_has(cluster.cli(&strict, &["run", "--wait"]).exits(1), "`allow: misread-inputs`");
    let stages = LISTING.replace("SOURCE", "dataset://rows@1") + "    allow: misread-inputs\n";
    let version = pipeline(&cluster, "version", &stages);
    for _ in 0..2 {
        let task = train(&cluster, &version);
        assert_eq!(listed_urls(&task), ["s3://runyard/rows/a.csv"]);
        assert_has(&task["warning"], "`version_id`");
        assert_ne!(task["cached"], true);
    }

    let leak =
        pipeline(&cluster, "leak", &(LISTING.replace("SOURCE", "s3://runyard/rows/") + EVALUATION));
    assert_has(cluster.cli(&leak, &["run", "--wait"]), "tested on its training data");

    cluster.cli(&leak, &["datasets", "add", "stored", "."]).exits(0);
    let stored = listing("stored", "dataset://stored@1");
    assert_has(cluster.cli(&stored, &["run", "--detach"]), "needs a version in a bucket");
}

#[test]
#[ignore = "long: further faults of streamed inputs"]
fn denied_check_stops_a_start_and_awaits_a_new_secret_and_an_undone_change_fails() {
    let Some(s3) = S3Server::minio() else { return };
    let (proxy, cluster) = (FaultProxy::start(&s3, 1), Cluster::builder(BINARY).agents(2).start());
    s3.put("rows/a.csv", "n\n1\n");
    set_s3_secrets(&cluster, &proxy);
    let folder = pipeline(&cluster, "held", &cluster.hold().named_in(HELD));
    let wait_for_output = |args: &[&str], words: &str| {
        wait_for(words, PATIENCE, || {
            let output = cluster.cli(&folder, args);
            output.stdout.contains(words).then_some(()).ok_or(output.to_string())
        });
    };
    cluster.cli(&folder, &["run", "--detach"]).exits(0);
    wait_for_output(&["logs", "held-1", "--no-follow"], "reading");

    s3.put("rows/a.csv", "n\n2\n");
    s3.put("rows/a.csv", "n\n1\n");
    cluster.set_secret("AWS_SECRET_ACCESS_KEY", "no-longer-valid");
    cluster.hold().release();
    wait_for_output(&["why", "held-1/late"], "could not be checked");
    wait_for_output(&["why", "held-1/train"], "cannot check input `data`");

    set_s3_secrets(&cluster, &proxy);
    let run = ended(&cluster, "held-1", "failed");
    assert_eq!(task(&run, "train")["state"], "failed", "{run}");
    assert_has(&task(&run, "train")["reason"], "may have read other data");
}

#[test]
#[ignore = "long: a sweep and a gate on streamed inputs"]
fn trials_and_the_champion_stream_and_the_gate_reports_changed_data() {
    let Some(s3) = S3Server::minio() else { return };
    let (proxy, cluster) = (FaultProxy::start(&s3, 1), Cluster::builder(BINARY).agents(1).start());
    s3.enable_versioning();
    set_s3_secrets(&cluster, &proxy);
    let folder = pipeline(&cluster, "gated", GATED_SWEEP);

    for number in [1, 2] {
        for key in [format!("rows/{number}.csv"), format!("test/{number}.csv"), "vocab".into()] {
            s3.put(&key, format!("{key} {number}"));
        }
        cluster.cli(&folder, &["run", "--wait"]).exits(0);
        let report = cluster.cli(&folder, &["gate", "show", &format!("gated-{number}/gate")]);
        assert_eq!(
            report.stdout.contains("was modified after it was pinned"),
            number == 2,
            "{report}"
        );
    }

    // The champion gets today's test, and the vocabulary of its release.
    let run = ended(&cluster, "gated-2", "succeeded");
    assert_eq!(listed_urls(task(&run, "eval.champion")).len(), 2);
    assert_has(&task(&run, "eval.champion")["warning"], "s3://runyard/vocab was modified");
}

const DISK_MIB: u64 = 64;
const SHARDS: usize = 20;
/// The characters of all rows of a shard.
const SHARD_CHARACTERS: usize = 8 << 20;

/// Runs `test` with two nodes, and with more data in `corpus/` than both their disks hold. The network
/// has no route to another host.
fn with_large_corpus(test: impl FnOnce(&Cluster, &S3Server) + Send) {
    with_network(|_network| {
        with_disks(|disks| {
            let Some(s3) = S3Server::minio() else { return };
            let row = format!("{{\"text\": \"{}\"}}\n", "x".repeat(SHARD_CHARACTERS / 512));
            for shard in 0..SHARDS {
                s3.put(&format!("corpus/{shard}.jsonl"), row.repeat(512));
            }

            let mut cluster = Cluster::builder(BINARY).agents(2).start();
            let _disks = ["node-1", "node-2"].map(|node| {
                cluster.kill(node);
                cluster.wait_nodes("unreachable", 1);
                let disk = disks.put(&cluster.agent_dir(node), DISK_MIB);
                // Tells the agent that its directory was moved, not copied.
                fs_err::remove_file(cluster.agent_dir(node).join("place")).expect("removed");
                cluster.start(node);
                cluster.wait_nodes("ready", 2);
                disk
            });
            for (name, value) in s3.variables().iter().filter(|(name, _)| *name != "AWS_ALLOW_HTTP")
            {
                cluster.set_secret(name, value);
            }
            test(&cluster, &s3);
            cluster.stop();
        });
    });
}

#[test]
#[ignore = "long: needs more data than two nodes hold"]
fn input_that_fits_no_node_names_fetch_false_before_any_download() {
    with_large_corpus(|cluster, s3| {
        add_in_place(cluster, s3, "corpus");
        for (name, source) in
            [("bucket", "'s3://runyard/corpus/'"), ("version", "'dataset://corpus'")]
        {
            let folder = pipeline(cluster, name, &reading(source));
            let submitted = cluster.cli(&folder, &["run", "--detach"]);
            assert_eq!(
                submitted.stderr.contains("`fetch: false`"),
                name == "version",
                "{submitted}"
            );
            let run = ended(cluster, &format!("{name}-1"), "failed");
            assert_has(&task(&run, "data.fetch")["reason"], "fits no node");
        }
    });
}

/// Runs a stage of the example, and checks that its values `counts` add up to the whole corpus.
fn stream_corpus(stage: &str, counts: &[&str]) {
    let Ok(python) = std::env::var("RUNYARD_TEST_STREAMING_PYTHON") else {
        return skip("RUNYARD_TEST_STREAMING_PYTHON names no environment with datasets and Ray");
    };
    let venv = format!("{{ venv: {} }}", python.trim_end_matches("/bin/python"));
    let file =
        include_str!("../../../examples/streaming/runyard.yaml").replace("requirements.txt", &venv);

    with_large_corpus(|cluster, _| {
        let folder = cluster.folder("streaming");
        write_files(
            &folder,
            &[
                ("runyard.yaml", file.as_str()),
                ("with_datasets.py", include_str!("../../../examples/streaming/with_datasets.py")),
                ("with_ray.py", include_str!("../../../examples/streaming/with_ray.py")),
            ],
        );
        cluster.cli(&folder, &["run", "--detach", "--only", stage]).exits(0);
        let run = cluster.wait_over("streaming-1", 5 * PATIENCE);
        let logs = cluster.cli(&folder, &["logs", "streaming-1", "--no-follow"]);
        assert_eq!(run["state"], "succeeded", "{run}\n{logs}");

        let share = SHARDS * SHARD_CHARACTERS / counts.len();
        for count in counts {
            assert_eq!(task(&run, stage)["values"][*count], share.to_string(), "{run}");
        }
    });
}

#[test]
#[ignore = "long: needs the real datasets library"]
fn datasets_streams_more_than_the_node_holds() {
    stream_corpus("datasets", &["characters"]);
}

#[test]
#[ignore = "long: needs Ray"]
fn ray_data_streams_more_than_a_gang_holds() {
    stream_corpus("ray", &["characters_0", "characters_1"]);
}
