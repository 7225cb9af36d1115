//! Reads a Kedro project's catalog, for the data that `kedro run` reads and the model that it writes.

use std::collections::BTreeSet;
use std::path::Path;

use super::Job;
use crate::dvc::load_document;
use crate::paths::{is_plain_relative, normalize};
use crate::python::{PyValue, calls};
use crate::repository::{MODEL_EXTENSIONS, RepositoryFiles, is_auxiliary_file, read_text};

/// Maximum number of Python files that are searched for nodes.
const SOURCES_MAX: usize = 1000;

pub(crate) fn is_kedro_project(root: &Path) -> bool {
    let pyproject = read_text(root, "pyproject.toml").unwrap_or_default();
    pyproject
        .lines()
        .any(|line| line.trim_start_matches('\u{feff}').trim_start().starts_with("[tool.kedro]"))
}

/// Adds the catalog's files to the job's script, as paths that it reads or writes.
pub(super) fn read_catalog(root: &Path, files: &RepositoryFiles, job: &mut Job) {
    let (node_inputs, node_outputs) = node_datasets(root, files);
    for path in files.paths().filter(|path| path.starts_with("conf/base/catalog")) {
        let catalog = match load_document(root, path) {
            Ok(catalog) => catalog,
            Err(reason) => {
                job.todos.push(format!("{reason}; declare its data under `inputs:`"));
                continue;
            }
        };

        for (name, dataset) in catalog.as_map(path).unwrap_or_default() {
            let file =
                dataset.field("filepath").scalar().or_else(|| dataset.field("path").scalar());
            let Some(file) =
                file.filter(|file| is_plain_relative(file)).map(|file| normalize(&file))
            else {
                continue;
            };
            if node_outputs.contains(name) {
                let is_model = file.contains("models/")
                    || MODEL_EXTENSIONS.contains(&file.rsplit('.').next().unwrap_or_default())
                        && name.contains("model");
                if is_model && job.model_output.is_none() {
                    job.model_output = Some((name.clone(), file.clone()));
                }
                job.script.writes.push(file);
            } else if node_inputs.contains(name) {
                job.script.literals.insert(file.clone());
                job.script.reads.push(file);
            }
        }
    }

    // Only the model is an output: a run may leave out the pipelines that write the other files.
    if job.model_output.is_none() {
        job.script.writes.clear();
    }
    job.add_note("Kedro's nodes run in one stage, with the parameters in conf/base; files that git ignores in conf/local are not uploaded".into());
}

/// Returns the names of the datasets that nodes read, and of those that they write.
fn node_datasets(root: &Path, files: &RepositoryFiles) -> (BTreeSet<String>, BTreeSet<String>) {
    let names = |value: Option<&PyValue>| {
        let values = match value {
            Some(PyValue::List(items)) => items.clone(),
            other => other.into_iter().cloned().collect(),
        };
        values
            .into_iter()
            .filter_map(|value| if let PyValue::Text(name) = value { Some(name) } else { None })
    };

    let (mut inputs, mut outputs) = (BTreeSet::new(), BTreeSet::new());
    let sources = files.python_files().into_iter().filter(|path| !is_auxiliary_file(path));
    for text in sources.take(SOURCES_MAX).filter_map(|path| read_text(root, path)) {
        for call in calls(&text).iter().filter(|call| matches!(call.method(), "node" | "Node")) {
            inputs.extend(names(call.keyword("inputs").or(call.positional.get(1))));
            outputs.extend(names(call.keyword("outputs").or(call.positional.get(2))));
        }
    }
    (inputs, outputs)
}
