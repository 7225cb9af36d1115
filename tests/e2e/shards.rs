//! Stages with `for-each`, and the inputs of data that grows.

use std::path::Path;

use runyard_harness::{Cluster, write_files};
use serde_json::Value;

const BINARY: &str = env!("CARGO_BIN_EXE_runyard");
const HEAD: &str = "version: 3\nname: p\ndefaults: { resources: { cpu: 0.1 }, retry: 0 }\n";

/// Returns the labels of a stage's tasks that did not come from the cache.
fn uncached(cluster: &Cluster, folder: &Path, run: &str, stage: &str) -> Vec<String> {
    let run = cluster.cli(folder, &["describe", run, "-o", "json"]).exits(0).json();
    let mut stages = run["stages"].as_array().expect("stages").iter();
    let tasks = stages.find(|it| it["name"] == stage).expect("the stage")["tasks"].as_array();
    let ran = tasks.expect("tasks").iter().filter(|task| task["cached"] != true);
    ran.map(|task| task["label"].as_str().unwrap_or_default().to_owned()).collect()
}

#[test]
fn only_a_new_or_changed_shard_runs_and_a_later_stage_gets_all_outputs() {
    let cluster = Cluster::shared(BINARY);
    let folder = cluster.folder("shards");
    let stages = r#"stages:
  embed:
    inputs: { images: { from: "dataset://photos", include: ["*.jpg"] } }
    for-each: images
    run: |
      test "$(ls "$RUNYARD_INPUT_IMAGES")" = "$RUNYARD_MATRIX_SHARD"
      mkdir out; find "$RUNYARD_INPUT_IMAGES" -type f -exec cat {} + > out/v
    outputs: { vectors: out }
  double:
    inputs: { vectors: embed.vectors }
    for-each: vectors
    run: mkdir out; cat inputs/vectors/*/v inputs/vectors/*/v > out/v
    outputs: { vectors: out }
  index:
    inputs: { vectors: double.vectors }
    run: cd inputs/vectors; echo "all:" $(grep -r . * | LC_ALL=C sort)
"#;
    let odd = "c $(x) é";
    write_files(
        &folder,
        &[
            ("runyard.yaml", &format!("{HEAD}{stages}")),
            (".runyardignore", "photos/\n"),
            ("photos/b/1.jpg", "b"),
            ("photos/b/notes.txt", "left out"),
            (&format!("photos/{odd}/1.jpg"), "c"),
            ("photos/d.jpg", "d"),
            ("photos/e/1.jpg", "e"),
            ("photos/README", "no shard"),
        ],
    );
    let add = || cluster.cli(&folder, &["datasets", "add", "photos", "photos"]).exits(0);
    add();
    let shown = cluster.cli(&folder, &["run"]).exits(0).to_string();
    assert!(shown.contains(&format!("all: b/v:bb {odd}/v:cc d.jpg/v:dd e/v:ee")), "{shown}");
    assert!(!shown.contains("will not be set"), "{shown}");

    write_files(&folder, &[("photos/a/1.jpg", "a"), ("photos/d.jpg", "D")]);
    fs_err::remove_dir_all(folder.join("photos/b")).expect("it is removed");
    add();
    let plan = cluster.cli(&folder, &["plan"]).exits(0).stdout;
    assert!(plan.contains("2 of 4 from the cache"), "{plan}");
    let shown = cluster.cli(&folder, &["run"]).exits(0).to_string();
    assert!(shown.contains(&format!("all: a/v:aa {odd}/v:cc d.jpg/v:DD e/v:ee")), "{shown}");
    for stage in ["embed", "double"] {
        assert_eq!(uncached(&cluster, &folder, "p-2", stage), ["a", "d.jpg"]);
    }
    let shown = cluster.cli(&folder, &["describe", "p-2"]).exits(0).stdout;
    assert!(
        shown.contains("4 shards, 2 ran, 2 from the cache") && !shown.contains("[3]"),
        "{shown}"
    );
}

