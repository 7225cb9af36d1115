//! Translates a DVC stage's dependencies into inputs.

use std::collections::{BTreeMap, BTreeSet};

use super::super::yaml;
use super::stage::{DvcImporter, ImportedStage};
use crate::dvc::DvcStage;
use crate::paths::is_within;

/// Maximum number of `file:` inputs for the data in one directory.
const FILES_MAX: usize = 16;

/// Returns whether `path` is `folder` or inside it. An empty `folder` is the repository.
fn is_inside(path: &str, folder: &str) -> bool {
    folder.is_empty() || is_within(path, folder)
}

impl DvcImporter<'_> {
    /// Writes `inputs:` for the stage at `index`. Dependencies that the code snapshot contains need
    /// none.
    pub(super) fn write_inputs(
        &self,
        index: usize,
        stage: &DvcStage,
        imported: &mut ImportedStage,
    ) {
        // The source of each input, by its path. `None` is a file of the user.
        let mut inputs: BTreeMap<String, Option<String>> = BTreeMap::new();
        let param_files = stage.file_params.iter().map(|(file, _)| file);
        for dependency in stage.dependencies.iter().chain(param_files).collect::<BTreeSet<_>>() {
            let (mut is_produced, mut has_outputs) = (false, false);
            for output in self.outputs.iter().filter(|output| output.stage != index) {
                let contains_dependency = is_within(dependency, &output.path);
                if contains_dependency || is_inside(&output.path, dependency) {
                    let source = format!("{}.{}", self.stage_names[output.stage], output.name);
                    inputs.insert(output.path.clone(), Some(source));
                    is_produced |= contains_dependency;
                    has_outputs = true;
                }
            }
            if is_produced {
                continue;
            }

            let is_code = dependency.is_empty() || self.repository.snapshot_contains(dependency);
            let files = if is_code || has_outputs {
                self.data_inside(dependency)
            } else {
                BTreeSet::from([dependency.clone()])
            };
            if files.len() > FILES_MAX {
                imported.add_todo(&format!(
                    "`{dependency}` holds {} paths that git does not track: move them to their own directory \
                     and declare it as a `file:` input",
                    files.len()
                ));
                continue;
            }
            for path in files {
                inputs.entry(path).or_default();
            }
        }

        let paths: Vec<String> = inputs.keys().cloned().collect();
        inputs.retain(|path, _| !paths.iter().any(|outer| outer != path && is_within(path, outer)));

        let mut lines = Vec::new();
        let mut names = BTreeSet::new();
        for (path, source) in inputs {
            self.check_input(&path, source.is_none(), imported);
            let source = source.unwrap_or_else(|| format!("file:{path}"));
            let name = yaml::string(&yaml::unique_name_from_path(&path, &mut names));
            let (source, path) = (yaml::string(&source), yaml::string(&path));
            lines.push(format!("  {name}: {{ from: {source}, at: {path} }}"));
        }
        if !lines.is_empty() {
            imported.write_line("inputs:");
            lines.iter().for_each(|line| imported.write_line(line));
        }
    }

    /// Returns the data in `folder` that neither the code snapshot nor a stage provides.
    fn data_inside(&self, folder: &str) -> BTreeSet<String> {
        let is_hidden = |path: &&str| {
            path.ends_with(".pyc")
                || path.split('/').any(|part| {
                    part.starts_with('.') || part.ends_with(".egg-info") || part == "__pycache__"
                })
        };
        let ignored = self.repository.git_ignored.iter().map(|path| path.trim_end_matches('/'));
        let dvc_tracked = self.project.tracked_data.iter().map(String::as_str);
        let overlaps_output = |path: &&str| {
            self.outputs
                .iter()
                .any(|output| is_within(path, &output.path) || is_within(&output.path, path))
        };

        dvc_tracked
            .chain(ignored.filter(|path| !is_hidden(path)))
            .filter(|path| is_inside(path, folder) && !overlaps_output(path))
            .map(str::to_owned)
            .collect()
    }

    /// Adds a `TODO` for each problem with an input, and records it if it is an upload.
    fn check_input(&self, path: &str, is_upload: bool, imported: &mut ImportedStage) {
        let full_path = self.root.join(path);
        let is_file =
            full_path.is_file() || self.project.file_outputs.iter().any(|file| file == path);
        if is_file && std::path::Path::new(path).extension().is_none() {
            imported.add_todo(&format!(
                "the file `{path}` has no extension, so it arrives inside a directory of that name: give it \
                 an extension"
            ));
        }

        if !is_upload {
            return;
        }
        imported.uploads.push(path.to_owned());
        if full_path.exists() {
            return;
        }

        let is_tracked = self.project.tracked_data.iter().any(|data| is_within(path, data));
        imported.add_blocker(&if is_tracked {
            format!("DVC tracks `{path}`, but it is not here: run `dvc pull`")
        } else {
            format!("`{path}` does not exist, and no imported stage writes it: create it")
        });
    }
}
