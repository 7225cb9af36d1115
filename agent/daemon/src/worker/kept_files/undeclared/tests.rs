use runyard_proto::agent::{Checkpoints, Input, OutputSpec};

use super::*;

/// The directory of a worker that has started.
struct StartedWorker {
    dir: tempfile::TempDir,
    spec: WorkerSpec,
}

impl StartedWorker {
    fn new(spec: WorkerSpec, code: &[&str]) -> Self {
        let spec = WorkerSpec {
            code_root: "code".into(),
            merges_metrics: true,
            keeps_undeclared_files: true,
            ..spec
        };
        let worker = Self { dir: tempfile::tempdir().expect("a folder"), spec };
        fs_err::create_dir_all(worker.search().work).expect("made");
        worker.write(code);
        worker.search().save_start_paths(None).expect("saved");
        worker
    }

    fn search(&self) -> FileSearch<'_> {
        FileSearch::new(self.dir.path(), &self.spec)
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

    /// Returns the sorted paths of the undeclared files, and the notes.
    fn listed(&self, has_model: bool) -> (String, String) {
        self.listed_for(&KeepPlan { has_succeeded: true, has_model, ..KeepPlan::default() })
    }

    fn listed_for(&self, plan: &KeepPlan) -> (String, String) {
        let source = list(self.dir.path(), &self.spec, plan).expect("listed");
        let mut paths = Vec::from_iter(source.files.iter().map(|(path, _)| path.as_str()));
        paths.sort_unstable();
        (paths.join(" "), source.notes.join("; "))
    }
}

fn output(name: &str, path: &str) -> OutputSpec {
    OutputSpec { name: name.into(), path: path.into(), ..OutputSpec::default() }
}

#[test]
fn inputs_outputs_caches_and_scratch_files_are_not_undeclared() {
    let spec = WorkerSpec {
        inputs: vec![Input { name: "data".into(), ..Input::default() }],
        outputs: vec![output("a", "out"), output("b", "runs/*/best.pt")],
        fresh_paths: vec!["v1".into()],
        results: vec!["*.csv".into()],
        checkpoints: Some(Checkpoints { path: "./ckpt/".into(), ..Checkpoints::default() }),
        ..WorkerSpec::default()
    };
    let worker = StartedWorker::new(spec, &["train.py"]);
    let files = "inputs/data/index out/x runs/a/best.pt rows.csv ckpt/1 src/__pycache__/a \
                 .hydra/config.yaml env/pyvenv.cfg env/lib/x a.egg-info/PKG-INFO uv.lock \
                 runs/a/events.out.tfevents.1 runs/a/hparams.yaml wandb/run-1/files/x v1/m \
                 shards/a/1 b.tmp";
    worker.write(&Vec::from_iter(files.split(' ')));
    worker.write_text("done", "");
    worker.write_text(SCRATCH_FILE, "# scratch\nshards/\n*.tmp\n");
    fs_err::os::unix::fs::symlink("/etc", worker.search().work.join("other")).expect("linked");
    assert!(!worker.search().may_find(SEARCH_ENTRIES_MAX));
    assert!(worker.search().may_find(2), "a short search cannot tell");

    worker.write_text(SCRATCH_FILE, "[z-a]\n");
    let (paths, note) = worker.listed(false);
    assert_eq!(paths, "b.tmp shards/a/1");
    assert!(note.starts_with("ignored `.runyardscratch`"), "{note}");
}

#[test]
fn code_is_not_kept_if_the_start_paths_are_unknown() {
    let worker = StartedWorker::new(WorkerSpec::default(), &["train.py"]);
    fs_err::remove_file(worker.dir.path().join(START_PATHS_FILE)).expect("removed");
    assert!(list(worker.dir.path(), &worker.spec, &KeepPlan::default()).is_none());
}

#[test]
fn new_and_rewritten_files_are_kept_beside_an_output() {
    let spec = WorkerSpec { outputs: vec![output("model", "out")], ..WorkerSpec::default() };
    let worker = StartedWorker::new(spec, &["train.py", "old.pt"]);
    worker.write(&["out/last.pt", "runs/best.pt", "old.pt", ".env", "runs/.a/b", "__pycache__/a"]);
    assert!(worker.search().may_find(SEARCH_ENTRIES_MAX));
    assert_eq!(worker.listed(true), ("old.pt runs/best.pt".to_owned(), String::new()));
}

#[test]
fn stamps_of_a_snapshot_copy_tell_its_files_from_written_ones() {
    use runyard_blobs::tree::ContentRef;
    use runyard_blobs::{FileEntry, TreeListing};

    let worker = StartedWorker::new(WorkerSpec::default(), &[]);
    let path = |text: &str| RelPath::parse(text).expect("a path");
    let id = runyard_types::Digest::of(b"code");
    let chunks = ContentRef { size: 4, list_levels: 0, id };
    let files = (0..200).map(|number| path(&format!("data/val/{number:03}")));
    let code = TreeListing {
        root: id,
        dirs: vec![path("data"), path("data/val")],
        files: files.map(|path| FileEntry { path, executable: false, size: 4, chunks }).collect(),
        links: Vec::new(),
        nodes: BTreeSet::new(),
    };
    let cache = runyard_blobs::cache::BlobCache::open(&worker.dir.path().join("cache"), 1_000);
    let taken = cache.expect("opened").take_snapshot("a", &code, &worker.search().work);
    code.files.iter().for_each(|file| worker.write_text(file.path.as_str(), "code"));
    let copy = taken.expect("large").0.record();
    worker.search().save_start_paths(Some(&copy)).expect("saved");

    let may_find = || {
        let intact = copy.intact_paths();
        FileSearch { intact_code: Some(&intact), ..worker.search() }.may_find(SEARCH_ENTRIES_MAX)
    };
    assert!(!may_find());
    worker.write_text("data/val/007", "edit");
    assert!(may_find());
    assert_eq!(worker.listed(false).0, "data/val/007");
}

