//! Tests evaluations whose test data Runyard reads.

use std::path::Path;
use std::time::Duration;

use runyard_harness::{CliOutput, Cluster, HaCluster, wait_for, write_files};

use crate::exec::fed;

const BINARY: &str = env!("CARGO_BIN_EXE_runyard");
const TRAIN: &str = "mkdir -p out && cp recipe out/limit.pkl";
/// An image is a number, and large from the model's limit on.
const PREDICT: &str = "
limit = int(open('out/limit.pkl').read())
def predict(example): return 'large' if int(open(example['path']).read()) >= limit else 'small'
";

#[test]
fn champion_is_judged_on_todays_images_even_if_git_ignores_them() {
    let (cluster, dir) = (Cluster::shared(BINARY), tempfile::tempdir().expect("a directory"));
    let code = dir.path().join("code");
    let export_images = |scale: u32| {
        for number in 0..100 {
            let class = if number >= 50 { "large" } else { "small" };
            write_files(
                &code,
                &[(&format!("val/{class}/{number}.jpg"), &(number * scale).to_string())],
            );
        }
    };
    let cli = |line: &str| {
        let mut command = cluster.command(&code, &Vec::from_iter(line.split(' ')));
        command.env("XDG_DATA_HOME", dir.path().join("data")).env("TMPDIR", dir.path());
        command.env_remove("VIRTUAL_ENV").env_remove("CONDA_PREFIX");
        CliOutput::new(line.into(), command.output().expect("the binary starts"))
    };
    export_images(1);
    write_files(
        &code,
        &[("train.sh", TRAIN), ("recipe", "40"), (".gitignore", "*.jpg"), (".git/HEAD", "")],
    );

    cli("run --name toy -- sh train.sh").exits(0);
    let init =
        cli("init --from-run toy-1 --test-data val --metric accuracy --bound 0.5 --margin 2pt")
            .exits(0);
    // The notes after the third are comments in the file.
    let file = fs_err::read_to_string(code.join("runyard.yaml")).expect("is written");
    let notes = format!("{init}{file}");
    assert!(notes.contains("the test has 100 examples"), "{notes}");
    assert!(cli("evaluate").exits(1).stderr.contains("fill in the function predict()"));
    write_files(&code, &[("runyard_eval.py", PREDICT), ("out/limit.pkl", "40")]);
    assert!(cli("evaluate --limit 10").exits(0).stderr.contains("asked about 10 examples"));
    let first = cli("run").exits(0);
    assert!(!first.stderr.contains("cannot take the result"), "{first}");

    // The champion had 90% on the old images. On the new ones it has 70%, and this model 50%.
    export_images(2);
    write_files(&code, &[("recipe", "0")]);
    cli("run --timeout 2m").exits(7);
    let shown = cli("gate show toy-3").stdout;
    assert!(shown.contains("-20.00 pt"), "{shown}");
    assert!(cli("gate diff toy-3").exits(0).stdout.contains("small/10.jpg"));
}

