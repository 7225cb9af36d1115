//! Resolves the requirements of a stage's Python environment: the requirements file that its code
//! names, plus everything that file includes.
//!
//! An environment is built independently of any code snapshot and shared by all stages with the
//! same requirements. Included files are therefore merged into one list, and a project in the
//! snapshot itself (`-e .`) is not installed. Only its dependencies are, and the stage finds its
//! packages through `PYTHONPATH`, which is essentially what an editable install does.

use std::collections::{BTreeMap, BTreeSet};

use toml::{Table, Value};

use super::pyproject::Project;
use super::requirement_lines::{
    folder_of, local_project, logical_lines, option_value, resolve_path,
};
use super::snapshot::Snapshot;
use super::snapshot_reader::{SnapshotReader, lookup, strings, text_of};
use super::spec::{EnvironmentSpec, UvSources, normalize_package_name, requirement_name};
use super::uv_settings::{DependencySource, UvSettings, is_outside_snapshot};

/// Maximum number of files and projects in one stage's requirements, which bounds the recursion.
const INCLUDES_MAX: usize = 256;

/// The packages to install, and the additional directories to import from.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Requirements {
    /// The environment, as far as the files describe it.
    pub spec: EnvironmentSpec,
    /// Directories that contain packages, relative to the snapshot. `.` is its root.
    pub source_dirs: Vec<String>,
    /// The variables that a conda environment file sets.
    pub variables: BTreeMap<String, String>,
    /// Describes what the files ask for but `spec` lacks, so that other packages may be installed.
    pub problems: Vec<String>,
    /// The projects whose dependencies `spec` still lacks.
    pub setup_projects: Vec<SetupProject>,
    /// The normalized names of the snapshot's projects, as far as they are known.
    pub project_names: BTreeSet<String>,
}

/// A project whose dependencies only its build backend knows.
#[derive(Debug, PartialEq, Eq)]
pub struct SetupProject {
    pub folder: String,
    pub extras: Vec<String>,
    /// The entries of `[build-system]`.
    pub build_requires: Vec<String>,
    pub backend: Option<String>,
    pub backend_path: Vec<String>,
    /// Whether a failure of the backend fails the stage. It does not for a project that shows no
    /// sign of dependencies.
    pub needs_backend: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Purpose {
    Install,
    /// Continues after errors, and follows whatever a project declares. A lock file installs projects
    /// that could not be installed without it, and a cache key must cover their files.
    Survey,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum RequirementsKind {
    Requirements,
    Constraints,
}

/// Collects requirements from the files of a snapshot.
pub(super) struct RequirementsReader<'a> {
    pub(super) files: SnapshotReader<'a>,
    pub(super) collected: Requirements,
    /// The directories of the projects that were added.
    pub(super) projects: BTreeSet<String>,
    purpose: Purpose,
    /// The files and projects already read, since includes may form cycles.
    seen: BTreeSet<(RequirementsKind, String)>,
    /// The directory that project paths are relative to.
    base: String,
    /// The directory of the project whose indexes apply to all packages.
    main_project: String,
    /// The indexes and requirements from `[tool.uv]`, as they go into the environment's spec.
    uv: UvSources,
    /// The entries of `[tool.uv.sources]` for `uv.requirements`, and the indexes that they name.
    uv_sources: Table,
    uv_indexes: BTreeMap<String, Table>,
}

impl<'a> RequirementsReader<'a> {
    pub(super) fn new(snapshot: &'a mut dyn Snapshot, purpose: Purpose) -> Self {
        Self {
            files: SnapshotReader::new(snapshot),
            collected: Requirements::default(),
            projects: BTreeSet::new(),
            purpose,
            seen: BTreeSet::new(),
            base: ".".into(),
            main_project: ".".into(),
            uv: UvSources::default(),
            uv_sources: Table::new(),
            uv_indexes: BTreeMap::new(),
        }
    }

