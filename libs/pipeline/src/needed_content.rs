//! Says which uploaded files are data or a test, so that a Git LFS pointer cannot stand in for them.

use std::path::Path;

use crate::include::IncludeFilter;
use crate::model::{Input, Pipeline, Risk, Source, Stage};
use crate::test_code::code_patterns;

/// Returns a predicate for the paths in the input `file:{source}` that the stages in `only` take. An
/// empty `only` stands for all stages.
pub fn input_files(
    pipeline: &Pipeline,
    only: &[String],
    source: &str,
) -> impl Fn(&str) -> bool + use<> {
    let is_source = |input: &&Input| matches!(&input.source, Source::File(path) if path == source);
    let inputs = strict_stages(pipeline, only).flat_map(Stage::required_inputs).filter(is_source);
    let filters: Vec<_> = inputs.filter_map(|it| IncludeFilter::new(&it.include).ok()).collect();
    move |path| filters.iter().any(|filter| filter.matches(path))
}

/// Returns a predicate for the paths in the code snapshot that are the `test.files` or the `examples`
/// of the stages in `only`.
pub fn test_files(pipeline: &Pipeline, only: &[String]) -> impl Fn(&str) -> bool + use<> {
    let (mut listed, mut examples) = (Vec::new(), Vec::new());
    for stage in strict_stages(pipeline, only) {
        let files = stage.test.iter().map(|test| &test.files).filter(|files| !files.is_empty());
        listed.extend(files.map(code_patterns));
        examples
            .extend(stage.examples.iter().map(|it| it.from.trim_start_matches("./").to_owned()));
    }
    move |path| {
        listed.iter().any(|patterns| patterns.matches(path))
            || examples.iter().any(|from| Path::new(path).starts_with(from))
    }
}

fn strict_stages<'p>(
    pipeline: &'p Pipeline,
    only: &'p [String],
) -> impl Iterator<Item = &'p Stage> {
    pipeline.stages.iter().filter(move |stage| {
        !stage.allowed.contains(&Risk::LfsPointers)
            && (only.is_empty() || only.iter().any(|name| name == stage.name.as_str()))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pipeline(keys: &str) -> Pipeline {
        let source = format!(
            "version: 3\nname: t\nstages:\n  \
             train: {{ run: x, inputs: {{ d: 'file:data' }}, outputs: {{ model: out }}, {keys} }}\n  \
             eval: {{ run: x, evaluates: {{ m: train.model }}, test: {{ files: [rows.csv] }}, {keys} }}\n"
        );
        crate::parse("", &source).expect("valid").pipeline
    }

    #[test]
    fn inputs_and_tests_need_content_unless_their_stage_is_left_out_or_allows_pointers() {
        let (strict, lenient) = (pipeline("cache: true"), pipeline("allow: lfs-pointers"));
        assert!(input_files(&strict, &[], "data")("a.csv"));
        assert!(!input_files(&strict, &[], "other")("a.csv"));
        assert!(!input_files(&strict, &["eval".to_owned()], "data")("a.csv"));
        assert!(!input_files(&lenient, &[], "data")("a.csv"));

        assert_eq!(["rows.csv", "logo.png"].map(test_files(&strict, &[])), [true, false]);
        assert!(!test_files(&strict, &["train".to_owned()])("rows.csv"));
        assert!(!test_files(&lenient, &[])("rows.csv"));
    }
}
