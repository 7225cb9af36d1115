use std::path::PathBuf;

use runyard_blobs::RelPath;
use runyard_proto::agent::{Checkpoints, OutputSpec, ShellHost};

use super::*;

/// A worker's directory.
struct Scene {
    dir: tempfile::TempDir,
    workspace: Workspace,
    spec: WorkerSpec,
}

impl Scene {
    /// Prepares a worker that starts with `files`, of which an earlier shell changed some.
    fn start(spec: WorkerSpec, files: &[&str], earlier_changes: &[&str]) -> Self {
        let dir = tempfile::tempdir().expect("a folder");
        let workspace = Workspace::create(&dir.path().join("space")).expect("made");
        let scene = Self { dir, workspace, spec };
        files.iter().for_each(|file| scene.write(file, "as it started"));

        let changes = earlier_changes.iter().map(|path| RelPath::parse(path).expect("a path"));
        let changes: Vec<RelPath> = changes.collect();
        baseline::save(scene.dir.path(), &scene.spec, &scene.workspace, &changes).expect("saved");
        scene
    }

    fn at(&self, path: &str) -> PathBuf {
        self.workspace.work_dir().join(path)
    }

    fn write(&self, path: &str, text: &str) {
        fs_err::create_dir_all(self.at(path).parent().expect("a parent")).expect("made");
        fs_err::write(self.at(path), text).expect("written");
    }

    fn link(&self, path: &str, target: impl AsRef<std::path::Path>) {
        fs_err::os::unix::fs::symlink(target, self.at(path)).expect("linked");
    }

    /// Returns the paths in the first source's tree, and its note.
    fn kept(&self, bytes_max: u64) -> (Vec<String>, String) {
        let mut sources = sources::list(&self.spec, &self.workspace);
        baseline::remove_unchanged(self.dir.path(), &mut sources);
        selected(sources.remove(0), bytes_max, true)
    }
}

fn selected(source: FileSource, bytes: u64, keeps_links: bool) -> (Vec<String>, String) {
    let limit = ByteLimit { bytes, name: "the limit".into() };
    let Selection { listing, notes } = selection::select(source, &limit, keeps_links);
    let paths = listing.map(|listing| listing.tree_paths()).unwrap_or_default();
    (paths.iter().map(ToString::to_string).collect(), notes.join("; "))
}

fn stage(path: &str) -> WorkerSpec {
    let exclude = vec!["*.log".to_owned()];
    let output =
        OutputSpec { name: "model".into(), path: path.into(), exclude, ..OutputSpec::default() };
    WorkerSpec { outputs: vec![output], collect_outputs: true, ..WorkerSpec::default() }
}

fn shell() -> WorkerSpec {
    WorkerSpec { shell_host: Some(ShellHost { changes_bytes_max: 1 }), ..WorkerSpec::default() }
}

#[test]
fn partial_output_has_only_what_the_attempt_wrote() {
    let scene = Scene::start(stage("out"), &["out/committed.pt", "out/rewritten.pt"], &[]);
    assert_eq!(scene.kept(u64::MAX), (Vec::new(), String::new()));

    for path in ["out/rewritten.pt", "out/step-1/model.pt", "out/train.log", "elsewhere"] {
        scene.write(path, "new");
    }
    assert_eq!(scene.kept(u64::MAX).0, ["rewritten.pt", "step-1/model.pt"]);
}

#[test]
fn partial_output_has_what_came_from_a_checkpoint() {
    let checkpoints = Some(Checkpoints { path: "out/ckpt/".into(), ..Checkpoints::default() });
    let files = ["out/best.pt", "out/ckpt/last.pt", "out/input"];
    let scene = Scene::start(WorkerSpec { checkpoints, ..stage("out") }, &files, &[]);
    let index = r#"[{"roots": [], "saved": []}, {"files": {"last.pt": V},
        "outputs": {"rank": 0, "files": {"out/best.pt": V}, "links": {}}}]"#;
    let index = index.replace('V', r#"{"size": 1, "modified_ns": 1}"#);
    fs_err::write(scene.dir.path().join("snapshots"), index).expect("written");

    baseline::save(scene.dir.path(), &scene.spec, &scene.workspace, &[]).expect("saved");
    assert_eq!(scene.kept(u64::MAX).0, ["best.pt", "ckpt/last.pt"]);
}

#[test]
fn entries_that_would_fail_an_output_are_only_left_out_of_a_partial_one() {
    let scene = Scene::start(stage("out"), &["config"], &[]);
    scene.write("out/step-1/model.pt", "new");
    scene.link("out/last", "step-1");
    scene.link("out/config", "../config");
    scene.link("out/dangling", "gone");
    scene.link("out/outside", scene.dir.path());
    nix::unistd::mkfifo(&scene.at("out/pipe"), nix::sys::stat::Mode::S_IRWXU).expect("made");

    let (paths, note) = scene.kept(u64::MAX);
    assert_eq!(paths, ["config", "last", "step-1/model.pt"]);
    assert!(["dangling", "outside", "pipe"].iter().all(|name| note.contains(name)), "{note}");
}

