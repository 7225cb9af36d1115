//! Which predictions equal their targets.

use super::{assert_near, assert_quiet, assert_warns, csv, pairs, values};

#[test]
fn indicator_vectors_are_compared_by_position() {
    let table =
        pairs(&[("[1,0,1]", "[1,0,1]"), ("[0,1,0]", "[1,0,0]"), ("[0,1,1]", "[0.0,1,true]")]);
    assert_eq!(values(&table, "correct"), [1.0, 0.0, 1.0]);
    // 4 true positives, 1 false positive and 1 false negative.
    assert_near(table.describe(None).set_metrics["f1_micro"].value, 0.8);
}

#[test]
fn sets_of_classes_are_compared_without_their_order() {
    let table = pairs(&[
        (r#"["art","war"]"#, r#"["war","art"]"#),
        (r#"["art"]"#, r#"["art","war"]"#),
        ("[]", "[]"),
    ]);
    assert_eq!(values(&table, "correct"), [1.0, 0.0, 1.0]);
    assert_warns(&table, &["in 1 rows", "another order"]);
}

#[test]
fn sequences_are_compared_in_order_and_have_no_class_metrics() {
    let table = pairs(&[(r#"["O","O","B"]"#, r#"["O","B","O"]"#), (r#"["B"]"#, r#"["B"]"#)]);
    assert_eq!(values(&table, "correct"), [0.0, 1.0]);
    assert!(table.describe(None).set_metrics.is_empty());
}

#[test]
fn lists_as_python_prints_them_equal_json_lists() {
    let printed = csv("id,y_true,y_pred\n0,\"['a', 'b']\",['a' 'b']\n1,['b'],\"{'a'}\"\n");
    let json = pairs(&[(r#"["a","b"]"#, r#"["a","b"]"#), (r#"["b"]"#, r#"["a"]"#)]);
    assert_eq!(values(&printed, "correct"), [1.0, 0.0]);
    assert_eq!(printed.set_digest(), json.set_digest());
}

#[test]
fn objects_are_compared_by_content() {
    let table = pairs(&[(r#"{"a":1,"b":2}"#, r#"{"b":2.0,"a":1}"#), (r#"{"a":1}"#, r#"{"a":3}"#)]);
    assert_eq!(values(&table, "correct"), [1.0, 0.0]);
}

#[test]
fn none_and_na_are_classes_among_words_and_missing_among_numbers() {
    let words = csv("id,y_true,y_pred\na,NA,NA\nb,EU,None\nc,None,None\nd,EU,EU\n");
    assert_eq!(values(&words, "correct"), [1.0, 0.0, 1.0, 1.0]);
    let numbers = csv("id,y_true,y_pred\na,1,NA\nb,None,None\nc,2,2\n");
    assert_eq!(numbers.describe(None).metrics["correct"].missing, 2);
}

#[test]
fn booleans_are_equal_in_every_spelling() {
    let table =
        pairs(&[("true", "\"True\""), ("false", "\"FALSE\""), ("true", "1"), ("true", "0")]);
    assert_eq!(values(&table, "correct"), [1.0, 1.0, 1.0, 0.0]);
    assert_quiet(&table);
    let words = pairs(&[("\"True\"", "true"), ("\"unsure\"", "false")]);
    assert_eq!(values(&words, "correct"), [1.0, 0.0]);
}

#[test]
fn codes_and_long_integers_are_not_rounded() {
    let codes = csv("id,y_true,y_pred\na,401.90,401.9\nb,042,42\nc,E11,E11\n");
    assert_eq!(values(&codes, "correct"), [0.0, 0.0, 1.0]);
    let postal = csv("id,y_true,y_pred\na,01067,1067\nb,10115,10115\n");
    assert_eq!(values(&postal, "correct"), [0.0, 1.0]);
    let long = pairs(&[("9007199254740993", "9007199254740992"), ("5", "5")]);
    assert_eq!(values(&long, "correct"), [0.0, 1.0]);
}

#[test]
fn labels_that_never_meet_are_reported_with_examples_of_both() {
    let table = csv("id,y_true,y_pred\na,spam,Spam\nb,ham,Ham\n");
    assert_warns(&table, &["(“Ham”, “Spam”)", "(“ham”, “spam”)", "share no label"]);
    assert!(table.describe(None).set_metrics.is_empty());
    let partly = csv("id,y_true,y_pred\na,spam,Spam\nb,ham,ham\n");
    assert_warns(&partly, &["(“Spam”) are not among the targets"]);
}

#[test]
fn a_binary_model_that_is_always_wrong_scores_zero_without_a_warning() {
    let table = csv("id,y_true,y_pred\na,1,0\nb,1,0\n");
    assert_eq!(values(&table, "correct"), [0.0, 0.0]);
    assert_quiet(&table);
}
