use runyard_capture::record::{Outcome, RequestRecord};
use runyard_capture::{Extent, KeyExclusion, RowRange};
use runyard_types::{DurationMs, LabelSettings};

use crate::{Dataset, KEY, label, request};

/// Seven labelled rows, whose `n` is in order of time, in files that overlap in time.
fn dataset() -> Dataset {
    let mut dataset = Dataset::of(&[
        request("a", 10, r#"{"n":1}"#),
        request("batch", 30, r#"[{"n":3},{"n":0},{"n":4}]"#),
        request("c", 40, r#"{"n":5}"#),
    ]);
    dataset.append(&[
        request("b", 20, r#"{"n":2}"#),
        request("d", 40, r#"{"n":6}"#),
        request("e", 40, r#"{"n":7}"#),
        request("unlabelled", 99, r#"{"n":0}"#),
    ]);

    let mut labels = ["a", "b", "c", "d", "e"].map(|id| label(id, "1")).to_vec();
    labels.push(label("batch", "[1,null,0]"));
    dataset.join_table(None, &labels).unwrap();
    dataset
}

fn selected(dataset: &Dataset, skip_last: Option<Extent>, last: Option<Extent>) -> String {
    let mut digits: Vec<_> =
        match dataset.select(RowRange { skip_last, last, ..RowRange::default() }) {
            Ok(selection) => selection.text("n").replace(',', "").chars().collect(),
            Err(error) if error.is_empty_selection() => Vec::new(),
            Err(error) => panic!("{error}"),
        };
    digits.sort();
    digits.into_iter().collect()
}

#[test]
fn last_and_skip_last_split_the_labelled_rows_between_requests() {
    let dataset = dataset();
    for (extent, older, newer) in [
        (Extent::Rows(0), "1234567", ""),
        (Extent::Rows(2), "12345", "67"),
        (Extent::Rows(4), "12", "34567"),
        (Extent::Rows(u64::MAX), "", "1234567"),
        (Extent::Share(0.4), "1234", "567"),
        (Extent::Share(1.0), "", "1234567"),
        (Extent::Millis(10), "1234", "567"),
        (Extent::Millis(11), "12", "34567"),
        (Extent::Millis(u64::MAX), "", "1234567"),
    ] {
        assert_eq!(selected(&dataset, Some(extent), None), older, "{extent:?}");
        assert_eq!(selected(&dataset, None, Some(extent)), newer, "{extent:?}");
    }
}

#[test]
fn rows_without_their_request_are_never_selected() {
    let requests = [request("a", 10, r#"{"n":1}"#), request("photo", 20, "")];
    let select = |requests| {
        let mut dataset = Dataset::of(requests);
        dataset.join_table(None, &[label("a", "1"), label("photo", "1")]).unwrap();
        dataset.select(RowRange { last: Some(Extent::Rows(1)), ..RowRange::default() })
    };
    assert_eq!(select(&requests).unwrap(), select(&requests[..1]).unwrap());
    assert!(select(&requests[1..]).unwrap_err().to_string().contains("256 KiB"));
}

#[test]
fn both_extents_count_back_from_the_newest_labelled_row() {
    let dataset = dataset();
    assert_eq!(selected(&dataset, Some(Extent::Millis(5)), Some(Extent::Millis(25))), "234");
    assert_eq!(selected(&dataset, Some(Extent::Rows(6)), Some(Extent::Rows(1))), "");
}

#[test]
fn a_selection_does_not_change_with_files_that_it_does_not_use() {
    let mut dataset = dataset();
    let before = dataset.select(RowRange::default()).unwrap();
    dataset.append(&[request("f", 100, r#"{"n":0.5,"new":1}"#)]);

    assert_eq!(dataset.select(RowRange::default()).unwrap(), before);
}

#[test]
fn an_empty_selection_is_an_error_with_a_remedy() {
    let error = Dataset::of(&[request("a", 1, "{}")]).select(RowRange::default()).unwrap_err();
    assert!(error.to_string().contains("runyard deploy labels"), "{error}");

    let range = RowRange { skip_last: Some(Extent::Millis(1000)), ..RowRange::default() };
    assert_eq!(
        dataset().select(range).unwrap_err().to_string(),
        "`rows:` selects none of the 7 labelled rows, which are from 1970-01-01T00:00:00.01Z to \
         1970-01-01T00:00:00.04Z; make `skip-last` smaller or `last` larger, or wait for more labels"
    );
}

#[test]
fn labelled_request_that_failed_is_not_selected() {
    let refused = RequestRecord { outcome: Outcome::ClientError, ..request("b", 20, r#"{"n":2}"#) };
    let mut dataset = Dataset::of(&[request("a", 10, r#"{"n":1}"#), refused]);
    dataset.join_table(None, &[label("a", "1"), label("b", "1")]).unwrap();

    assert_eq!(selected(&dataset, None, None), "1");
    assert_eq!(selected(&dataset, None, Some(Extent::Rows(1))), "1");
}

fn delayed(default: Option<&str>) -> LabelSettings {
    LabelSettings { delay: DurationMs(100), default: default.map(str::to_owned), within: None }
}

fn known_at(labels: &LabelSettings, version_time_ms: u64) -> RowRange<'_> {
    RowRange { labels: Some(labels), version_time_ms, ..RowRange::default() }
}

/// Returns rows at the times 10, 20 and 30. The first and the last have this label.
fn reported(json: &str) -> Dataset {
    let requests =
        [("a", 10), ("b", 20), ("c", 30)].map(|(id, time)| request(id, time, r#"{"n":1}"#));
    let mut dataset = Dataset::of(&requests);
    dataset.join_table(None, &[label("a", json), label("c", json)]).unwrap();
    dataset
}

#[test]
fn row_counts_after_the_delay_with_its_label_or_the_default() {
    for (json, default, time_ms, expected) in [
        ("1", Some("0"), 119, "1"),
        ("1", Some("0"), 120, "1,0"),
        ("1", Some("0.5"), 130, "1,0.5,1"),
        ("1", None, 129, "1"),
        ("true", Some("0"), 120, "true,false"),
        (r#""fraud""#, Some(r#""ok""#), 120, "fraud,ok"),
    ] {
        let selection = reported(json).select(known_at(&delayed(default), time_ms)).unwrap();
        assert_eq!(selection.text("label"), expected);
    }

    let early = reported("1").select(known_at(&delayed(Some("0")), 99)).unwrap_err();
    assert!(early.is_empty_selection() && early.to_string().contains("delay"), "{early}");
    let unfit = reported("1").select(known_at(&delayed(Some(r#""ok""#)), 130)).unwrap_err();
    assert!(unfit.is_bad_input() && !unfit.is_empty_selection(), "{unfit}");
}

#[test]
fn last_counts_back_from_the_newest_known_label_and_only_defaults_warn() {
    let labels = delayed(Some("0"));
    let range = RowRange { last: Some(Extent::Millis(5)), ..known_at(&labels, 125) };
    let (selection, warnings) = reported("1").select_with_warnings(range).unwrap();
    assert_eq!(selection.text("request_id"), "b");
    assert!(warnings.contains("have the default label"), "{warnings}");
}

#[test]
fn old_dip_in_labelling_only_warns() {
    let ids = Vec::from_iter((0..400).map(|number: u64| number.to_string()));
    let requests = ids.iter().zip(0..).map(|(id, time)| request(id, time, r#"{"x":1}"#));
    let mut dataset = Dataset::of(&Vec::from_iter(requests));
    let labels = ids[..100].iter().chain([&ids[150]]).chain(&ids[200..]).map(|id| label(id, "1"));
    dataset.join_table(None, &Vec::from_iter(labels)).unwrap();

    let (_, warnings) = dataset.select_with_warnings(RowRange::default()).unwrap();
    assert!(warnings.contains("may not be typical"), "{warnings}");
}

#[test]
fn sparse_newest_labels_need_a_delay_and_renamed_fields_warn() {
    let ids = Vec::from_iter((0..200).map(|number: u64| number.to_string()));
    let requests = ids.iter().zip(0..).map(|(id, time)| request(id, time, r#"{"status":"new"}"#));
    let mut dataset = Dataset::of(&Vec::from_iter(requests));
    let labels = ids[..100].iter().chain([&ids[150]]).map(|id| label(id, "1"));
    dataset.join_table(None, &Vec::from_iter(labels)).unwrap();

    let Err(error) = dataset.select_with_warnings(RowRange::default()) else { panic!("selected") };
    assert!(error.is_bad_input() && !error.is_empty_selection(), "{error}");
    assert!(error.to_string().contains("labels.delay"), "{error}");

    let older = RowRange { skip_last: Some(Extent::Rows(1)), ..RowRange::default() };
    let (_, warnings) = dataset.select_with_warnings(older).unwrap();
    assert!(!warnings.contains("delay") && warnings.contains("“status”"), "{warnings}");
    assert!(warnings.contains("all 100 selected rows have the same label"), "{warnings}");
}

#[test]
fn returning_key_is_kept_out_of_training_or_test() {
    let mut dataset = Dataset::of(&[request("a", 10, r#"[{"customer":1},{"customer":2}]"#)]);
    dataset.append(&[request("b", 20, r#"[{"customer":"2"},{"customer":"x"}]"#)]);
    dataset.join_table(None, &[label("a", "[0,1]"), label("b", "[1,0]")]).unwrap();

    let excluding = |key, of_newer_rows| RowRange {
        exclusion: Some(KeyExclusion { key, of_newer_rows }),
        ..RowRange::default()
    };
    let cut = Some(Extent::Millis(5));
    let training = dataset.select(RowRange { skip_last: cut, ..excluding(KEY, true) }).unwrap();
    let test = dataset.select(RowRange { last: cut, ..excluding(KEY, false) }).unwrap();
    assert_eq!([training.text(KEY), test.text(KEY)], ["1", "x"]);

    let error = dataset.select(RowRange { last: cut, ..excluding("typo", false) }).unwrap_err();
    assert!(error.to_string().contains("no value of the key"), "{error}");
}

#[test]
fn share_of_a_sorted_table_is_an_even_sample() {
    let ids = Vec::from_iter((100..300).map(|number: u64| number.to_string()));
    let requests = ids.iter().map(|id| request(id, 10, r#"{"n":1}"#));
    let mut dataset = Dataset::of(&Vec::from_iter(requests));
    let labels = ids.iter().map(|id| label(id, &id[..1]));
    dataset.join_table(None, &Vec::from_iter(labels)).unwrap();

    let range = RowRange { last: Some(Extent::Share(0.2)), ..RowRange::default() };
    let labels = dataset.select(range).unwrap().text("label");
    assert!((18..=22).contains(&labels.matches('1').count()), "{labels}");
}
