//! Tests the search for a test's rows in training data, without settings.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use runyard_checks::{CopyCounter, RowSearch, TestColumns};
use runyard_tables::TableFile;

use crate::samples::Random;

fn table(header: &str, rows: Range<u32>, row: impl Fn(u32) -> String) -> (String, Vec<u8>) {
    let rows: String = rows.map(|number| row(number) + "\n").collect();
    ("rows.csv".to_owned(), format!("{header}\n{rows}").into_bytes())
}

/// Returns the number of copies, if the gate would ask. The first of `files` is the test.
fn copied(files: &[(String, Vec<u8>)], settings: &TestColumns) -> Option<usize> {
    let mut search = RowSearch::new(settings.clone());
    let (path, bytes) = &files[0];
    search.add_test(path, path, TableFile::Shared(Arc::new(bytes.clone()))).expect("a table");
    for (path, bytes) in &files[1..] {
        let result = search.add(path, path, &TableFile::Memory(bytes));
        assert_eq!(result.is_err(), path.starts_with("bad"), "{path}");
    }
    search.take_copies().map(|copies| copies.copied)
}

#[test]
fn copies_are_found_in_other_columns_and_without_their_id() {
    let test = table("key,x,label", 0..200, |it| format!("t{it},{it},{}", it % 2));
    let training = |rows| table("Label,extra,x", rows, |it| format!("{},e,{it}.0", it % 2));
    let settings = TestColumns { id: Some("key".into()), ..TestColumns::default() };

    assert_eq!(copied(&[test.clone(), training(170..9000)], &settings), Some(30));
    assert_eq!(copied(&[test.clone(), training(198..9000)], &settings), None);
    assert_eq!(copied(&[test, training(200..9000)], &settings), None);
}

#[test]
fn rows_that_repeat_by_chance_are_no_copies() {
    // The second test has no duplicates of its own, but the training data shows that rows repeat.
    for values in [7, 300] {
        let side = |rows| table("id,x,label", rows, |it| format!("{it},{},a", it % values));
        assert_eq!(copied(&[side(0..100), side(100..9000)], &TestColumns::default()), None);
    }
}

#[test]
fn independent_samples_rarely_look_copied() {
    let sources: [fn(&mut Random) -> u64; 5] = [
        |random| random.below(8),
        |random| random.below(1000),
        |random| random.below(10_000),
        |random| (1.0 - random.uniform()).powi(-5) as u64,
        // Free text, of which a part comes from templates.
        |random| {
            let values = if random.uniform() < 0.1 { 50 } else { u64::MAX };
            random.below(values)
        },
    ];

    let mut random = Random::new(1);
    for (source, draw) in sources.into_iter().enumerate() {
        for (test_rows, training_rows) in [(20, 100), (20, 2000), (200, 50), (200, 1000)] {
            let alarms = (0..100).filter(|_| {
                let mut counter = CopyCounter::new((0..test_rows).map(|_| draw(&mut random)));
                (0..training_rows).for_each(|_| counter.add(draw(&mut random), ""));
                counter.finish().is_some_and(|copies| copies.exceed_chance())
            });
            let alarms = alarms.count();
            assert!(alarms <= 4, "source {source}, {test_rows} and {training_rows} rows: {alarms}");
        }
    }
}

#[test]
fn table_that_shares_only_a_key_has_no_copies() {
    let test = table("customer,label", 0..100, |it| format!("{it},1"));
    let features = table("customer,age", 0..900, |it| format!("{it},30"));
    assert_eq!(copied(&[test, features], &TestColumns::default()), None);
}

#[test]
fn only_selected_rows_are_the_test_and_a_bad_table_is_named() {
    let split = |number| if number < 50 { "test" } else { "train" };
    let all = table("x,split", 0..200, |it| format!("{it},{}", split(it)));
    let training = |rows| table("x,split", rows, |it| format!("{it},train"));
    let filter = [("split".into(), "test".into())].into();
    let settings = TestColumns { filter, ..TestColumns::default() };

    let selected_by_name = table("x", 0..50, |it| it.to_string());
    assert_eq!(copied(&[selected_by_name, training(0..200)], &settings), Some(50));
    assert_eq!(copied(&[all.clone(), training(50..200)], &settings), None);
    let files = [all, ("bad.parquet".into(), b"no".to_vec()), training(0..200)];
    assert_eq!(copied(&files, &settings), Some(50));
}

