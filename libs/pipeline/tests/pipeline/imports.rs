//! Tests of `import:`.

use runyard_pipeline::{
    Code, PipelineText, SecretName, changed_gates, imported_paths, main_file_text, missing_secrets,
};

use crate::common::{accepted, clean, only, refused, rendered};

const MAIN: &str = "version: 3\nname: t\nimport: ci/gate.yaml\ndefaults: { timeout: 1h }\nstages:\n  \
                    eval: { run: x, results: rows.csv }\n";
const GATE: &str =
    "stages:\n  gate:\n    gate: { results: eval, checks: { a: { metric: correct, min: 0.5 } } }\n";

fn bundled(main: &str, read: impl Fn(&str) -> Option<String>) -> String {
    let mut text = PipelineText::new("runyard.yaml", main);
    for _round in 0..5 {
        for path in text.missing_imports() {
            text.add(&path, read(&path).ok_or_else(|| "it does not exist".to_owned()));
        }
    }
    assert!(text.missing_imports().is_empty());
    text.into_string()
}

fn with_files(main: &str, files: &[(&str, &str)]) -> String {
    bundled(main, |path| files.iter().find(|file| file.0 == path).map(|file| file.1.to_owned()))
}

fn with_gate(gate: &str) -> String {
    with_files(MAIN, &[("ci/gate.yaml", gate)])
}

/// Returns the only error, after the name of its file.
fn located(source: &str) -> String {
    format!("{}:{}", refused(source)[0].file, only(source))
}

#[test]
fn imported_stages_join_the_graph_under_the_main_files_defaults() {
    let gate = format!("\u{feff}import: [../../shared.yaml, more.yaml]\n{GATE}");
    let files = [
        ("ci/gate.yaml", gate.as_str()),
        ("ci/more.yaml", "version: 3\r\nimport: ./../../shared.yaml"),
        ("../shared.yaml", "---\nstages: { report: { run: x, needs: gate } }\n"),
    ];
    let source = with_files(MAIN, &files);
    let pipeline = clean(&source);

    let names = Vec::from_iter(pipeline.stages.iter().map(|stage| stage.name.as_str()));
    assert_eq!(names, ["eval", "gate", "report"]);
    assert!(pipeline.stages[2].timeout.is_some());
    let paths = imported_paths(&pipeline, "model/runyard.yaml");
    assert_eq!(paths, ["shared.yaml", "model/ci/gate.yaml", "model/ci/more.yaml"]);
    assert_eq!(main_file_text(&source), MAIN);
}

#[test]
fn change_to_an_imported_gate_is_noticed_but_moving_it_is_no_change() {
    let base = clean(&with_gate(GATE));
    assert_eq!(changed_gates(&clean(&with_gate(&GATE.replace("0.5", "0.1"))), &base).len(), 1);

    let one_file = MAIN.replace("import: ci/gate.yaml\n", "") + &GATE.replace("stages:\n", "");
    assert!(changed_gates(&base, &clean(&one_file)).is_empty());
}

#[test]
fn diagnostics_name_the_file_and_line() {
    for (gate, expected) in [
        ("stages:\n  a: { run: x, neds: b }\n", "ci/gate.yaml:2:16 RY0105"),
        ("stages:\n  a: { run: x, needs: b }\n", "ci/gate.yaml:2:23 RY0201"),
        ("\nstages: a: b\n", "ci/gate.yaml:2:10 RY0101"),
        ("stages:\n  a:\n\u{a0}   run: x\n", "ci/gate.yaml:3:1 RY0101 line 3"),
        ("params: { a: 1 }\nstages: { a: { run: x } }\n", "ci/gate.yaml:1:1 RY0112"),
        ("version: 1\nstages: { a: { run: x } }\n", "ci/gate.yaml:1:10 RY0108"),
        ("version: 2\nstages: { a: { run: x } }\n", "ci/gate.yaml:1:10 RY0108"),
        ("", "ci/gate.yaml:1:1 RY0106"),
        (
            "import: b.yaml\n",
            "ci/gate.yaml:1:9 RY0122 cannot import `ci/b.yaml`: it does not exist",
        ),
        ("import: /b.yaml\n", "ci/gate.yaml:1:9 RY0122 the path `/b.yaml` is not relative"),
        ("import: ../runyard.yaml\n", "cycle, runyard.yaml → ci/gate.yaml → runyard.yaml"),
    ] {
        let error = located(&with_gate(gate));
        assert!(error.contains(expected), "{gate:?}: {error}");
    }

    let clash = with_gate("stages:\n  eval: { run: y }\n");
    let text = rendered(&clash, &refused(&clash));
    for part in ["ci/gate.yaml:2:3", "2 |   eval: { run: y }", "runyard.yaml:6:3", "rows.csv"] {
        assert!(text.contains(part), "{text}");
    }

    let label = &accepted(&with_gate("stages:\n  a: { run: x, python: r.txt }\n")).files["r.txt"];
    assert_eq!((label.file.as_deref(), label.line), (Some("ci/gate.yaml"), 2));

    let with_secret = with_files(&format!("{MAIN}secrets: KEY\n"), &[("ci/gate.yaml", GATE)]);
    let missing = [SecretName::new("KEY").expect("a name")].into();
    assert_eq!(missing_secrets("runyard.yaml", &with_secret, &missing).len(), 1);
}

#[test]
fn import_is_never_skipped_and_a_file_cannot_pose_as_another() {
    assert!(only(MAIN).contains("RY0122 the imported file `ci/gate.yaml` was not sent"));

    let posing = with_gate("stages: { a: { run: x } }\n");
    assert_eq!(refused(&with_files(&posing, &[("ci/gate.yaml", GATE)]))[0].code, Code::Syntax);
}

#[test]
fn depth_count_and_size_are_limited() {
    let main = |imports: &str| MAIN.replace("ci/gate.yaml", imports);
    let chain = bundled(&main("a"), |path| Some(format!("import: {path}a\n")));
    assert!(located(&chain).starts_with("aaaa:1:9 RY0122"), "{}", located(&chain));

    let tree = bundled(&main("[a, b]"), |path| {
        Some(format!(
            "import: [{}]",
            Vec::from_iter((0..20).map(|n| format!("{path}{n}"))).join(",")
        ))
    });
    assert!(refused(&tree)[0].message.contains("at most 32 files"));

    let large = bundled(&main("[a, b]"), |_| Some(format!("#{}\n", "x".repeat(600_000))));
    assert!(only(&large).contains("together exceed 1 MiB"));

    let values = bundled(&main("[a, b]"), |_| Some(format!("x-a: [{}]", "1,".repeat(15_000))));
    assert!(located(&values).starts_with("b:1:") && only(&values).contains("RY0103"));
}
