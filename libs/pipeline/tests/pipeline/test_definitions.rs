//! Tests of an evaluation's `test:`.

use runyard_pipeline::{
    Code, Pipeline, PipelineText, TestDefinition, changed_gates, missing_test_files,
};

use crate::common::{accepted, clean, codes, name, only};

const TEST: &str = "{ inputs: [data], files: [./score.py, cases/], params: judge }";

fn with_test(test: &str) -> String {
    "version: 3
name: t
params: { judge: small }
stages:
  train: { run: fit, args: flags, outputs: { model: m, split: s } }
  eval:
    run: score
    evaluates: { model: train.model }
    inputs: { data: 'dataset://holdout', split: train.split }
    test: TEST
  check: { gate: { results: eval, against: m@champion, checks: { a: { metric: correct, margin: 1pt } } } }
"
    .replace("TEST", test)
}

fn warnings(source: &str) -> Vec<Code> {
    accepted(source).warnings.iter().map(|warning| warning.code).collect()
}

#[test]
fn every_seed_of_a_matrix_evaluation_has_the_test() {
    let source = with_test(TEST)
        .replace("args: flags", "seeds: 2")
        .replace("run: score", "run: score\n    matrix: { axes: { suite: [a, b] } }");
    let pipeline = clean(&source);

    let expected = TestDefinition {
        inputs: [name("data")].into(),
        files: ["cases".into(), "score.py".into()].into(),
        params: [name("judge")].into(),
    };
    for stage in ["eval", "eval-seed2"] {
        assert_eq!(pipeline.stage(stage).unwrap().test.as_ref(), Some(&expected));
    }
    assert_eq!(serde_json::from_str::<Pipeline>(&pipeline.to_canonical_json()).unwrap(), pipeline);
}

#[test]
fn invalid_test_gets_one_error() {
    let nested = format!("{{ files: '{}a{}' }}", "{b,".repeat(200), "}".repeat(200));
    for (test, expected) in [
        ("{ inputs: [dta] }", "10:22 RY0217 stage `eval` has no input `dta`"),
        ("{ inputs: model }", "`model` is the evaluated model"),
        ("{ params: [jduge] }", "no parameter `jduge`"),
        ("", "names no input, file or parameter"),
        ("{}", "names no input, file or parameter"),
        ("{ inputs: [], files: [] }", "names no input, file or parameter"),
        ("[data]", "must be a map"),
        ("{ inputs: data, file: a }", "does not accept the key `file`"),
        ("{ files: ../score.py }", "RY0111"),
        ("{ files: '[a' }", "RY0115"),
        (&nested, "too complex"),
    ] {
        let error = only(&with_test(test));
        assert!(error.contains(expected), "{test}: {error}");
    }
}

#[test]
fn test_needs_an_evaluated_model() {
    for keys in [
        "run: x",
        "run: x, results: r.csv",
        "run: x, evaluates: {}",
        "deploy: { name: d, model: m@champion, run: x }",
    ] {
        let source = format!("{}  other: {{ {keys}, test: {{ files: a }} }}\n", with_test(TEST));
        assert_eq!(codes(&source), ["RY0112"], "{keys}");
    }
}

#[test]
fn output_of_a_stage_as_test_input_gets_no_warning() {
    assert_eq!(warnings(&with_test("{ inputs: split, files: [] }")), []);
}

#[test]
fn comparison_without_test_gets_a_warning() {
    let source = with_test("").replace("    test: \n", "");
    assert_eq!(warnings(&source), [Code::TestUndeclared]);

    clean(&source.replace("against: m@champion,", "").replace("margin: 1pt", "min: 0.5"));
    let stored = accepted(&source).pipeline.to_canonical_json();
    assert!(!stored.contains("\"test\"") && !stored.contains("against_results"), "{stored}");
}

#[test]
fn edits_to_the_test_change_the_gate() {
    let source = with_test(TEST);
    for (old, new, changed_count) in [
        ("inputs: [data], ", "", 1),
        ("./score.py, ", "", 1),
        (", params: judge", "", 1),
        ("judge: small", "judge: lenient", 1),
        ("test:", "# test:", 1),
        ("./score.py, cases/", "cases, score.py", 0),
    ] {
        let head = accepted(&source.replace(old, new)).pipeline;
        assert_eq!(changed_gates(&head, &clean(&source)).len(), changed_count, "{old}");
    }
}

#[test]
fn pattern_without_a_file_is_an_error_if_its_stage_runs() {
    let source = with_test(TEST);
    let stages = clean(&source).stages;
    assert_eq!(missing_test_files("f", &source, &stages, &["score.py", "cases/a/b.json"]), []);
    assert_eq!(missing_test_files("f", &source, &stages[..1], &[]), []);

    let errors = missing_test_files("f", &source, &stages, &["src/score.py", "cases/a"]);
    let [error] = errors.as_slice() else { panic!("{errors:?}") };
    assert_eq!(&source[error.labels[0].span.clone()], "./score.py");
}

#[test]
fn imported_stages_declare_their_test() {
    let source = with_test(TEST);
    let (_, stages) = source.split_once("stages:").unwrap();
    let bundle = |stages: &str| {
        let main = "version: 3\nname: t\nparams: { judge: a }\nimport: s.yaml\n";
        let mut text = PipelineText::new("runyard.yaml", main);
        text.add("s.yaml", Ok(format!("version: 3\nstages:{stages}")));
        text.into_string()
    };

    assert!(clean(&bundle(stages)).stage("eval").unwrap().test.is_some());
    assert_eq!(warnings(&bundle(&stages.replace("test:", "# test:"))), [Code::TestUndeclared]);
}
