//! Tests of `validate --upgrade` and of the warnings about version 1 files.

use std::os::unix::fs::PermissionsExt;

use serde_json::{Value, json};

use crate::offline::{Home, code, err, out};

const PIPED: &str =
    "# ours\r\nversion: 1\r\nname: d\r\nstages:\r\n  train: { run: python t.py | tee log }\r\n";

#[test]
fn version_1_warnings_are_printed_and_change_no_exit_code() {
    let home = Home::new();
    home.write("runyard.yaml", PIPED);
    let validated = home.run(&["validate", "--strict"]);
    assert_eq!(code(&validated), 0, "{}", err(&validated));
    for (output, remedy) in [
        (validated, "runyard validate --upgrade"),
        (home.run(&["run"]), "runyard validate --upgrade"),
        (home.run(&["run", "--", "python t.py | tee log"]), "--pipeline-version 3"),
    ] {
        assert!(
            err(&output).contains("RY0601") && err(&output).contains(remedy),
            "{}",
            err(&output)
        );
    }
    let document: Value = serde_json::from_str(&out(&home.run(&["validate", "--json"]))).unwrap();
    assert_eq!(document["items"], json!([]));
    assert_eq!(document["version_warnings"][0]["code"], "RY0601");
    assert!(!err(&home.run(&["shell"])).contains("RY0601"));
}

#[test]
fn validate_warns_about_the_snapshot() {
    let home = Home::new();
    let stage = "{ run: x, code: [scr], outputs: { rows: rows.csv } }";
    home.write("runyard.yaml", &format!("version: 1\nname: d\nstages: {{ a: {stage} }}\n"));
    home.write("rows.csv", "old");
    let validated = home.run(&["validate", "--strict"]);
    let text = err(&validated);
    assert!(
        code(&validated) == 0 && text.contains("`scr`") && text.contains("`rows.csv`"),
        "{text}"
    );
}

#[test]
fn upgrade_rewrites_the_target_of_a_link_once_and_keeps_its_mode() {
    let home = Home::new();
    home.write("real.yaml", PIPED);
    let real = home.path().join("real.yaml");
    fs_err::set_permissions(&real, std::fs::Permissions::from_mode(0o666)).expect("chmod");
    std::os::unix::fs::symlink("real.yaml", home.path().join("runyard.yaml")).expect("symlink");
    let first = home.run(&["validate", "--upgrade", "--json"]);
    let document: Value = serde_json::from_slice(&first.stdout).expect("one JSON document");
    assert_eq!((&document["items"], &document["upgrade"]["rewritten"]), (&json!([]), &json!(true)));
    assert_eq!(document["upgrade"]["changes"][0]["stage"], "train");
    let second = home.run(&["validate", "--upgrade"]);
    assert_eq!((code(&second), out(&second).as_str()), (0, "runyard.yaml already has version 2\n"));
    assert_eq!(fs_err::read_to_string(&real).expect("reads"), PIPED.replace('1', "2"));
    assert_eq!(fs_err::metadata(&real).expect("exists").permissions().mode() & 0o777, 0o666);
}

#[test]
fn failed_upgrade_leaves_the_file_alone() {
    let home = Home::new();
    for (text, exit) in [
        (PIPED.replace(" }", ", args: flags }\nparams: { lr: 0.5 }"), 3),
        (PIPED.replace(" }", ", conda: missing.yml }"), 5),
    ] {
        home.write("runyard.yaml", &text);
        let refused = home.run(&["validate", "--upgrade"]);
        assert_eq!(code(&refused), exit, "{}", err(&refused));
        assert_eq!(fs_err::read_to_string(home.path().join("runyard.yaml")).expect("reads"), text);
    }
    assert_eq!(code(&home.run(&["validate", "--upgrade", "-f", "-"])), 3);
}

const COMPARISON: &str = "version: 2
name: d
stages:
  eval: { run: x, evaluates: { model: 'model://m@new' } }
  check: { gate: { results: eval, against: m@old, checks: { a: { metric: correct, margin: 1pt } } } }
";

#[test]
fn version_3_is_written_only_on_request_and_never_downgraded() {
    let home = Home::new();
    home.write("runyard.yaml", COMPARISON);
    assert_eq!(code(&home.run(&["validate", "--to", "3"])), 3);
    assert_eq!(code(&home.run(&["validate", "--upgrade", "--to", "4"])), 3);

    let report = out(&home.run(&["validate", "--upgrade", "--to", "3"]));
    assert!(report.contains("`test:`") && !report.contains("not reused"), "{report}");
    assert_eq!(out(&home.run(&["validate", "--upgrade"])), "runyard.yaml already has version 3\n");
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
