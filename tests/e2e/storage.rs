//! Tests retention and the `storage` verbs on a real cluster.

use std::path::Path;
use std::time::Duration;

use runyard_harness::{Cluster, wait_for, write_files};
use runyard_types::Digest;
use serde_json::Value;

const BINARY: &str = env!("CARGO_BIN_EXE_runyard");

const PIPELINE: &str = r#"version: 3
name: keep
defaults: { resources: { cpu: 0.5 } }
stages:
  prepare:
    run: echo prepared; head -c 300000 /dev/urandom > raw
    outputs: { raw: raw }
  publish:
    inputs: { raw: { from: prepare.raw, at: raw } }
    run: head -c 2000000 /dev/urandom > rows
    outputs: { rows: { path: rows, type: dataset, register: rows } }
  scratch:
    needs: publish
    run: head -c 3000000 /dev/urandom > big
    outputs: { big: big }
"#;
const FAILS: &str = "version: 3\nname: fails\nstages:\n  fail: { run: exit 3, retry: 0 }\n";

fn bytes_of(usage: &Value, kind: &str) -> u64 {
    let items = usage["items"].as_array().expect("items").iter();
    items.filter(|item| item["kind"] == kind).filter_map(|item| item["bytes"].as_u64()).sum()
}

#[test]
fn retention_frees_outputs_but_keeps_versions_and_check_names_damage() {
    let cluster = Cluster::builder(BINARY).agents(1).start();
    let folder = cluster.folder("keep");
    write_files(&folder, &[("runyard.yaml", PIPELINE), ("fails.yaml", FAILS)]);
    let cli = |line: &str| cluster.cli(&folder, &line.split(' ').collect::<Vec<_>>());
    let json = |line: &str| cli(&format!("{line} -o json")).exits(0).json();
    let refuses = |line: &str, code: i32, words: &str| {
        let stderr = cli(line).exits(code).stderr.split_whitespace().collect::<Vec<_>>().join(" ");
        assert!(stderr.contains(words), "{line}: {stderr}");
    };
    // A scheduled backup would keep what the runs reference.
    cli("backup schedule --off").exits(0);
    cli("run --wait -f fails.yaml").exits(1);
    cli("run --wait").exits(0);

    assert_eq!(json("storage retention")["rules"][0]["keep_ms"], 90 * 86_400_000_u64);
    let usage = json("storage du");
    for (kind, least) in [("datasets", 2_000_000), ("provenance", 300_000), ("outputs", 3_000_000)]
    {
        assert!((least..least + 100_000).contains(&bytes_of(&usage, kind)), "{kind}: {usage}");
    }
    // The run has the dataset's files too, but they count for the version.
    for (rank, name, least) in [(0, "keep-1", 3_000_000), (1, "rows@1", 2_000_000)] {
        let owner = &usage["largest"][rank];
        let bytes = owner["bytes"].as_u64().expect("a size");
        assert!(owner["name"] == name && (least..least + 400_000).contains(&bytes), "{usage}");
    }
    assert!(cli("storage du").exits(0).stdout.contains("dataset rows@1"));
    let why = cli("storage why keep-1/prepare:raw -o csv").exits(0).stdout;
    assert!(why.contains("as long as dataset rows@1 exists"), "{why}");
    let digest = json("storage why rows@latest")["items"][0]["digest"]
        .as_str()
        .expect("a digest")
        .to_owned();
    assert_eq!(
        json(&format!("storage why {digest}"))["items"][0]["keepers"][0]["name"],
        "dataset rows@1"
    );
    refuses("storage retention --project defautl --outputs never", 5, "check its name");
    refuses("rm keep-1", 6, "produced dataset rows@1");

    cli("storage retention --outputs 1s --logs 1s --cache 1s").exits(0);
    wait_for("the outputs to be due", Duration::from_secs(60), || {
        let report = json("storage gc --dry-run --grace 0");
        let freed = report["items"][0]["freed_bytes"].as_u64().unwrap_or(0);
        (freed >= 3_000_000).then_some(()).ok_or(report.to_string())
    });
    wait_for("the outputs to be freed", Duration::from_secs(60), || {
        cli("storage gc --grace 0").exits(0);
        let usage = json("storage du");
        (bytes_of(&usage, "outputs") + bytes_of(&usage, "unreferenced") < 1_000_000)
            .then_some(())
            .ok_or(usage.to_string())
    });
    cli("storage retention --outputs never --logs default").exits(0);
    refuses("artifacts get keep-1/scratch", 5, "retention for outputs of project default (1s");
    refuses("logs keep-1/prepare", 5, "retention for logs");
    refuses("retry fails-1", 6, "retention for outputs");
    cli("artifacts get keep-1/prepare").exits(0);
    cli("storage gc --grace 0").exits(0);
    assert_eq!(json("storage check")["probe"], "ok");

    let packs = fs_err::read_dir(cluster.coordinator_dir().join("blobs/projects/default/packs"));
    let packs = packs.expect("packs").map(|entry| entry.expect("an entry").path());
    let largest = packs.max_by_key(|path| path.metadata().expect("a file").len()).expect("a pack");
    let mut bytes = fs_err::read(&largest).expect("it reads");
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    fs_err::write(&largest, bytes).expect("written");
    let corrupt = cli("storage check").exits(1).stdout;
    assert!(
        corrupt.contains("affects dataset rows@1, reproducing dataset rows@1, run keep-1"),
        "{corrupt}"
    );
    fs_err::remove_file(&largest).expect("removed");
    let missing = cli("storage check").exits(1).stdout;
    assert!(missing.contains("missing") && missing.contains("affects dataset rows@1"), "{missing}");
    refuses("datasets pull rows@1 --into pulled", 5, "`runyard storage check`");
}

