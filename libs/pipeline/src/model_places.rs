//! Decides which of a model's files go among the code of an evaluation or a server.
//!
//! Existing code loads its model from the path where training saved it. A repository often has an old
//! model there, which would be judged and served in place of the new one.

#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::path::Path;

use runyard_types::ModelName;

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
        } else if snapshot.contains(self.path.as_str()) && model.contains(&name) {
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
    files.filter(move |file| matcher.covers(file) && may_be_loaded(file))
}

fn may_be_loaded(file: &str) -> bool {
    !is_placeholder(file) && !file_name(file).starts_with("README")
}

fn file_name(path: &str) -> &str {
    path.rsplit('/').next().unwrap_or(path)
}

/// Returns a file of `snapshot` that has the name of a file of `model`, and that none of `places` replaces.
pub fn committed_copy<'a>(
    places: &[ModelPlace],
    snapshot: &BTreeSet<&'a str>,
    model: &[&str],
) -> Option<&'a str> {
    let placed = places.iter().filter_map(|place| {
        let placement = Placement {
            path: place.path.clone(),
            is_declared: place.is_declared,
            ..Placement::default()
        };
        placement.place(snapshot, model).ok()
    });
    let replaced =
        BTreeSet::from_iter(placed.flat_map(|it| it.files).map(|(_, destination)| destination));
    let names = BTreeSet::from_iter(model.iter().map(|file| file_name(file)));
    snapshot.iter().copied().find(|file| {
        names.contains(file_name(file))
            && may_be_loaded(file)
            && !is_source_code(file)
            && !replaced.contains(*file)
    })
}

/// Returns the path at which a registered model's training wrote it, if that is known.
pub type RecordedPath<'a> = &'a dyn Fn(&ModelRef) -> Option<String>;

/// Gives `stage` a place for each of its models that was written where the code snapshot, whose files
/// are `paths`, has some. Its server is left as it is.
///
/// Returns such paths that get no place, because several models were written there.
pub fn add_model_places(
    pipeline: &Pipeline,
    stage: &mut Stage,
    paths: &[&str],
    recorded: RecordedPath<'_>,
) -> BTreeSet<String> {
    let mut contested = BTreeSet::new();
    // With a deploy stage's server, the whole evaluation is the test, and both sides must get the same files.
    if stage.deployed_server().is_some()
        || matches!(stage.kind, StageKind::Task | StageKind::Gate(_))
    {
        return contested;
    }

    let (mut own, mut others) = (Vec::new(), Vec::new());
    let place = |input, path| ModelPlace { input, path, is_declared: false };
    if let Some(deploy) = stage.deploy() {
        own.extend(
            paths_of_model(pipeline, &deploy.model, recorded)
                .into_iter()
                .map(|path| place(None, path)),
        );
    }
    for (name, input) in &stage.inputs {
        let is_evaluated = stage.evaluates.contains(name);
        let written = paths_of_input(pipeline, &input.source, is_evaluated, recorded).into_iter();
        let places = written.map(|path| place(Some(name.clone()), path));
        if is_evaluated { own.extend(places) } else { others.extend(places) }
    }

    // The stage's own model comes before its other inputs. Of two equals, neither can be chosen.
    others.retain(|other| own.iter().all(|it| it.path != other.path));
    own.append(&mut others);
    own.retain(|place| committed_files(&place.path, paths.iter().copied()).next().is_some());
    for place in &own {
        let input = place.input.as_ref().and_then(|name| stage.inputs.get(name));
        let producer = input.and_then(|input| pipeline.stage(input.source.stage()?.as_str()));
        if producer.is_some_and(|it| it.fan_out().is_matrix_or_shards())
            || own.iter().any(|it| it.path == place.path && it.input != place.input)
        {
            contested.insert(place.path.clone());
        } else if !stage.model_places.contains(place) {
            stage.model_places.push(place.clone());
        }
    }

    // An input at that path hides the committed files.
    contested.retain(|path| {
        let mut destinations = stage.inputs.values().filter_map(|input| input.at.as_ref());
        !destinations.any(|at| Path::new(path).starts_with(at))
    });
    contested
}

/// Returns the paths at which `source` was written, if it is a model.
fn paths_of_input(
    pipeline: &Pipeline,
    source: &Source,
    is_evaluated: bool,
    recorded: RecordedPath<'_>,
) -> Vec<String> {
    match source {
        Source::Model(model) => paths_of_model(pipeline, model, recorded),
        Source::Output { stage, output } | Source::BestTrial { stage, output } => {
            let found = pipeline.stage(stage.as_str()).and_then(|it| it.outputs.get(output));
            let is_released =
                |found| released_outputs(pipeline).any(|(_, it)| std::ptr::eq(it, found));
            let model = found.filter(|found| is_evaluated || is_released(*found));
            Vec::from_iter(model.map(|output| output.path.clone()))
        }
        Source::File(_)
        | Source::Mount { .. }
        | Source::TopTrials { .. }
        | Source::Dataset(_)
        | Source::Remote(_) => Vec::new(),
    }
}

fn paths_of_model(
    pipeline: &Pipeline,
    model: &ModelRef,
    recorded: RecordedPath<'_>,
) -> Vec<String> {
    let outputs = released_outputs(pipeline).filter(|(name, _)| **name == model.name);
    let paths = Vec::from_iter(outputs.map(|(_, output)| output.path.clone()));
    if paths.is_empty() { Vec::from_iter(recorded(model)) } else { paths }
}

/// Returns the outputs that a gate promotes or that are registered as a model, with that model.
fn released_outputs(pipeline: &Pipeline) -> impl Iterator<Item = (&ModelName, &Output)> {
    let promoted = pipeline.stages.iter().filter_map(|stage| {
        let StageKind::Gate(gate) = &stage.kind else { return None };
        let promote = gate.promote.as_ref()?;
        Some((
            &promote.model,
            pipeline.stage(promote.stage.as_str())?.outputs.get(&promote.output)?,
        ))
    });
    let outputs = pipeline.stages.iter().flat_map(|stage| stage.outputs.values());
    promoted.chain(outputs.filter_map(|output| match output.register.as_ref()? {
        RegisterAs::Model(name) => Some((name, output)),
        RegisterAs::Dataset(_) => None,
    }))
}
