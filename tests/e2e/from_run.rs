//! Tests that a pipeline takes the result of the ad hoc run that it was generated from.

use runyard_harness::{CliOutput, Cluster, write_files};

const BINARY: &str = env!("CARGO_BIN_EXE_runyard");
/// Saves as the Hugging Face Trainer does, with a hidden file beside the model.
const TRAIN: &str = "echo training takes hours
mkdir -p models/checkpoint-7 models/best
echo 1 > models/checkpoint-7/optimizer.pt
echo 2 > models/best/model.pt
echo 3 > models/best/.config";
const READER: &str = r#"
  read:
    inputs: { model: train.model }
    run: cd "$RUNYARD_INPUT_MODEL" && echo has $(LC_ALL=C ls -A)
"#;

#[test]
fn first_pipeline_runs_take_the_adhoc_result_until_a_file_changes() {
    let (cluster, dir) = (Cluster::shared(BINARY), tempfile::tempdir().expect("a directory"));
    let code = dir.path().join("code");
    write_files(&code, &[("train.sh", TRAIN)]);
    let cli = |line: &str| {
        let mut command = cluster.command(&code, &Vec::from_iter(line.split(' ')));
        command.env("XDG_DATA_HOME", dir.path().join("data"));
        command.env_remove("VIRTUAL_ENV").env_remove("CONDA_PREFIX");
        CliOutput::new(line.into(), command.output().expect("the binary starts")).exits(0)
    };
    let trains = |output: &CliOutput| output.stdout.contains("training takes hours");

    let adhoc = cli("run --name toy -- sh train.sh");
    assert!(trains(&adhoc) && !adhoc.stderr.contains("warning"), "{adhoc}");
    cli("init --from-run toy-1 --model models/best");
    let file = fs_err::read_to_string(code.join("runyard.yaml")).expect("is written");
    let file = file.replace("type: model }", "type: model, register: toy }") + READER;
    write_files(&code, &[("runyard.yaml", &file)]);

    assert!(cli("plan").stdout.contains("toy-1/main.1"));
    for _ in 0..2 {
        let run = cli("run");
        assert!(!trains(&run) && run.stdout.contains("has .config model.pt"), "{run}");
        assert!(
            run.stderr.contains("since toy-1/main.1") && !run.stderr.contains("warning"),
            "{run}"
        );
    }
    assert!(cli("lineage model://toy@1").stdout.contains("reused:toy-1/main"));

    write_files(&code, &[("app.py", "")]);
    let run = cli("run");
    let reason = "train runs: cannot take the result of toy-1: changed: file app.py (new)";
    assert!(
        trains(&run) && run.stderr.contains(reason) && !run.stderr.contains("warning"),
        "{run}"
    );
    // A training gives the very files that were taken from the ad hoc run.
    assert!(cli("describe toy-4").stdout.contains("same as model://toy@1"));
}

#[test]
fn command_that_crashes_before_a_pipe_fails() {
    let cluster = Cluster::shared(BINARY);
    let folder = cluster.folder("crash");
    write_files(&folder, &[("train.sh", "echo epoch 1 > model.pt; echo MemoryError; exit 1")]);
    let output = cluster.cli(&folder, &["run", "--", "sh train.sh | tee train.log"]).exits(1);
    assert!(output.stdout.contains("MemoryError"), "{output}");
    assert_eq!(cluster.run("crash-1").expect("a run")["state"], "failed");
}
