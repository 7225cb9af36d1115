use runyard_capture::record::{Outcome, RequestRecord};
use runyard_capture::{Extent, RowRange};

use crate::{Dataset, label, request};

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
    let mut digits: Vec<_> = match dataset.select(RowRange { skip_last, last }) {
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

    let range = RowRange { skip_last: Some(Extent::Millis(1000)), last: None };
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
