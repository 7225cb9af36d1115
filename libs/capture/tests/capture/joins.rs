use runyard_capture::record::{LabelRecord, LabelTarget};
use runyard_capture::{Join, JoinReport, Label, Labels, TableFile, Value};
use runyard_types::{DurationMs, LabelSettings, TimestampMs};
use serde_json::json;

use crate::{Dataset, KEY, NOW_MS, label, request};

/// Customer 7 at the times 10, 20 and 30, and a batch for the customers 8 and 9 at 40.
fn dataset() -> Dataset {
    let body = r#"{"customer":7}"#;
    let mut dataset = Dataset::of(&[request("a", 10, body), request("b", 20, body)]);
    let batch = request("batch", 40, r#"[{"customer":8},{"customer":9}]"#);
    dataset.append(&[request("c", 30, body), batch]);
    dataset
}

fn settings(delay_ms: u64, within_ms: Option<u64>) -> Option<LabelSettings> {
    let (delay, within) = (DurationMs(delay_ms), within_ms.map(DurationMs));
    Some(LabelSettings { delay, default: Some("0".into()), within })
}

fn counts(report: &JoinReport) -> ([u64; 2], [u64; 3]) {
    let rows = [report.rows_labelled, report.rows_corrected, report.rows_unchanged];
    ([report.matched, report.unmatched], rows)
}

fn timed(time_ms: u64, json: &str) -> Label<'_> {
    Label { time_ms: Some(time_ms), ..label("7", json) }
}

fn feedback(id: &str, label: serde_json::Value, received_ms: u64) -> LabelRecord {
    let target = LabelTarget::Request { id: id.to_owned(), row: None };
    LabelRecord { target, label, time: None, received: TimestampMs(received_ms) }
}

#[test]
fn labels_by_request_are_counted_and_the_same_table_again_changes_nothing() {
    let mut dataset = dataset();
    let table = [label("a", "1"), label("a", "1.0"), label("batch", "[0,1]"), label("x", "1")];

    let report = dataset.join_table(None, &table).unwrap();
    assert_eq!(counts(&report), ([3, 1], [3, 0, 0]));
    assert_eq!((report.waiting, report.unmatched_examples), (vec![3], vec!["x".to_owned()]));
    assert_eq!([dataset.text("label"), dataset.text("customer")], ["1,,,0,1", "7,7,7,8,9"]);
    assert_eq!(dataset.values("label")[0], Value::Int(1));

    let before = dataset.clone();
    assert_eq!(counts(&dataset.join_table(None, &table).unwrap()), ([3, 1], [0, 0, 3]));
    assert_eq!(dataset, before);

    let correction = Label { row: Some(1), ..label("batch", "0") };
    assert_eq!(counts(&dataset.join_table(None, &[correction]).unwrap()), ([1, 0], [0, 1, 0]));
    assert_eq!(dataset.text("label"), "1,,,0,0");
}

#[test]
fn labels_that_do_not_fit_their_request_go_to_no_row() {
    let beyond = Label { row: Some(2), ..label("batch", "1") };
    for unfit in [label("batch", "1"), label("batch", "[1,0,1]"), label("a", "[1,0]"), beyond] {
        let mut dataset = dataset();
        let report = dataset.join_table(None, &[unfit]).unwrap();
        assert_eq!((counts(&report), report.unfit), (([0, 1], [0; 3]), 1), "{unfit:?}");
        assert_eq!((report.waiting, dataset.text("label")), (vec![], ",,,,".to_owned()));
    }
}

#[test]
fn a_null_label_erases_nothing() {
    let mut dataset = dataset();
    dataset.join_table(None, &[label("batch", "[1,1]")]).unwrap();
    dataset.join_table(None, &[label("batch", "[null,0]")]).unwrap();

    assert_eq!(dataset.text("label"), ",,,1,0");
    assert!(dataset.join_table(None, &[label("a", "null")]).unwrap_err().is_bad_input());
}