#[test]
fn shards_that_reuse_a_copy_of_the_code_have_only_their_own_reads_and_writes() {
    // The shards queue for one slot, and the snapshot is large enough to be handed on.
    let cluster = Cluster::builder(BINARY).agents(1).cpu_milli(1_000).start();
    let folder = cluster.folder("reused-code");
    let stages = r#"stages:
  work:
    inputs: { parts: "file:parts" }
    for-each: parts
    resources: { cpu: 1 }
    run: |
      mkdir out; cat code/common "code/$RUNYARD_MATRIX_SHARD" > out/seen; ls lib >> out/seen
      if [ "$RUNYARD_MATRIX_SHARD" = s04 ]; then echo mine > code/common; echo new > lib/note; fi
    outputs: { seen: out }
  join:
    inputs: { seen: work.seen }
    run: echo "all:" $(cat inputs/seen/*/seen)
"#;
    let write = |path: &str, text: &str| write_files(&folder, &[(path, &format!("{text}\n"))]);
    write("runyard.yaml", &format!("{HEAD}{stages}"));
    write("code/common", "same");
    write("lib/old", "old");
    let names: Vec<String> = (0..220).map(|number| format!("s{number:02}")).collect();
    let shards = &names[..12];
    for name in &names {
        write(&format!("code/{name}"), name);
    }
    for name in shards {
        write(&format!("parts/{name}"), name);
    }

    let run = |name: &str, seen: &str| {
        let shown = cluster.cli(&folder, &["run"]).exits(0).to_string();
        assert!(shown.contains(&format!("all:{seen}")), "{shown}");
        uncached(&cluster, &folder, name, "work")
    };
    let seen = shards.iter().map(|name| format!(" same {name} old")).collect::<Vec<_>>().concat();
    assert_eq!(run("p-1", &seen), shards);

    write("code/s09", "edited");
    let seen = seen.replace("s09", "edited");
    assert_eq!(run("p-2", &seen), ["s09"]);
    write("code/s100", "edited");
    assert_eq!(run("p-3", &seen), [""; 0]);
    write("code/common", "other");
    assert_eq!(run("p-4", &seen.replace("same", "other")), shards);

    cluster.cli(&folder, &["artifacts", "get", "p-1"]).exits(0);
    let kept = |shard: &str| folder.join("artifacts/p-1/work").join(shard).join("_undeclared");
    for (path, text) in [("code/common", "mine\n"), ("lib/note", "new\n")] {
        assert_eq!(fs_err::read_to_string(kept("s04").join(path)).expect("it is kept"), text);
    }
    assert_eq!(shards.iter().filter(|shard| kept(shard).exists()).count(), 1);
}

#[test]
fn shards_are_named_and_paired_by_name_after_their_positions_change() {
    let cluster = Cluster::shared(BINARY);
    let folder = cluster.folder("named-shards");
    let stages = r#"stages:
  count:
    inputs: { pets: "file:pets" }
    for-each: pets
    run: echo "{\"n\":$(cat inputs/pets/*)}" >> "$RUNYARD_METRICS"
"#;
    let cli =
        |words: &str| cluster.cli(&folder, &words.split(' ').collect::<Vec<_>>()).exits(0).stdout;
    let pipeline = format!("{HEAD}{stages}");
    write_files(&folder, &[("runyard.yaml", &pipeline), ("pets/cats", "2"), ("pets/dogs", "3")]);
    cli("run");
    write_files(&folder, &[("pets/birds", "1")]);
    cli("run");

    for words in ["compare p-1 p-2", "metrics p-2", "metrics p-2 -o csv", "ps --sort name -o json"]
    {
        let shown = cli(words);
        assert!(shown.contains("count[shard=dogs]") && !shown.contains("count[2]"), "{shown}");
    }
    let diff = cli("metrics diff p-1 p-2 -o csv");
    assert!(diff.contains("\ncount[shard=cats],n,2,2,0\n"), "{diff}");
    let cats = ["p-1/count[shard=cats]", "p-2/count[shard=cats]"];
    let diff = cli(&format!("metrics diff {} -o csv", cats.join(" ")));
    assert!(diff.ends_with("\n,n,2,2,0\n"), "{diff}");
    assert_eq!(cli(&format!("compare {} -o name", cats.join(" "))), cats.join("\n") + "\n");
    assert_eq!(cli("describe p-2 -o csv").lines().count(), 4);
}

#[test]
fn retry_repeats_only_the_failed_shard() {
    let cluster = Cluster::shared(BINARY);
    let folder = cluster.folder("retried-shards");
    let stages = r#"stages:
  split: { run: "mkdir out; touch out/a out/b out/c", outputs: { parts: out } }
  work:
    inputs: { parts: split.parts }
    for-each: parts
    env: { PART: "${{ matrix.shard }}" }
    run: test "$PART ${RUNYARD_ATTEMPT##*.}" != "b 1"
"#;
    write_files(&folder, &[("runyard.yaml", &format!("{HEAD}{stages}"))]);
    let shown = cluster.cli(&folder, &["run"]).exits(1).to_string();
    assert!(shown.contains("failed in 1 of 3 shards (`b`)"), "{shown}");
    let shard = cluster.cli(&folder, &["why", "p-1/work[shard=b]"]).to_string();
    assert!(shard.contains("work[1]"), "{shard}");
    cluster.cli(&folder, &["retry", "p-1"]).exits(0);
    cluster.cli(&folder, &["watch", "p-1"]).exits(0);

    let run = cluster.cli(&folder, &["describe", "p-1", "-o", "json"]).json();
    let tasks = run["stages"][1]["tasks"].as_array().expect("tasks").iter();
    let attempts = tasks.map(|task| task["attempts"].as_array().map_or(0, Vec::<Value>::len));
    assert_eq!(Vec::from_iter(attempts), [1, 2, 1]);
}

#[test]
fn no_shard_needs_optional_and_too_many_start_no_task() {
    let cluster = Cluster::shared(BINARY);
    let folder = cluster.folder("shard-counts");
    let run = |count: u32, is_optional: bool| {
        let stages = format!(
            r#"stages:
  split: {{ run: "mkdir out; cd out; seq {count} | xargs -r touch", outputs: {{ parts: out }} }}
  work:
    inputs: {{ parts: {{ from: split.parts, optional: {is_optional} }} }}
    for-each: parts
    run: exit 3
    outputs: {{ done: out }}
  join: {{ inputs: {{ all: work.done }}, run: 'test -z "$(ls inputs/all || echo missing)"' }}
"#
        );
        write_files(&folder, &[("runyard.yaml", &format!("{HEAD}{stages}"))]);
        cluster.cli(&folder, &["run"])
    };
    assert!(run(0, false).exits(1).to_string().contains("`optional: true`"));
    run(0, true).exits(0);
    assert!(run(4_097, false).exits(1).to_string().contains("group them into folders"));
}

#[test]
fn window_of_days_runs_only_the_new_day() {
    let cluster = Cluster::shared(BINARY);
    let folder = cluster.folder("day-shards");
    let stages = r#"params: { day: unset }
stages:
  count:
    inputs: { events: { from: "dataset://events", include: "${{ days(params.day, 2) }}/" } }
    for-each: events
    run: "true"
    cache: true
"#;
    write_files(&folder, &[("runyard.yaml", &format!("{HEAD}{stages}"))]);
    for day in ["02-27", "02-28", "03-01"] {
        write_files(&folder, &[(&format!("events/2026-{day}/rows"), day)]);
    }
    cluster.cli(&folder, &["datasets", "add", "events", "events"]).exits(0);
    for day in ["day=2026-02-28", "day=2026-03-01"] {
        cluster.cli(&folder, &["run", "-p", day]).exits(0);
    }
    assert_eq!(uncached(&cluster, &folder, "p-1", "count"), ["2026-02-27", "2026-02-28"]);
    assert_eq!(uncached(&cluster, &folder, "p-2", "count"), ["2026-03-01"]);

    let late = cluster.cli(&folder, &["run", "-p", "day=2026-03-02"]).exits(1).to_string();
    assert!(late.contains("has no data in"), "{late}");
}

#[test]
fn gate_sees_one_test_in_the_shards_and_the_first_training_starts_cold() {
    let cluster = Cluster::shared(BINARY);
    let folder = cluster.folder("judged-shards");
    let stages = r#"params: { skill: 10 }
stages:
  train:
    inputs: { warm: { from: "model://m@champion", optional: true, include: skill } }
    run: mkdir out; echo "starts from [$(ls inputs/warm)]"; echo $RUNYARD_PARAM_SKILL > out/skill
    outputs: { model: { path: out, type: model } }
  eval:
    evaluates: { model: train.model }
    inputs: { test: "file:test" }
    for-each: test
    test: { inputs: [test] }
    run: |
      echo id,correct > rows.csv
      for n in $(seq $(cat inputs/test/*)); do
        echo "$RUNYARD_MATRIX_SHARD-$n,$((n <= $(cat inputs/model/skill)))" >> rows.csv
      done
    results: rows.csv
  gate:
    gate:
      results: eval
      against: { model: m@champion, if-none: absolute }
      checks: { accuracy: { metric: correct, goal: max, margin: 0.01, min: 0.1 } }
      promote: { model: train.model, to: m@champion }
"#;
    let file = format!("{HEAD}{stages}");
    write_files(&folder, &[("runyard.yaml", &file), ("test/a", "40"), ("test/b", "40")]);
    assert!(!cluster.cli(&folder, &["plan"]).exits(0).stdout.contains("would fail"));
    let first = cluster.cli(&folder, &["run"]).exits(0).to_string();
    assert!(first.contains("starts from []") && first.contains("does not exist, so"), "{first}");

    write_files(&folder, &[("test/c", "40")]);
    let second = cluster.cli(&folder, &["run", "-p", "skill=30"]).exits(0).to_string();
    assert!(second.contains("starts from [skill]"), "{second}");
    assert!(
        second.contains("eval.champion: succeeded 3/3") && second.contains("+50.00 pt"),
        "{second}"
    );
    assert_ne!(cluster.cli(&folder, &["run", "-p", "skill=15"]).code, Some(0));

    let again = cluster.cli(&folder, &["reproduce", "m@1"]).exits(0).to_string();
    assert!(again.contains("`warm` is empty"), "{again}");
}

#[test]
fn optional_model_that_appears_later_stays_absent_in_a_retry() {
    let cluster = Cluster::shared(BINARY);
    let folder = cluster.folder("retried-cold-start");
    let stages = r#"stages:
  train:
    inputs: { warm: { from: "model://m@champion", optional: true } }
    run: echo "starts from [$(ls inputs/warm)]"; test "${RUNYARD_ATTEMPT##*.}" != 1
"#;
    write_files(&folder, &[("runyard.yaml", &format!("{HEAD}{stages}")), ("model/weights", "1")]);
    let cli = |args: &[&str]| cluster.cli(&folder, args);
    cli(&["run"]).exits(1);
    cli(&["models", "add", "m", "model"]).exits(0);
    cli(&["models", "alias", "m@champion", "1"]).exits(0);

    cli(&["retry", "p-1"]).exits(0);
    cli(&["watch", "p-1"]).exits(0);
    let log = cli(&["logs", "p-1/train", "--no-follow"]).exits(0).stdout;
    assert!(log.contains("starts from []") && !log.contains("weights"), "{log}");
    assert!(cli(&["run"]).exits(1).to_string().contains("starts from [weights]"));
}

#[test]
fn in_place_version_survives_added_files_and_its_stages_see_only_the_listed_ones() {
    let share = tempfile::tempdir().expect("a folder");
    let cluster = Cluster::builder(BINARY).agents(1).mount(share.path()).start();
    let folder = cluster.folder("growing-share");
    let stages = r#"params: { n: 1 }
stages:
  train:
    inputs:
      rows: { from: "dataset://rows@1", at: data, checks: { columns: [n] } }
      plain: { from: "dataset://rows@1", symlinks: true }
      part: { from: "dataset://rows@1", include: ["*.csv"] }
    run: |
      echo "$RUNYARD_PARAM_N sees" $(find data/ inputs/part -type f | sort) $(cat "$RUNYARD_INPUT_PLAIN"/*/*)
      test -L "$RUNYARD_INPUT_PLAIN/old/a.csv"; mkdir out
    outputs: { model: out }
"#;
    write_files(&folder, &[("runyard.yaml", &format!("{HEAD}{stages}"))]);
    write_files(share.path(), &[("old/a.csv", "n\n1\n")]);
    let location = format!("mount:{}", share.path().display());
    cluster.cli(&folder, &["datasets", "add", "rows", &location, "--in-place"]).exits(0);
    let first = cluster.cli(&folder, &["run"]).exits(0).to_string();
    assert!(!first.contains("has gained files"), "{first}");

    write_files(share.path(), &[("old/b.csv", "other\n2\n"), ("new/c.csv", "other\n3\n")]);
    cluster.cli(&folder, &["run"]).exits(0);
    assert!(uncached(&cluster, &folder, "p-2", "train").is_empty());
    let shown = cluster.cli(&folder, &["run", "-p", "n=2", "--no-cache"]).exits(0).to_string();
    assert!(shown.contains("2 sees data/old/a.csv inputs/part/old/a.csv n 1\n"), "{shown}");
    assert!(
        shown.contains("so input `rows` is a copy of the listed") && !shown.contains("not cached"),
        "{shown}"
    );

    fs_err::remove_file(share.path().join("old/a.csv")).expect("it is removed");
    let shown = cluster.cli(&folder, &["run"]).exits(1).to_string();
    assert!(shown.contains("old/a.csv has changed since it was pinned: it is missing"), "{shown}");
}

