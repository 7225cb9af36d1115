//! Asks the build backend of a project with a `setup.py` or `setup.cfg` for its dependencies.
//!
//! `setup.py` can read any file, so every worker asks again. The backend runs in a small cached
//! environment of its own, and only its answer goes into the stage's environment and its key.

use std::path::Path;

use runyard_pipeline::git_requirements::{find as find_unpinned, without_credentials};
use runyard_proto::agent::Python;
use runyard_requirements::{
    Requirements, SetupProject, normalize_package_name, requirement_name, resolve_path,
};
use runyard_runtime::environment::{EnvironmentError, EnvironmentSpec};
use serde::Deserialize;
use serde_json::json;

use super::build_failure;
use crate::fault::WorkerFailure;

/// The Python script that calls a hook of the backend.
pub(crate) const BACKEND_SCRIPT: &str = include_str!("build_backend.py");

/// Runs [`BACKEND_SCRIPT`] in an environment, with an argument, and returns its result.
type RunScript<'a> = dyn FnMut(&EnvironmentSpec, &str) -> Result<String, EnvironmentError> + 'a;

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct BackendResponse {
    name: String,
    /// Those of the project and the requested extras whose markers apply to this node.
    dependencies: Vec<String>,
    /// Relative to the project. Empty unless the backend is setuptools.
    source_dirs: Vec<String>,
}

/// Adds the dependencies and source directories of the `setup_projects` in the snapshot `root`.
/// Returns warnings.
pub(crate) fn add_setup_projects(
    requirements: &mut Requirements,
    python: &Python,
    root: &Path,
    run: &mut RunScript<'_>,
) -> Result<Vec<String>, WorkerFailure> {
    let (mut dependencies, mut warnings) = (Vec::new(), Vec::new());
    for project in std::mem::take(&mut requirements.setup_projects) {
        let problem = format!("cannot get the dependencies of the project in `{}`", project.folder);
        let response = match ask(&project, &requirements.spec, root, run) {
            Ok(response) => response,
            Err(EnvironmentError::Step { tail, .. }) if project.needs_backend => {
                return Err(WorkerFailure::user_failure(format!(
                    "{problem}:\n{tail}\nhelp: the files that its setup.py reads must be in the code \
                     snapshot, and the packages that it imports in the requirements"
                )));
            }
            Err(error)
                if project.needs_backend || matches!(error, EnvironmentError::Cancelled { .. }) =>
            {
                return Err(build_failure(&error));
            }
            Err(error) => {
                let error = error.to_string();
                let cause = error.lines().last().unwrap_or_default();
                warnings.push(format!("warning: {problem}, so none are added: {cause}"));
                continue;
            }
        };

        if project.needs_backend && !response.source_dirs.is_empty() {
            // `src` may be a package itself, or hold no Python at all.
            let assumed = resolve_path(&project.folder, "src");
            requirements.source_dirs.retain(|dir| Ok(dir) != assumed.as_ref());
        }
        for dir in response.source_dirs.iter().flat_map(|it| resolve_path(&project.folder, it)) {
            if !requirements.source_dirs.contains(&dir) {
                requirements.source_dirs.push(dir);
            }
        }
        requirements.project_names.insert(normalize_package_name(&response.name));
        dependencies.extend(response.dependencies);
    }

    for line in dependencies {
        let name = requirement_name(&line).unwrap_or_default();
        if requirements.project_names.contains(&name) {
            continue;
        }
        // Installing it would put one run's code into a shared environment.
        if line.split_once('@').is_some_and(|(_, url)| url.trim().starts_with("file:")) {
            return Err(WorkerFailure::user_failure(format!(
                "a project takes `{name}` from a local path; add its directory to the requirements \
                 as `-e PATH`, or publish it to an index"
            )));
        }
        for key in find_unpinned(&line).iter().filter(|it| !python.git_commits.contains_key(*it)) {
            warnings.push(format!(
                "warning: cached results and environments are reused even if git+{} has moved; name \
                 a full commit ID in setup.py, or also list it in the requirements",
                without_credentials(key)
            ));
        }
        requirements.spec.requirements.extend([line.as_str(), "\n"]);
    }
    Ok(warnings)
}

/// Asks the backend in isolation. If `setup.py` imports a package that it does not declare, such as
/// torch, asks again with the other requirements of the `stage`.
fn ask(
    project: &SetupProject,
    stage: &EnvironmentSpec,
    root: &Path,
    run: &mut RunScript<'_>,
) -> Result<BackendResponse, EnvironmentError> {
    let mut call = |spec: &EnvironmentSpec, hook: &str| {
        let request = json!({
            "root": root.to_string_lossy(),
            "folder": project.folder,
            "extras": project.extras,
            "backend": project.backend.as_deref().unwrap_or("setuptools.build_meta:__legacy__"),
            "backend_path": project.backend_path,
            "hook": hook,
        });
        let result = run(spec, &request.to_string())?;
        serde_json::from_str::<BackendResponse>(&result).map_err(|error| EnvironmentError::Io {
            operation: "read the metadata of",
            path: project.folder.clone().into(),
            source: error.into(),
        })
    };
    let mut ask_in = |mut spec: EnvironmentSpec, default_tools: &str| {
        let declared = project.build_requires.join("\n");
        let tools = if declared.is_empty() { default_tools } else { &declared };
        spec.requirements.extend([tools, "\npackaging\nwheel\n"]);
        for line in call(&spec, "requires")?.dependencies.iter().filter(|it| *it != "wheel") {
            spec.requirements.extend([line.as_str(), "\n"]);
        }
        call(&spec, "metadata")
    };

    // Many a `setup.py` imports `pkg_resources`, which later versions lack.
    match ask_in(without_packages(stage), "setuptools<81") {
        Err(EnvironmentError::Step { tail, .. })
            if project.needs_backend && tail.contains("No module named") =>
        {
            ask_in(stage.clone(), "setuptools")
        }
        result => result,
    }
}

/// Returns an empty environment with the interpreter and the indexes of `stage`.
fn without_packages(stage: &EnvironmentSpec) -> EnvironmentSpec {
    let mut spec = stage.clone();
    for text in [&mut spec.requirements, &mut spec.constraints] {
        let is_option = |line: &&str| {
            line.starts_with('-') && !line.starts_with("-r") && !line.starts_with("--require")
        };
        *text = text.split_inclusive('\n').filter(is_option).collect();
    }
    if let Some(uv) = &mut spec.uv {
        uv.requirements.clear();
    }
    if let Some(conda) = &mut spec.conda {
        conda.packages.retain(|package| {
            package.rsplit("::").next().and_then(requirement_name).as_deref() == Some("python")
        });
    }
    spec
}
