//! Tests when an ad hoc run has done a stage's work, on the real state machine.

use runyard_blobs::RelPath;
use runyard_blobs::tree::{ContentRef, TreeFile, TreeListing};
use runyard_state::entity::{Ancestor, KeptFiles, KeptKind, OutputRoot, TaskResult};
use runyard_state::{Command, Resolution, ResolveTasks};
use runyard_test_state::{StateFixture, task};
use runyard_types::{OpenedFiles, ProjectName, TaskReads};

use super::*;

const ADHOC: &str = "version: 3
name: t
stages:
  main: { run: python train.py, cache: false, python: { venv: /env }, env: { A: '1', CUDA_HOME: /env/cuda } }
";
const PIPELINE: &str = "version: 3
name: t
stages:
  train:
    run: |
      mkdir -p -- out
      python train.py
    from-run: { run: t-1, packages: 'PACKAGES' }
    python: { requirements: runyard-requirements.txt, version: '3.12' }
    env: { A: '1' }
    outputs: { model: { path: out, register: m } }
";

/// Lists files that are written as `PATH=CONTENT`.
fn snapshot(files: &str) -> Vec<CodeFile> {
    let file = |(path, text): (&str, &str)| CodeFile {
        path: path.into(),
        executable: false,
        chunks: vec![Digest::of(text.as_bytes()).to_string()],
    };
    files.split(' ').filter_map(|it| it.split_once('=')).map(file).collect()
}

/// Returns a state in which `adhoc` has succeeded as t-1, and the run t-2 of `pipeline`.
fn submitted(adhoc: &str, pipeline: &str) -> (StateFixture, Run) {
    let mut env = StateFixture::new();
    env.node("n1", &[]);
    env.submit(adhoc);
    let variables = env.state.runs.values().flat_map(|run| run.pipeline.stages[0].env.clone());
    let (inputs, reason) = Default::default();
    let queue = Resolution::Queue { content_key: None, inputs, env: variables.collect(), reason };
    env.ok(Command::ResolveTasks(ResolveTasks { items: vec![(task("t-1/main"), queue)] }));
    let attempt = env.place("t-1/main", &["n1"]);
    env.finish(attempt, runyard_types::Outcome::Succeeded, 0, TaskResult::default());

    let uid: String = env.state.runs.values().map(|run| run.uid.to_string()).collect();
    let packages = FromRun::packages_digest(&uid, Some("3.12"), Digest::of(b"torch"));
    env.submit_with(&pipeline.replace("PACKAGES", &packages), |run| {
        run.params = run.pipeline.params.keys().map(|it| (it.to_string(), "1".into())).collect();
    });
    let run = env.state.run(&ProjectName::default_project(), &"t-2".parse().expect("a name"));
    let run = Run::clone(run.expect("a run"));
    (env, run)
}

fn find<'a>(env: &'a StateFixture, run: &Run) -> Result<AdhocTask<'a>, String> {
    AdhocTask::find(&env.state, run, &"t-1".parse().expect("a name"))
}

fn differences(adhoc: &str, pipeline: &str, files: &str) -> String {
    differences_with(adhoc, pipeline, files, &[])
}

/// The ad hoc run has opened `train.py`, and read `/data`.
fn differences_with(adhoc: &str, pipeline: &str, files: &str, inputs: &[ResolvedInput]) -> String {
    let (env, run) = submitted(adhoc, pipeline);
    let (stage, files) = (&run.pipeline.stages[0], snapshot(files));
    let code =
        &content_key::code_files_in_listing(&files, &content_key::fixed_files_only(stage), 3);
    let (variables, task) = (&stage.env, &env.state.tasks[&task("t-2/train")]);
    let components = &content_key::components(&run, stage, task, inputs, variables, code);
    let wanted = WantedWork { run: &run, stage, inputs, variables, code, components };

    let adhoc = find(&env, &run).expect("succeeded");
    let reads = TaskReads {
        files: Some(OpenedFiles(["train.py".to_owned()].into())),
        host: [("/data".to_owned(), Some(Digest::of(b"january")))].into(),
        ..TaskReads::default()
    };
    let mut own = adhoc.task.clone();
    own.result = TaskResult { reads: Some(Box::new(reads)), ..TaskResult::default() }.into();
    let adhoc = AdhocTask { task: &own, ..adhoc };
    for input in inputs {
        assert_eq!(adhoc.mount_fingerprint(input), Some(Digest::of(b"january")), "for a plan");
    }
    adhoc.differences(wanted, &files, &snapshot("train.py=1 README.md=1"), &|_| None).join(", ")
}