#[test]
fn file_that_arrives_while_a_stage_has_the_share_fails_the_task_and_its_output_is_kept() {
    let share = tempfile::tempdir().expect("a folder");
    let cluster = Cluster::builder(BINARY).agents(1).mount(share.path()).start();
    let folder = cluster.folder("share-during-a-stage");
    let stages = r#"stages:
  train:
    inputs: { rows: { from: "dataset://rows@1", at: data } }
    run: echo "has the share"; while [ ! -e data/b.csv ]; do sleep 0.1; done; echo w > w
    outputs: { weights: w }
"#;
    write_files(&folder, &[("runyard.yaml", &format!("{HEAD}{stages}"))]);
    write_files(share.path(), &[("a.csv", "n\n1\n")]);
    let cli = |args: &[&str]| cluster.cli(&folder, args);
    let location = format!("mount:{}", share.path().display());
    cli(&["datasets", "add", "rows", &location, "--in-place"]).exits(0);

    cli(&["run", "-d"]).exits(0);
    runyard_harness::wait_for("the stage to start", std::time::Duration::from_secs(60), || {
        let log = cli(&["logs", "p-1/train", "--no-follow"]).to_string();
        if log.contains("has the share") { Ok(()) } else { Err(log) }
    });
    write_files(share.path(), &[("b.csv", "n\n2\n")]);
    cli(&["watch", "p-1"]).exits(1);
    let shown = cli(&["describe", "p-1/train", "-o", "json"]).exits(0).stdout;
    assert!(shown.contains("gained files while the stage ran"), "{shown}");
    runyard_harness::wait_for("the kept output", std::time::Duration::from_secs(60), || {
        let kept = cli(&["artifacts", "ls", "p-1"]).stdout;
        if kept.contains("weights") { Ok(()) } else { Err(kept) }
    });
}
