use runyard_capture::record::Rating;
use runyard_capture::{Extent, Labels, RowRange};
use runyard_types::{DurationMs, LabelSettings, TimestampMs};

use crate::{Dataset, label, request};

/// Joins a rating whose comment is the time of its arrival. Returns whether it has found its request.
fn rate(dataset: &mut Dataset, request_id: &str, score: f64, received_ms: u64) -> bool {
    let comment = received_ms.to_string();
    let rating = Rating { request_id, score, comment: Some(&comment) };
    let report = dataset.join(Labels::of_ratings([&rating.to_record(TimestampMs(received_ms))]));
    report.unwrap().waiting.is_empty()
}

#[test]
fn latest_rating_goes_to_all_rows_of_its_request_and_leaves_labels_and_fields_alone() {
    let own_fields = r#"{"comment":"mine","feedback":{"score":9}}"#;
    let mut dataset = Dataset::of(&[request("a", 1, own_fields), request("b", 2, "[[1],[2]]")]);
    dataset.join_table(None, &[label("a", r#""cat""#)]).unwrap();

    for (id, score, received_ms) in [("a", 1.0, 5), ("a", -1.0, 7), ("a", 1.0, 6), ("b", 0.5, 8)] {
        assert!(rate(&mut dataset, id, score, received_ms));
    }
    assert!(!rate(&mut dataset, "c", 1.0, 9));

    let columns =
        ["feedback.score", "feedback.comment", "label", "comment", "request.feedback.score"];
    assert_eq!(
        columns.map(|it| dataset.text(it)),
        ["-1,0.5,0.5", "7,8,8", "cat,,", "mine,,", "9,,"]
    );
}

#[test]
fn min_score_selects_rated_rows_whatever_their_labels() {
    let chat = r#"{"model":"m","messages":[{"role":"user"}]}"#;
    let mut dataset =
        Dataset::of(&[("a", 1), ("b", 2), ("c", 3)].map(|(id, at)| request(id, at, chat)));
    dataset.append(&[request("d", 4, "{}")]);
    dataset.join_table(None, &[label("d", "1")]).unwrap();
    let labels = LabelSettings { delay: DurationMs(100), default: Some("0".into()), within: None };
    let liked = RowRange { min_score: Some(1.0), labels: Some(&labels), ..RowRange::default() };

    let error = dataset.select(liked).unwrap_err();
    assert!(error.is_empty_selection() && error.to_string().contains("`min-score`"), "{error}");

    for (id, score) in [("a", 1.0), ("b", 2.0), ("c", 0.0)] {
        rate(&mut dataset, id, score, 5);
    }
    let (selected, warnings) = dataset.select_with_warnings(liked).unwrap();
    assert_eq!([selected.text("request_id"), selected.text("label"), warnings], ["a,b", ",", ""]);

    let ids = |range| dataset.select(range).unwrap().text("request_id");
    assert_eq!(ids(RowRange { last: Some(Extent::Rows(1)), ..liked }), "b");
    assert_eq!(ids(RowRange::default()), "d");
}

#[test]
fn rating_does_not_change_a_selection_by_label() {
    let mut dataset = Dataset::of(&[request("a", 1, "{}")]);
    dataset.join_table(None, &[label("a", "1")]).unwrap();
    let before = dataset.select(RowRange::default()).unwrap();

    assert!(rate(&mut dataset, "a", 1.0, 5));
    assert_eq!(dataset.select(RowRange::default()).unwrap(), before);
}
