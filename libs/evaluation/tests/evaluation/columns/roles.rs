//! How columns get their roles.

use runyard_evaluation::results::ResultsOptions;

use super::{
    assert_has, assert_near, assert_quiet, assert_warns, csv, jsonl, read, refusal, values,
};

fn mapping(columns: &[(&str, &str)]) -> ResultsOptions {
    let columns = columns.iter().map(|(role, name)| ((*role).into(), (*name).into())).collect();
    ResultsOptions { columns, ..ResultsOptions::default() }
}

#[test]
fn headers_and_metric_names_may_have_any_letter_case() {
    let table = csv("Example_ID,TARGET,Y_Pred,Bleu\na,x,x,0.5\nb,y,x,0.25\n");
    assert_eq!(values(&table, "Accuracy"), [1.0, 0.0]);
    assert_eq!(values(&table, "bleu"), [0.5, 0.25]);
    assert_quiet(&table);
}

#[test]
fn mapped_columns_replace_the_conventional_ones() {
    let options = mapping(&[("id", "key"), ("y_true", "gold"), ("y_score", "prob")]);
    let text = "key,label,gold,prob\na,easy,1,0.75\nb,hard,0,0.5\n";
    let table = read(&[("r.csv", text)], &options).expect("understood");
    assert_eq!(values(&table, "brier"), [0.0625, 0.25]);
    assert_eq!(table.slices()["label"], ["easy", "hard"]);
}

#[test]
fn a_wrong_mapping_is_refused() {
    let message = |columns| {
        read(&[("r.csv", "id,gold,out\na,1,1\n")], &mapping(columns)).expect_err("refused")
    };
    assert_eq!(
        message(&[("y_pred", "pred")]),
        "r.csv: y_pred column `pred` not found. Columns: gold, id, out"
    );
    assert_has(&message(&[("truth", "gold")]), &["not a column role", "y_true"]);
    assert_has(&message(&[("y_true", "gold"), ("y_pred", "gold")]), &["cannot be both"]);
}

#[test]
fn two_different_columns_for_one_role_are_reported() {
    let table = csv("id,target,label,y_pred\na,1,cat,1\nb,0,dog,0\n");
    assert_warns(&table, &["`target` and `label`", "columns: { y_true: NAME }"]);
}

#[test]
fn the_unnamed_index_is_the_id_unless_there_is_another() {
    let table = csv(",correct\n8,1\n3,0\n");
    assert_eq!(table.ids(), ["3", "8"]);
    assert_warns(&table, &["unnamed index"]);
    let both = csv(",id,correct\n0,a,1\n1,b,0\n");
    assert_eq!(both.ids(), ["a", "b"]);
    assert_eq!(both.metrics().len(), 1, "the index is not a metric");
    let shards = [("a.csv", ",correct\n0,1\n"), ("b.csv", ",score\n0,1\n")];
    assert_has(&refusal(&shards), &["unnamed index", "a.csv, b.csv"]);
}

#[test]
fn an_error_column_of_residuals_is_a_metric() {
    for text in
        ["id,error\na,-0.25\nb,0\nc,2\n", "id,y_true,y_pred,error\na,10,7,-3\nb,4,4,0\nc,5,7,2\n"]
    {
        let table = csv(text);
        assert_eq!((table.notes().error_rows, values(&table, "error")[2]), (0, 2.0));
        assert_warns(&table, &["`error` holds measurements"]);
    }
    let mapped = read(&[("r.csv", "id,x,error\na,1,0.5\n")], &mapping(&[("error", "error")]));
    assert_eq!(mapped.expect("understood").notes().error_rows, 1);
}

#[test]
fn an_error_column_that_may_be_a_metric_is_reported() {
    let codes = csv("id,correct,error\na,1,0\nb,,503\n");
    assert_eq!(codes.notes().error_rows, 1);
    assert_warns(&codes, &["“503” in r.csv, row 2"]);
    let mistakes = csv("id,y_true,y_pred,error\na,1,1,0\nb,0,1,1\n");
    assert_warns(&mistakes, &["exactly where the prediction is wrong"]);
}

#[test]
fn words_for_no_error_mark_no_error_row() {
    let cells = ["\"No\"", "\"ok\"", "[]", "{}", "null", "false", "\"\"", "\"timeout\""];
    let line = |(id, cell)| format!("{{\"id\":{id},\"x\":1,\"error\":{cell}}}\n");
    let table = jsonl(&cells.iter().enumerate().map(line).collect::<String>());
    assert_eq!(values(&table, "x"), [1.0, 1.0, 1.0, 1.0, 1.0, 1.0, 1.0, 0.0]);
}

#[test]
fn an_example_of_weight_zero_is_left_out() {
    let table = csv("id,correct,weight\na,1,3\nb,1,0\nc,0,1\n");
    assert_eq!(table.ids(), ["a", "c"]);
    assert_warns(&table, &["weight 0", "(b)"]);
    assert_has(&refusal(&[("r.csv", "id,correct,weight\na,1,0\n")]), &["none is left"]);
}

#[test]
fn the_description_is_weighted() {
    let description = csv("id,y_true,y_pred,weight\na,1,1,1\nb,1,0,6\nc,0,1,1\n").describe(None);
    assert_eq!(description.metrics["correct"].mean, Some(0.125));
    assert_near(description.set_metrics["recall"].value, 1.0 / 7.0);
    assert_near(description.set_metrics["precision"].value, 0.5);
}

#[test]
fn examples_without_a_cluster_are_reported() {
    let table = csv("id,correct,cluster_id\na,1,d1\nb,1,d1\nc,0,\nd,1,NA\n");
    assert_warns(&table, &["2 examples; each is a cluster of its own"]);
}
