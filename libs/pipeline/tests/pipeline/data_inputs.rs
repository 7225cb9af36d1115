//! Tests dataset and remote inputs, `include:`, `checks:`, `register:` and data triggers.

use runyard_pipeline::{
    CheckLimit, ColumnType, IncludeFilter, Input, RegisterAs, RemoteSource, Source, ValueRange,
};

use crate::common::{clean, name, only, task, with_stages, with_task};

fn input(text: &str) -> Input {
    task(&format!("inputs: {{ i: {text} }}")).inputs[&name("i")].clone()
}

#[test]
fn dataset_and_remote_sources_print_in_a_form_that_parses_again() {
    for (written, printed) in [
        ("dataset://clicks", "dataset://clicks@latest"),
        ("dataset://clicks@3", "dataset://clicks@3"),
        ("dataset://clicks@stable", "dataset://clicks@stable"),
        ("s3://bucket/", "s3://bucket"),
        ("s3://bucket/day=1/ä b/", "s3://bucket/day=1/ä b/"),
        ("https://example.org/a.csv?v=2", "https://example.org/a.csv?v=2"),
        ("http://127.0.0.1:8000/a.csv", "http://127.0.0.1:8000/a.csv"),
        ("hf://gpt2", "hf://gpt2@main"),
        ("hf://models/Org/Name-1.5@refs/pr/3", "hf://Org/Name-1.5@refs/pr/3"),
        ("hf://datasets/org/name@v1", "hf://datasets/org/name@v1"),
    ] {
        let source = input(&format!("'{written}'")).source;
        assert_eq!(source.to_string(), printed);
        assert_eq!(input(&format!("'{printed}'")).source, source);
    }
    let checked =
        input(&format!("{{ from: 'http://example.org/a', sha256: {} }}", "AB".repeat(32)));
    let (url, sha256) = ("http://example.org/a".to_owned(), Some("ab".repeat(32)));
    assert_eq!(checked.source, Source::Remote(RemoteSource::Https { url, sha256 }));
}

#[test]
fn invalid_data_inputs_are_explained() {
    let checks = |checks: &str| format!("{{ from: 'dataset://d', checks: [{checks}] }}");
    for (input, words) in [
        ("'dataset://d@0'".to_owned(), "versions start at 1"),
        ("'dataset://D'".to_owned(), "RY0109"),
        ("'s3://key:secret@bucket/a'".to_owned(), "come from the secrets"),
        ("'s3://bucket/a/../b'".to_owned(), "`..` component"),
        ("'s3://bucket/*.csv'".to_owned(), "select files with `include`"),
        ("'https://me:password@example.org/a'".to_owned(), "user name or password"),
        ("'http://example.org/a'".to_owned(), "add `sha256`"),
        ("'http://127.0.0.1.example.org/a'".to_owned(), "add `sha256`"),
        ("{ from: 'https://example.org/a', sha256: abc }".to_owned(), "64 hexadecimal"),
        ("'hf://org/name/config.json'".to_owned(), "select files with `include`"),
        ("{ from: 's3://b/a', connection: 'http://h' }".to_owned(), "not a prefix of secrets"),
        ("{ from: 's3://b/a', connection: RUNYARD }".to_owned(), "not a prefix of secrets"),
        ("{ from: 'https://example.org/a', connection: A }".to_owned(), "`connection` is only"),
        ("'hf://../name'".to_owned(), "a repository's name"),
        ("'hf://org/name@../x'".to_owned(), "the revision must be"),
        ("{ from: 'file:a', include: a }".to_owned(), "`include` is only allowed"),
        ("{ from: 'file:a', local: a }".to_owned(), "`local` is only allowed"),
        ("{ from: 'dataset://d', include: ../a }".to_owned(), "RY0115"),
        ("{ from: 'model://m@1', checks: { min-rows: 1 } }".to_owned(), "`checks` is only allowed"),
        (checks("{ files: a.csv }"), "no condition"),
        (checks("{ min_rows: 3 }"), "does not accept the key `min_rows`"),
        (checks("{ columns: { a: integer } }"), "a column's type must be"),
        (checks("{ max-nulls: { a: 5 } }"), "from 0 to 1"),
        (checks("{ ranges: { a: [2, 1] } }"), "above its maximum"),
        (checks("{ ranges: { a: [1] } }"), "a minimum or a maximum"),
    ] {
        let found = only(&with_task(&format!("inputs: {{ i: {input} }}")));
        assert!(found.contains(words) && !found.contains("password@"), "{input}: {found}");
    }
}

