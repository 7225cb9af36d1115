use std::collections::BTreeSet;

use runyard_blobs::tree::TreeLink;
use runyard_proto::agent::{Checkpoints, Input, Python};
use runyard_types::Digest;

use super::*;

fn path(text: &str) -> RelPath {
    RelPath::parse(text).expect("a path")
}

/// Builds a tree from words of the form `PATH` or `PATH=CONTENT`.
fn tree(words: &str) -> TreeListing {
    let file = |word: &str| {
        let (name, content) = word.split_once('=').unwrap_or((word, "old"));
        let chunks = ContentRef { size: 3, list_levels: 0, id: Digest::of(content.as_bytes()) };
        FileEntry { path: path(name), executable: false, size: 3, chunks }
    };
    let mut files: Vec<_> = words.split(' ').map(file).collect();
    files.sort_by(|a, b| a.path.cmp(&b.path));
    let paths: Vec<_> = files.iter().map(|file| file.path.clone()).collect();
    let mut dirs: Vec<_> = parents(&paths).into_iter().map(path).collect();
    dirs.sort();
    TreeListing { root: Digest::of(b""), dirs, files, links: Vec::new(), nodes: BTreeSet::new() }
}

fn input(at: &str, tree: Option<TreeListing>) -> PlannedInput {
    let input = Input { name: "data".into(), at: at.into(), ..Input::default() };
    PlannedInput::new(&input, tree).expect("valid")
}

fn stage(fresh_paths: &[&str], results: &[&str]) -> WorkerSpec {
    let results: Vec<String> = results.iter().map(|one| (*one).to_owned()).collect();
    let fresh_paths = fresh_paths.iter().map(|one| (*one).to_owned()).chain(results.clone());
    let fresh_paths = fresh_paths.collect();
    WorkerSpec { pipeline_version: 2, fresh_paths, results, ..WorkerSpec::default() }
}

/// Returns the remaining entries of the snapshot, directories first, and the log's lines.
fn left(snapshot: &str, spec: &WorkerSpec, inputs: &[PlannedInput]) -> (String, String) {
    let mut snapshot = tree(snapshot);
    let changes = select(&mut snapshot, spec, inputs);
    let dirs = snapshot.dirs.iter().map(|dir| format!("{dir}/"));
    let all: Vec<_> = dirs.chain(snapshot.files.iter().map(|f| f.path.to_string())).collect();
    (all.join(" "), changes.notices.join("\n"))
}

#[test]
fn files_at_output_results_and_checkpoint_paths_are_left_out_and_named() {
    let snapshot = "train.py out/a/w out2/w rows.csv deep/rows.csv models/m.bin a[1] a1";
    let spec = stage(&["./out/", "models/m.bin", "a[1]", "../x"], &["./*.csv"]);
    let (files, log) = left(snapshot, &spec, &[]);
    assert_eq!(files, "deep/ models/ out2/ a1 deep/rows.csv out2/w train.py");
    assert!(log.contains("`a[1]`, `models/m.bin`, `out/a/w`, `rows.csv`, because"), "{log}");
    assert_eq!(left(snapshot, &stage(&[], &[]), &[]).1, "");
    assert!(left(snapshot, &stage(&[], &["**"]), &[]).1.contains("and 3 more"));
}

#[test]
fn directory_with_a_placeholder_stays_empty() {
    let found = left("out/plots/.gitkeep out/checkpoint-5/w", &stage(&["out"], &[]), &[]);
    assert_eq!(found.0, "out/ out/plots/");
    assert!(!found.1.contains("gitkeep"), "{}", found.1);
}

#[test]
fn output_of_the_whole_working_directory_keeps_the_code_with_a_warning() {
    let (files, log) = left("train.py ckpt/1", &stage(&[".", "ckpt"], &[]), &[]);
    assert_eq!(files, "train.py");
    assert!(log.contains("warning: `.` is the whole working directory"), "{log}");
}

