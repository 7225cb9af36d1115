//! Keeps the numbered checkpoints that a run saved beside its model out of the outputs.

use std::collections::BTreeSet;

use runyard_pipeline::output_path::OutputMatcher;
use runyard_text::{numbered_checkpoint, numbered_name_globs};

use super::paths::{escape, file_name, is_model_file};
use crate::observed::ObservedRun;
use crate::paths::folder_of;

/// A file with such a word in its name is taken for the model among numbered ones.
const FINAL_MODEL_WORDS: [&str; 4] = ["best", "final", "last", "model"];

/// Returns the paths of the checkpoints that no output needs. `named` has the values of `--model`.
pub(super) fn unneeded<'a>(run: &'a ObservedRun, named: &[String]) -> BTreeSet<&'a str> {
    let named = Vec::from_iter(named.iter().map(|path| OutputMatcher::new(path)));
    let is_named = |path: &str| named.iter().any(|it| it.covers(path));
    let may_be_model = |path: &str| named.is_empty() || is_named(path);
    let files = run.written_files.iter().map(String::as_str);
    let (numbered, others): (Vec<&str>, Vec<&str>) =
        files.partition(|file| numbered_checkpoint(file).is_some());

    // Without a final model, a checkpoint is the model.
    let models = others.iter().filter(|file| is_model_file(file) && may_be_model(file));
    let models = BTreeSet::from_iter(models.map(|file| file_name(file)));
    let has_final_model = |checkpoint: &str, file: &str| match file.rsplit_once('.') {
        Some((_, extension)) if checkpoint == file => models.iter().any(|name| {
            name.ends_with(extension) && FINAL_MODEL_WORDS.iter().any(|word| name.contains(word))
        }),
        _ => models.contains(file_name(file)),
    };

    let (mut unneeded, mut needed) = (BTreeSet::new(), BTreeSet::new());
    for (checkpoint, file) in numbered.iter().filter_map(|it| Some((numbered_checkpoint(it)?, *it)))
    {
        if is_named(file) && !is_named(folder_of(checkpoint)) {
            needed.insert(checkpoint);
        } else if !may_be_model(file) || has_final_model(checkpoint, file) {
            unneeded.insert(checkpoint);
        }
    }

    // The pattern for `checkpoint-5` would also exclude `checkpoint-5-merged`.
    let other_names = BTreeSet::from_iter(others.iter().flat_map(|file| file.split('/')));
    unneeded.retain(|checkpoint| {
        let pattern = name_pattern(checkpoint);
        let matcher = OutputMatcher::new(&pattern);
        !needed.contains(checkpoint) && !other_names.iter().any(|name| matcher.covers(name))
    });
    unneeded
}

/// Returns the patterns that exclude the `checkpoints` from the output at `path`.
pub(super) fn exclusions(path: &str, checkpoints: &BTreeSet<&str>) -> BTreeSet<String> {
    let output = OutputMatcher::new(path);
    checkpoints.iter().filter(|it| output.covers(it)).map(|it| name_pattern(it)).collect()
}

fn name_pattern(checkpoint: &str) -> String {
    let name = escape(file_name(checkpoint));
    numbered_name_globs(&name).map_or(name, |[_, pattern, _]| pattern)
}
