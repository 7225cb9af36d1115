//! Runs the generated evaluation script with `python3`.

use std::process::Command;

use crate::{EVALUATION_SCRIPT, EVALUATION_SCRIPT_NAME};

/// Runs the script with `body` in `predict`. Returns the cells of its rows, or else its error output.
fn evaluate(
    body: &str,
    (name, data): (&str, &str),
    flags: &[&str],
) -> Result<Vec<Vec<String>>, String> {
    let dir = tempfile::tempdir().expect("a directory");
    let script = EVALUATION_SCRIPT.replacen(
        "raise SystemExit(",
        &format!("{body}\n    raise SystemExit("),
        1,
    );
    fs_err::write(dir.path().join(EVALUATION_SCRIPT_NAME), script).expect("is written");
    fs_err::write(dir.path().join(name), data).expect("is written");

    let mut python = Command::new("python3");
    python.args([EVALUATION_SCRIPT_NAME, name, "--label=y"]).args(flags);
    let output =
        python.current_dir(&dir).env("RUNYARD_RESULTS", dir.path()).output().expect("starts");
    let rows = fs_err::read_to_string(dir.path().join("rows.csv"));
    if !output.status.success() {
        assert!(rows.is_err(), "a failed evaluation leaves no results");
        return Err(String::from_utf8_lossy(&output.stderr).into_owned());
    }
    Ok(rows
        .expect("exists")
        .lines()
        .map(|line| line.split(',').map(str::to_owned).collect())
        .collect())
}

fn column(rows: &[Vec<String>], name: &str) -> Vec<String> {
    let index = rows[0].iter().position(|it| it == name).expect(name);
    rows[1..].iter().map(|row| row[index].clone()).collect()
}

#[test]
fn unfilled_script_names_its_function() {
    let error = evaluate("pass", ("t.csv", "x,y\n1,0\n"), &[]).expect_err("fails");
    assert!(error.starts_with("runyard_eval.py: fill in the function predict()"), "{error}");
}

#[test]
fn function_that_never_asks_the_server_is_an_error() {
    let body = "os.environ['RUNYARD_SERVER_URL'] = 'http://127.0.0.1:1'; return 0";
    let error = evaluate(body, ("t.csv", "x,y\n1,0\n"), &[]).expect_err("fails");
    assert!(error.contains("never asked it"), "{error}");
}

#[test]
fn function_gets_typed_values_without_the_label() {
    let body = "return ' '.join(f'{name}={value!r}' for name, value in example.items())";
    let data = "\u{feff};n;f;code;b;word;y\r\n0;1;2,5;007;True;1;a\r\n\r\n1;NA;3;8;False;x;b\r\n";
    let rows = evaluate(body, ("t.csv", data), &[]).expect("succeeds");
    assert_eq!(
        column(&rows, "y_pred"),
        ["n=1 f=2.5 code='007' b=True word='1'", "n=None f=3 code='8' b=False word='x'"]
    );
}

#[test]
fn ids_survive_growth_reordering_relabeling_and_another_format() {
    let ids = |file| column(&evaluate("return 1", file, &[]).expect("succeeds"), "id");
    let before = ids(("t.csv", "x,y\n1,0\n2,1\n1,0\n"));
    let after = ids(("t.csv", "y,x\n1,other\n0,2.0\n0,1\n0,1\n"));
    assert_eq!(after[1..], [1, 0, 2].map(|index| before[index].clone()));
    assert_ne!(before[0], before[2]);
    assert_eq!(ids(("t.jsonl", "{\"x\": 2, \"y\": true}\n\n")), before[1..2]);
}

#[test]
fn unusable_answer_is_an_error_row_and_only_errors_are_a_failure() {
    let data = ("t.csv", "x,y\n0,1\n1,1\n2,1\n3,1\n4,1\n");
    let rows = evaluate("return [[[1]], None, {}, float('nan')][example['x']]", data, &[]);
    let rows = rows.expect("succeeds");
    assert_eq!(column(&rows, "y_pred"), ["1", "", "", "", ""]);
    assert_eq!(rows.iter().filter(|row| row.concat().contains("Error: ")).count(), 4);

    let error = evaluate("return example['y']", data, &[]).expect_err("fails");
    assert!(error.contains("failed on the first 5 examples"), "{error}");
}

#[test]
fn probabilities_get_their_own_columns() {
    for (body, name) in [("return 0.25", "y_score"), ("return {'cat': 0.25}", "proba_cat")] {
        let rows = evaluate(body, ("t.csv", "x,y\n0,1\n"), &["--probabilities"]).expect("succeeds");
        assert_eq!(column(&rows, name), ["0.25"]);
    }
}

#[test]
fn unclear_test_data_is_refused_with_its_place() {
    for (file, message) in [
        (("t.csv", "Title\nx,y\n1,0\n"), "line 1 must be a header"),
        (("t.csv", "y,x,y\n1,0,1\n"), "several columns are named `y`"),
        (("t.csv", "x,y\n1,0\n2\n"), "line 3 has 1 cells"),
        (("t.csv", "x,y\n1,0\n2,\n"), "line 3 has no `y`"),
        (("t.csv", "x,y\n1,0\n2,NA\n"), "line 3 has no `y`"),
        (("t.csv", "x,y\n"), "no examples"),
        (("t.jsonl", "{\"y\": 1}\n[1]\n"), "line 2 has no `y`"),
        (("t.jsonl", "{\"y\": 1}\n{\"y\": \n"), "line 2 is not JSON"),
    ] {
        let error = evaluate("return 1", file, &[]).expect_err(message);
        assert!(error.contains(message), "{error}");
    }
}

#[test]
fn script_reads_the_forms_that_init_accepts() {
    for file in [
        ("t.csv", "sep=;\ny;x\n0;a b\n"),
        ("t.csv", "y, x\n0, a b\n"),
        ("t.jsonl", "[\n{\"y\": 0, \"x\": \"a b\"}]"),
    ] {
        let rows = evaluate("return example['x']", file, &[]).expect("succeeds");
        assert_eq!(column(&rows, "y_pred"), ["a b"], "{file:?}");
    }
}
