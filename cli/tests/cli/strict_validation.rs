//! Tests of `validate --strict`.

use std::process::Command;

use crate::offline::{Home, code, err};

#[test]
fn every_example_has_no_warning_once_its_data_is_there() {
    let home = Home::new();
    // Git rejects this empty stand-in, which gives a warning.
    fs_err::remove_dir(home.path().join(".git")).unwrap();
    let examples = concat!(env!("CARGO_MANIFEST_DIR"), "/../examples");
    assert!(Command::new("cp").args(["-R", examples]).arg(home.path()).status().unwrap().success());
    home.write("examples/adopted/data/wine.csv", "");

    let folders = fs_err::read_dir(home.path().join("examples")).unwrap();
    let files = folders.filter_map(|it| fs_err::read_dir(it.unwrap().path()).ok()).flatten();
    let mut paths = Vec::from_iter(files.map(|file| file.unwrap().path()));
    paths.retain(|path| path.extension().is_some_and(|extension| extension == "yaml"));
    assert!(!paths.is_empty());

    for path in paths {
        let output = home.run(&["validate", "--strict", "-f", path.to_str().unwrap()]);
        assert!(code(&output) == 0 && err(&output).contains(", 0 warnings"), "{}", err(&output));
    }
}

#[test]
fn ignored_code_silences_a_warning_but_not_an_error() {
    let home = Home::new();
    let passes = |ignored: &str, keys: &str| {
        let stages = format!("stages: {{ a: {{ run: x, {keys} }} }}");
        home.write(
            "runyard.yaml",
            &format!("version: 3\nname: d\nignore-warnings: [{ignored}]\n{stages}"),
        );
        code(&home.run(&["validate", "--strict"])) == 0
    };

    assert!(!passes("", "inputs: { d: 'file:absent' }"));
    assert!(passes("RY0116", "inputs: { d: 'file:absent' }"));
    assert!(!passes("RY0116", "python: absent.txt"));
}

#[test]
fn parameter_is_unused_only_if_no_script_names_its_variable() {
    let home = Home::new();
    home.write("runyard.yaml", "version: 3\nname: d\nparams: { lr: 1 }\nstages: { a: { run: x } }");
    for (variable, expected) in [("RUNYARD_PARAM_LR_MAX", 3), ("RUNYARD_PARAM_LR", 0)] {
        home.write("train.py", &format!("lr = os.environ['{variable}']"));
        let output = home.run(&["validate", "--strict"]);
        assert_eq!(code(&output), expected, "{}", err(&output));
    }
}
