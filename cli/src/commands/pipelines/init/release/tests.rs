use runyard_pipeline::ExampleColumns;

use super::*;

const TABLE: (&str, &str) = ("test.csv", "age,left\n30,yes\n40,no\n");

/// Answers the questions about `from` in a directory with `files`. Returns the outcome, and the questions.
fn answered(
    files: &[(&str, &str)],
    from: &str,
    args: &ReleaseArgs,
    typed: &str,
) -> (Result<(TestData, Scoring)>, String) {
    let dir = tempfile::tempdir().expect("a directory");
    for (name, text) in files {
        let path = dir.path().join(name);
        fs_err::create_dir_all(path.parent().expect("has one")).expect("is created");
        fs_err::write(path, text).expect("is written");
    }
    let in_dir = |text: &str| text.replace("DIR", &dir.path().display().to_string());
    let args = ReleaseArgs {
        label: args.label.as_deref().map(in_dir),
        files: args.files.iter().map(|it| in_dir(it)).collect(),
        ..args.clone()
    };
    let mut dialogue =
        Dialogue { keyboard: typed.as_bytes(), terminal: Vec::new(), is_silent: typed.is_empty() };
    let outcome = select_test(&args, TestSource::local(dir.path(), from), &mut dialogue)
        .and_then(|source| judge(&args, &source, dir.path(), &mut dialogue));
    (outcome, String::from_utf8_lossy(&dialogue.terminal).into_owned())
}

fn flags(label: Option<&str>, metric: &str) -> ReleaseArgs {
    let [metric, bound, margin] = [metric, "0.8", "2pt"].map(|it| Some(it.to_owned()));
    ReleaseArgs { label: label.map(str::to_owned), metric, bound, margin, ..ReleaseArgs::default() }
}

fn described(files: &[(&str, &str)], from: &str, args: &ReleaseArgs) -> Result<TestData, String> {
    answered(files, from, args, "").0.map(|(data, _)| data).map_err(|error| error.render())
}

fn columns(data: &TestData) -> &ExampleColumns {
    let ExampleLayout::Rows(columns) = &data.examples.layout else { panic!("{data:?}") };
    columns
}

#[test]
fn wrong_answer_is_explained_and_asked_again() {
    let typed = "\nLeft\nleft\nf1\nf1:yes\n80\n80%\n\n";
    let (outcome, shown) = answered(&[TABLE], "test.csv", &ReleaseArgs::default(), typed);
    let (data, Scoring { metric, bound, margin }) = outcome.expect("is complete");
    assert_eq!(columns(&data).label.as_deref(), Some("left"));
    assert_eq!([metric.name(), &bound, &margin], ["f1:yes", "80%", "2pt"]);
    assert!(shown.contains("no column `Left`") && shown.contains("such as 0.8"), "{shown}");

    let (outcome, _) = answered(&[TABLE], "test.csv", &ReleaseArgs::default(), "left\n");
    assert!(outcome.is_err(), "the end of the input cancels");
}

#[test]
fn holdout_takes_the_answers_about_the_first_test_but_not_its_examples() {
    let args = ReleaseArgs::default();
    let (first, scoring) =
        answered(&[TABLE], "test.csv", &args, "left\nf1:yes\n80%\n\n").0.expect("is complete");
    let dir = tempfile::tempdir().expect("a directory");
    // The first test's dialogue still has the terminal.
    let _first = Dialogue::on_terminal();
    let holdout = |name: &str| {
        fs_err::write(dir.path().join(name), TABLE.1).expect("is written");
        holdout_data(&args, (&first, &scoring), &TestSource::local(dir.path(), name), dir.path())
    };

    assert_eq!(columns(&holdout("other.csv").expect("is read")).label.as_deref(), Some("left"));
    assert!(holdout("test.csv").expect_err("is the first test").message().contains("overlap"));
}

