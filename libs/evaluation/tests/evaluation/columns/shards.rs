//! Results in several files: shards with different examples, and suites with different metrics.

use runyard_evaluation::results::{Results, ResultsOptions, ResultsPart, Table, parse_parts};

use super::{assert_has, assert_quiet, assert_warns, csv, refusal, table, values};

/// Parses one CSV file for each value of a matrix axis.
fn matrix(axis: &str, tasks: [(&str, &str); 2]) -> Table {
    let names = tasks.map(|(value, _)| format!("{value}/r.csv"));
    let files = [0, 1].map(|task| [(names[task].as_str(), tasks[task].1.as_bytes())]);
    let axes = tasks.map(|(value, _)| [(axis.to_owned(), value.to_owned())]);
    let parts = [0, 1].map(|task| ResultsPart { files: &files[task], axes: &axes[task] });
    match parse_parts(&parts, &ResultsOptions::default()).expect("understood") {
        Results::Rows(table) => table,
        Results::Flat(flat) => panic!("rows, not {flat:?}"),
    }
}

#[test]
fn shards_may_use_different_names_for_a_role() {
    let shards = table(&[
        ("0.csv", "id,y_true,y_pred,ms\na,1,1,3\n"),
        ("1.csv", "example_id,Label,prediction,MS\nb,0,1,4\n"),
    ]);
    assert_eq!(shards.digest(), csv("id,y_true,y_pred,ms\na,1,1,3\nb,0,1,4\n").digest());
    assert_quiet(&shards);
}

#[test]
fn a_shard_with_only_error_rows_counts_as_wrong() {
    for healthy in ["id,correct,ms\na,1,3\n", "id,y_true,y_pred,ms\na,1,1,3\n"] {
        for crashed in ["id,error\nb,oom\n", "id,error,ms\nb,oom,9\n", "id,error,exit\nb,oom,137\n"]
        {
            let table = table(&[("0.csv", healthy), ("1.csv", crashed)]);
            assert_eq!(values(&table, "correct"), [1.0, 0.0], "{healthy} {crashed}");
        }
    }
}

#[test]
fn a_shard_without_predictions_has_missing_values() {
    for other in ["id,y_true,answer\nb,1,0\n", "id,gold,answer\nb,x,y\n"] {
        let table = table(&[("0.csv", "id,y_true,y_pred\na,1,1\n"), ("1.csv", other)]);
        assert_eq!(table.describe(None).metrics["correct"].missing, 1, "{other}");
    }
}

#[test]
fn a_file_with_other_metrics_is_named_as_left_out() {
    let table = table(&[("0.csv", "id,correct\na,1\n"), ("1.csv", "id,is_right\nb,0\nc,0\n")]);
    assert_warns(&table, &["2 of 3 examples are left out of `correct`", "in 1.csv"]);
}

#[test]
fn suites_are_joined_by_id() {
    let quality = ("q.csv", "id,correct,lang\na,1,de\nb,0,fr\n");
    let joined = table(&[quality, ("s.csv", "id,toxic,lang\nb,1,fr\na,0,de\n")]);
    assert_eq!(values(&joined, "correct"), [1.0, 0.0]);
    assert_eq!(values(&joined, "toxic"), [0.0, 1.0]);
    assert_eq!(joined.notes().rows_per_example_max, 1);
    assert_quiet(&joined);
    let conflict = refusal(&[quality, ("s.csv", "id,toxic,correct\na,0,0\n")]);
    assert_has(&conflict, &["conflicting values for `correct`", "q.csv, row 1", "s.csv, row 1"]);
}

#[test]
fn a_crash_in_one_suite_does_not_change_the_other() {
    let table = table(&[
        ("q.csv", "id,correct\na,1\nb,1\n"),
        ("s0.csv", "id,safe\na,1\n"),
        ("s1.csv", "id,error\nb,oom\n"),
    ]);
    assert_eq!(values(&table, "correct"), [1.0, 1.0]);
    assert_eq!(values(&table, "safe"), [1.0, 0.0]);
}

#[test]
fn overlapping_shards_are_refused() {
    let message = refusal(&[("0.csv", "id,correct\na,1\n"), ("1.csv", "id,correct\na,1\nb,0\n")]);
    assert_has(&message, &["more than one row (a)", "0.csv, 1.csv"]);
}

#[test]
fn a_matrix_axis_is_a_slice_and_never_a_metric() {
    let table = matrix("shard", [("0", "id,correct\na,1\n"), ("1", "id,correct\nb,0\n")]);
    assert_eq!(table.slices()["shard"], ["0", "1"]);
    assert!(table.metric("shard").is_none());
}

#[test]
fn a_seed_axis_averages_the_repeats() {
    let table = matrix("seed", [("1", "id,correct\na,1\nb,1\n"), ("2", "id,correct\na,0\nb,1\n")]);
    assert_eq!(values(&table, "correct"), [0.5, 1.0]);
    assert_eq!(table.notes().seeds.len(), 2);
}
