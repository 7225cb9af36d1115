//! Tests of `validate`, and of the file's version.

use crate::offline::{Home, code, err};

#[test]
fn file_of_an_older_version_is_refused_with_the_step_to_take() {
    let home = Home::new();
    for version in [1, 2] {
        let file = format!("version: {version}\nname: d\nstages: {{ a: {{ run: x }} }}\n");
        home.write("runyard.yaml", &file);
        for verb in [&["validate"][..], &["plan"], &["run"], &["shell", "--stage", "a"]] {
            let refused = home.run(verb);
            let text = err(&refused);
            assert_eq!(code(&refused), 3, "{verb:?}: {text}");
            assert!(text.contains("write `version: 3`") && text.contains("changelog"), "{text}");
        }
    }
}

#[test]
fn validate_warns_about_the_snapshot() {
    let home = Home::new();
    let stage = "{ run: x, code: [scr] }";
    home.write("runyard.yaml", &format!("version: 3\nname: d\nstages: {{ a: {stage} }}\n"));
    let validated = home.run(&["validate", "--strict"]);
    let text = err(&validated);
    assert!(code(&validated) == 0 && text.contains("`scr`"), "{text}");
}

const COMPARISON: &str = "version: 3
name: d
stages:
  eval: { run: x, evaluates: { model: 'model://m@new' } }
  check: { gate: { results: eval, against: m@old, checks: { a: { metric: correct, margin: 1pt } } } }
";

#[test]
fn lfs_pointer_in_a_test_and_notebook_without_a_tagged_cell_are_errors() {
    let home = Home::new();
    let oid = "0".repeat(64);
    let pointer = format!("version https://git-lfs.github.com/spec/v1\noid sha256:{oid}\nsize 1\n");
    home.write("rows.csv", &pointer);
    home.write("a.ipynb", r#"{"cells": []}"#);
    let notebook =
        "version: 3\nname: d\nstages: { a: { run: papermill a.ipynb b.ipynb -p lr 1 } }\n";
    for (file, remedy) in [
        (COMPARISON.replace("x,", "x, test: { files: rows.csv },"), "git lfs pull"),
        (notebook.to_owned(), "add that tag"),
    ] {
        home.write("runyard.yaml", &file);
        let refused = home.run(&["validate"]);
        assert!(code(&refused) == 3 && err(&refused).contains(remedy), "{}", err(&refused));
    }
}

#[test]
fn test_file_outside_the_snapshot_is_refused() {
    let home = Home::new();
    home.write("runyard.yaml", &COMPARISON.replace("x,", "x, test: { files: score.py },"));
    home.write("score.py", "");
    assert_eq!(code(&home.run(&["validate", "--strict"])), 0);

    home.write(".runyardignore", "score.py\n");
    for verb in ["validate", "run"] {
        let refused = home.run(&[verb]);
        assert!(code(&refused) == 5 && err(&refused).contains("RY0116"), "{}", err(&refused));
    }
}