#[test]
fn flags_are_not_asked_for_and_missing_ones_are_named() {
    let args = ReleaseArgs {
        test_data: Some("test.csv".into()),
        bound: None,
        margin: None,
        ..flags(Some("age"), "mae")
    };
    let (outcome, shown) = answered(&[TABLE], "test.csv", &args, "5\n\n0.5\n");
    assert_eq!(outcome.expect("is complete").1.margin, "0.5");
    assert!(shown.starts_with("What is the highest acceptable mae?") && !shown.contains("2pt"));

    let error = args.require_all(None).expect_err("two are missing");
    assert!(error.message().contains("needs --bound, --margin;"), "{error}");
}

#[test]
fn own_metric_needs_a_direction_and_no_label() {
    let (outcome, shown) =
        answered(&[TABLE], "test.csv", &ReleaseArgs::default(), "-\nBLEU\nup\nmax\n25\n0.5\n");
    let (data, scoring) = outcome.expect("is complete");
    assert!(
        columns(&data).label.is_none()
            && scoring.metric.needs_score()
            && shown.contains("max or min?")
    );

    let refusal = described(&[TABLE], "test.csv", &flags(None, "BLEU")).expect_err("has no goal");
    assert!(refusal.contains("--goal max"), "{refusal}");
}

#[test]
fn folder_needs_no_label_and_is_uploaded_if_git_ignores_some_of_it() {
    let mut files = vec![("val/cat/1.jpg", "a"), ("val/dog/1.png", "b"), (".git/HEAD", "")];
    let data = described(&files, "val", &flags(None, "accuracy")).expect("fits");
    assert_eq!((data.paths, data.ignored_paths.len()), (vec!["val".to_owned()], 0));

    files.push((".gitignore", "*.jpg"));
    let data = described(&files, "val", &flags(None, "accuracy")).expect("fits");
    assert!(data.ignored_paths.contains("val"));
}

#[test]
fn second_folder_has_the_labels() {
    let files = [("images/1.jpg", "a"), ("masks/1_mask.png", "b")];
    let args = ReleaseArgs { goal: Some("max".into()), ..flags(Some("DIR/masks"), "dice") };
    assert_eq!(described(&files, "images", &args).expect("fits").paths, ["images", "masks"]);

    let refusal =
        described(&files, "images", &flags(None, "accuracy")).expect_err("has no classes");
    assert!(refusal.contains("second folder"), "{refusal}");
}

#[test]
fn files_that_a_table_names_are_part_of_the_test_and_give_the_ids() {
    for (cell, folder) in
        [("data/pics/a/1.jpg", ""), ("pics/a/1.jpg", "data"), ("1.jpg", "data/pics/a")]
    {
        let table = format!("image,label\n{cell},cat\n");
        let files = [
            ("data/test.csv", table.as_str()),
            ("data/pics/a/1.jpg", "x"),
            ("data/train/9.jpg", "y"),
        ];
        let data =
            described(&files, "data/test.csv", &flags(Some("label"), "accuracy")).expect(cell);
        assert_eq!(data.paths, ["data/pics/a", "data/test.csv"]);
        assert_eq!(
            (&columns(&data).id, &*columns(&data).files["image"]),
            (&ExampleId::Column("image".into()), folder)
        );
    }
}

#[test]
fn folder_of_named_files_is_not_guessed() {
    let files = [("t.csv", "image,label\n1.jpg,cat\n"), ("test/1.jpg", "x"), ("train/1.jpg", "y")];
    let args = flags(Some("label"), "accuracy");
    assert!(described(&files, "t.csv", &args).expect_err("two fit").contains("--files image=test"));

    let args = ReleaseArgs { files: vec!["image=DIR/test".into()], ..args };
    assert_eq!(described(&files, "t.csv", &args).expect("fits").paths, ["t.csv", "test"]);
}