#[test]
fn requirement_files_stay_only_for_the_environment_build() {
    let python = Python { requirements_path: "env/dev.txt".into(), ..Python::default() };
    let checkpoints = Checkpoints { path: "ckpt".into(), ..Checkpoints::default() };
    let spec = stage(&["env", "ckpt"], &["*.txt"]);
    let spec = WorkerSpec { python: Some(python), checkpoints: Some(checkpoints), ..spec };
    let mut snapshot = tree("env/dev.txt env/w.bin base.txt ckpt/log.txt train.py");
    let changes = select(&mut snapshot, &spec, &[]);
    let files: Vec<_> = snapshot.files.iter().map(|file| file.path.as_str()).collect();
    assert_eq!(files, ["base.txt", "env/dev.txt", "train.py"]);
    let work = tempfile::tempdir().expect("a folder");
    fs_err::create_dir(work.path().join("env")).expect("made");
    files.iter().for_each(|file| fs_err::write(work.path().join(file), "").expect("written"));
    changes.remove_build_files(work.path()).expect("removed");
    let names = fs_err::read_dir(work.path()).expect("listed").flatten().map(|e| e.file_name());
    assert_eq!(names.collect::<Vec<_>>(), ["train.py"]);
}

#[test]
fn input_replaces_its_whole_path_in_version_2_and_only_collisions_in_version_1() {
    let snapshot = "data/a data/b data/c/x data/d data/last data/other run.py";
    let mut given = tree("a b=new c d/y");
    given.links.push(TreeLink { path: path("last"), target: path("a") });
    let inputs = [input("data", Some(given))];
    let (files, log) = left(snapshot, &WorkerSpec::default(), &inputs);
    assert_eq!(files, "data/ data/other run.py");
    assert!(log.ends_with("snapshot's `data/b`, `data/c/x`, `data/d`, `data/last`"), "{log}");
    assert_eq!(left(snapshot, &stage(&[], &[]), &inputs).0, "run.py");
    let same = [input("data", Some(tree("a")))];
    assert_eq!(left("data/a", &stage(&[], &[]), &same), (String::new(), String::new()));
    let at_root = [input(".", Some(tree("a b")))];
    assert_eq!(left("a run.py", &stage(&[], &[]), &at_root).0, "run.py");
}

#[test]
fn file_input_and_mount_replace_what_is_in_their_way_in_both_versions() {
    for spec in [WorkerSpec::default(), stage(&[], &[])] {
        let renamed = [input("data/train.csv", Some(tree("rows.csv")))];
        assert_eq!(left("data/rows.csv data/train.csv", &spec, &renamed).0, "data/ data/rows.csv");
        assert_eq!(left("data/.gitkeep run.py", &spec, &[input("data", None)]).0, "run.py");
        assert_eq!(left("data run.py", &spec, &[input("data/set", None)]).0, "run.py");
        assert_eq!(
            left("inputs/data/a", &spec, &[input("", None)]).0,
            "inputs/ inputs/data/ inputs/data/a"
        );
    }
}

#[test]
fn stage_starts_without_the_matches_of_an_output_pattern_unless_it_is_a_literal_path() {
    let mut snapshot = tree("runs/old/best.pt runs/old/notes v1/a v[1]/a");
    select(&mut snapshot, &stage(&["runs/*/best.pt", "v[1]"], &[]), &[]);
    let files: Vec<&str> = snapshot.files.iter().map(|file| file.path.as_str()).collect();
    assert_eq!(files, ["runs/old/notes", "v1/a"]);
}

#[test]
fn output_path_that_may_be_literal_removes_no_other_file() {
    let mut snapshot = tree("a/x v1/x whats");
    select(&mut snapshot, &stage(&["v[1]", "{a,b}", "what?"], &[]), &[]);
    assert_eq!(snapshot.files.len(), 3);
}
