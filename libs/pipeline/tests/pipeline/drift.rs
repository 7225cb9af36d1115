//! Tests the data checks `unique`, `values` and `drift`.

use runyard_pipeline::{CheckLimit, DataCheck, DriftCheck, OnFail, ValueRange};

use crate::common::{accepted, name, only, with_stages};

/// Returns a file whose stage `a` has one data check, followed by the stages `others`.
fn file(check: &str, others: &str) -> String {
    let inputs = format!("{{ i: {{ from: 'dataset://d', checks: [{{ {check} }}] }} }}");
    with_stages(&format!("  a: {{ run: x, inputs: {inputs}, outputs: {{ o: o }} }}\n{others}"))
}

fn parsed(check: &str, others: &str) -> DataCheck {
    let pipeline = accepted(&file(check, others)).pipeline;
    pipeline.stage("a").expect("it exists").inputs[&name("i")].checks[0].clone()
}

/// Returns stages that train on `data` and promote the model to `target`.
fn promoting(id: &str, data: &str, target: &str) -> String {
    format!(
        "  train{id}: {{ run: x, inputs: {{ data: '{data}' }}, outputs: {{ model: m }} }}
  eval{id}: {{ run: x, evaluates: {{ model: train{id}.model }}, results: r.csv }}
  gate{id}:
    gate:
      results: eval{id}
      checks: {{ c: {{ metric: correct, min: 0.5 }} }}
      promote: {{ model: train{id}.model, to: {target} }}
"
    )
}

#[test]
fn unique_values_and_drift_are_parsed() {
    let check = parsed("unique: [user, day], values: { a: [1.0, true, 'NA', ''], b: 007 }", "");
    assert_eq!(check.unique, ["user", "day"]);
    assert_eq!(check.values["a"], ["1.0", "true", "NA", ""]);
    assert_eq!(check.values["b"], ["007"]);

    let settings = "drift: { against: 'model://m@2', tolerance: 5%, ignore: id, row-ratio: [0, 3], \
                    on-fail: warn }";
    let drift = parsed(settings, "").drift.expect("it has one");
    let expected = DriftCheck {
        against: drift.against.clone(),
        tolerance: CheckLimit(0.05),
        columns: Vec::new(),
        ignore: vec!["id".into()],
        row_ratio: ValueRange { min: Some(CheckLimit(0.0)), max: Some(CheckLimit(3.0)) },
        on_fail: OnFail::Warn,
        rejects_rare_classes: true,
    };
    assert_eq!(drift, expected);
    assert_eq!(drift.against.expect("it is named").to_string(), "model://m@2");
}

#[test]
fn released_check_keeps_its_stored_form() {
    let check = parsed("min-rows: 1", "");
    let stored = r#"{"files":[],"columns":{},"min_rows":1,"max_nulls":{},"ranges":{}}"#;
    assert_eq!(serde_json::to_string(&check).expect("it is JSON"), stored);
    assert!(!check.needs_release_0_3());
}

#[test]
fn default_reference_is_the_champion_that_the_stage_leads_to() {
    let register = "  b: { run: x, outputs: { model: { path: m, register: plain } } }\n";
    let (own, unrelated) =
        (promoting("1", "a.o", "m@prod"), promoting("2", "dataset://e", "n@champion"));
    for (others, champion) in [
        (format!("{own}{unrelated}{register}"), "m@prod"),
        (format!("{own}{}", promoting("2", "a.o", "m@champion")), "m@champion"),
        (format!("{unrelated}{register}"), "n@champion"),
        (register.to_owned(), "plain@champion"),
    ] {
        let against = parsed("drift: true", &others).drift.and_then(|drift| drift.against);
        assert_eq!(against.expect("it is set").to_string(), format!("model://{champion}"));
    }

    let two = promoting("1", "a.o", "m@champion") + &promoting("2", "a.o", "n@champion");
    let found = only(&file("drift: true", &two));
    assert!(found.contains("several champions: `m@champion`, `n@champion`"), "{found}");
}

#[test]
fn invalid_checks_are_explained() {
    for (check, words) in [
        ("unique: [a, a]", "names the column `a` twice"),
        ("unique: []", "`unique` is empty"),
        ("values: { a: [] }", "allowed values is empty"),
        ("values: { a: [1, null] }", "does not apply to nulls"),
        ("drift: true", "promotes and registers no model"),
        ("drift: false", "`true`, a reference or a map"),
        ("drift: champion", "cannot compare with `champion`"),
        ("drift: { against: 'model://m' }", "missing a version or alias"),
        ("drift: 'dataset://d@latest'", "with itself"),
        ("drift: { tolerance: 5 }", "below 1"),
        ("drift: { columns: a, ignore: b }", "both `columns` and `ignore`"),
        ("drift: { row-ratio: [-1, 2] }", "at least 0"),
    ] {
        let found = only(&file(check, ""));
        assert!(found.contains(words), "{check}: {found}");
    }
}

#[test]
fn change_of_a_rare_class_is_rejected() {
    let pipeline = accepted(&file("drift: 'dataset://d@1'", "")).pipeline;
    let input = &pipeline.stage("a").expect("it exists").inputs[&name("i")];
    assert!(input.checks[0].rejects_rare_classes());
}
