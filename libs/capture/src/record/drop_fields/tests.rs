use super::*;

fn clean(body: &str) -> Option<String> {
    let drop = DropFields::new(["Email", "größe"]);
    drop.clean(body.to_owned(), &mut BTreeSet::new()).map(|clean| clean.text)
}

#[test]
fn fields_are_removed_at_any_depth_and_in_any_spelling() {
    for (body, expected) in [
        (r#"{"z": 1.50, "EMAIL": "x", "a": 1e400, "email": 2}"#, r#"{"z":1.50,"a":1e400}"#),
        (
            r#"[{"user": {"email": {"a": 1}, "b": "\"]}\\"}}, []]"#,
            r#"[{"user":{"b":"\"]}\\"}},[]]"#,
        ),
        (r#"{"a": [NaN, -Infinity, "NaN"], "email": NaN}"#, r#"{"a":[NaN,-Infinity,"NaN"]}"#),
        (r#"{"\u0065mail": "x", "GRÖßE": 1, "gr\u00f6\u00dfe": 2}"#, "{}"),
        (r#""{\"email\": \"x\", \"a\": 1}""#, r#""{\"a\":1}""#),
        (
            r#"{"inputs": [{"name": "email", "data": ["x"]}, {"name": "a", "data": [1]}]}"#,
            r#"{"inputs":[{"name":"a","data":[1]}]}"#,
        ),
    ] {
        assert_eq!(clean(body).as_deref(), Some(expected), "{body}");
    }
}

#[test]
fn columns_of_the_split_form_are_removed_with_their_cells() {
    for (body, expected) in [
        (
            r#"{"dataframe_split": {"data": [[1, "x"], [2, "y"]], "index": [0, 1], "columns": ["a", "eMail"]}}"#,
            r#"{"dataframe_split":{"data":[[1],[2]],"index":[0,1],"columns":["a"]}}"#,
        ),
        (r#"{"columns": ["email", "a"], "data": ["x", 1]}"#, r#"{"columns":["a"],"data":[1]}"#),
        (r#"{"names": ["email"], "ndarray": [["x"]]}"#, r#"{"names":[],"ndarray":[[]]}"#),
    ] {
        assert_eq!(clean(body).as_deref(), Some(expected), "{body}");
    }
}

#[test]
fn body_without_a_dropped_field_keeps_its_text() {
    for body in
        [r#" {"kind": "email", "emails": "a\nb"} "#, "7", r#"{"columns": ["a"], "data": 1}"#]
    {
        assert_eq!(clean(body).as_deref(), Some(body));
    }
}

#[test]
fn body_that_cannot_be_cleaned_is_unreadable() {
    let deep = format!("{}{}", "[".repeat(100_000), "]".repeat(100_000));
    let deep_in_string = serde_json::Value::from(format!(r#"{{"email": "x", "a": {deep}}}"#));
    for body in [
        "",
        "email=x",
        "[NaN NaN]",
        "[NaNa, \"é",
        r#"{"email": "x""#,
        r#"{"a": 1} {"email": "x"}"#,
        r#"{"columns": ["a", "email"], "data": [["x"]]}"#,
        r#"{"columns": ["email"], "data": "x"}"#,
        r#"{"columns": ["email"], "data": [{"values": ["x"]}]}"#,
        r#"{"columns": ["email", "a"], "columns": ["a", "email"], "data": [[1, "x"]]}"#,
        &deep,
        &deep_in_string.to_string(),
    ] {
        assert_eq!(clean(body), None, "{body:.80}");
    }
}

#[test]
fn only_names_that_occur_are_reported_as_matched() {
    let mut matched = BTreeSet::new();
    DropFields::new(["Email", "phoen"]).clean(r#"{"email": 1, "phone": 2}"#.into(), &mut matched);
    assert_eq!(Vec::from_iter(matched), ["Email"]);
}

#[test]
fn covering_ignores_case_and_order() {
    let (both, one) = (DropFields::new(["b", "A"]), DropFields::new(["a"]));
    assert!(both.covers(&one) && !one.covers(&both));
}

#[test]
fn cut_off_arguments_are_removed_if_they_name_a_dropped_field() {
    let call = r#"{"name":"send","arguments":"{\"Email\":\"a@b.example\",\"body\":\"Dear"}"#;
    for (dropped, expected) in [("email", r#"{"name":"send"}"#), ("phone", call)] {
        let cleaned = DropFields::new([dropped]).clean(call.to_owned(), &mut BTreeSet::new());
        assert_eq!(cleaned.expect("JSON").text, expected);
    }
}

#[test]
fn cut_off_structured_output_is_removed_but_prose_stays() {
    let body = r#"{"content":"{\"email\":\"a@b.example\",\"bo","text":"Spell \"email\""}"#;
    let cleaned = DropFields::new(["email"]).clean(body.to_owned(), &mut BTreeSet::new());
    assert_eq!(cleaned.expect("JSON").text, r#"{"text":"Spell \"email\""}"#);
}

#[test]
fn events_of_a_stream_are_cleaned_one_by_one() {
    let stream = "event: a\r\ndata: {\"id\":1,\"b\":2}\r\n\r\n{\"id\":3}\n";
    let expected = "event: a\r\ndata: {\"b\":2}\r\n\r\n{}\n";
    assert_eq!(DropFields::new(["id"]).clean_events(stream), expected);
}
