//! Checks that the files referenced by a pipeline exist.

use std::path::Path;

use runyard_blobs::RelPath;
use runyard_blobs::files::{ScanLimits, scan_code};
use runyard_pipeline::{Code, Diagnostic, Python, Severity, Source, Stage};

use super::PipelineFile;

/// Returns a diagnostic for each missing file that the stages in `only` need (all stages if it is
/// empty). `input_severity` is the severity of a missing input file: a fresh clone has no data, yet
/// its pipeline may be valid.
pub(super) fn missing(
    file: &PipelineFile,
    only: &[String],
    input_severity: Severity,
) -> Vec<Diagnostic> {
    let folder = file.folder();
    let mut diagnostics: Vec<Diagnostic> = Vec::new();
    let is_selected =
        |stage: &&Stage| only.is_empty() || only.iter().any(|name| *name == stage.name.as_str());

    for stage in file.pipeline.stages.iter().filter(is_selected) {
        for (path, purpose, severity) in referenced_files(stage, input_severity) {
            if !is_absent(&folder, path)
                || diagnostics.iter().any(|diagnostic| points_at(diagnostic, file, path))
            {
                continue;
            }
            let imported_file = file.files.get(path).and_then(|label| label.file.clone());
            diagnostics.push(Diagnostic {
                code: Code::MissingFile,
                severity,
                message: format!(
                    "stage `{}` needs `{path}` {purpose}, but it does not exist",
                    stage.name
                ),
                // `file.files` has the place in the pipeline file that mentions each path.
                labels: file.files.get(path).cloned().into_iter().collect(),
                help: Some(match folder.join(path).symlink_metadata() {
                    Ok(_) => "it is a broken symlink".into(),
                    Err(_) if imported_file.is_some() => {
                        format!("paths are relative to {}", file.name())
                    }
                    Err(_) => "paths are relative to the pipeline file".into(),
                }),
                file: imported_file.unwrap_or_else(|| file.name()),
            });
        }
    }

    let selected = Vec::from_iter(file.pipeline.stages.iter().filter(is_selected));
    diagnostics.extend(missing_test_files(file, selected));
    diagnostics
}

/// Checks `test.files` against the code snapshot, which leaves out ignored files. Files that cannot be
/// listed give no diagnostic, because the upload fails with the cause.
fn missing_test_files(file: &PipelineFile, stages: Vec<&Stage>) -> Vec<Diagnostic> {
    if stages.iter().all(|stage| stage.test.is_none()) {
        return Vec::new();
    }

    let Ok(folder) = fs_err::canonicalize(file.folder()) else { return Vec::new() };
    let Ok(listing) = scan_code(&folder, ScanLimits::default()) else { return Vec::new() };
    let paths = listing.tree_paths();
    let paths = Vec::from_iter(paths.iter().map(RelPath::as_str));
    runyard_pipeline::missing_test_files(&file.name(), &file.text, stages, &paths)
}

/// Returns the files that a stage references, each with its purpose and its severity if missing.
fn referenced_files(stage: &Stage, input_severity: Severity) -> Vec<(&str, String, Severity)> {
    let mut references = Vec::new();
    for (name, input) in &stage.inputs {
        if let Source::File(path) = &input.source {
            references.push((path.as_str(), format!("as its input `{name}`"), input_severity));
        }
    }

    let environments =
        stage.own_definitions().filter_map(|it| it.python.as_ref().and_then(Python::snapshot_file));
    for path in environments.collect::<std::collections::BTreeSet<_>>() {
        references.push((path, "for its Python environment".into(), Severity::Error));
    }

    if let Some(path) = stage.warm_up_file() {
        references.push((path, "for its warm-up requests".into(), Severity::Error));
    }
    references
}

fn is_absent(folder: &Path, path: &str) -> bool {
    !folder.join(path).exists()
}

/// Returns `true` if `diagnostic` already points at the reference to `path`, so that a file named
/// in `defaults:` is reported only once.
fn points_at(diagnostic: &Diagnostic, file: &PipelineFile, path: &str) -> bool {
    diagnostic.labels.first().is_some_and(|label| file.files.get(path) == Some(label))
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = "version: 3\nname: d\ndefaults: { python: nope.txt }\nstages:\n  a:\n    run: \"true\"\n    \
                        inputs: { x: \"file:data/x.csv\" }\n  b:\n    run: \"true\"\n    inputs: { y: \"file:other\" }\n  \
                        s:\n    deploy:\n      name: d\n      model: d@champion\n      run: ./serve\n      \
                        ready: { warm-up: nope.jsonl }\n";

    fn file(folder: &Path) -> PipelineFile {
        let parsed = runyard_pipeline::parse("runyard.yaml", TEXT).expect("parses");
        PipelineFile {
            adhoc: None,
            path: folder.join("runyard.yaml"),
            text: TEXT.into(),
            pipeline: parsed.pipeline,
            warnings: parsed.warnings,
            local_copies: parsed.local_copies,
            files: parsed.files,
        }
    }

    fn told(found: &[Diagnostic]) -> Vec<(u32, u32, Severity)> {
        found.iter().map(|d| (d.labels[0].line, d.labels[0].column, d.severity)).collect()
    }

    #[test]
    fn each_missing_file_is_reported_once_with_location() {
        let dir = tempfile::tempdir().expect("tempdir");
        let file = file(dir.path());
        let found = missing(&file, &[], Severity::Warning);
        let (error, warning) = (Severity::Error, Severity::Warning);
        assert_eq!(
            told(&found),
            [(7, 18, warning), (3, 21, error), (10, 18, warning), (16, 25, error)]
        );
        assert!(found[1].message.contains("`nope.txt` for its Python environment"), "{found:?}");
        for name in ["data/x.csv", "nope.txt"] {
            let path = dir.path().join(name);
            fs_err::create_dir_all(path.parent().expect("a parent")).expect("mkdir");
            fs_err::write(path, "").expect("write");
        }
        assert!(missing(&file, &["a".into()], error).is_empty(), "what does not run needs nothing");
        assert_eq!(told(&missing(&file, &["b".into()], error)), [(10, 18, error)]);
    }
}