#[test]
fn mount_of_the_data_that_the_adhoc_run_read_is_no_difference() {
    let pipeline = PIPELINE.replace("env:", "inputs: { data: 'mount:/data' }\n    env:");
    for (content, expected) in [("january", ""), ("february", "input data")] {
        let (path, fingerprint) = ("/data".to_owned(), Some(Digest::of(content.as_bytes())));
        let input = ResolvedInput {
            name: "data".into(),
            declared_source: "mount:/data".into(),
            source: ResolvedSource::Mount { path, digest: false, fingerprint, listing: None },
            workspace_path: None,
            matrix_dir: None,
            warning: None,
            arch: None,
        };
        let files = "train.py=1 runyard-requirements.txt=torch";
        assert_eq!(differences_with(ADHOC, &pipeline, files, &[input]), expected);
    }
}

#[test]
fn only_what_init_adds_may_differ_from_the_adhoc_run() {
    let files =
        "train.py=1 README.md=2 runyard-requirements.txt=torch runyard.yaml=1 .runyardignore=1";
    for (old, new, expected) in [
        ("", "", ""),
        ("train.py=1", "train.py=2", "file train.py"),
        ("train.py=1", "train.py=1 app.py=1", "file app.py (new)"),
        ("=torch", "=jax", "the packages"),
        ("3.12", "3.13", "the packages"),
        ("python train.py", "python train.py --fast", "the command"),
        ("-- out", "-- out && rm data", "the command"),
        ("A: '1'", "A: '2'", "variable A"),
        ("env: { A: '1' }", "", "variable A (gone)"),
        ("env:", "resources: { gpu: 1 }\n    env:", "the number of devices"),
        ("stages:", "params: { lr: 1 }\nstages:", "parameter lr (new)"),
    ] {
        let found = differences(ADHOC, &PIPELINE.replace(old, new), &files.replace(old, new));
        assert_eq!(found, expected, "{new}");
    }
}

#[test]
fn change_to_the_requirements_that_the_adhoc_run_installed_counts() {
    let python = "python: { requirements: runyard-requirements.txt }";
    let adhoc =
        ADHOC.replace("python: { venv: /env }", python).replace(", CUDA_HOME: /env/cuda", "");
    let pipeline = PIPELINE
        .replace("python: { requirements: runyard-requirements.txt, version: '3.12' }", python);
    let found = differences(&adhoc, &pipeline, "train.py=1 runyard-requirements.txt=jax");
    assert!(found.contains("file runyard-requirements.txt"), "{found}");
}

#[test]
fn stored_run_of_version_1_is_not_taken_if_it_could_have_crashed_unnoticed() {
    let refusal = |version: u32, command: &str| {
        let adhoc = format!(
            "version: {version}\nname: t\nstages: {{ main: {{ run: '{command}', cache: false }} }}"
        );
        let (env, run) = submitted(&adhoc, PIPELINE);
        find(&env, &run).err()
    };
    let piped = "python train.py | tee log";
    assert!(refusal(1, piped).is_some_and(|reason| reason.contains("crashed unnoticed")));
    assert_eq!(refusal(1, "cd src && python train.py"), None);
    assert_eq!(refusal(3, piped), None);
}

#[test]
fn release_takes_only_the_result_of_trusted_code_and_a_fork_none() {
    let (mut env, mut run) = submitted(ADHOC, PIPELINE);
    let is_trusted = |adhoc: &AdhocTask<'_>, run: &Run, own: &str| {
        let reader = (&env.state, run, &run.pipeline.stages[0]);
        adhoc.is_trusted_by(reader, &snapshot("train.py=1 README.md=1 new=1"), &snapshot(own))
    };
    let adhoc = find(&env, &run).expect("succeeded");
    assert!(is_trusted(&adhoc, &run, "train.py=1 README.md=2"), "it is of the same branch");

    run.git.branch = "release".into();
    assert!(is_trusted(&adhoc, &run, "train.py=1 README.md=1"));
    assert!(!is_trusted(&adhoc, &run, "train.py=1 README.md=2"));

    let mut unreviewed = adhoc.run.clone();
    unreviewed.policy.no_promote = Some("asked for".into());
    let adhoc = AdhocTask { run: &unreviewed, ..adhoc };
    assert!(!is_trusted(&adhoc, &run, "train.py=1"), "its host's packages could do anything");
    run.policy.no_promote = Some("a pull request".into());
    assert!(is_trusted(&adhoc, &run, "train.py=1 README.md=2"));

    env.mark_as_fork("t-2");
    let fork = env.state.run(&run.project, &run.name).expect("a run");
    assert!(find(&env, fork).is_err_and(|reason| reason.contains("fork")));
}

