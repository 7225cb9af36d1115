//! Tests what the columns of results mean, and how the rows of several files are combined.

mod harness;
mod ids;
mod labels;
mod roles;
mod shards;
mod values;
mod verdicts;

use runyard_evaluation::results::{Results, ResultsOptions, Table, parse};

fn read(files: &[(&str, &str)], options: &ResultsOptions) -> Result<Table, String> {
    let files: Vec<(&str, &[u8])> = files.iter().map(|(n, text)| (*n, text.as_bytes())).collect();
    match parse(&files, options).map_err(|error| error.to_string())? {
        Results::Rows(table) => Ok(table),
        Results::Flat(flat) => panic!("rows, not {flat:?}"),
    }
}

fn table(files: &[(&str, &str)]) -> Table {
    read(files, &ResultsOptions::default()).expect("understood")
}

fn refusal(files: &[(&str, &str)]) -> String {
    read(files, &ResultsOptions::default()).expect_err("refused")
}

fn csv(text: &str) -> Table {
    table(&[("r.csv", text)])
}

fn jsonl(text: &str) -> Table {
    table(&[("r.jsonl", text)])
}

/// Builds a table from pairs of a target and a prediction, written as JSON.
fn pairs(rows: &[(&str, &str)]) -> Table {
    let line = |(id, (t, p))| format!("{{\"id\":{id},\"y_true\":{t},\"y_pred\":{p}}}\n");
    jsonl(&rows.iter().copied().enumerate().map(line).collect::<String>())
}

fn values<'a>(table: &'a Table, metric: &str) -> &'a [f64] {
    &table.metric(metric).unwrap_or_else(|| panic!("no {metric}")).values
}

#[track_caller]
fn assert_has(text: &str, parts: &[&str]) {
    assert!(parts.iter().all(|part| text.contains(part)), "{parts:?} not in: {text}");
}

#[track_caller]
fn assert_warns(table: &Table, parts: &[&str]) {
    assert_has(&table.notes().warnings.join("\n"), parts);
}

#[track_caller]
fn assert_quiet(table: &Table) {
    assert_eq!(table.notes().warnings, [""; 0]);
}

#[track_caller]
fn assert_near(actual: f64, expected: f64) {
    assert!((actual - expected).abs() < 1e-9, "{actual} is not {expected}");
}