    pub(super) fn finish(mut self) -> Result<Requirements, String> {
        if !self.uv.requirements.is_empty() {
            let indexes: Vec<Table> = self.uv_indexes.into_values().collect();
            let uv = BTreeMap::from([
                ("index", Value::from(indexes)),
                ("sources", self.uv_sources.into()),
            ]);
            let file = BTreeMap::from([("tool", BTreeMap::from([("uv", uv)]))]);
            self.uv.tables = toml::to_string(&file).map_err(|error| error.to_string())?;
        }

        let UvSources { default_index, indexes, requirements, .. } = &self.uv;
        if default_index.is_some() || !indexes.is_empty() || !requirements.is_empty() {
            self.collected.spec.uv = Some(self.uv);
        }
        Ok(self.collected)
    }

    /// Makes project paths relative to `folder`, whose project is then the main one.
    pub(super) fn set_base(&mut self, folder: &str) {
        (self.base, self.main_project) = (folder.to_owned(), folder.to_owned());
    }

    pub(super) fn add_main_project(&mut self, folder: &str) -> Result<(), String> {
        self.main_project = folder.to_owned();
        self.add_project(folder, &[])
    }

    pub(super) fn add_requirements_file(&mut self, path: &str) -> Result<(), String> {
        self.add_file(path, RequirementsKind::Requirements)
    }

    /// Adds requirements in pip's format, whose includes are relative to `folder`.
    pub(super) fn add_lines(&mut self, text: &str, folder: &str) -> Result<(), String> {
        self.parse_lines(text, folder, RequirementsKind::Requirements)
    }

    /// Passes an error on, unless this is a survey.
    fn stop_unless_survey(&self, result: Result<(), String>) -> Result<(), String> {
        if self.purpose == Purpose::Survey { Ok(()) } else { result }
    }

    /// Returns whether a file or project is read for the first time.
    fn is_new(&mut self, kind: RequirementsKind, name: String) -> Result<bool, String> {
        if self.seen.len() >= INCLUDES_MAX {
            return Err(format!(
                "the requirements include more than {INCLUDES_MAX} files and projects"
            ));
        }
        Ok(self.seen.insert((kind, name)))
    }

    fn add_file(&mut self, path: &str, kind: RequirementsKind) -> Result<(), String> {
        if !self.is_new(kind, path.to_owned())? {
            return Ok(());
        }
        let text = self.files.text(path)?;
        self.parse_lines(&text, folder_of(path), kind)
    }

    /// Parses a requirements file located in `folder`. Includes are relative to that directory.
    /// Project paths are relative to the snapshot, just as pip resolves them against its working
    /// directory.
    fn parse_lines(
        &mut self,
        text: &str,
        folder: &str,
        kind: RequirementsKind,
    ) -> Result<(), String> {
        for line in logical_lines(text) {
            let added = self.add_line(&line, folder, kind);
            self.stop_unless_survey(added)?;
        }
        Ok(())
    }

    fn add_line(&mut self, line: &str, folder: &str, kind: RequirementsKind) -> Result<(), String> {
        let included = option_value(line, "-r", "--requirement").map(|file| (file, kind));
        let included = included.or_else(|| {
            option_value(line, "-c", "--constraint")
                .map(|file| (file, RequirementsKind::Constraints))
        });
        if let Some((file, kind)) = included.filter(|(file, _)| !file.contains("://")) {
            return self.add_file(&resolve_path(folder, file)?, kind);
        }

        if let Some(location) = option_value(line, "-f", "--find-links")
            && !is_outside_snapshot(location)
        {
            return Err(format!(
                "`{line}`: cannot install package files from the code snapshot; publish them to an index"
            ));
        }

        let editable = option_value(line, "-e", "--editable");
        let requirement = editable.unwrap_or(line);
        match local_project(requirement, editable.is_some()) {
            Some((location, extras)) => {
                self.add_project(&resolve_path(&self.base, location)?, &extras)?
            }
            // Drop `-e`: an editable checkout of a remote repository would be placed inside the
            // environment.
            None => self.push(requirement, kind),
        }
        Ok(())
    }