#[test]
fn checks_are_parsed() {
    let checks = "[{ columns: [a], min-rows: 5 }, { files: '*.csv', columns: { b: int }, \
                  max-nulls: { b: 5% }, ranges: { b: [0, 9], c: { min: -1e3 } } }]";
    let checks = input(&format!("{{ from: 'dataset://d', checks: {checks} }}")).checks;
    assert_eq!((checks[0].columns["a"], checks[0].min_rows), (ColumnType::Any, Some(5)));
    assert_eq!(
        (checks[1].columns["b"], &checks[1].files),
        (ColumnType::Int, &vec!["*.csv".into()])
    );
    assert_eq!(checks[1].max_nulls["b"], CheckLimit(0.05));
    assert_eq!(checks[1].ranges["b"].max, Some(CheckLimit(9.0)));
    assert_eq!(checks[1].ranges["c"], ValueRange { min: Some(CheckLimit(-1000.0)), max: None });
}

#[test]
fn include_patterns_select_files_as_gitignore_patterns_do() {
    let files = ["a.csv", "train/a.csv", "train/deep/b.json", "test/train", "test/b.json"];
    for (patterns, selected) in [
        (&[][..], "a.csv train/a.csv train/deep/b.json test/train test/b.json"),
        (&["*.csv"], "a.csv train/a.csv"),
        (&["/*.csv"], "a.csv"),
        (&["train/"], "train/a.csv train/deep/b.json"),
        (&["train/**"], "train/a.csv train/deep/b.json"),
        (&["train/*.json"], ""),
        (&["train", "!deep"], "train/a.csv test/train"),
        (&["!*.json"], "a.csv train/a.csv test/train"),
    ] {
        let patterns: Vec<String> = patterns.iter().map(|&pattern| pattern.into()).collect();
        let filter = IncludeFilter::new(&patterns).expect("the patterns are valid");
        let found: Vec<_> = files.into_iter().filter(|file| filter.matches(file)).collect();
        assert_eq!(found.join(" "), selected, "{patterns:?}");
    }
}

#[test]
fn register_makes_a_model_only_of_a_model_output() {
    let stage = task(
        "outputs:\n  model: { path: a, register: a }\n  b: { path: b, type: model, register: b }\n  \
         c: { path: c, register: a }",
    );
    let is_model = |n| matches!(stage.outputs[&name(n)].register, Some(RegisterAs::Model(_)));
    assert_eq!([is_model("model"), is_model("b"), is_model("c")], [true, true, false]);
}

#[test]
fn a_run_cannot_register_two_versions_of_one_name() {
    let twice = "outputs: { a: { path: a, register: d }, b: { path: b, register: d } }";
    assert!(only(&with_task(twice)).contains("two outputs register the dataset `d`"));
    let matrix = "matrix: { axes: { n: [1, 2] } }\noutputs: { a: { path: a, register: d } }";
    let found = crate::common::refused(&with_task(matrix));
    assert!(found.iter().any(|found| found.message.contains("`matrix` or `tune`")), "{found:?}");
}

#[test]
fn data_triggers_are_parsed_without_duplicates() {
    let file =
        with_stages("  a: { run: x }\ntriggers: { dataset: [b, a, b], model: base@champion }\n");
    let triggers = clean(&file).triggers;
    assert_eq!(triggers.dataset.iter().map(|d| d.as_str()).collect::<Vec<_>>(), ["a", "b"]);
    assert_eq!(triggers.model[0].to_string(), "base@champion");
    assert!(!triggers.is_empty());
}

#[test]
fn fetch_false_is_refused_where_files_are_needed() {
    assert!(input("{ from: 's3://bucket/a/', fetch: false }").streamed);
    assert_eq!(input("{ from: 's3://bucket/a/', fetch: true }"), input("'s3://bucket/a/'"));

    for (keys, expected) in [
        ("run: x, inputs: { i: { from: 'file:a', fetch: false } }", "`fetch` is only allowed"),
        ("run: x, inputs: { i: { STREAMED, checks: { min-rows: 1 } } }", "`checks` needs a copy"),
        ("run: x, inputs: { i: { STREAMED, rows: labelled } }", "`rows` needs a copy"),
        ("run: x, results: r.csv, evaluates: { i: { STREAMED } }", "cannot have `fetch: false`"),
        (
            "inputs: { i: { STREAMED } }, deploy: { name: d, model: 'm@1', run: x }",
            "cannot have `fetch: false`",
        ),
        (
            "run: x, inputs: { i: { STREAMED }, t: 'file:t' }, overlap: { train: i, test: t, on: id }",
            "`overlap` needs a copy",
        ),
    ] {
        let keys = keys.replace("STREAMED", "from: 'dataset://d', fetch: false");
        let error = only(&format!("version: 3\nname: p\nstages:\n  a: {{ {keys} }}\n"));
        assert!(error.contains(expected), "{keys}: {error}");
    }
}