#[test]
fn keys_are_compared_as_text_without_a_zero_fraction() {
    let mut dataset = dataset();
    dataset.append(&[request("d", 50, r#"[{"customer":7.0},{"customer":7.5}]"#)]);
    dataset.append(&[request("e", 60, r#"[{"customer":"7"},{"customer":"007"}]"#)]);
    dataset.append(&[request("f", 70, r#"{"customer":9007199254740993}"#)]);

    let table = [label("7.0", "1"), label("007", "2"), label("9007199254740992", "3")];
    assert_eq!(counts(&dataset.join_table(Some(KEY), &table).unwrap()), ([2, 1], [6, 0, 0]));
    assert_eq!(dataset.text("label"), "1,1,1,,,1,,1,2,");
}

#[test]
fn a_row_takes_the_earliest_label_at_or_after_its_time_in_any_order_of_tables() {
    let table = [timed(5, "0"), timed(10, "1"), timed(21, "2"), timed(25, "3")];
    let mut together = dataset();
    assert_eq!(counts(&together.join_table(Some(KEY), &table).unwrap()), ([3, 1], [2, 0, 0]));
    assert_eq!(together.text("label"), "1,2,,,");

    for order in [[0, 1, 2, 3], [3, 2, 1, 0], [2, 0, 3, 1]] {
        let mut apart = dataset();
        for number in order {
            apart.join_table(Some(KEY), &[table[number]]).unwrap();
        }
        assert_eq!(apart, together, "{order:?}");
    }
}

#[test]
fn contradictory_labels_are_an_error() {
    let second_row = Label { row: Some(1), ..label("batch", "0") };
    for (key, table) in [
        (None, [label("a", "1"), label("a", "0")]),
        (None, [label("batch", "[0,1]"), second_row]),
        (Some(KEY), [label("7", "1"), label("7.0", "0")]),
        (Some(KEY), [timed(10, "1"), timed(10, "0")]),
    ] {
        let error = dataset().join_table(key, &table).unwrap_err();
        assert!(error.is_bad_input() && error.to_string().contains("has two labels"), "{error}");
    }
}

#[test]
fn labels_of_another_type_are_reported() {
    let mut numbers = dataset();
    numbers.join_table(None, &[label("a", "1")]).unwrap();
    let error = numbers.join_table(None, &[label("b", r#""yes""#)]).unwrap_err().to_string();
    assert!(error.contains("“yes”, but the dataset's labels are numbers"), "{error}");

    let records = [feedback("b", json!("yes"), 50), feedback("c", json!("0"), 50)];
    let report = numbers.join(Labels::of_feedback(&records, None)).unwrap();
    assert_eq!((report.matched, report.unfit), (1, 1));
    assert_eq!(numbers.values("label")[..3], [Value::Int(1), Value::Null, Value::Int(0)]);

    let mut texts = dataset();
    assert_eq!(texts.join_table(None, &[label("a", r#""yes""#)]).unwrap().warning, None);
    let warning = texts.join_table(None, &[label("c", "1")]).unwrap().warning.unwrap();
    assert!(warning.contains("stored as text"), "{warning}");
}

#[test]
fn the_latest_feedback_counts_in_any_order_of_uploads() {
    let mut dataset = dataset();
    let records = [feedback("a", json!(2), 60), feedback("a", json!(1), 50)];
    let report = dataset.join(Labels::of_feedback(&records, None)).unwrap();
    assert_eq!(counts(&report), ([2, 0], [1, 0, 0]));

    dataset.join(Labels::of_feedback(&[feedback("a", json!(3), 55)], None)).unwrap();
    assert_eq!(dataset.text("label"), "2,,,,");
}

#[test]
fn feedback_by_key_reaches_only_earlier_rows_and_only_under_the_same_key() {
    let by_key = |field: &str, value: &str| LabelRecord {
        target: LabelTarget::Key { field: field.to_owned(), value: value.to_owned() },
        ..feedback("", json!(1), 25)
    };
    let records = [by_key("order", "8"), by_key(KEY, "7"), feedback("later", json!(1), 25)];
    let mut dataset = dataset();
    let report = dataset.join(Labels::of_feedback(&records, Some(KEY))).unwrap();

    assert_eq!(dataset.text("label"), "1,1,,,");
    assert_eq!((report.unfit, report.waiting), (1, vec![2]));
}

#[test]
fn a_request_id_that_was_used_twice_is_reported() {
    let mut dataset = dataset();
    dataset.append(&[request("a", 50, "{}")]);
    let warning = dataset.join_table(None, &[label("a", "1")]).unwrap().warning.unwrap();

    assert!(warning.contains("the same ID (“a”)"), "{warning}");
    assert_eq!(dataset.text("label"), "1,,,,,1");
}

#[test]
fn feedback_corrects_a_label_whose_time_is_in_the_future() {
    let mut dataset = dataset();
    dataset.join_table(Some(KEY), &[timed(2 * NOW_MS, "1")]).unwrap();
    dataset.join(Labels::of_feedback(&[feedback("a", json!(0), 50)], None)).unwrap();

    assert_eq!(dataset.text("label"), "0,1,1,,");
}

#[test]
fn the_rows_of_a_damaged_file_are_not_counted() {
    let mut dataset = Dataset::of(&[request("a", 1, r#"{"last":"column"}"#)]);
    let mut bytes = dataset.files.pop_first().unwrap().1;
    let zstd_frame = bytes.windows(4).rposition(|magic| magic == b"\x28\xb5\x2f\xfd").unwrap();
    bytes[zstd_frame] = 0;

    let labels = Labels::of_feedback(&[feedback("a", json!(1), 50)], None);
    let mut join = Join::new(labels, &mut dataset.schema, NOW_MS).unwrap();
    assert!(!join.apply(TableFile::Memory(&bytes)).unwrap_err().is_bad_input());
    assert_eq!(join.finish().rows_labelled, 0);
}

#[test]
fn rows_that_keep_an_earlier_different_label_are_not_reported_as_unchanged() {
    let mut dataset = dataset();
    dataset.join_table(Some(KEY), &[timed(25, "0")]).unwrap();

    let report = dataset.join_table(Some(KEY), &[timed(26, "1")]).unwrap();
    assert_eq!(counts(&report), ([1, 0], [0, 0, 0]));
    assert!(report.warning.unwrap().contains("kept an earlier, different label: 2"));

    let report = dataset.join_table(Some(KEY), &[timed(26, "0")]).unwrap();
    assert_eq!((report.rows_unchanged, report.warning), (2, None));
    assert_eq!(dataset.join_table(Some(KEY), &[timed(25, "1")]).unwrap().rows_corrected, 2);
}

#[test]
fn a_table_of_only_positives_gets_no_warning_if_labels_have_a_default() {
    let (mut dataset, mut labels) = (dataset(), Labels::of_table(Some(KEY)));
    for customer in 0..50 {
        labels.add(label(&customer.to_string(), "1")).unwrap();
    }

    dataset.label_settings = settings(10, None);
    let report = dataset.join(labels).unwrap();
    assert_eq!((report.matched, report.warning), (3, None));
}

#[test]
fn a_table_with_very_rare_labels_or_only_one_value_gets_a_warning() {
    let warning = |classes: &[(&str, usize)]| {
        let labels = classes.iter().flat_map(|&(json, count)| std::iter::repeat_n(json, count));
        let ids: Vec<_> = (0..200).map(|number| number.to_string()).collect();
        let table: Vec<_> = ids.iter().zip(labels).map(|(id, json)| label(id, json)).collect();
        dataset().join_table(Some(KEY), &table).unwrap().warning.unwrap_or_default()
    };

    assert!(warning(&[("0", 80), ("1", 20), ("-1", 1)]).contains("101 labels are “-1” (1)"));
    assert!(warning(&[("1", 50)]).contains("all 50 labels are “1”"));
    assert_eq!(warning(&[("1", 49)]), "");
    assert_eq!(warning(&[("0", 199), ("1", 1)]), "");
    assert_eq!(warning(&[("0", 80), ("1", 20), ("2", 5)]), "");
}

#[test]
fn a_table_may_not_have_a_time_more_than_a_day_ahead() {
    let join = |time_ms| dataset().join_table(Some(KEY), &[timed(time_ms, "1")]);
    assert!(join(NOW_MS + 86_400_000).is_ok());

    let error = join(NOW_MS + 86_400_001).unwrap_err();
    assert!(error.is_bad_input() && error.to_string().contains("a day ahead"), "{error}");
}

#[test]
fn space_around_a_key_does_not_count() {
    let mut dataset = Dataset::of(&[request("a", 1, r#"{"customer":" C20 "}"#)]);
    assert_eq!(dataset.join_table(Some(KEY), &[label("C20", "1")]).unwrap().matched, 1);
}

#[test]
fn a_label_by_key_reaches_back_only_as_far_as_within() {
    let limited = || Dataset { label_settings: settings(15, Some(15)), ..dataset() };
    for (time_ms, expected) in [(25, "1,1,,,"), (35, ",1,1,,"), (36, ",,1,,"), (46, ",,,,")] {
        let mut by_table = limited();
        let report = by_table.join_table(Some(KEY), &[timed(time_ms, "1")]).unwrap();
        assert_eq!((by_table.text("label").as_str(), report.warning), (expected, None));

        let target = LabelTarget::Key { field: KEY.to_owned(), value: "7".to_owned() };
        let undated = LabelRecord { target, ..feedback("", json!(1), time_ms) };
        let mut by_feedback = limited();
        by_feedback.join(Labels::of_feedback(&[undated], Some(KEY))).unwrap();
        assert_eq!(by_feedback.text("label"), expected);
    }

    let error = limited().join_table(Some(KEY), &[label("7", "1")]).unwrap_err();
    assert!(error.is_bad_input() && error.to_string().contains("--time-column"), "{error}");
}

#[test]
fn a_label_whose_rows_span_more_than_the_delay_needs_within() {
    let last_warning = |delay_ms, times_ms: &[u64]| {
        let mut dataset = Dataset { label_settings: settings(delay_ms, None), ..dataset() };
        let mut warning = None;
        for time_ms in times_ms {
            warning =
                dataset.join_table(Some(KEY), &[timed(*time_ms, "1")]).unwrap().missing_within;
        }
        warning
    };

    assert!(last_warning(19, &[99]).unwrap().contains("`capture.labels.within`"));
    assert_eq!(last_warning(20, &[99]), None);
    assert_eq!(last_warning(19, &[15, 99]), None, "the first row keeps its earlier label");

    for label in [timed(99, "1"), label("7", "1")] {
        let label_settings = settings(19, Some(LabelSettings::ALL.0));
        let mut unlimited = Dataset { label_settings, ..dataset() };
        assert_eq!(unlimited.join_table(Some(KEY), &[label]).unwrap().missing_within, None);
        assert_eq!(unlimited.text("label"), "1,1,1,,");
    }
}

#[test]
fn without_settings_a_label_needs_within_once_its_rows_span_more_than_a_day() {
    for (gap_ms, is_needed) in [(86_400_000, false), (86_400_001, true)] {
        let body = format!(r#"{{"{KEY}":7}}"#);
        let mut dataset = Dataset::of(&[request("a", 1, &body), request("b", 1 + gap_ms, &body)]);
        let mut labels = Labels::of_table(Some(KEY));
        labels.add(timed(1 + gap_ms, "1")).unwrap();
        let mut join = Join::new(labels, &mut dataset.schema, 2 * gap_ms).unwrap();
        for bytes in dataset.files.values() {
            join.apply(TableFile::Memory(bytes)).unwrap();
        }
        assert_eq!(join.finish().missing_within.is_some(), is_needed);
    }
}

#[test]
fn a_label_that_is_sent_again_leaves_the_rows_beyond_a_new_within() {
    let mut dataset = dataset();
    dataset.join_table(Some(KEY), &[timed(35, "1")]).unwrap();
    dataset.join_table(None, &[label("b", "2")]).unwrap();

    dataset.label_settings = settings(5, Some(5));
    let report = dataset.join_table(Some(KEY), &[timed(35, "1")]).unwrap();

    assert_eq!((counts(&report), report.rows_cleared), (([1, 0], [0, 1, 1]), 1));
    assert_eq!(dataset.text("label"), ",2,1,,");
    assert_eq!(dataset.values("label_time")[0], Value::Null);
}

fn replace(dataset: &mut Dataset, key: Option<&str>, table: &[Label<'_>]) -> JoinReport {
    let mut labels = Labels::of_replacing_table(key);
    table.iter().try_for_each(|label| labels.add(*label)).unwrap();
    dataset.join(labels).unwrap()
}

#[test]
fn a_replacement_leaves_a_key_as_if_no_other_label_had_been_sent() {
    let other_key = Label { id: "8", ..timed(45, "1") };
    let tables = (0..16).step_by(3).map(|chosen: usize| {
        let labels = [timed(12, "1"), timed(25, "0"), timed(35, "1"), timed(99, "1")];
        let labels = labels.into_iter().enumerate().filter(|(bit, _)| chosen >> bit & 1 == 1);
        labels.map(|(_, label)| label).collect::<Vec<_>>()
    });
    let tables: Vec<_> = tables.collect();

    for within_ms in [None, Some(15)] {
        let labelled = |table: &[Label<'_>]| {
            let mut dataset = Dataset { label_settings: settings(99, within_ms), ..dataset() };
            dataset.join_table(Some(KEY), &[table, &[other_key]].concat()).unwrap();
            dataset
        };
        for (wrong, right) in tables.iter().flat_map(|a| tables.iter().map(move |b| (a, b))) {
            let mut corrected = labelled(wrong);
            replace(&mut corrected, Some(KEY), &[&right[..], &[label("7", "null")]].concat());
            for column in ["label", "label_time"] {
                let expected = labelled(right).values(column);
                assert_eq!(corrected.values(column), expected, "{wrong:?} {right:?}");
            }
        }
    }
}

#[test]
fn a_moved_label_counts_the_rows_that_keep_it_until_it_replaces() {
    let mut dataset = Dataset { label_settings: settings(15, Some(15)), ..dataset() };
    dataset.join_table(Some(KEY), &[timed(25, "1")]).unwrap();
    assert_eq!(dataset.join_table(Some(KEY), &[timed(25, "1")]).unwrap().rows_kept, 0);
    assert_eq!(dataset.join_table(Some(KEY), &[timed(35, "1")]).unwrap().rows_kept, 2);

    let report = replace(&mut dataset, Some(KEY), &[timed(35, "1")]);
    assert_eq!((counts(&report), report.rows_cleared), (([1, 0], [0, 1, 2]), 1));
    assert_eq!((report.rows_kept, report.warning), (0, None));
    assert_eq!(dataset.text("label"), ",1,1,,");
}

#[test]
fn a_null_in_a_replacement_withdraws_the_label_of_its_row_only() {
    let mut dataset = dataset();
    dataset.join_table(None, &[label("a", "1"), label("b", "1"), label("batch", "[1,1]")]).unwrap();

    let table = [label("a", "null"), Label { row: Some(1), ..label("batch", "null") }];
    let report = replace(&mut dataset, None, &table);
    assert_eq!((counts(&report), report.rows_cleared), (([2, 0], [0, 2, 0]), 2));
    assert_eq!(dataset.text("label"), ",1,,1,");
}

#[test]
fn outcomes_by_key_and_day_label_only_their_own_day_with_a_short_within() {
    let send = |within_ms| {
        let mut dataset = Dataset { label_settings: settings(99, within_ms), ..dataset() };
        dataset.join_table(Some(KEY), &[timed(10, "0")]).unwrap();
        let warning = dataset.join_table(Some(KEY), &[timed(30, "1")]).unwrap().warning;
        (dataset.text("label"), warning)
    };

    assert!(send(None).1.unwrap().contains("`capture.labels.within: 1h`"));
    assert_eq!(send(Some(1)), ("0,,1,,".to_owned(), None));
}
