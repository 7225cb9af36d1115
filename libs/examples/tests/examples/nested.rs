//! Tests lists and objects in a table's cells.

use super::{Project, assert_refused};

#[test]
fn nested_keys_keep_the_files_order_in_every_format() {
    let row = r#"{"large": "x", "judge": {"z": 1, "ok": {"bytes": "a", "path": "a.txt"}}}"#;
    for (name, bytes) in [
        ("t.jsonl", row.as_bytes()),
        (
            "t.json",
            br#"{"columns": ["large", "judge"], "data": [["x", {"z": 1, "ok": 2}]]}"#.as_slice(),
        ),
        ("t.parquet", include_bytes!("../../../tables/tests/files/types.parquet").as_slice()),
        ("t.arrow", include_bytes!("../../../tables/tests/files/types.arrow").as_slice()),
    ] {
        let mut project = Project::new(&[], &format!("from: {name}, id: [large]"));
        project.write(name, bytes);
        let outcome = project.predict("' '.join(example['judge'] or '')").expect(name);
        assert_eq!(outcome.column("answer")[0], "z ok", "{name}");
    }
}

#[test]
fn order_of_keys_changes_no_id_and_no_label() {
    let results = |object: &str| {
        let row = format!(r#"{{"x": {object}, "y": {object}}}"#);
        let project = Project::new(&[("t.jsonl", &row)], "from: t.jsonl, id: [x], label: y");
        let outcome = project.predict("1").expect("succeeds");
        (outcome.column("id"), outcome.column("y_true"), outcome.files["columns.sha256"].clone())
    };
    assert_eq!(results(r#"{"b": 1, "a": 2}"#), results(r#"{"a": 2, "b": 1}"#));
}

#[test]
fn last_message_of_a_chat_is_the_label_and_predict_gets_the_others() {
    let chat = |role: &str| {
        let question = r#"{"role": "user", "content": "Q"}"#;
        let row = format!(r#"{{"messages": [{question}, {{"role": "{role}", "content": "A"}}]}}"#);
        let keys = "from: t.jsonl, id: [messages], label: 'messages[-1]', metric: accuracy";
        let seen = "' '.join([*example, *(it['content'] for it in example['messages'])])";
        Project::new(&[("t.jsonl", &row)], keys).predict(seen)
    };
    let outcome = chat("assistant").expect("succeeds");
    assert_eq!([outcome.column("y_true"), outcome.column("y_pred")], [["A"], ["messages Q"]]);
    assert_refused(chat("tool"), "ends with an answer");
    assert_refused(chat("user"), "line 1: `messages` is not a list of messages that ends with");
}

#[test]
fn chat_may_have_the_form_of_sharegpt() {
    let chat = |role: &str| {
        let row = format!(
            r#"{{"c": [{{"from": "human", "value": "Q"}}, {{"from": "{role}", "value": "A"}}]}}"#
        );
        Project::new(&[("t.jsonl", &row)], "from: t.jsonl, id: [c], label: 'c[-1]'").predict("1")
    };
    assert_eq!(chat("gpt").expect("succeeds").column("y_true"), ["A"]);
    assert_refused(chat("human"), "ends with an answer");
}