    fn push(&mut self, line: &str, kind: RequirementsKind) {
        let target = match kind {
            RequirementsKind::Requirements => &mut self.collected.spec.requirements,
            RequirementsKind::Constraints => &mut self.collected.spec.constraints,
        };
        target.push_str(line);
        target.push('\n');
    }

    /// Adds a project from the snapshot: its dependencies and its package directory.
    fn add_project(&mut self, folder: &str, extras: &[&str]) -> Result<(), String> {
        if self.is_new(RequirementsKind::Requirements, format!("{folder}/{extras:?}"))? {
            self.projects.insert(folder.to_owned());
            match self.purpose {
                Purpose::Install => self.add_dependencies(folder, extras)?,
                Purpose::Survey => _ = self.survey_dependencies(folder, extras),
            }
        }
        self.add_source_dir(folder)
    }

    /// Makes the packages of the project in `folder` importable.
    pub(super) fn add_source_dir(&mut self, folder: &str) -> Result<(), String> {
        let source = resolve_path(folder, "src")?;
        let source = if self.files.snapshot.has_folder(&source) {
            source
        } else {
            resolve_path(folder, ".")?
        };
        if !self.collected.source_dirs.contains(&source) {
            self.collected.source_dirs.push(source);
        }
        Ok(())
    }

    /// Follows what a project's `pyproject.toml` declares, whether or not its build backend uses it.
    fn survey_dependencies(&mut self, folder: &str, extras: &[&str]) -> Result<(), String> {
        let table = self.files.toml(&resolve_path(folder, "pyproject.toml")?)?;
        let project = Project::parse(&table).unwrap_or_default();
        for list in &project.dynamic_lists {
            _ = resolve_path(folder, list).and_then(|path| self.add_requirements_file(&path));
        }
        self.add_with_sources(folder, &project, extras)
    }

    fn add_dependencies(&mut self, folder: &str, extras: &[&str]) -> Result<(), String> {
        let file = resolve_path(folder, "pyproject.toml")?;
        let mut setup_files =
            vec![resolve_path(folder, "setup.py")?, resolve_path(folder, "setup.cfg")?];
        setup_files.retain(|path| self.files.has(path));
        let has_setup = !setup_files.is_empty();
        let in_file = |reason| format!("`{file}`: {reason}");

        let table = self.files.optional_toml(&file)?;
        let needs_backend = match &table {
            Some(table) if has_setup && !table.contains_key("project") => true,
            Some(table) => {
                let project = Project::parse(table).map_err(in_file)?;
                self.collected.project_names.insert(normalize_package_name(&project.name));
                let lists = project.requirement_files();
                let is_computed = has_setup && lists.is_err();
                if !is_computed {
                    for list in lists.map_err(in_file)? {
                        self.add_requirements_file(&resolve_path(folder, list)?)?;
                    }
                }
                self.add_with_sources(folder, &project, extras)?;

                let computes_extras =
                    has_setup && !extras.is_empty() && project.has_dynamic_extras();
                if !is_computed && !computes_extras {
                    return Ok(());
                }
                is_computed
            }
            None if has_setup => setup_files.iter().any(|path| {
                self.files.text(path).ok().is_none_or(|text| text.contains("install_requires"))
            }),
            None => {
                return Err(format!(
                    "no Python project in `{folder}`: found neither pyproject.toml nor setup.py; package files \
                     from the code snapshot cannot be installed"
                ));
            }
        };

        let table = table.unwrap_or_default();
        let setting = |key: &str| {
            Vec::from_iter(strings(lookup(&table, &["build-system", key])).map(str::to_owned))
        };
        self.collected.setup_projects.push(SetupProject {
            folder: folder.to_owned(),
            extras: extras.iter().map(|extra| (*extra).to_owned()).collect(),
            build_requires: setting("requires"),
            backend: setting("build-backend").pop(),
            backend_path: setting("backend-path"),
            needs_backend,
        });
        Ok(())
    }

