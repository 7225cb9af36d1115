use runyard_proto::agent::{Checkpoints, Input, OutputSpec};

use super::*;

/// The directory of a worker that has started.
struct StartedWorker {
    dir: tempfile::TempDir,
    spec: WorkerSpec,
}

impl StartedWorker {
    fn new(spec: WorkerSpec, code: &[&str]) -> Self {
        let spec = WorkerSpec { code_root: "code".into(), merges_metrics: true, ..spec };
        let worker = Self { dir: tempfile::tempdir().expect("a folder"), spec };
        fs_err::create_dir_all(worker.search().work).expect("made");
        worker.write(code);
        worker.search().save_start_paths().expect("saved");
        worker
    }

    fn search(&self) -> UnkeptSearch<'_> {
        UnkeptSearch::new(self.dir.path(), &self.spec)
    }

    fn write_text(&self, path: &str, text: &str) {
        let path = self.search().work.join(path);
        fs_err::create_dir_all(path.parent().expect("a parent")).expect("made");
        fs_err::write(path, text).expect("written");
    }

    /// Writes `files`, each one byte smaller than the one before.
    fn write(&self, files: &[&str]) {
        for (position, file) in files.iter().enumerate() {
            self.write_text(file, &"x".repeat(files.len() - position));
        }
    }

    fn notice(&self) -> String {
        self.search().notice(ENTRIES_MAX).unwrap_or_default()
    }

    /// Validates a stage with `lines`, and returns the notice of this worker with its outputs.
    fn notice_after_pasting(&mut self, lines: &str) -> String {
        let text = format!("version: 3\nname: t\nstages:\n  a:\n    run: 'true'\n    {lines}\n");
        let parsed = runyard_pipeline::parse("runyard.yaml", &text);
        let parsed = parsed.unwrap_or_else(|errors| panic!("{text}{errors:?}"));
        assert!(parsed.warnings.is_empty(), "{text}{:?}", parsed.warnings);

        let outputs = parsed.pipeline.stages[0].outputs.iter();
        self.spec.outputs = outputs.map(|(name, it)| output(name.as_str(), &it.path)).collect();
        self.notice()
    }
}

fn output(name: &str, path: &str) -> OutputSpec {
    OutputSpec { name: name.into(), path: path.into(), ..OutputSpec::default() }
}

/// Returns the code spans that a notice says to add.
fn additions(notice: &str) -> Vec<&str> {
    let (_, remedy) = notice.split_once(", add ").expect("a remedy");
    let (remedy, _) = remedy.split_once(" to the stage").expect("its end");
    remedy.split('`').skip(1).step_by(2).collect()
}

#[test]
fn largest_files_are_named_with_the_line_that_keeps_them() {
    let mut worker = StartedWorker::new(WorkerSpec::default(), &["train.py", "src/net.py"]);
    worker.write(&["model.h5", "Results/a/plot.png", "src/vocab.txt", "Results/b.txt", ".hidden"]);

    let notice = worker.notice();
    assert_eq!(
        notice,
        "new files are not kept: `model.h5` (5 B), `Results/a/plot.png` (4 B), `src/vocab.txt` (3 B) \
         and 1 more. To keep them, add `outputs: { model: model.h5, results-2: Results, vocab: \
         src/vocab.txt }` to the stage. List scratch files in `.runyardscratch`"
    );
    assert_eq!(worker.notice_after_pasting(additions(&notice)[0]), "");
}

#[test]
fn rewritten_file_of_the_snapshot_is_named() {
    let mut worker =
        StartedWorker::new(WorkerSpec::default(), &["train.py", "Results/metrics.txt"]);
    assert_eq!(worker.notice(), "");

    worker.write_text("Results/metrics.txt", "accuracy 0.9");
    let notice = worker.notice();
    assert_eq!(additions(&notice), ["outputs: { metrics: Results/metrics.txt }"]);
    assert_eq!(worker.notice_after_pasting(additions(&notice)[0]), "");
}

#[test]
fn entries_fit_existing_outputs_in_either_style() {
    let spec = WorkerSpec { outputs: vec![output("model", "out/a")], ..WorkerSpec::default() };
    for (start, separator, end) in [("{ ", ", ", " }"), ("\n      ", "\n      ", "")] {
        let mut worker = StartedWorker::new(spec.clone(), &[]);
        worker.write(&["model.pt", "out/b/x", "out/a/kept"]);

        let notice = worker.notice();
        assert_eq!(additions(&notice), ["model-2: model.pt", "b: out/b"]);
        let entries = additions(&notice).join(separator);
        let lines = format!("outputs: {start}model: out/a{separator}{entries}{end}");
        assert_eq!(worker.notice_after_pasting(&lines), "");
    }
}

