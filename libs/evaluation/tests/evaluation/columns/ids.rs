//! Tests summary rows, and IDs that pandas wrote as floats.

use runyard_evaluation::results::{Results, ResultsOptions, ResultsPart, parse_recorded};

use super::{assert_has, assert_quiet, assert_warns, csv, jsonl, refusal, table, values};

#[test]
fn total_row_is_left_out_with_a_note() {
    let clean = csv("id,correct,ms\nq1,1,10\nq2,0,30\n");
    for (text, note) in [
        ("id,correct,ms\nq1,1,10\nq2,0,30\nTotal,1,40\n", "`Total` in row 3"),
        ("id,correct,ms\nGRAND TOTAL:,,40\nq1,1,10\nq2,0,30\n", "`GRAND TOTAL:` in row 1"),
        ("id,correct,ms\nq1,1,10\nq2,0,30\nsum,1,40\nmean,0.5,20\n", "row 3, `mean` in row 4"),
        ("id,correct,ms\nq1,1,10\nq2,0,30\n,Total,40\n", "`Total` in row 3"),
    ] {
        let table = csv(text);
        assert_eq!(table.digest(), clean.digest(), "{text}");
        assert_eq!(table.notes().rows, 2);
        assert_warns(&table, &["are not examples, and are left out of r.csv", note]);
    }
}

#[test]
fn total_row_that_pandas_labels_in_the_index_is_left_out() {
    let table = csv(",id,ms\n0,1.0,10.0\n1,2.0,30.0\nTotal,3.0,40.0\n");
    assert_eq!(table.ids(), ["1", "2"]);
    assert_warns(&table, &["`Total` in row 3"]);
}

#[test]
fn statistics_that_pandas_appends_are_left_out_and_other_odd_ids_are_named() {
    let rows: String = (1..=30).map(|id| format!("{id},5\n")).collect();
    let labels = ["count", "mean", "std", "min", "25%", "50%", "75%", "max", "Total (n=30)"];
    let summaries: String = labels.map(|label| format!("{label},7\n")).concat();
    assert_eq!(csv(&format!("id,ms\n{rows}{summaries}")).len(), 30);

    let unknown_label = csv(&format!("id,ms\n{rows}Gesamt,150\n"));
    assert_eq!(unknown_label.len(), 31);
    assert_warns(&unknown_label, &["in r.csv, the rows with the ids “Gesamt” count as examples"]);
}

#[test]
fn among_words_only_the_last_rows_are_summaries_whatever_their_values() {
    for summary in ["Total,2", "Average,0.7", "Mean,1", "mean,0.67\nstd,0.58"] {
        let table = csv(&format!("id,correct\ncat,1\ndog,0\nMax,1\n{summary}\n"));
        assert_eq!(table.ids(), ["Max", "cat", "dog"]);
    }
    assert_quiet(&csv("id,correct\nAnn,1\nMax,0\n"));

    let words = csv("id,correct\nAverage,0.5\ncat,0\ntotal,1\nzoo,0\n");
    assert_eq!(words.len(), 4);
    assert_warns(&words, &["the ids “Average”, “total” count as examples"]);
    assert_eq!(csv("id,correct\nTotal,1\n").len(), 1);
}

#[test]
fn each_shard_may_have_a_total_row() {
    let table = table(&[("a.csv", "id,ms\n1,5\nTotal,5\n"), ("b.csv", "id,ms\n2,7\nTotal,7\n")]);
    assert_eq!(values(&table, "ms"), [5.0, 7.0]);
    assert_warns(&table, &["left out of a.csv", "left out of b.csv"]);
}

#[test]
fn messages_count_the_rows_of_the_file_with_its_summaries() {
    assert_warns(&csv("id,ms\nTotal,3\n1,1\n2,2\n3,slow\n"), &["“slow” in r.csv, row 4"]);
    let blank = refusal(&[("r.csv", "id,ms\n1,1\nSubtotal,1\n2,1\n,2\n")]);
    assert_has(&blank, &["row 4: `id` is empty"]);
}

#[test]
fn integer_id_written_as_a_float_is_that_integer() {
    let clean = csv("id,ms\n1,5\n10,6\n-2,7\n");
    let floats = csv("id,ms\n1.0,5\n10.0,6\n-2.0,7\n");
    assert_eq!(floats.digest(), clean.digest());
    assert_quiet(&floats);
    assert_eq!(jsonl("{\"id\":1.0,\"ms\":5}\n{\"id\":2,\"ms\":6}\n").ids(), ["1", "2"]);

    let suites = table(&[("a.csv", "id,ms\n1.0,5\n"), ("b.csv", "id,bleu\n1,0.5\n")]);
    assert_eq!(suites.ids(), ["1"]);
    let shards = refusal(&[("a.csv", "id,ms\n1.0,5\n"), ("b.csv", "id,ms\n1,6\n")]);
    assert_has(&shards, &["more than one row (1)"]);
}

#[test]
fn ids_that_only_look_like_floats_stay_as_written() {
    let both = csv("id,ms\n1,5\n1.0,6\n2.0,7\n");
    assert_eq!(both.ids(), ["1", "1.0", "2.0"]);
    assert_warns(&both, &["r.csv has both the ids 1 and 1.0"]);

    let sections = table(&[("a.csv", "id,ms\n1.0,5\n"), ("b.csv", "id,ms\n1.1,6\n1.10,7\n")]);
    assert_eq!(sections.ids(), ["1.0", "1.1", "1.10"]);
    assert_eq!(csv("id,ms\n007.0,5\nv1.0,6\n").ids(), ["007.0", "v1.0"]);
}

#[test]
fn results_of_a_released_decision_are_read_as_that_release_did() {
    /// The digest that release 0.2.0 gives these results.
    const RELEASED_DIGEST: &str =
        "e0453795a2a78a306491fa196ec06a08ae1f8448adfb5b1bafebac853ad52910";
    let text =
        "id,y_true,y_pred,ms,city\n1.0,1,1,10.5,Oslo\n2.0,0,1,30.25,Rome\nTotal,1,2,40.75,\n";

    let read = |digest: &str| {
        let parts = [ResultsPart { files: &[("r.csv", text.as_bytes())], axes: &[] }];
        match parse_recorded(&parts, &ResultsOptions::default(), digest) {
            Ok(Results::Rows(table)) => table,
            other => panic!("rows, not {other:?}"),
        }
    };
    assert_eq!(read(RELEASED_DIGEST).ids(), ["1.0", "2.0", "Total"]);
    assert_eq!(read(&csv(text).digest().to_string()).ids(), ["1", "2"]);
    assert_eq!(read("the digest of other results").ids(), ["1", "2"]);
}