#[test]
fn repeated_init_keeps_the_ids_after_a_new_column() {
    let pipeline = "version: 3\nname: p\nstages:\n  t: { run: x, outputs: { m: m } }\n  e:\n    run: x\n    \
                    evaluates: { model: t.m }\n    examples: { from: t.csv, id: [a], label: y }\n";
    let (table, args) = (("t.csv", "a,b,y\n1,2,0\n"), flags(Some("y"), "accuracy"));
    let id = |files: &[(&str, &str)]| {
        columns(&described(files, "t.csv", &args).expect("fits")).id.clone()
    };
    assert_eq!(id(&[table]), ExampleId::Hash(vec!["a".into(), "b".into()]));
    assert_eq!(id(&[table, ("runyard.yaml", pipeline)]), ExampleId::Hash(vec!["a".into()]));
}

#[test]
fn init_refuses_what_the_stage_would() {
    for table in ["x,y\n1,0\n2,\n", "x,y\n1,0\n2,NA\n", "x,y\n1,0\nTotal,\n"] {
        let refusal = described(&[("t.csv", table)], "t.csv", &flags(Some("y"), "accuracy"));
        assert!(refusal.expect_err(table).contains("line 3: it has no `y`"), "{table}");
    }
}

#[test]
fn table_of_all_folds_is_refused_and_its_files_may_be_in_a_sibling_folder() {
    let table = ("d/meta/t.csv", "clip,fold,y\n1.wav,1,a\n2.wav,2,b\n");
    let (files, args) =
        ([table, ("d/audio/1.wav", ""), ("d/audio/2.wav", "")], flags(Some("y"), "accuracy"));
    let refusal = described(&files, table.0, &args).expect_err("has two folds");
    assert!(refusal.contains("--where fold=VALUE") && refusal.contains("--all-rows"), "{refusal}");
    let all_rows = ReleaseArgs { all_rows: true, ..args.clone() };
    assert_eq!(described(&files, table.0, &all_rows).expect("fits").paths[0], "d/audio");

    let args = ReleaseArgs { filter: vec!["fold=1".into()], ..args };
    let notes = described(&files, table.0, &args).expect("fits").notes.concat();
    assert!(notes.contains("has 1 example"), "{notes}");
    assert!(
        described(&[table], table.0, &args).expect("fits").gaps[0].contains("--files clip=FOLDER")
    );
}

#[test]
fn data_in_another_format_needs_the_users_function() {
    let (files, args) = ([("test_batch", "pickled")], flags(None, "accuracy"));
    assert!(
        described(&files, "test_batch", &args)
            .expect_err("is no table")
            .contains("--read-by-script")
    );

    let test_data =
        described(&files, "test_batch", &ReleaseArgs { read_by_script: true, ..args }).ok();
    let options = ReleaseOptions { test_data, ..ReleaseOptions::default() };
    assert_eq!(
        options.unfilled_functions(&options.evaluation_script()),
        ["predict()", "examples()"]
    );
}

#[test]
fn id_column_is_offered_in_place_of_a_hash() {
    let notes = |table, id: Option<&str>| {
        let args = ReleaseArgs { id: id.map(str::to_owned), ..flags(Some("left"), "accuracy") };
        described(&[("test.csv", table)], "test.csv", &args).expect("fits").notes.concat()
    };
    let with_ids = "shop_id,Customer ID,left\n1,a,yes\n1,b,no\n";
    assert!(notes(TABLE.1, None).contains("`--id COLUMN`"));
    assert!(notes(with_ids, None).contains("from the column `Customer ID`"));
    assert!(!notes(with_ids, Some("Customer ID")).contains("--id"));
}

