use runyard_capture::record::{Outcome, RequestRecord};
use runyard_capture::{
    RECENT_FILE, RECENT_REQUESTS_MAX, SCHEMA_FILE, TimeSpan, Value, file_span, read_recent,
    update_recent,
};
use runyard_tables::FileKind;

use crate::{Dataset, request};

#[test]
fn a_file_is_sorted_by_time_and_named_for_its_times() {
    let requests = [request("b", 1_800_000_000_120, "{}"), request("a", 86_400_000, "{}")];
    let mut dataset = Dataset::default();
    let file = dataset.append(&requests);

    assert!(file.name.starts_with("19700102T000000.000Z-20270115T080000.120Z-"), "{}", file.name);
    let span = TimeSpan { first_ms: 86_400_000, last_ms: 1_800_000_000_120 };
    assert_eq!((file_span(&file.name), file.span), (Some(span), span));
    assert_eq!(dataset.values("time"), [Value::Time(span.first_ms), Value::Time(span.last_ms)]);
    assert_eq!(dataset, Dataset::of(&requests));

    assert!(SCHEMA_FILE < file.name.as_str());
    assert_eq!([SCHEMA_FILE, RECENT_FILE].map(file_span), [None, None]);
    assert_eq!(FileKind::of_path(RECENT_FILE), FileKind::Auxiliary);
}

#[test]
fn numbers_widen_between_files_and_large_integers_keep_their_digits() {
    let mut dataset = Dataset::of(&[request("a", 1, r#"{"x":true,"big":9007199254740993}"#)]);
    dataset.append(&[request("b", 2, r#"{"x":2,"big":1}"#)]);
    dataset.append(&[request("c", 3, r#"{"x":0.5,"big":0.5,"new":"n"}"#)]);

    assert_eq!(dataset.values("x"), [1.0, 2.0, 0.5].map(Value::Float));
    assert_eq!(dataset.text("big"), "9007199254740993,1,0.5");
    assert_eq!(dataset.text("new"), ",,n");
}

#[test]
fn stray_text_goes_to_extra_and_the_column_stays_numeric() {
    let mut dataset =
        Dataset::of(&[request("a", 1, r#"{"x":1}"#), request("b", 2, r#"{"x":"?"}"#)]);
    let file = dataset.append(&[request("c", 3, r#"[{"x":"007"},{"x":"7"}]"#)]);

    assert_eq!(dataset.values("x"), [Value::Int(1), Value::Null, Value::Null, Value::Int(7)]);
    assert_eq!(dataset.text("extra"), r#",{"x":"?"},{"x":"007"},"#);
    assert_eq!(file.extra_values, 1);
}

#[test]
fn a_stray_answer_leaves_predictions_numeric() {
    let answered = |time_ms, answer: &str| RequestRecord {
        answer: Some(answer.into()),
        ..request("a", time_ms, "{}")
    };
    let mut dataset = Dataset::of(&[answered(1, "0.5")]);
    dataset.append(&[answered(2, r#""error""#)]);

    assert_eq!(dataset.values("prediction"), [Value::Float(0.5), Value::Null]);
    assert_eq!(dataset.text("extra"), r#",{"prediction":"error"}"#);
}

#[test]
fn a_field_becomes_text_when_many_requests_change_it_but_not_for_one_batch() {
    let mut dataset = Dataset::of(&[request("a", 1, r#"{"x":1}"#)]);
    dataset.append(&[request("b", 2, &format!("[{}]", [r#"{"x":"w"}"#; 200].join(",")))]);
    assert_eq!(dataset.values("x")[0], Value::Int(1));

    let file = dataset.append(&vec![request("c", 3, r#"{"x":"w"}"#); 100]);
    assert_eq!((&dataset.values("x")[0], file.extra_values), (&Value::Text("1".into()), 0));
}

#[test]
fn a_failed_request_adds_no_column_but_its_key() {
    let body = r#"{"customer":"c1","typo":1}"#;
    let dataset =
        Dataset::of(&[RequestRecord { outcome: Outcome::ClientError, ..request("a", 1, body) }]);

    assert_eq!([dataset.text("customer"), dataset.text("extra")], ["c1", r#"{"typo":1}"#]);
}

#[test]
fn the_most_frequent_fields_get_the_limited_columns() {
    let mut requests: Vec<_> = (0..2)
        .map(|batch| (0..600).map(move |n| format!(r#""f{batch}_{n}":1"#)))
        .map(|fields| request("junk", 1, &format!("{{{}}}", fields.collect::<Vec<_>>().join(","))))
        .collect();
    requests.extend(vec![request("a", 2, r#"{"age":41}"#); 2]);
    let mut dataset = Dataset::default();

    assert_eq!(dataset.append(&requests).extra_values, 201);
    assert_eq!(dataset.text("age"), ",,41,41");

    let late = request("b", 3, r#"{"customer":7,"late":1}"#);
    let file = dataset.append(&[RequestRecord { answer: Some(r#"{"p":1}"#.into()), ..late }]);
    assert_eq!(file.extra_values, 1);
    assert_eq!([dataset.text("customer"), dataset.text("answer.p")], [",,,,7", ",,,,1"]);
}

#[test]
fn recent_requests_are_the_newest_successful_ones_that_have_not_expired() {
    let times = |file: &[u8], count| -> Vec<u64> {
        read_recent(file, count).unwrap().iter().map(|request| request.time.0).collect()
    };
    let many: Vec<_> = (0..2500).map(|time_ms| request("a", time_ms, "{}")).collect();
    let failed = RequestRecord { outcome: Outcome::ServerError, ..request("b", 4000, "{}") };

    let file = update_recent(&[], &many, 0).unwrap();
    assert_eq!(times(&file, usize::MAX).len(), RECENT_REQUESTS_MAX);

    let file = update_recent(&file, &[failed, request("c", 3000, "{}")], 2498).unwrap();
    assert_eq!(times(&file, 10), [2498, 2499, 3000]);
    assert_eq!(times(&file, 1), [3000]);
}
