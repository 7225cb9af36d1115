//! Decides which of a model's files go among the code of an evaluation or a server.
//!
//! Existing code loads its model from the path where training saved it. A repository often has an old
//! model there, which would be judged and served in place of the new one.

#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::path::Path;

use crate::diagnostic::excerpt;
use crate::model::{ModelPlace, ModelRef, Output, Pipeline, RegisterAs, Source, Stage, StageKind};
use crate::output_path::{OutputMatcher, literal_dir};
use crate::patterns::{PathPatterns, PatternDialect};
use crate::snapshot_warnings::is_placeholder;

/// The extensions of source code, which a model never replaces.
const SOURCE_EXTENSIONS: [&str; 22] = [
    "py", "pyi", "pyx", "ipynb", "sh", "bash", "r", "jl", "js", "mjs", "ts", "c", "cc", "cpp",
    "cu", "h", "hpp", "rs", "go", "java", "scala", "lua",
];

/// A [`ModelPlace`], with the files that its stage must keep.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Placement {
    /// See [`ModelPlace::path`].
    pub path: String,
    pub is_declared: bool,
    /// The patterns of `test.files`.
    pub kept_patterns: Vec<String>,
    /// The files and directories of inputs, outputs and requirements.
    pub kept_paths: Vec<String>,
}

/// What a [`Placement`] does with one model and one code snapshot.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct PlacedFiles {
    /// The path of each placed file in the model, and in the working directory.
    pub files: Vec<(String, String)>,
    /// The committed files under the model's path that could pass for a part of it.
    pub left: Vec<String>,
}

impl Placement {
    /// Places the files `model` among the files `snapshot`.
    ///
    /// # Errors
    /// Fails with a remedy if a file and a directory would need the same path.
    pub fn place(&self, snapshot: &BTreeSet<&str>, model: &[&str]) -> Result<PlacedFiles, String> {
        let test_files = PathPatterns::lenient(PatternDialect::Code, &self.kept_patterns);
        let is_kept = |path: &str| {
            test_files.matches(path)
                || self.kept_paths.iter().any(|kept| Path::new(path).starts_with(kept))
        };

        let folder = self.folder(snapshot, model);
        let mut placed = PlacedFiles::default();
        let mut destinations = BTreeSet::new();
        for file in model {
            let destination =
                if folder.is_empty() { (*file).to_owned() } else { format!("{folder}/{file}") };
            let is_placed = if snapshot.contains(destination.as_str()) {
                !is_source_code(&destination)
            } else {
                self.is_declared
            };
            if is_placed && !is_kept(&destination) {
                check_no_clash(snapshot, &destination)?;
                placed.files.push(((*file).to_owned(), destination.clone()));
            }
            destinations.insert(destination);
        }

        if !self.is_declared {
            // Source code is the repository's own, unless the model has a file of that name too.
            let left = committed_files(&self.path, snapshot.iter().copied()).filter(|file| {
                !is_kept(file) && is_source_code(file) == destinations.contains(*file)
            });
            placed.left = left.map(str::to_owned).collect();
        }
        Ok(placed)
    }

    /// Returns the directory to which the paths in `model` are relative.
    fn folder(&self, snapshot: &BTreeSet<&str>, model: &[&str]) -> &str {
        let (parent, name) = self.path.rsplit_once('/').unwrap_or(("", &self.path));
        if self.is_declared {
            &self.path
        } else if snapshot.contains(self.path.as_str()) && model == [name] {
            parent
        } else if has_directory(snapshot, &self.path) {
            // A path with pattern characters is literal if it exists.
            &self.path
        } else {
            literal_dir(&self.path)
        }
    }

    /// Returns the warning about the files that are [left](PlacedFiles::left), if there are any.
    pub fn left_files_warning(&self, left: &[String]) -> Option<String> {
        let more = match left.len() {
            0 | 1 => String::new(),
            count => format!(" and {} more", count - 1),
        };
        Some(format!(
            "the code snapshot has `{}`{more} under the model's path `{}`, which this model does not \
             replace, so an old file could be loaded; add it to .runyardignore, or move it elsewhere if \
             the code needs it",
            excerpt(left.first()?),
            excerpt(&self.path)
        ))
    }
}

fn check_no_clash(snapshot: &BTreeSet<&str>, destination: &str) -> Result<(), String> {
    let mut parents = destination.match_indices('/').map(|(end, _)| &destination[..end]);
    if let Some(file) = parents.find(|parent| snapshot.contains(parent)) {
        return Err(format!(
            "`model-dir` puts a file at `{}`, but `{}` is a file of the code snapshot; name the directory \
             that holds the model's files, or `.`",
            excerpt(destination),
            excerpt(file)
        ));
    }
    if has_directory(snapshot, destination) {
        return Err(format!(
            "`model-dir` puts a file at `{}`, which is a directory of the code snapshot; name another directory",
            excerpt(destination)
        ));
    }
    Ok(())
}

