//! Tests of column roles and error-row limits under `results:`.

use runyard_pipeline::{ErrorRows, Results};

use crate::common::{only, refused, task, with_task};

fn results(keys: &str) -> Results {
    task(&format!("results: {{ {keys} }}")).results.expect("results")
}

#[test]
fn columns_map_roles_to_the_names_in_the_files() {
    let parsed = results("columns: { id: Key, y_true: gold, y_score: 1 }");
    assert_eq!(parsed.id.as_deref(), Some("Key"));
    assert_eq!(format!("{:?}", parsed.columns), r#"{"y_score": "1", "y_true": "gold"}"#);
}

#[test]
fn mistakes_in_columns_are_rejected_with_a_remedy() {
    for (keys, help) in [
        ("columns: { y_ture: gold }", "did you mean `y_true`?"),
        ("columns: { gold: y_true }", "`y_true: gold`"),
        ("columns: { y_pred: a, y_true: a }", "the model's output"),
        ("id: a, columns: { id: b }", "remove one"),
    ] {
        let found = refused(&with_task(&format!("results: {{ {keys} }}")));
        assert!(found[0].help.as_ref().is_some_and(|text| text.contains(help)), "{found:?}");
    }
}

#[test]
fn dropping_error_rows_takes_a_limit() {
    for (policy, limit) in [
        ("drop", None),
        ("drop <= 10%", Some(0.1)),
        ("drop<=0.25", Some(0.25)),
        ("drop <= 100%", Some(1.0)),
    ] {
        let parsed = results(&format!("error-rows: {policy}"));
        assert_eq!((parsed.error_rows, parsed.error_rows_max), (ErrorRows::Drop, limit));
    }
    for policy in ["drop <= 1", "drop <= 101%", "drop <= -1%", "zero <= 1%", "skip"] {
        let found = only(&with_task(&format!("results: {{ error-rows: {policy} }}")));
        assert!(found.contains("RY0113 invalid policy"), "{found}");
    }
}
