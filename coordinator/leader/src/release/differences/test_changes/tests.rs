use runyard_proto::v1::CodeFile;
use runyard_test_state::StateFixture;
use runyard_types::{Digest, ProjectName};

use super::*;
use crate::release::SnapshotReader;

const PIPELINE: &str = "version: 3
name: m
params: { day: monday }
stages:
  prepare: { run: python prep/run.py $RUNYARD_PARAM_DAY, code: [prep], outputs: { test: test } }
  train: { run: python train.py, outputs: { model: out } }
  eval:
    run: python score.py
    evaluates: { model: train.model }
    inputs: { data: prepare.test }
    test: { inputs: [data], files: [score.py] }
  gate: { gate: { results: eval, checks: { a: { metric: correct, min: 0.5 } }, promote: { model: train.model, to: m@live } } }
  serve: { needs: gate, code: [codec.py], deploy: { name: d, model: m@live, run: x } }
";

const FILES: [(&str, &str); 8] = [
    ("score.py", "import metrics, codec"),
    ("prep/run.py", "import scale\nopen('raw.csv')"),
    ("prep/README.md", ""),
    ("prep/raw.csv", ""),
    ("scale.py", ""),
    ("metrics.py", ""),
    ("codec.py", ""),
    ("train.py", ""),
];

/// Snapshots of [`FILES`], whose root is the digest of the path of the one edited file.
struct EditedSnapshots;

impl CodeSnapshots for EditedSnapshots {
    fn listing(&self, _: &ProjectName, root: Digest) -> Option<Vec<CodeFile>> {
        let files = FILES.map(|(path, _)| {
            let is_edited = root == Digest::of(path.as_bytes());
            CodeFile { path: path.into(), executable: false, chunks: vec![is_edited.to_string()] }
        });
        Some(files.into())
    }

    fn reader<'a>(&'a self, _: &'a ProjectName, _: Digest) -> SnapshotReader<'a> {
        Box::new(|path| FILES.iter().find(|file| file.0 == path).map(|file| file.1.to_owned()))
    }
}

#[test]
fn change_counts_for_the_helpers_the_producers_or_the_rest_of_the_test() {
    let unchanged = ("", "");
    for (edited_file, (old, new), expected) in [
        ("train.py", unchanged, ("", "", false)),
        ("metrics.py", unchanged, ("metrics.py", "", false)),
        ("codec.py", ("  serve:", "#"), ("", "", false)),
        ("scale.py", unchanged, ("", "scale.py", false)),
        ("prep/README.md", ("prepare", "renamed"), ("", "", false)),
        ("", ("run.py", "run.py --scale"), ("", "the command", false)),
        ("", ("monday", "friday"), ("", "", true)),
        ("prep/raw.csv", unchanged, ("", "", true)),
        ("score.py", unchanged, ("", "", true)),
    ] {
        let mut env = StateFixture::new();
        for (file, edited) in [(PIPELINE, ""), (&PIPELINE.replace(old, new), edited_file)] {
            env.submit_with(file, |run| {
                run.code_root = Some(Digest::of(edited.as_bytes()));
                let day = if file.contains("friday") { "friday" } else { "monday" };
                run.params = [("day".into(), day.into())].into();
            });
        }
        let state = &env.state;
        let sides = ["m-1", "m-2"].map(|name| {
            let run = state.run(&ProjectName::default_project(), &name.parse().expect("a name"));
            let run = run.expect("a run");
            (RunInState { state, run }, run.pipeline.stage("eval").expect("a stage"))
        });

        let helpers = changed_test_helpers(&EditedSnapshots, sides).expect("readable").join(" ");
        let TestChanges { producers, has_others } =
            test_changes(&EditedSnapshots, sides).expect("readable");
        assert_eq!((&*helpers, &*producers.join(" "), has_others), expected, "{edited_file} {new}");
    }
}