#[test]
fn latency_check_works_in_the_pipeline_that_init_writes_for_chats() {
    let (cluster, dir) = (Cluster::shared(BINARY), tempfile::tempdir().expect("a directory"));
    let code = dir.path().join("code");
    let cli = |line: &str| {
        let mut command = cluster.command(&code, &Vec::from_iter(line.split(' ')));
        command.env("XDG_DATA_HOME", dir.path().join("data")).env("TMPDIR", dir.path());
        command.env_remove("VIRTUAL_ENV").env_remove("CONDA_PREFIX");
        CliOutput::new(line.into(), command.output().expect("the binary starts"))
    };
    let chat = |number: u32| {
        let class = if number >= 200 { "large" } else { "small" };
        let question = format!(r#"{{"role": "user", "content": "{number}"}}"#);
        format!(r#"{{"messages": [{question}, {{"role": "assistant", "content": "{class}"}}]}}"#)
    };
    let chats = (0..400).map(chat).collect::<Vec<_>>().join("\n");
    write_files(
        &code,
        &[("train.sh", TRAIN), ("recipe", "160"), ("test.jsonl", &chats), (".git/HEAD", "")],
    );

    cli("run --name toy -- sh train.sh").exits(0);
    let flags = "--label messages --metric accuracy --bound 0.5 --margin 2pt";
    cli(&format!("init --from-run toy-1 --test-data test.jsonl {flags}")).exits(0);
    let file = fs_err::read_to_string(code.join("runyard.yaml")).expect("is written");
    let check = "checks: { speed: { metric: latency_ms, stat: p95, max: 60000 }, ";
    let script =
        PREDICT.replace("open(example['path']).read()", "example['messages'][-1]['content']");
    write_files(
        &code,
        &[("runyard.yaml", &file.replace("checks: { ", check)), ("runyard_eval.py", &script)],
    );
    cli("run --timeout 2m").exits(0);

    write_files(&code, &[("recipe", "200")]);
    cli("run --timeout 2m").exits(0);
    let shown = cli("gate show toy-3").stdout;
    assert!(shown.contains("speed") && shown.contains("10.00 pt"), "{shown}");
}

/// The model is the list of classes that it knows, and its limit.
const NAMED_CLASSES: &str = r#"
version: 3
name: toy
stages:
  train: { run: mkdir out && cp recipe out/model, code: [recipe], outputs: { model: out } }
  eval:
    evaluates: { model: train.model }
    code: [ask.py]
    examples: { from: val, metric: accuracy }
    run: python3 "$RUNYARD_EXAMPLES" ask.py
  gate:
    gate:
      results: eval
      against: { model: toy@champion, if-none: absolute }
      checks: { accuracy: { metric: accuracy, min: 0.5, margin: 2pt } }
      promote: { model: train.model, to: toy@champion }
"#;
const ASK: &str = "
import os
below, above, limit = open(os.environ['RUNYARD_INPUT_MODEL'] + '/model').read().split()
def predict(example): return above if int(open(example['path']).read()) >= int(limit) else below
";

fn write_project(desk: &Path, pipeline: &str) {
    write_files(desk, &[("runyard.yaml", pipeline), ("ask.py", ASK), ("recipe", "small large 50")]);
    for number in 0..100 {
        let class = if number >= 50 { "large" } else { "small" };
        write_files(desk, &[(&format!("val/{class}/{number}.jpg"), &number.to_string())]);
    }
}

#[test]
fn worse_model_does_not_win_through_a_renamed_class_and_a_shell_opens_broken_data() {
    let cluster = Cluster::shared(BINARY);
    let desk = cluster.folder("desk");
    write_project(&desk, NAMED_CLASSES);
    cluster.cli(&desk, &["run"]).exits(0);

    fs_err::rename(desk.join("val/large"), desk.join("val/big")).expect("is renamed");
    write_files(&desk, &[("recipe", "small big 70")]);
    cluster.cli(&desk, &["run", "--detach"]).exits(0);
    wait_for("the gate's question", Duration::from_secs(60), || {
        let why = cluster.cli(&desk, &["why", "toy-2"]).stdout;
        if why.contains("50 of 100 examples have another label") { Ok(()) } else { Err(why) }
    });

    write_files(&desk, &[("val/stray.jpg", "1")]);
    let failed = cluster.cli(&desk, &["run"]).exits(1);
    assert!(failed.stderr.contains("`val/stray.jpg` is in none of the subfolders"), "{failed}");
    let shell = fed(cluster.command(&desk, &["shell", "toy-3/eval"]), b"ls val");
    assert_eq!(String::from_utf8_lossy(&shell.stdout), "big\nsmall\nstray.jpg\n");
}

#[test]
#[ignore = "long: three coordinators, a collection and a failover"]
fn two_runs_judge_the_adhoc_model_after_a_collection_and_under_a_new_leader() {
    let mut cluster = HaCluster::start(BINARY, 3, 1);
    let desk = cluster.folder("desk");
    let training = "mkdir out && cp recipe out/model";
    write_project(
        &desk,
        &NAMED_CLASSES
            .replace(training, "sh train.sh, from-run: first-1")
            .replace("code: [recipe], ", ""),
    );
    write_files(&desk, &[("train.sh", training)]);
    cluster.cli(&desk, &["run", "--name", "first", "--", "sh", "train.sh"]).exits(0);
    cluster.cli(&desk, &["storage", "gc", "--grace", "0s", "--yes"]).exits(0);
    cluster.kill(&cluster.leader());

    for run in [cluster.submit(&desk), cluster.submit(&desk)] {
        cluster.wait_state(&run, "succeeded");
        let described = cluster.cli(&desk, &["describe", &run]).exits(0).stdout;
        assert!(described.contains("first-1/main"), "{described}");
    }
}
