//! Tests of parameters that choose an input's version or a stage's resources.

use runyard_pipeline::{Code, Diagnostic, Parsed, parse_with_params};

use crate::common::{accepted, clean, name, only, refused, rendered};

const FILE: &str = r#"version: 3
name: t
params: { v: latest, g: "1" }
stages:
  train:
    run: x
    inputs: { data: "dataset://wine@${{ params.v }}" }
    resources: { gpu: "${{ params.g }}" }
"#;

fn with_param(source: &str, param: &str, value: &str) -> Result<Parsed, Vec<Diagnostic>> {
    parse_with_params("runyard.yaml", source, &[(param.to_owned(), value.to_owned())].into())
}

#[test]
fn chosen_values_equal_written_ones() {
    for value in ["2", "0.5", "H100:4"] {
        let chosen = with_param(FILE, "g", value).expect("valid").pipeline;
        let written = FILE.replace("${{ params.g }}", value).replace(", g: \"1\"", "");
        assert_eq!(chosen.stages[0].resources, clean(&written).stages[0].resources);
    }
    for source in [FILE, &FILE.replace("\"${{ params.g", "\"H100:${{ params.g")] {
        let pipeline = with_param(source, "g", "0").expect("valid").pipeline;
        assert_eq!(pipeline.stages[0].resources.gpu.count, 0);
    }

    let pipeline = with_param(FILE, "v", "3").expect("valid").pipeline;
    assert_eq!(pipeline.stages[0].inputs[&name("data")].source.to_string(), "dataset://wine@3");
    assert_eq!(Vec::from_iter(pipeline.choosing_params()), [&name("g"), &name("v")]);

    let defaults = "version: 3\nname: t\nparams: { gb-each: 4 }\nstages: { a: { run: x } }\n\
                    defaults: { resources: { memory: '${{ params[\"gb-each\"] }}GB' } }\n";
    let stage = clean(defaults).stages.remove(0);
    assert_eq!(stage.resources.memory.0, 4_000_000_000);
    assert!(stage.chosen_by.contains(&name("gb-each")));
}

#[test]
fn errors_name_the_parameter_and_the_value() {
    let gang = format!("{FILE}    nodes: 2\n");
    for (source, param, value) in [
        (FILE, "g", "1.5"),
        (FILE, "v", "0"),
        (FILE, "v", "${{ params.g }}"),
        (gang.as_str(), "g", "0.5"),
    ] {
        let message = with_param(source, param, value).expect_err(value).remove(0).message;
        assert!(message.ends_with(&format!("(parameter `{param}` is `{value}`)")), "{message}");
    }

    let int = FILE.replace("g: \"1\"", "g: 1");
    let errors = with_param(&int, "g", "x").expect_err("no integer");
    assert!(matches!(&errors[..], [error] if error.message.contains("`g`: `x`")), "{errors:?}");

    let scheduled =
        format!("{FILE}triggers: {{ schedule: {{ cron: '@daily', params: {{ g: 1.5 }} }} }}\n");
    assert!(only(&scheduled).ends_with("(parameter `g` is `1.5`)"));
}

#[test]
fn only_a_declared_parameter_with_a_default_can_choose() {
    for (old, new, expected) in [
        ("params.g", "params.gpus", "unknown parameter `gpus`"),
        ("params.g", "matrix.g", "RY0304"),
        ("params.g", "params.g * 2", "RY0304"),
        ("\"${{ params.g }}\"", "${{ params.g }}", "needs quotes"),
        ("wine@", "", "RY0304"),
        ("v: latest", "v: { type: string }", "has no default"),
        ("run: x", "run: x\n    matrix: { axes: { g: [1, 2] } }", "`g` cannot vary"),
    ] {
        let errors = refused(&FILE.replace(old, new));
        let text = rendered("", &errors);
        assert!(text.contains(expected), "{new}: {text}");
    }

    let tune = "    tune: { metric: { name: acc, goal: max }, trials: 2, parameters: { g: { values: [1, 2] } } }\n";
    let errors = refused(&format!("{FILE}{tune}"));
    assert!(errors.iter().any(|error| error.message.contains("`g` cannot vary")), "{errors:?}");
}

#[test]
fn version_that_a_trigger_does_not_change_gives_a_warning() {
    let source = format!("{FILE}triggers: {{ dataset: wine }}\n");
    clean(&source);
    let warnings = with_param(&source, "v", "03").expect("valid").warnings;
    assert_eq!(warnings[0].code, Code::TriggerOnChosenVersion);

    let other_reader = "  stats: { run: x, inputs: { data: 'dataset://wine@latest' } }\ntriggers";
    let source = source.replace("triggers", other_reader);
    let warnings = with_param(&source, "v", "3").expect("valid").warnings;
    assert_eq!(warnings[0].code, Code::TriggerOnChosenVersion);

    let fixed_test_set = source.replace("v: latest", "v: 1");
    assert!(with_param(&fixed_test_set, "v", "3").expect("valid").warnings.is_empty());
}

#[test]
fn parameter_that_chooses_the_test_data_is_part_of_the_gate() {
    const GATED: &str = r#"version: 3
name: t
params: { v: 1, test: 1 }
triggers: { push: { params: { v: 7, test: 8 } } }
stages:
  train: { run: x, inputs: { data: "dataset://a@${{ params.v }}" }, outputs: { model: m } }
  split: { run: x, inputs: { data: "dataset://b@${{ params.test }}" }, outputs: { rows: r } }
  eval: { run: x, evaluates: { model: train.model }, inputs: { rows: split.rows }, results: r.csv }
  gate: { gate: { results: eval, checks: { a: { metric: correct, min: 0.5 } } } }
"#;
    for (old, new, changed_gates) in [
        ("test: 1", "test: 2", 1),
        ("test: 8", "test: 9", 1),
        ("b@${{ params.test }}", "b@${{ params.v }}", 1),
        ("v: 1", "v: 2", 0),
        ("v: 7", "v: 9", 0),
    ] {
        let [base, changed] =
            [GATED, GATED.replace(old, new).as_str()].map(|source| accepted(source).pipeline);
        assert_eq!(runyard_pipeline::changed_gates(&changed, &base).len(), changed_gates, "{new}");
    }
}

#[test]
fn image_takes_parameters_and_the_commit() {
    let file = "version: 3\nname: t\nparams: { cuda: cu12 }\n\
                defaults: { image: 'r.example/a:${{ params.cuda }}-${{git.commit}}' }\nstages:\n  \
                a: { run: x }\n  b: { deploy: { name: d, model: m@champion } }\n";
    for stage in with_param(file, "cuda", "cu13").expect("valid").pipeline.stages {
        let image = stage.commit_image.expect("it has the commit").at("abc").expect("valid");
        assert_eq!(image.to_string(), "r.example/a:cu13-abc");
        assert!(stage.chosen_by.contains(&name("cuda")));
    }

    let has_error = |file: &str, value, code| {
        with_param(file, "cuda", value).expect_err("invalid").iter().any(|it| it.code == code)
    };
    assert!(has_error(file, "two words", Code::BadImage));
    assert!(has_error(&file.replace("git.commit", "git.branch"), "x", Code::Interpolation));
}