#[test]
fn incomplete_files_are_no_output() {
    let (env, run) = submitted(ADHOC, PIPELINE);
    let root = Digest::of(b"files");
    let source = |note: &str| {
        let adhoc = find(&env, &run).expect("succeeded");
        let mut attempt = adhoc.attempt.clone();
        attempt.workers[0].kept = vec![KeptFiles {
            kind: KeptKind::Partial,
            name: runyard_proto::unkept_notice::UNDECLARED_FILES.into(),
            tree: Some(OutputRoot { root, kind: String::new(), bytes: 1, files: 1 }),
            is_directory: true,
            note: note.into(),
        }];
        let adhoc = AdhocTask { attempt: &attempt, ..adhoc };
        let source = adhoc.source_of(&env.state, &run.pipeline.stages[0].outputs["model"]);
        source == Ok(OutputSource::WrittenFiles(root))
    };
    assert!(source("") && !source("left out `out/config.json`"));
}

#[test]
fn written_files_are_stored_relative_to_the_outputs_directory() {
    let path = |text: &str| RelPath::parse(text).expect("a path");
    let chunks = ContentRef::from_chunks(&[], &mut Vec::new()).expect("is empty");
    let file = |text| TreeFile { path: path(text), executable: false, size: 1, chunks };
    let written = TreeListing {
        root: Digest::of(b"root"),
        dirs: ["out", "out/checkpoint-1"].map(path).into(),
        files: ["m.pkl", "out/checkpoint-1/m.pt", "out/m.pt", "out/test.csv"].map(file).into(),
        links: Vec::new(),
        nodes: Default::default(),
    };

    for (output, expected) in [
        ("out", "checkpoint-1/m.pt m.pt test.csv"),
        ("{ path: out, exclude: ['checkpoint-[0-9]*'] }", "m.pt test.csv"),
        ("out/test.csv", "test.csv"),
        ("'out/*/m.pt'", "checkpoint-1/m.pt"),
        ("'{m.pkl,s.pkl}*'", "m.pkl"),
        ("{ path: out/m.pt, with-folder: true }", "m.pt test.csv"),
        ("{ path: 'out/*.bin', with-folder: true }", ""),
        ("other", ""),
    ] {
        let text = format!(
            "version: 3\nname: t\nstages: {{ a: {{ run: x, outputs: {{ o: {output} }} }} }}"
        );
        let pipeline = runyard_pipeline::parse("runyard.yaml", &text).expect("valid").pipeline;
        let stage = &pipeline.stages[0];
        let found = select_written_files(written.clone(), stage, &stage.outputs["o"]);
        let files = found.iter().flat_map(|tree| &tree.files).map(|file| file.path.as_str());
        assert_eq!(Vec::from_iter(files).join(" "), expected, "{output}");
    }
}

#[test]
fn lineage_names_the_adhoc_run() {
    let (mut env, run) = submitted(ADHOC, PIPELINE);
    let restore = Resolution::Restore {
        content_key: Digest::of(b"key"),
        inputs: Vec::new(),
        result: TaskResult::default(),
        reason: "no dependency has changed since t-1/main.1".into(),
    };
    env.ok(Command::ResolveTasks(ResolveTasks { items: vec![(task("t-2/train"), restore)] }));

    let made_from = env.state.made_from(&run, &task("t-2/train"));
    assert!(matches!(made_from.as_slice(), [Ancestor::Reused { is_same_work: true, .. }]));
    assert_eq!(made_from[0].to_string(), "reused:t-1/main");
}

#[test]
fn dataset_with_the_snapshots_files_is_a_copy() {
    let own = snapshot("train.py=1 data/a.csv=1 data/b.csv=2");
    for (place, files, expected) in [
        ("data", "a.csv=1 b.csv=2", true),
        ("data/a.csv", "a.csv=1", true),
        ("data", "a.csv=1", false),
        ("data", "a.csv=1 b.csv=3", false),
    ] {
        let input = ResolvedInput {
            name: "data".into(),
            declared_source: "dataset://data".into(),
            source: ResolvedSource::Tree(Digest::of(b"tree")),
            workspace_path: Some(place.into()),
            matrix_dir: None,
            warning: None,
            arch: None,
        };
        assert_eq!(is_copy(&input, &own, &|_| Some(snapshot(files))), expected, "{files}");
    }
}