#[test]
fn partial_output_of_a_file_or_a_pattern_has_the_layout_of_a_whole_one() {
    for (path, expected) in [("runs/a/best.pt", "best.pt"), ("runs/*/best.pt", "a/best.pt")] {
        let scene = Scene::start(stage(path), &[], &[]);
        scene.write("runs/a/best.pt", "new");
        scene.write("runs/a/last.pt", "new");
        assert_eq!(scene.kept(u64::MAX).0, [expected]);
    }
}

#[test]
fn shell_keeps_its_own_and_earlier_changes_and_names_its_deletions() {
    let files = ["train.py", "untouched.py", "deleted.py", "earlier.py", "inputs/data/rows"];
    let scene = Scene::start(shell(), &files, &["earlier.py"]);
    for path in ["train.py", "new/notes", "__pycache__/train.pyc", "env/pyvenv.cfg", "env/lib/x"] {
        scene.write(path, "new");
    }
    fs_err::remove_file(scene.at("deleted.py")).expect("removed");

    let (paths, note) = scene.kept(u64::MAX);
    assert_eq!(paths, ["earlier.py", "new/notes", "train.py"]);
    assert_eq!(note, "left out the environment `env`; the deletion of `deleted.py` is not kept");
}

#[test]
fn smallest_files_are_kept_first_and_a_link_does_not_evade_the_limit() {
    let scene = Scene::start(shell(), &[], &[]);
    for (path, size) in [("a.bin", 100), ("b.py", 4), ("c.py", 6)] {
        scene.write(path, &"x".repeat(size));
    }
    scene.link("large", "a.bin");
    scene.link("small", "b.py");

    let (paths, note) = scene.kept(10);
    assert_eq!(paths, ["b.py", "c.py", "small"]);
    assert!(note.starts_with("the limit left no room") && note.contains("`a.bin`"), "{note}");
}

#[test]
fn new_offline_runs_are_kept_with_copies_of_their_saved_files_unless_an_output_has_them() {
    let mut scene = Scene::start(stage("logs"), &[], &[]);
    scene.spec.outputs[0].exclude.clear();
    let run = "logs/wandb/offline-run-1-a";
    for file in ["run-a.wandb", "files/config.yaml", "logs/debug.log"] {
        scene.write(&format!("{run}/{file}"), "x");
    }
    scene.write("saved.txt", "x");
    scene.link(&format!("{run}/files/saved.txt"), scene.at("saved.txt"));
    scene.link(&format!("{run}/logs/debug-core.log"), scene.dir.path().join("cache.log"));

    let workspace = scene.dir.path().join("space");
    let find = |has_succeeded, started_ms| {
        let search = wandb_runs::Search {
            spec: &scene.spec,
            has_succeeded,
            entries_max: 100,
            intact_code: None,
        };
        search.run(&workspace, || started_ms).0
    };
    assert!(find(true, 0).is_empty(), "the output has it");
    assert!(find(false, runyard_support::wall_ms()).is_empty(), "it came with the code");

    let source =
        FileSource::of_logger(SourceKind::Wandb, &workspace, &find(false, 0)).expect("a run");
    let files = ["files/config.yaml", "files/saved.txt", "logs/debug.log", "run-a.wandb"];
    let expected = files.map(|file| format!("offline-run-1-a/{file}")).to_vec();
    assert_eq!(selected(source, u64::MAX, false), (expected, String::new()));
}

#[test]
fn event_files_keep_their_directories_unless_an_output_has_them() {
    let names = ["logs/train/a.tfevents", "logs/val/a.tfevents"];
    let mut scene = Scene::start(stage("logs/t*"), &names, &[]);
    let files = names.map(|name| RelPath::parse(&format!("work/{name}")).expect("a path"));
    let in_output = |spec: &WorkerSpec| {
        files.each_ref().map(|file| tensorboard_files::is_in_output(spec, file.as_str()))
    };
    assert_eq!(in_output(&scene.spec), [false, false], "the output may exclude it");
    scene.spec.outputs[0].exclude.clear();
    assert_eq!(in_output(&scene.spec), [true, false]);

    let workspace = scene.dir.path().join("space");
    let source = FileSource::of_logger(SourceKind::Tensorboard, &workspace, &files).expect("files");
    assert_eq!(selected(source, u64::MAX, false).0, ["train/a.tfevents", "val/a.tfevents"]);
}

#[test]
fn shell_that_deletes_all_earlier_changes_says_so_and_stores_an_empty_tree() {
    let scene = Scene::start(shell(), &[".env", "train.py"], &[".env"]);
    fs_err::remove_file(scene.at(".env")).expect("removed");

    let mut sources = sources::list(&scene.spec, &scene.workspace);
    baseline::remove_unchanged(scene.dir.path(), &mut sources);
    let limit = ByteLimit { bytes: 1, name: String::new() };
    let Selection { listing, notes } = selection::select(sources.remove(0), &limit, true);
    assert!(listing.is_some_and(|listing| listing.files.is_empty()));
    assert_eq!(notes, ["dropped the earlier changes to the deleted `.env`"]);
}

#[test]
fn partial_output_records_whether_its_path_is_a_directory() {
    for (path, is_directory) in [("model", true), ("model/model", false), ("model/*", false)] {
        let scene = Scene::start(stage(path), &[], &[]);
        scene.write("model/model", "new");
        let sources = sources::list(&scene.spec, &scene.workspace);
        assert_eq!(sources[0].is_directory, is_directory, "{path}");
    }
}
