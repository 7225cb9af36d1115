use super::*;

/// `files` has words such as `train.csv=a`, with the content after the `=`. A source that ends in `*`
/// has an `include`.
fn input(reader: &str, source: &str, files: &str) -> DataInput {
    let files = files.split(' ').filter_map(|file| file.split_once('='));
    let file = |(path, content): (&str, &str)| DataFile {
        path: path.to_owned(),
        content: Digest::of(content.as_bytes()),
    };
    DataInput {
        reader: reader.to_owned(),
        name: Some("data".to_owned()),
        source: source.trim_end_matches('*').to_owned(),
        may_be_split: !source.ends_with('*'),
        is_direct: true,
        made_by: BTreeSet::new(),
        files: files.map(file).collect(),
        mount_part: MountPart::default(),
    }
}

fn finding(test: &[DataInput], training: &[DataInput]) -> &'static str {
    match find_leaks(test, training).first().map(|leak| leak.kind) {
        None => "nothing",
        Some(
            LeakKind::Certain
            | LeakKind::MissingGap
            | LeakKind::SharedOutcomes
            | LeakKind::Champion,
        ) => "certain",
        Some(LeakKind::SharedSource) => "note",
        Some(LeakKind::HeldOutInput) => "held out",
    }
}

#[test]
fn validation_input_of_the_training_is_not_its_training_data() {
    let test = input("eval", "file:b.csv", "b.csv=b");
    let val = DataInput { name: Some("val".to_owned()), ..input("train", "file:b.csv", "b.csv=b") };
    assert_eq!(finding(&[test], &[input("train", "file:a.csv", "a.csv=a"), val]), "held out");
}

#[test]
fn parts_of_a_share_are_a_leak_if_they_are_the_same_files() {
    let part = |reader: &str, (include, paths): (&str, &str)| {
        let words = |text: &str| Vec::from_iter(text.split_whitespace().map(str::to_owned));
        let paths = (!paths.is_empty()).then(|| words(paths));
        let mount_part = MountPart { include: words(include), paths };
        DataInput { mount_part, ..input(reader, "dataset://a@1*", "=share") }
    };
    for (train, test, expected) in [
        (("train/", "train/a"), ("test/", "test/a"), "nothing"),
        (("", "test/a train/a"), ("test/", "test/a"), "nothing"),
        (("test/**", "test/a"), ("test/", "test/a"), "certain"),
        (("", ""), ("test/", ""), "nothing"),
        (("test/", ""), ("test/", ""), "certain"),
    ] {
        let found = finding(&[part("eval", test)], &[part("train", train)]);
        assert_eq!(found, expected, "{train:?} and {test:?}");
    }
}

#[test]
fn copies_are_leaks_but_splits_are_not() {
    let both = "train/x.csv=a test/x.csv=b";
    for (train, test, expected) in [
        (("dataset://a@1", "x.csv=a"), ("dataset://b@1", "x.csv=a"), "certain"),
        (("dataset://a@1", "x.csv=a"), ("file:y.csv", "y.csv=a"), "certain"),
        (("dataset://a@1", "1.csv=a 2.csv=b"), ("dataset://ab@1", "2.csv=b"), "certain"),
        (("dataset://a@1*", "train/x.csv=a"), ("dataset://a@1*", "train/x.csv=a"), "certain"),
        (("dataset://a@1*", "train/x.csv=a"), ("dataset://a@1*", "test/x.csv=a"), "certain"),
        (("dataset://a@1", "x.csv=a"), ("dataset://a@latest", "x.csv=a"), "note"),
        (("dataset://a@1", both), ("dataset://a@1", both), "note"),
        (("mount:/data", "=a"), ("mount:/data", "=a"), "note"),
        (("dataset://a@1", "x.csv=a"), ("dataset://b@1", "x.csv=b"), "nothing"),
        (("dataset://a@1*", "train/x.csv=a"), ("dataset://a@1*", "test/x.csv=b"), "nothing"),
        (("dataset://a@1*", "train/x.csv=a"), ("dataset://a@1", both), "nothing"),
        (("dataset://a@2", "1.csv=a 2.csv=b"), ("dataset://a@1*", "2.csv=b"), "nothing"),
        (("file:data", "1.csv=a new/2.csv=b"), ("file:data/new", "2.csv=b"), "nothing"),
        (("dataset://a@1", both), ("file:x.csv", "x.csv=b"), "nothing"),
    ] {
        let found = finding(&[input("eval", test.0, test.1)], &[input("train", train.0, train.1)]);
        assert_eq!(found, expected, "{train:?}, {test:?}");
    }
}

#[test]
fn shared_corpus_beside_own_examples_is_no_leak() {
    let inputs = |reader, labels: &str| {
        [input(reader, "dataset://images@1", "1.jpg=a"), input(reader, reader, labels)]
    };
    assert_eq!(finding(&inputs("eval", "b.csv=b"), &inputs("train", "c.csv=c")), "nothing");
    assert_eq!(finding(&inputs("eval", "b.csv=c"), &inputs("train", "c.csv=c")), "certain");
}

#[test]
fn stage_that_made_the_test_data_may_have_read_it() {
    let raw = DataInput { is_direct: false, ..input("split", "dataset://raw@1", "x.csv=a") };
    let mut test = input("eval", "other.rows", "rows.csv=a");
    assert_eq!(finding(std::slice::from_ref(&test), std::slice::from_ref(&raw)), "certain");

    test.made_by.insert("split".to_owned());
    assert_eq!(finding(&[test], &[raw]), "nothing");
}