#[test]
fn downloaded_data_does_not_displace_the_model() {
    use super::super::selection::{ByteLimit, select};

    let worker = StartedWorker::new(WorkerSpec::default(), &[]);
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
fn stage_with_secrets_keeps_no_keys_or_small_text_files() {
    let spec = WorkerSpec { secrets: vec!["KEY".into()], ..WorkerSpec::default() };
    let worker = StartedWorker::new(spec, &[]);
    worker.write(&["key.json"]);
    worker.write_text("trees.json", &"x".repeat(100_000));
    for name in ["model.pkl", "account.p12"] {
        fs_err::write(worker.search().work.join(name), [0x80, 4]).expect("written");
    }

    let (paths, note) = worker.listed(false);
    assert!(paths == "model.pkl trees.json" && note.contains("key.json"), "{paths}: {note}");
}

#[test]
fn credentials_are_named_and_neither_kept_nor_added_to_a_model() {
    let model = OutputSpec { takes_folder: true, ..output("model", "weights.pt") };
    let spec = WorkerSpec { outputs: vec![model.clone()], ..WorkerSpec::default() };
    let worker = StartedWorker::new(spec, &["train.py"]);
    worker.write(&["weights.pt", "tokens.txt", "token.txt", ".netrc", "a/key.pem", "a/log"]);

    let found = find_with_folder(worker.dir.path(), &worker.spec, &model).expect("found");
    assert!(found.entries.iter().map(RelPath::as_str).eq(["tokens.txt", "weights.pt"]));
    let (paths, note) = worker.listed(true);
    assert_eq!(paths, "a/log");
    assert!(note.contains("`token.txt`") && note.contains("`a/key.pem`"), "{note}");
}

#[test]
fn adhoc_command_keeps_hidden_and_empty_files_and_links_only_among_its_results() {
    let worker = StartedWorker::new(WorkerSpec::default(), &["src/net.py", "logs/.gitkeep"]);
    worker.write(&["logs/1/m.ckpt", "logs/1/.hydra/config.yaml", "logs/1/hparams.yaml", ".env"]);
    worker.write(&["src/out.txt", "src/.env", "logs/1/__pycache__/a", "other/.a"]);
    worker.write_text("logs/1/__init__.py", "");
    for (target, link) in [("m.ckpt", "logs/1/last.ckpt"), ("/etc", "logs/1/outside")] {
        fs_err::os::unix::fs::symlink(target, worker.search().work.join(link)).expect("linked");
    }

    assert_eq!(
        worker.listed(false).0.replace("logs/1/", ""),
        ".hydra/config.yaml __init__.py hparams.yaml last.ckpt m.ckpt src/out.txt"
    );
}

#[test]
fn numbered_checkpoints_are_only_named_beside_a_model() {
    let spec = WorkerSpec { outputs: vec![output("model", "out/best")], ..WorkerSpec::default() };
    let worker = StartedWorker::new(spec, &["train.py"]);
    worker.write(&["out/checkpoint-38/a", "out/checkpoint-38/b", "epoch_3.pt", "scaler.pkl"]);
    assert!(worker.listed(false).0.starts_with("epoch_3.pt out/checkpoint-38/a"));

    let note = "left out the numbered checkpoints `epoch_3.pt`, `out/checkpoint-38`";
    assert_eq!(worker.listed(true), ("scaler.pkl".to_owned(), note.to_owned()));
}

#[test]
fn output_with_its_folder_takes_only_the_written_files_there() {
    let exclude = vec!["/data".into()];
    let model = OutputSpec { takes_folder: true, exclude, ..output("model", "m/weights.pt") };
    let spec = WorkerSpec { outputs: vec![model.clone()], ..WorkerSpec::default() };
    let worker = StartedWorker::new(spec, &["m/net.py", "m/words.json", "m/labels.json"]);
    worker.write(&["m/weights.pt", "m/labels.json", "m/new/a.json", "m/data/1", "log.txt"]);

    let found = find_with_folder(worker.dir.path(), &worker.spec, &model).expect("found");
    let paths = Vec::from_iter(found.entries.iter().map(RelPath::as_str));
    assert_eq!(paths, ["m/labels.json", "m/new/a.json", "m/weights.pt"]);
    assert_eq!(worker.listed(true).0, "log.txt m/data/1");
    let after_failure = worker.listed_for(&KeepPlan::default()).0;
    assert_eq!(after_failure, "log.txt m/data/1 m/labels.json m/new/a.json");
}