#[test]
fn plain_test_of_a_folder_with_several_splits_is_named() {
    let args = flags(Some("left"), "accuracy");
    let of_tables = |names: &[&str]| {
        let files = Vec::from_iter(names.iter().map(|name| (*name, TABLE.1)));
        described(&files, "d", &args).expect("fits")
    };
    assert_eq!(of_tables(&["d/train.csv", "d/dev.csv", "d/test.csv"]).examples.from, "d/test.csv");
    assert_eq!(of_tables(&["d/train/0.csv", "d/val/0.csv"]).examples.from, "d/val");
    let sharded = of_tables(&["d/train-0.csv", "d/test-0.csv", "d/test-1.csv"]);
    assert_eq!(columns(&sharded).filter["split"], "test");
    assert_eq!(sharded.notes[0], "the test has 4 examples");

    let files = ["i/train/1.jpg", "i/val/2.jpg", "m/train/1.png", "m/val/2.png"].map(|it| (it, ""));
    let args = ReleaseArgs { goal: Some("max".into()), ..flags(Some("DIR/m"), "dice") };
    assert_eq!(described(&files, "i", &args).expect("fits").paths, ["i/val", "m/val"]);
}

#[test]
fn sidecars_and_classes_are_not_selected_as_the_test() {
    let scores = r#"{"loss": 0.1}"#;
    let files = [
        ("d/rows.csv", TABLE.1),
        ("d/train_results.json", scores),
        ("d/eval_results.json", scores),
    ];
    let data = described(&files, "d", &flags(Some("left"), "accuracy"));
    assert_eq!(data.expect("fits").examples.from, "d");

    let files = ["d/bus/1.jpg", "d/car/2.jpg", "d/test/3.jpg", "d/train/4.jpg", "d/train/5.jpg"];
    let data = described(&files.map(|it| (it, "")), "d", &flags(None, "accuracy"));
    assert_eq!(data.expect("fits").examples.from, "d");
}

#[test]
fn unclear_split_is_asked_for() {
    let files = ["d/train.csv", "d/test_a.csv", "d/test_b.csv"].map(|name| (name, TABLE.1));
    let args = flags(Some("left"), "accuracy");
    assert!(described(&files, "d", &args).expect_err("two fit").contains("test_b.csv"));

    let (outcome, _) = answered(&files, "d", &args, "train.csv\ntest_b.csv\n");
    assert_eq!(outcome.expect("is complete").0.examples.from, "d/test_b.csv");
}

#[test]
fn metadata_file_is_the_table_of_its_folder() {
    let table = ("d/metadata.csv", "file_name,pet\ncam0/1.jpg,cat\ncam1/2.jpg,dog\n");
    let (files, args) =
        ([table, ("d/cam0/1.jpg", ""), ("d/cam1/2.jpg", "")], flags(Some("pet"), "accuracy"));
    let data = described(&files, "d", &args).expect("fits");
    assert_eq!((&*data.examples.from, &*columns(&data).files["file_name"]), (table.0, "d"));
}

#[test]
fn label_that_names_a_chat_is_its_last_message() {
    let chat = |answer: &str| {
        let question = r#"{"role": "user", "content": "Q"}"#;
        format!(r#"{{"messages": [{question}, {{"role": "assistant", "content": "{answer}"}}]}}"#)
    };
    let rows = ["yes", "no"].map(chat).join("\n");
    let args = flags(Some("messages"), "accuracy");
    let data = described(&[("t.jsonl", rows.as_str())], "t.jsonl", &args).expect("fits");
    assert_eq!(columns(&data).label.as_deref(), Some("messages[-1]"));
    assert_eq!(columns(&data).id, ExampleId::Hash(vec!["messages".to_owned()]));
}

#[test]
fn metadata_file_above_the_splits_is_narrowed_to_the_test() {
    let table =
        ("d/metadata.csv", "file_name,pet\ntrain/1.jpg,cat\ntest/2.jpg,cat\ntest/3.jpg,dog\n");
    let files = [table, ("d/train/1.jpg", ""), ("d/test/2.jpg", ""), ("d/test/3.jpg", "")];
    for from in ["d", table.0] {
        let data = described(&files, from, &flags(Some("pet"), "accuracy")).expect(from);
        assert_eq!((&*data.examples.from, &*columns(&data).filter["split"]), (table.0, "test"));
        assert_eq!(data.notes[0], "the test has 2 examples");
    }
}