const FIT: &str = r#"version: 3
name: fit
defaults: { resources: { cpu: 0.1 } }
stages:
  train:
    inputs: { data: "dataset://people@latest" }
    run: mkdir out; cat "$RUNYARD_INPUT_DATA"/* | cksum > out/weights
    outputs: { model: { path: out, type: model } }
  eval:
    evaluates: { model: train.model }
    inputs: { data: "dataset://holdout@latest" }
    run: (echo id,correct; seq -f '%g,1' 400) > rows.csv
    results: rows.csv
  gate:
    gate:
      results: eval
      against: { model: fitted@champion, if-none: absolute }
      checks: { accuracy: { metric: correct, min: 0.9, margin: 2pt } }
      promote: { model: train.model, to: fitted@champion }
"#;

/// Returns bytes that compression leaves as they are, so that a search finds them in a pack.
fn incompressible(seed: u8) -> Vec<u8> {
    (0..=u8::MAX).flat_map(|block| *Digest::of(&[seed, block]).as_bytes()).collect()
}

fn holds(path: &Path, seed: u8) -> bool {
    let needle = &incompressible(seed)[1_000..1_064];
    match fs_err::read_dir(path) {
        Ok(entries) => entries.flatten().any(|entry| holds(&entry.path(), seed)),
        Err(_) => {
            path.is_file()
                && fs_err::read(path)
                    .is_ok_and(|bytes| memchr::memmem::find(&bytes, needle).is_some())
        }
    }
}

#[test]
fn erased_bytes_leave_the_store_and_the_nodes_unless_their_keeper_is_named() {
    let (person, shared, test_set, weights) = (1, 2, 3, 4);
    let cluster = Cluster::builder(BINARY).agents(1).start();
    let folder = cluster.folder("fit");
    write_files(&folder, &[("runyard.yaml", FIT)]);
    let cli = |line: &str| cluster.cli(&folder, &line.split(' ').collect::<Vec<_>>());
    let json = |line: &str| cli(&format!("{line} -o json")).exits(0).json();
    let refuses = |line: &str, code: i32, words: &str| {
        let stderr = cli(line).exits(code).stderr.split_whitespace().collect::<Vec<_>>().join(" ");
        assert!(stderr.contains(words), "{line}: {stderr}");
    };
    let add = |kind: &str, name: &str, seeds: &[u8]| {
        let source = cluster.folder(&format!("{name}-{}", seeds[0]));
        for seed in seeds {
            fs_err::write(source.join(format!("{seed}.bin")), incompressible(*seed))
                .expect("written");
        }
        cluster.cli(&source, &[kind, "add", name, "."]).exits(0);
    };
    let store = cluster.coordinator_dir().join("blobs");
    let node = cluster.agent_dir(cli("nodes ls -q").exits(0).stdout.trim());

    cli("backup schedule --off").exits(0);
    add("datasets", "people", &[person, shared]);
    add("datasets", "holdout", &[test_set]);
    add("models", "oops", &[weights]);
    cli("run --wait").exits(0);
    add("datasets", "people", &[shared]);
    assert!(
        [person, shared, test_set].iter().all(|seed| holds(&store, *seed) && holds(&node, *seed))
    );
    assert_eq!(json("lineage holdout@1")["judged"][0]["id"], "model://fitted@1");
    assert_ne!(json("lineage holdout@1")["read_by_total"], 0);
    let lineage = cli("lineage fitted@1").exits(0).stdout;
    assert!(lineage.contains("Judged on\n└─ dataset://holdout@1"), "{lineage}");

    refuses("datasets rm people@1 --yes", 6, "`--force`");
    refuses("models rm fitted@1 --yes", 6, "the alias `champion` points to it");
    let report = json("datasets rm people@1 --force --yes")["report"].take();
    let derived = report["derived"].to_string();
    assert!(derived.contains("dataset://people@2"), "it shares a file: {report}");
    for name in ["model://fitted@1", "output model of task fit-1/train", "result of fit-1/train.1"]
    {
        assert!(derived.contains(name), "{name}: {report}");
    }
    assert_eq!(report["remaining"].as_array().map(Vec::len), Some(1), "{report}");
    assert_eq!(report["remaining"][0]["keeper"]["name"], "dataset people@2");
    // An ordinary removal leaves a test set in the store, for as long as its model.
    cli("datasets rm holdout@1 --yes").exits(0);
    let text = cli("datasets rm holdout@1 --force --yes").exits(0).stdout;
    assert!(text.contains("judged model") && text.contains("of 1 node"), "{text}");
    cli("models rm oops@1 --yes").exits(0);

    wait_for("the erased bytes to be gone", Duration::from_secs(60), || {
        cli("storage gc --grace 0").exits(0);
        let mut erased = [person, test_set, weights].into_iter();
        let left = erased.find(|seed| holds(&store, *seed) || holds(&node, *seed));
        left.map_or(Ok(()), |seed| Err(format!("file {seed} is left")))
    });
    assert!(holds(&store, shared) && holds(&node, shared));
    cli("storage check").exits(0);
    refuses("models pull oops@1 --into back", 5, "was removed by");
    refuses("reproduce fitted@1", 6, "dataset://people@1, which was erased by");
    assert_eq!(json("lineage fitted@1")["upstream"][0]["removal"]["erased"], true);

    // The next gate evaluates the champion on the new test set.
    add("datasets", "holdout", &[5]);
    cli("run --wait").exits(0);
    assert_eq!(json("lineage fitted@champion")["judged_on"][0]["id"], "dataset://holdout@2");
}