fn has_directory(snapshot: &BTreeSet<&str>, path: &str) -> bool {
    let prefix = format!("{path}/");
    snapshot.range(prefix.as_str()..).next().is_some_and(|file| file.starts_with(&prefix))
}

fn is_source_code(path: &str) -> bool {
    let extension = Path::new(path).extension().unwrap_or_default();
    SOURCE_EXTENSIONS.iter().any(|known| extension.eq_ignore_ascii_case(known))
}

/// Returns those of `files` under the output path `path` that a program could load.
fn committed_files<'a>(
    path: &str,
    files: impl Iterator<Item = &'a str>,
) -> impl Iterator<Item = &'a str> {
    let matcher = OutputMatcher::new(path);
    let is_readme = |file: &str| file.rsplit('/').next().is_some_and(|it| it.starts_with("README"));
    files.filter(move |file| matcher.covers(file) && !is_placeholder(file) && !is_readme(file))
}

impl Stage {
    /// Returns the directory under `model-dir`, which is empty for the root.
    pub fn model_dir(&self) -> Option<&str> {
        self.model_places.iter().find(|place| place.is_declared).map(|place| place.path.as_str())
    }
}

impl Pipeline {
    /// Gives `stage` a place for each of its models that this pipeline writes where the code snapshot,
    /// whose files are `paths`, has some. Its server is left as it is.
    pub fn add_model_places(&self, stage: &mut Stage, paths: &[&str]) {
        // With a server, the whole evaluation is the test, and both sides must get the same files.
        if stage.server.is_some() {
            return;
        }

        let mut own = Vec::new();
        let mut others = Vec::new();
        let place = |input, output: &Output| ModelPlace {
            input,
            path: output.path.clone(),
            is_declared: false,
        };
        match &stage.kind {
            StageKind::Deploy(deploy) => {
                own.extend(self.outputs_released_as(&deploy.model).map(|it| place(None, it)))
            }
            StageKind::Evaluation => {}
            StageKind::Task | StageKind::Gate(_) => return,
        }
        for (name, input) in &stage.inputs {
            let is_evaluated = stage.evaluates.contains(name);
            let outputs = self.model_outputs(&input.source, is_evaluated).into_iter();
            let places = outputs.map(|output| place(Some(name.clone()), output));
            if is_evaluated { own.extend(places) } else { others.extend(places) }
        }

        // The stage's own model comes before its other inputs. Of two equals, neither can be chosen.
        others.retain(|other| own.iter().all(|it| it.path != other.path));
        own.append(&mut others);
        for place in &own {
            let is_contested =
                own.iter().any(|it| it.path == place.path && it.input != place.input);
            let has_files = committed_files(&place.path, paths.iter().copied()).next().is_some();
            if has_files && !is_contested && !stage.model_places.contains(place) {
                stage.model_places.push(place.clone());
            }
        }
    }

    /// Returns the outputs that `source` stands for, if it is a model.
    fn model_outputs(&self, source: &Source, is_evaluated: bool) -> Vec<&Output> {
        match source {
            Source::Model(model) => self.outputs_released_as(model).collect(),
            Source::Output { stage, output } | Source::BestTrial { stage, output } => {
                let producer = self.stage(stage.as_str()).filter(|it| it.matrix.is_none());
                let found = producer.and_then(|it| it.outputs.get(output));
                let is_released =
                    |found| self.released_outputs().any(|(_, it)| std::ptr::eq(it, found));
                Vec::from_iter(found.filter(|found| is_evaluated || is_released(*found)))
            }
            Source::File(_)
            | Source::Mount { .. }
            | Source::TopTrials { .. }
            | Source::Dataset(_)
            | Source::Remote(_) => Vec::new(),
        }
    }

    fn outputs_released_as(&self, model: &ModelRef) -> impl Iterator<Item = &Output> + use<'_> {
        let wanted = model.name.clone();
        self.released_outputs().filter(move |(name, _)| **name == wanted).map(|(_, output)| output)
    }

    /// Returns the outputs that a gate promotes or that are registered as a model, with that model.
    fn released_outputs(&self) -> impl Iterator<Item = (&runyard_types::ModelName, &Output)> {
        let promoted = self.stages.iter().filter_map(|stage| {
            let StageKind::Gate(gate) = &stage.kind else { return None };
            let promote = gate.promote.as_ref()?;
            Some((
                &promote.model,
                self.stage(promote.stage.as_str())?.outputs.get(&promote.output)?,
            ))
        });
        let outputs = self.stages.iter().flat_map(|stage| stage.outputs.values());
        promoted.chain(outputs.filter_map(|output| match output.register.as_ref()? {
            RegisterAs::Model(name) => Some((name, output)),
            RegisterAs::Dataset(_) => None,
        }))
    }
}