#[test]
fn unusual_names_stay_text() {
    for name in ["true", "null", "12", "a b, #c", "é.txt", "- x", "&a", "it's", "1e3"] {
        let mut worker = StartedWorker::new(WorkerSpec::default(), &["train.py"]);
        worker.write(&[name]);
        let notice = worker.notice();
        assert_eq!(worker.notice_after_pasting(additions(&notice)[0]), "", "{notice}");
    }

    for name in ["*", "a`b", "${{ x }}", "\u{202e}a", "a\"b", "c:d", "~"] {
        let worker = StartedWorker::new(WorkerSpec::default(), &[]);
        worker.write(&[name]);
        let notice = worker.notice();
        assert!(notice.contains("write them to a directory"), "{notice}");
        assert!(notice.matches('`').count() == 6 && !notice.contains('\u{202e}'), "{notice}");
    }
}

#[test]
fn numbers_become_a_pattern_that_matches_no_code() {
    let spec = WorkerSpec { stage: "main".into(), ..WorkerSpec::default() };
    let worker = StartedWorker::new(spec, &["data-old.csv"]);
    worker.write(&["net-1_0.5.h5", "net-2.h5", "data-1.csv"]);

    let notice = worker.notice();
    assert_eq!(additions(&notice), [r#"outputs: { net: "net-*.h5", data: "data-[0-9]*.csv" }"#]);
    assert!(notice.contains("or `--out 'net=net-*.h5' --out "), "{notice}");

    let worker = StartedWorker::new(WorkerSpec::default(), &[]);
    worker.write(&["a-best.pt", "a-1.pt"]);
    assert_eq!(additions(&worker.notice()), ["outputs: { a-best: a-best.pt, a-1: a-1.pt }"]);
}

#[test]
fn files_that_are_kept_or_worthless_give_no_notice() {
    let spec = WorkerSpec {
        inputs: vec![Input { name: "data".into(), ..Input::default() }],
        outputs: vec![output("a", "out"), output("b", "runs/*/best.pt"), output("c", "latest/m")],
        results: vec!["*.csv".into()],
        checkpoints: Some(Checkpoints { path: "./ckpt/".into(), ..Checkpoints::default() }),
        ..WorkerSpec::default()
    };
    let worker = StartedWorker::new(spec, &["train.py"]);
    let files = "inputs/data/index out/x runs/a/best.pt rows.csv ckpt/1 src/__pycache__/a \
                 .hydra/config.yaml env/pyvenv.cfg env/lib/x a.egg-info/PKG-INFO uv.lock \
                 runs/a/events.out.tfevents.1 runs/a/hparams.yaml wandb/run-1/files/x v1/m copied \
                 shards/a/1 b.tmp";
    worker.write(&Vec::from_iter(files.split(' ')));
    worker.write_text("done", "");
    worker.write_text(SCRATCH_FILE, "# scratch\nshards/\n*.tmp\n");
    for (link, target) in [("latest", "v1"), ("out/link", "../copied"), ("other", "/etc")] {
        fs_err::os::unix::fs::symlink(target, worker.search().work.join(link)).expect("linked");
    }
    assert_eq!(worker.notice(), "");

    worker.write_text(SCRATCH_FILE, "[z-a]\n");
    let notice = worker.notice();
    assert!(notice.contains("`b.tmp`") && notice.contains("is ignored: "), "{notice}");
}

#[test]
fn search_and_notice_are_bounded() {
    let worker = StartedWorker::new(WorkerSpec::default(), &[]);
    ('a'..='z').for_each(|name| worker.write(&[name.to_string().as_str()]));

    let notice = worker.search().notice(10).expect("a notice");
    assert!(notice.contains("and at least 7 more. To keep some of them"), "{notice}");
    assert_eq!(additions(&notice)[0].matches(", ").count(), 4, "{notice}");
}

#[test]
fn worker_that_an_older_agent_prepared_gets_no_notice() {
    let worker = StartedWorker::new(WorkerSpec::default(), &["train.py"]);
    fs_err::remove_file(worker.dir.path().join(START_PATHS_FILE)).expect("removed");
    assert_eq!(worker.notice(), "");
}

fn keeping_spec(outputs: Vec<OutputSpec>) -> WorkerSpec {
    WorkerSpec { keeps_undeclared_files: true, run: "t-1".into(), outputs, ..WorkerSpec::default() }
}

#[test]
fn written_files_are_kept_while_an_output_is_missing_or_empty() {
    let spec = keeping_spec(vec![output("model", "out")]);
    let worker = StartedWorker::new(spec, &["train.py", "old.pt"]);
    worker.write(&["names/model.pt", "old.pt", ".env", "names/.a/b", "__pycache__/a"]);
    let kept = || {
        let source = list_undeclared(worker.dir.path(), &worker.spec, true)?;
        let mut paths = Vec::from_iter(source.files.iter().map(|(path, _)| path.as_str()));
        paths.sort_unstable();
        Some(paths.join(" "))
    };
    assert_eq!(kept().as_deref(), Some("names/model.pt old.pt"));
    assert!(worker.notice().contains("`runyard artifacts get t-1 --partial`"));
    assert!(worker.notice().contains("output `model`, change its path to `names` or `old.pt`"));

    worker.write_text("out/model.pt", "");
    assert!(kept().is_some());
    worker.write_text("out/model.pt", "weights");
    assert_eq!(kept(), None);
    assert!(worker.notice().starts_with("new files are not kept"));
}

#[test]
fn stage_with_a_logged_model_keeps_its_files_only_if_it_fails() {
    let fresh_paths = vec![format!("{LOGGED_MODEL_PREFIX}model")];
    let worker = StartedWorker::new(WorkerSpec { fresh_paths, ..keeping_spec(Vec::new()) }, &[]);
    assert!(worker.search().lacks_output(false) && !worker.search().lacks_output(true));
}

#[test]
fn downloaded_data_does_not_displace_the_model() {
    use super::super::selection::{ByteLimit, select};

    let worker = StartedWorker::new(keeping_spec(Vec::new()), &[]);
    let files = [("data/a", 2), ("data/b", 2), ("data/c", 2), ("runs/a/model.pt", 5), ("dump", 9)];
    for ((path, bytes), second) in files.into_iter().zip(1..) {
        worker.write_text(path, &"x".repeat(bytes));
        let file = fs_err::File::open(worker.search().work.join(path)).expect("opened");
        let time = std::time::UNIX_EPOCH + std::time::Duration::from_secs(second);
        file.file().set_modified(time).expect("set");
    }

    let source = worker.search().list_newest(4).expect("listed");
    let selection = select(source, &ByteLimit { bytes: 6, name: "the quota".into() }, true);
    let files = selection.listing.expect("a listing").files;
    assert_eq!(Vec::from_iter(files.iter().map(|file| file.path.as_str())), ["runs/a/model.pt"]);
    assert_eq!(selection.notes.len(), 2, "{:?}", selection.notes);
}

#[test]
fn stage_with_secrets_keeps_no_small_text_files() {
    let spec = WorkerSpec { secrets: vec!["KEY".into()], ..keeping_spec(Vec::new()) };
    let worker = StartedWorker::new(spec, &[]);
    worker.write(&["key.json"]);
    worker.write_text("trees.json", &"x".repeat(100_000));
    fs_err::write(worker.search().work.join("model.pkl"), [0x80, 4]).expect("written");

    let source = list_undeclared(worker.dir.path(), &worker.spec, true).expect("listed");
    assert!(source.files.len() == 2 && source.notes[0].contains("key.json"), "{source:?}");
}

#[test]
fn adhoc_command_keeps_hidden_and_empty_files_and_links_only_among_its_results() {
    let worker = StartedWorker::new(keeping_spec(Vec::new()), &["src/net.py", "logs/.gitkeep"]);
    worker.write(&["logs/1/m.ckpt", "logs/1/.hydra/config.yaml", "logs/1/hparams.yaml", ".env"]);
    worker.write(&["src/out.txt", "src/.env", "logs/1/__pycache__/a", "other/.a"]);
    worker.write_text("logs/1/__init__.py", "");
    for (target, link) in [("m.ckpt", "logs/1/last.ckpt"), ("/etc", "logs/1/outside")] {
        fs_err::os::unix::fs::symlink(target, worker.search().work.join(link)).expect("linked");
    }

    let source = list_undeclared(worker.dir.path(), &worker.spec, true).expect("listed");
    let mut paths = Vec::from_iter(source.files.iter().map(|(path, _)| path.as_str()));
    paths.sort_unstable();
    assert_eq!(
        paths.join(" ").replace("logs/1/", ""),
        ".hydra/config.yaml __init__.py hparams.yaml last.ckpt m.ckpt src/out.txt"
    );
}

#[test]
fn numbered_checkpoints_get_no_notice_once_a_model_is_kept() {
    let model = OutputSpec { kind: "model".into(), ..output("model", "out/best") };
    let worker = StartedWorker::new(keeping_spec(vec![model]), &["train.py"]);
    worker.write(&["out/checkpoint-38/optimizer.pt", "epoch_3.pt"]);
    assert!(worker.notice().contains("optimizer.pt"));

    worker.write(&["out/best/model.pt"]);
    assert_eq!(worker.notice(), "");
}
