//! Tests `runyard run --resume-from`, which starts today's code from an earlier run's checkpoints.

use runyard_harness::{Cluster, write_files};

use super::{BINARY, OVER, attempts};

/// Counts to 4, with a checkpoint and a point at each step. `BUG` is replaced.
const COUNT: &str = r#"step=$(ls ckpt | sed 's/step-//' | sort -n | tail -1)
echo "from ${step:=0}"
while [ "$step" -lt 4 ]; do
  step=$((step + 1))
  BUG
  echo "{\"step\": $step, \"loss\": $step}" >> "$RUNYARD_METRICS"
  mkdir ckpt/.new; echo "$step" > ckpt/.new/state; mv ckpt/.new "ckpt/step-$step"
done
mkdir -p out; echo "$step" > out/weights
"#;

const PIPELINE: &str = r#"version: 3
name: count
params: { lr: 0.1 }
stages:
  train:
    run: sh count.sh
    checkpoint: ckpt
    inputs: { rows: "file:rows.csv" }
    outputs: { model: { path: out, type: model, register: counter } }
"#;

#[test]
fn fixed_code_continues_from_the_checkpoint_with_its_curve_lineage_and_cache_key() {
    let cluster = Cluster::shared(BINARY);
    let folder = cluster.folder("count");
    let cli = |args: &str| cluster.cli(&folder, &args.split(' ').collect::<Vec<_>>());
    let set_bug = |bug: &str| write_files(&folder, &[("count.sh", &COUNT.replace("BUG", bug))]);
    write_files(&folder, &[("long.yaml", PIPELINE), ("rows.csv", "old\n")]);

    set_bug(r#"[ "$step" != 3 ] || exit 1"#);
    let failed = cli("run -f long.yaml -p lr=0.2").exits(1).stderr;
    assert!(
        failed.contains("runyard run -f long.yaml --resume-from count-1 -p lr=0.2"),
        "{failed}"
    );

    // The first fix crashes before it has saved anything.
    set_bug("exit 1");
    cli("run -f long.yaml --resume-from count-1 -p lr=0.2").exits(1);
    assert!(cli("describe count-2").stdout.contains("runyard run --resume-from count-2 -p lr=0.2"));

    set_bug(":");
    write_files(&folder, &[("rows.csv", "new\n")]);
    let resumed = cli("run -f long.yaml --resume-from count-2").exits(0).to_string();
    for expected in [
        "train resumes from checkpoint step-2 of count-1/train.1",
        "parameter lr (0.2 → 0.1)",
        "data that its checkpoint was not trained on: file:rows.csv",
        "from 2",
    ] {
        assert!(resumed.contains(expected), "{expected} in {resumed}");
    }
    let run = cluster.wait_over("count-3", OVER);
    assert_eq!(run["resumed_from"], "count-2", "{run}");
    assert_eq!(attempts(&run)[0]["from"]["attempt"], "count-1/train.1", "{run}");

    runyard_harness::wait_for("the whole curve", OVER, || {
        let metrics = cli("metrics count-3 -o json").json();
        let points = metrics["series"][0]["points"].as_array().map_or(0, Vec::len);
        if points == 4 { Ok(()) } else { Err(metrics.to_string()) }
    });
    let lineage = cli("lineage counter@1").exits(0).stdout;
    assert!(lineage.contains("checkpoint:count-1/train.1/step-2"), "{lineage}");
    assert_eq!(lineage.matches("file:rows.csv").count(), 2, "the old and new rows: {lineage}");

    // The result is cached under a key that records the checkpoint.
    let is_cached = |args: &str| cli(args).exits(0).json()["stages"][0]["cached"] == true;
    assert!(!is_cached("plan -f long.yaml -o json"));
    assert!(is_cached("plan -f long.yaml --resume-from count-1 -o json"));
    assert!(is_cached("plan -f long.yaml --resume-from count-3 -o json"));

    cli("reproduce counter@1").exits(0);
    assert!(cli("logs count-4").stdout.contains("from 2"));
}