    /// Adds a project's dependencies, each from the source that its `[tool.uv]` names.
    fn add_with_sources(
        &mut self,
        folder: &str,
        project: &Project,
        extras: &[&str],
    ) -> Result<(), String> {
        let settings = UvSettings::read(&mut self.files, folder)?;
        let file = resolve_path(folder, "pyproject.toml")?;

        if folder == self.main_project {
            for url in settings.add_general_indexes(&mut self.uv) {
                self.report_local_index(&url);
            }
        }
        if project.has_poetry_sources {
            self.collected.problems.push(format!(
                "`{file}` has Poetry's package sources, which apply only with `python: poetry.lock`"
            ));
        }
        self.collected.spec.no_build_isolation.extend(settings.no_build_isolation.iter().cloned());

        let (lines, extras) = project.dependencies(extras);
        for line in lines {
            let name = requirement_name(line).unwrap_or_default();
            let added = match settings.source(&self.files, &name, line, &extras) {
                Ok(DependencySource::Requirement(line)) => {
                    self.push(&line, RequirementsKind::Requirements);
                    Ok(())
                }
                Ok(DependencySource::Local(folder)) => {
                    let added = self.add_project(&folder, &requested_extras(line));
                    self.stop_unless_survey(added)?;
                    Ok(())
                }
                Ok(DependencySource::ConditionalLocal(folders)) => {
                    if self.purpose == Purpose::Survey {
                        for folder in folders {
                            _ = self.add_project(&folder, &requested_extras(line));
                        }
                    }
                    Err("a local project cannot have a `marker`".into())
                }
                Ok(DependencySource::Uv(entries)) => {
                    self.add_uv_source(&settings, &name, line, entries)
                }
                Err(reason) => Err(reason),
            };
            if let Err(reason) = added {
                self.collected.problems.push(format!(
                    "`{file}`: cannot take `{name}` from its entry in `[tool.uv.sources]`: {reason}; correct or remove the entry"
                ));
                self.push(line, RequirementsKind::Requirements);
            }
        }
        Ok(())
    }

    fn add_uv_source(
        &mut self,
        settings: &UvSettings,
        name: &str,
        requirement: &str,
        entries: Vec<Table>,
    ) -> Result<(), String> {
        for index in entries.iter().filter_map(|entry| text_of(entry, "index")) {
            let table = settings.explicit_index(index);
            let table =
                table.ok_or_else(|| format!("no `[[tool.uv.index]]` is named `{index}`"))?;
            if !text_of(&table, "url").is_some_and(is_outside_snapshot) {
                return Err(format!("the index `{index}` lies in the code snapshot"));
            }
            if *self.uv_indexes.entry(index.to_owned()).or_insert_with(|| table.clone()) != table {
                return Err(format!("another project has a different index named `{index}`"));
            }
        }

        let entries = Value::from(entries);
        if *self.uv_sources.entry(name).or_insert_with(|| entries.clone()) != entries {
            return Err("another project takes it from a different source".into());
        }
        self.uv.requirements.push(requirement.to_owned());
        Ok(())
    }

    /// Records that an index is left out because it is a directory of the snapshot.
    pub(super) fn report_local_index(&mut self, path: &str) {
        let problem = format!(
            "cannot install package files from `{path}` in the code snapshot; publish them to an index"
        );
        if !self.collected.problems.contains(&problem) {
            self.collected.problems.push(problem);
        }
    }
}

/// Returns the extras of a requirement such as `name[a, b]`.
fn requested_extras(requirement: &str) -> Vec<&str> {
    let list = requirement.split(['[', ']']).nth(1);
    list.into_iter().flat_map(|names| names.split(',')).map(str::trim).collect()
}