#[test]
fn title_above_a_training_tables_header_hides_no_copies() {
    let test = table("x,label", 0..100, |it| format!("{it},a"));
    for (header, delimiter) in [
        ("Export, March\r\n\r\nx;label", ';'),
        ("Export,\n,\n\"X\",\"Label\"", ','),
        ("# by label\n# 5\" disks\nx,label", ','),
    ] {
        let files = [test.clone(), table(header, 70..500, |it| format!("{it}{delimiter}a"))];
        assert_eq!(copied(&files, &TestColumns::default()), Some(30), "{header}");
    }
}

#[test]
fn text_in_another_unicode_form_is_a_copy() {
    let side = |word: &str, rows| table(word, rows, |it| format!("{word} {it}"));
    let files = [side("caf\u{e9}", 0..100), side("cafe\u{301}", 70..20_000)];
    assert_eq!(copied(&files, &TestColumns::default()), Some(30));
}

#[test]
fn copies_are_counted_beyond_the_keys_that_are_remembered() {
    let mut counter = CopyCounter::new(1_099_970..1_100_070_u32);
    (0..1_100_000).for_each(|key| counter.add(key, "last.csv"));
    let copies = counter.finish().expect("copies");
    assert_eq!((copies.copied, copies.by_chance, copies.location.as_str()), (30, 0, "last.csv"));
}

#[test]
fn paths_select_the_rows_and_files_of_a_table_without_a_split() {
    let row = |it: u32| format!("{}/{it}.jpg,a", if it < 60 { "test" } else { "train" });
    let list = |rows: Range<u32>| table("file,label", rows, row);
    let settings = TestColumns {
        id: None,
        filter: [("split".into(), "test".into())].into(),
        files: [("file".into(), "root".into())].into(),
    };
    assert_eq!(copied(&[list(0..120), list(60..120)], &settings), None);
    assert_eq!(copied(&[list(0..120), list(40..120)], &settings), Some(20));

    let named = |path: &str, bytes: Vec<u8>| {
        let mut search = RowSearch::new(settings.clone());
        search.add_test(path, path, TableFile::Shared(Arc::new(bytes))).expect("a table");
        Vec::from_iter(search.named_files())
    };
    assert_eq!(named("all.csv", list(59..61).1), ["root/test/59.jpg"]);
    assert_eq!(named("test.csv", list(59..61).1), ["root/test/59.jpg", "root/train/60.jpg"]);
    let with_column = b"file,split\ntest/1.jpg,train\ntrain/2.jpg,test\n".to_vec();
    assert_eq!(named("all.csv", with_column), ["root/train/2.jpg"]);
    let padded = b"file, split\n1.jpg, train\n2.jpg, test\n".to_vec();
    assert_eq!(named("all.csv", padded), ["root/2.jpg"]);
}

#[test]
fn equal_paths_are_copies_only_if_they_name_the_same_files() {
    let list = |path: &str, rows: Range<u32>| {
        (path.to_owned(), table("file_name,label", rows, |it| format!("{it}.png,{}", it % 2)).1)
    };
    for (test, training, folder, expected) in [
        ("test/metadata.csv", "train/metadata.csv", None, None),
        ("a/metadata.csv", "b/metadata.csv", Some("a"), None),
        ("d/test.csv", "d/train.csv", Some("d/test_images"), None),
        ("d/test.csv", "d/train.csv", Some("d/images"), Some(20)),
    ] {
        for id in [None, Some("file_name".to_owned())] {
            let files =
                BTreeMap::from_iter(folder.map(|it: &str| ("file_name".to_owned(), it.to_owned())));
            let settings = TestColumns { id, files, ..TestColumns::default() };
            let tables = [list(test, 0..60), list(training, 40..300)];
            assert_eq!(copied(&tables, &settings), expected, "{test}, {folder:?}");
        }
    }
}
