use super::*;

/// Returns the rows as `column=value …`, with `|` between them.
fn rows(request: &str, answer: Option<&str>) -> String {
    let (request, answer) = (request.to_owned(), answer.map(str::to_owned));
    let record = RequestRecord { request, answer, ..RequestRecord::default() };
    let show = |row: Fields| {
        row.iter().map(|(name, value)| format!("{name}={value}")).collect::<Vec<_>>().join(" ")
    };
    rows_of(&record, Some("id")).into_iter().map(show).collect::<Vec<_>>().join(" | ")
}

#[test]
fn all_batch_forms_give_the_same_rows() {
    let records = r#"[{"a":1,"b":"x"},{"a":2.5,"b":null}]"#;
    for request in [
        records.to_owned(),
        format!(r#" {{"dataframe_records": {records}}}"#),
        format!(r#"{{"instances":{records}}}"#),
        format!(r#"{{"inputs":{records}}}"#),
        r#"{"inputs":{"a":[1,2.5],"b":["x",null]}}"#.to_owned(),
        r#"{"dataframe_split":{"index":[4,5],"columns":["a","b"],"data":[[1,"x"],[2.5,null]]}}"#
            .to_owned(),
    ] {
        assert_eq!(rows(&request, None), "a=1 b=x | a=2.5 b=", "{request}");
    }
}

#[test]
fn unnamed_features_are_numbered_and_fields_beside_a_batch_repeat() {
    assert_eq!(rows(r#"{"instances":[[1,2],[3,4]],"id":7}"#, None), "id=7 0=1 1=2 | id=7 0=3 1=4");
    assert_eq!(rows(r#"{"inputs":["a","b"]}"#, None), "inputs=a | inputs=b");
}

#[test]
fn other_requests_stay_text_and_keep_their_key() {
    for request in [
        "7",
        "[]",
        r#"{"features":{"a":1}}"#,
        r#"{"inputs":[{"name":"x","shape":[2],"datatype":"FP32","data":[1,2]}]}"#,
        r#"{"instances":[[[1]],[[2]]]}"#,
        r#"{"inputs":[1,2,3]}"#,
        r#"{"instances":[[1,2],[3]]}"#,
        r#"{"inputs":{"a":[1,2],"b":[1]}}"#,
        r#"{"inputs":[{"a":1}],"instances":[{"a":1}]}"#,
        r#"{"dataframe_split":{"columns":["a"],"data":[[1,2]]}}"#,
        r#"{"a\u0000":1}"#,
        &format!("[{}{{}}]", "{},".repeat(BATCH_ROWS_MAX)),
        &format!(r#"{{"inputs":[[1]],"note":"{}"}}"#, "x".repeat(SHARED_BYTES_MAX + 1)),
    ] {
        assert_eq!(rows(request, None), format!("request={request}"));
    }

    let nested = r#"{"id":7,"inputs":[1,2]}"#;
    assert_eq!(rows(nested, Some("1")), format!("id=7 request={nested} prediction=1"));
}

#[test]
fn reserved_names_get_a_prefix() {
    let request = r#"{"label":1,"request.label":2,"answer.p":3,"__filename":4,"":5}"#;
    let expected = "request.label=1 request.request.label=2 request.answer.p=3 request.__filename=4 request.=5";
    assert_eq!(rows(request, None), expected);
    assert_eq!(columns::request_field("request.request.label"), Some("request.label"));
    assert_eq!(columns::request_field("label"), None);
}

#[test]
fn answers_for_one_row_become_columns() {
    for (answer, expected) in [
        (r#""cat""#, "prediction=cat"),
        ("[1]", "prediction=1"),
        (r#"{"predictions":[1]}"#, "prediction=1"),
        ("[0.2,0.8]", "answer.0=0.2 answer.1=0.8"),
        (r#"{"churned":true,"p":0.9}"#, "answer.churned=true answer.p=0.9"),
        (r#"{"class":1,"p":[0.2,0.8]}"#, "answer.class=1 answer.p.0=0.2 answer.p.1=0.8"),
        (r#"{"predictions":[1,0]}"#, r#"answer={"predictions":[1,0]}"#),
        (r#"{"choices":[{"text":"a"}]}"#, r#"answer={"choices":[{"text":"a"}]}"#),
    ] {
        assert_eq!(rows(r#"{"a":1}"#, Some(answer)), format!("a=1 {expected}"));
    }
}

#[test]
fn answers_for_a_batch_are_paired_by_position() {
    for (answer, first, second) in [
        ("[5,6]", "prediction=5", "prediction=6"),
        (r#"{"predictions":[[5],[6]]}"#, "prediction=5", "prediction=6"),
        (r#"{"predictions":[{"p":5},{"p":6}]}"#, "answer.p=5", "answer.p=6"),
        (r#"{"outputs":{"p":[5,6]}}"#, "answer.p=5", "answer.p=6"),
        ("[[0.1,0.9],[1,0]]", "answer.0=0.1 answer.1=0.9", "answer.0=1 answer.1=0"),
        (r#"{"predictions":[5,6],"v":2}"#, "answer.v=2 prediction=5", "answer.v=2 prediction=6"),
    ] {
        let expected = format!("a=1 {first} | a=2 {second}");
        assert_eq!(rows(r#"[{"a":1},{"a":2}]"#, Some(answer)), expected);
    }
}

#[test]
fn an_answer_with_another_count_is_never_paired() {
    for answer in [
        "1",
        "[]",
        "[1]",
        "[1,0,1]",
        r#"{"p":1}"#,
        r#"{"predictions":1}"#,
        r#"{"predictions":[1]}"#,
        r#"{"predictions":{"p":1}}"#,
        r#"{"predictions":[1,0],"scores":[0.9]}"#,
    ] {
        let expected = format!("a=1 answer={answer} | a=2");
        assert_eq!(rows(r#"[{"a":1},{"a":2}]"#, Some(answer)), expected);
    }
    assert_eq!(rows(r#"[{"a":1}]"#, Some("[1,0]")), "a=1 answer=[1,0]");
}

#[test]
fn a_batch_of_one_may_be_answered_like_a_single_row() {
    let answer = r#"{"class":1,"p":[0.1,0.9]}"#;
    assert_eq!(rows(r#"[{"a":1}]"#, Some(answer)), rows(r#"{"a":1}"#, Some(answer)));
}

#[test]
fn a_nested_field_is_json_text_beside_the_other_columns() {
    let object = r#"{"a":1,"tags":["x"],"contact":{}}"#;
    for request in [
        object.to_owned(),
        format!("[{object}]"),
        format!(r#"{{"inputs":{object}}}"#),
        format!(r#"{{"instances":[{object}]}}"#),
        r#"{"dataframe_split":{"columns":["a","tags","contact"],"data":[[1,["x"],{}]]}}"#.into(),
    ] {
        assert_eq!(rows(&request, None), r#"a=1 tags=["x"] contact={}"#, "{request}");
    }
}

#[test]
fn an_answer_with_a_nested_field_keeps_its_prediction() {
    let entry = r#"{"prediction":1,"why":{"a":2}}"#;
    let expected = format!("a=1 answer.prediction=1 answer={entry}");
    assert_eq!(rows(r#"{"a":1}"#, Some(entry)), expected);

    let batch = r#"[{"a":1},{"a":1}]"#;
    assert_eq!(
        rows(batch, Some(&format!("[{entry},{entry}]"))),
        format!("{expected} | {expected}")
    );

    for why in ["{}", "[{},{}]"] {
        let answer = format!(r#"{{"predictions":[5,6],"why":{why}}}"#);
        let expected = format!("a=1 prediction=5 answer={answer} | a=1 prediction=6");
        assert_eq!(rows(batch, Some(&answer)), expected);
    }
}

#[test]
fn chat_has_columns_for_its_messages_its_only_choice_and_its_tokens() {
    let request = r#"{"messages":[{"role":"user"}]}"#;
    let choice = r#"{"message":{"content":"7","tool_calls":[{"id":"a"}]},"finish_reason":"stop"}"#;
    let row = |choices: &str| {
        let answer = format!(r#"{{"choices":[{choices}],"usage":{{"prompt_tokens":3}}}}"#);
        rows(request, Some(&answer))
    };

    for column in [
        r#"messages=[{"role":"user"}] "#,
        "answer.content=7 ",
        r#"answer.tool_calls=[{"id":"a"}] "#,
        "answer.finish_reason=stop ",
        "answer.prompt_tokens=3 answer={",
    ] {
        assert!(row(choice).contains(column), "{}", row(choice));
    }
    assert!(!row(&format!("{choice},{choice}")).contains("answer.content"));
}

#[test]
fn responses_api_has_the_columns_of_a_chat() {
    let answer = r#"{"object":"response","status":"completed","usage":{"output_tokens":3},
        "output":[{"type":"message","content":[{"type":"output_text","text":"7"}]}]}"#;
    let row = rows(r#"{"input":"Hi"}"#, Some(answer));

    for column in ["content=7 ", "finish_reason=completed ", "completion_tokens=3 "] {
        assert!(row.contains(&format!("answer.{column}")), "{row}");
    }
}
