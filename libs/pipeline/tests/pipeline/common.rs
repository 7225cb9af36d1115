//! Shared test helpers that wrap a snippet in a minimal pipeline file and parse it.

use runyard_pipeline::{Deploy, Diagnostic, Parsed, Pipeline, Severity, Stage, StageKind, parse};
use runyard_types::Name;

/// Returns a file with these lines under `stages:`. They must already be indented by two spaces.
pub(crate) fn with_stages(stages: &str) -> String {
    format!("version: 3\nname: t\nstages:\n{stages}")
}

/// Returns a file with a single task that has these additional lines.
pub(crate) fn with_task(lines: &str) -> String {
    let lines: String = lines.lines().map(|line| format!("    {line}\n")).collect();
    with_stages(&format!("  a:\n    run: x\n{lines}"))
}

/// Returns a file with the parameter `lr` and a single task that runs `script` and has these
/// additional keys, written as in a flow map.
pub(crate) fn with_script(script: &str, keys: &str) -> String {
    let run = serde_json::Value::from(script);
    with_stages(&format!("  a: {{ run: {run}, {keys} }}\nparams: {{ lr: 0.1 }}\n"))
}

/// Returns a file with a single deploy stage whose `deploy:` has these additional keys.
pub(crate) fn deploy(keys: &str) -> String {
    with_stages(&format!(
        "  s: {{ deploy: {{ name: d, model: m@champion, run: serve, {keys} }} }}\n"
    ))
}

/// Parses a file without warnings and returns the deployment of its first stage.
pub(crate) fn parsed_deploy(source: &str) -> Deploy {
    match clean(source).stages.remove(0).kind {
        StageKind::Deploy(deploy) => deploy,
        other => panic!("{other:?}"),
    }
}

pub(crate) fn name(text: &str) -> Name {
    Name::new(text).expect("a name")
}

/// Parses a file with a single task that has these additional lines, and returns the task.
pub(crate) fn task(lines: &str) -> Stage {
    clean(&with_task(lines)).stages.remove(0)
}

pub(crate) fn accepted(source: &str) -> Parsed {
    parse("runyard.yaml", source).unwrap_or_else(|found| panic!("{}", rendered(source, &found)))
}

/// Parses a file, asserting that it has no errors or warnings.
pub(crate) fn clean(source: &str) -> Pipeline {
    let parsed = accepted(source);
    assert!(parsed.warnings.is_empty(), "{}", rendered(source, &parsed.warnings));
    parsed.pipeline
}

pub(crate) fn refused(source: &str) -> Vec<Diagnostic> {
    match parse("runyard.yaml", source) {
        Ok(_) => panic!("this was accepted:\n{source}"),
        Err(found) => {
            assert!(found.iter().any(|d| d.severity == Severity::Error));
            for diagnostic in &found {
                let label = diagnostic.labels.first().expect("every finding has a place");
                assert!(label.line >= 1 && label.column >= 1);
                assert!(source.get(label.span.clone()).is_some(), "{label:?}");
            }
            found
        }
    }
}

/// Returns the diagnostic codes of a rejected file, in file order.
pub(crate) fn codes(source: &str) -> Vec<String> {
    refused(source).iter().map(|d| d.code.to_string()).collect()
}

/// Returns the only diagnostic of a rejected file, as `line:column code message`.
pub(crate) fn only(source: &str) -> String {
    let found = refused(source);
    let [one] = found.as_slice() else { panic!("{}", rendered(source, &found)) };
    let label = &one.labels[0];
    format!("{}:{} {} {}", label.line, label.column, one.code, one.message)
}

pub(crate) fn rendered(source: &str, found: &[Diagnostic]) -> String {
    found.iter().map(|d| d.render(source)).collect::<Vec<_>>().join("\n")
}
