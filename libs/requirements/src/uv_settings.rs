//! Reads where a project takes its packages from: `[tool.uv]` in its `pyproject.toml` and in that of
//! its workspace, and `uv.toml`.

use std::collections::{BTreeMap, BTreeSet};

use globset::{GlobBuilder, GlobSet, GlobSetBuilder};
use toml::{Table, Value};

use super::requirement_lines::{folder_of, resolve_path};
use super::snapshot_reader::{SnapshotReader, WorkspaceMember, items, lookup, strings, text_of};
use super::spec::{PackageIndex, UvSources, normalize_package_name};

/// Maximum number of a workspace's members.
const MEMBERS_MAX: usize = 1_000;

/// The settings of uv that apply to one project.
#[derive(Debug, Default)]
pub(super) struct UvSettings {
    /// The `[[tool.uv.index]]` tables in order of priority, including the older notations.
    indexes: Vec<Table>,
    /// The sources of each package, and the directory that their paths are relative to.
    sources: BTreeMap<String, (String, Vec<Table>)>,
    /// The members of the project's workspace.
    members: Vec<WorkspaceMember>,
    /// uv's `index-strategy`.
    strategy: Option<String>,
    /// The packages that are built without build isolation.
    pub(super) no_build_isolation: Vec<String>,
}

/// Where a dependency of a project comes from.
pub(super) enum DependencySource {
    /// This requirement line names the source itself, in a form that both pip and uv accept.
    Requirement(String),
    /// A project in this directory of the snapshot.
    Local(String),
    /// Projects in these directories, each under a marker.
    ConditionalLocal(Vec<String>),
    /// Only uv can apply these entries of `[tool.uv.sources]`.
    Uv(Vec<Table>),
}

impl UvSettings {
    /// Reads the settings for the project in `folder`.
    pub(super) fn read(files: &mut SnapshotReader<'_>, folder: &str) -> Result<Self, String> {
        let mut settings = Self::default();
        let mut current_dir = folder;
        loop {
            let project = files
                .optional_toml(&resolve_path(current_dir, "pyproject.toml")?)?
                .unwrap_or_default();
            let uv = lookup(&project, &["tool", "uv"]).and_then(Value::as_table);
            let workspace = uv.and_then(|uv| uv.get("workspace")?.as_table());
            if let Some(workspace) = workspace {
                let members = workspace_members(files, current_dir, workspace);
                if members.iter().any(|member| member.folder == folder) {
                    settings.members = members;
                }
            }

            if current_dir == folder || !settings.members.is_empty() {
                let uv_toml = files.optional_toml(&resolve_path(current_dir, "uv.toml")?)?;
                uv_toml.iter().chain(uv).for_each(|table| settings.add(table, current_dir));
            }
            if workspace.is_some() || current_dir == "." {
                return Ok(settings);
            }
            current_dir = folder_of(current_dir);
        }
    }

    /// Adds a table of lower priority than those before it.
    fn add(&mut self, uv: &Table, folder: &str) {
        self.indexes.extend(items(uv.get("index")).filter_map(Value::as_table).cloned());
        for (key, attribute) in [
            ("extra-index-url", None),
            ("find-links", Some(("format", Value::from("flat")))),
            ("index-url", Some(("default", Value::from(true)))),
        ] {
            for url in strings(uv.get(key)) {
                let entries = [("url", Value::from(url))].into_iter().chain(attribute.clone());
                self.indexes.push(entries.map(|(key, value)| (key.to_owned(), value)).collect());
            }
        }

        for (name, entries) in uv.get("sources").and_then(Value::as_table).into_iter().flatten() {
            let entries = items(Some(entries)).filter_map(Value::as_table).cloned().collect();
            self.sources
                .entry(normalize_package_name(name))
                .or_insert((folder.to_owned(), entries));
        }

        self.strategy =
            self.strategy.take().or_else(|| text_of(uv, "index-strategy").map(str::to_owned));
        self.no_build_isolation
            .extend(strings(uv.get("no-build-isolation-package")).map(str::to_owned));
    }

    /// Returns the declared index at `url`, or an unnamed one.
    pub(super) fn index_at(&self, url: &str) -> PackageIndex {
        // A lock file omits the credentials in a URL.
        fn host_and_path(url: &str) -> &str {
            let rest = url.split_once("://").map_or(url, |(_, rest)| rest);
            rest.rsplit('@').next().unwrap_or(rest).trim_end_matches('/')
        }

        let declared = self
            .indexes
            .iter()
            .map(package_index)
            .find(|index| host_and_path(&index.url) == host_and_path(url));
        declared.unwrap_or_else(|| PackageIndex { url: url.into(), ..PackageIndex::default() })
    }

    /// Adds the indexes that apply to every package to `sources`. Returns the URLs of those that lie in
    /// the snapshot, which are left out.
    pub(super) fn add_general_indexes(&self, sources: &mut UvSources) -> Vec<String> {
        let is_set =
            |table: &Table, key: &str| table.get(key).and_then(Value::as_bool) == Some(true);
        let mut local = Vec::new();
        for table in self.indexes.iter().filter(|table| !is_set(table, "explicit")) {
            let index = package_index(table);
            if !is_outside_snapshot(&index.url) {
                local.push(index.url);
            } else if !is_set(table, "default") {
                sources.indexes.push(index);
            } else if sources.default_index.is_none() {
                sources.default_index = Some(index);
            }
        }

        sources.strategy.clone_from(&self.strategy);
        local
    }

    /// Returns the table of the index `name`, as an index that only its own packages use.
    pub(super) fn explicit_index(&self, name: &str) -> Option<Table> {
        let mut table =
            self.indexes.iter().find(|index| text_of(index, "name") == Some(name))?.clone();
        table.remove("default");
        table.insert("explicit".into(), true.into());
        Some(table)
    }

    /// Returns the source of the dependency `name`, which `requirement` asks for, if the project is
    /// installed with `extras`.
    pub(super) fn source(
        &self,
        files: &SnapshotReader<'_>,
        name: &str,
        requirement: &str,
        extras: &BTreeSet<String>,
    ) -> Result<DependencySource, String> {
        let unchanged = || Ok(DependencySource::Requirement(requirement.to_owned()));
        let Some((folder, entries)) = self.sources.get(name) else { return unchanged() };

        let applies = |entry: &&Table| {
            let extra = text_of(entry, "extra").map(normalize_package_name);
            !entry.contains_key("group") && extra.is_none_or(|extra| extras.contains(&extra))
        };
        let mut entries: Vec<Table> = entries.iter().filter(applies).cloned().collect();
        for entry in &mut entries {
            entry.remove("extra");
        }

        let is_local =
            |entry: &Table| entry.contains_key("path") || entry.contains_key("workspace");
        match entries.as_slice() {
            [] => unchanged(),
            [entry] if !entry.contains_key("marker") && !entry.contains_key("index") => {
                if let Some(path) = text_of(entry, "path") {
                    let folder = resolve_path(folder, path)?;
                    let is_project = files.has(&resolve_path(&folder, "pyproject.toml")?)
                        || files.has(&resolve_path(&folder, "setup.py")?);
                    if !is_project {
                        return Err(format!(
                            "`{path}` is not a Python project in the code snapshot"
                        ));
                    }
                    return Ok(DependencySource::Local(folder));
                }
                if entry.contains_key("workspace") {
                    return self.member(name).map(DependencySource::Local);
                }
                direct_requirement(name, requirement, entry).map(DependencySource::Requirement)
            }
            several if several.iter().any(is_local) => {
                let folders =
                    several.iter().filter(|entry| is_local(entry)).filter_map(
                        |entry| match text_of(entry, "path") {
                            Some(path) => resolve_path(folder, path).ok(),
                            None => self.member(name).ok(),
                        },
                    );
                Ok(DependencySource::ConditionalLocal(folders.collect()))
            }
            _ => Ok(DependencySource::Uv(entries)),
        }
    }

    fn member(&self, name: &str) -> Result<String, String> {
        match self.members.iter().find(|member| member.name.as_deref() == Some(name)) {
            Some(member) => Ok(member.folder.clone()),
            None => Err("no member of the workspace in the code snapshot has this name".into()),
        }
    }
}

/// Returns the URLs of the indexes for which a `uv.toml` demands a login, such as one from a keyring.
pub fn uv_toml_authenticated_urls(uv_toml: &str) -> Vec<String> {
    let table: Table = uv_toml.parse().unwrap_or_default();
    let indexes = items(table.get("index")).filter_map(Value::as_table);
    let indexes = indexes.filter(|index| text_of(index, "authenticate") == Some("always"));
    indexes.map(|index| package_index(index).url).collect()
}

/// Returns the indexes that a `uv.toml` searches for every package.
pub fn uv_toml_indexes(uv_toml: &str) -> UvSources {
    let table: Table = uv_toml.parse().unwrap_or_default();
    let (mut settings, mut sources) = (UvSettings::default(), UvSources::default());
    for table in table.get("pip").and_then(Value::as_table).into_iter().chain([&table]) {
        settings.add(table, ".");
    }
    settings.add_general_indexes(&mut sources);
    sources.indexes.retain(|index| !index.is_flat);
    sources
}

/// Returns the members of the `workspace` that the project in `root` declares, with that project last.
fn workspace_members(
    files: &mut SnapshotReader<'_>,
    root: &str,
    workspace: &Table,
) -> Vec<WorkspaceMember> {
    if let Some(members) = files.workspaces.get(root) {
        return members.clone();
    }

    let (included, excluded) = (globs(workspace.get("members")), globs(workspace.get("exclude")));
    let prefix = if root == "." { String::new() } else { format!("{root}/") };
    let is_member = |path: &str| included.is_match(path) && !excluded.is_match(path);
    let mut folders = files.snapshot.project_folders();
    folders.retain(|folder| folder != root && folder.strip_prefix(&prefix).is_some_and(is_member));
    folders.sort();
    folders.truncate(MEMBERS_MAX);
    folders.push(root.to_owned());

    let mut members = Vec::new();
    for folder in folders {
        // An invalid file is an error only if its project is installed.
        let project = resolve_path(&folder, "pyproject.toml").and_then(|path| files.toml(&path));
        let project = project.unwrap_or_default();
        let name = lookup(&project, &["project", "name"]).and_then(Value::as_str);
        members.push(WorkspaceMember { folder, name: name.map(normalize_package_name) });
    }
    files.workspaces.insert(root.to_owned(), members.clone());
    members
}

/// Compiles the valid patterns of a list of directories.
fn globs(patterns: Option<&Value>) -> GlobSet {
    let mut set = GlobSetBuilder::new();
    for pattern in strings(patterns).filter_map(|pattern| resolve_path(".", pattern).ok()) {
        if let Ok(glob) = GlobBuilder::new(&pattern).literal_separator(true).build() {
            set.add(glob);
        }
    }
    set.build().unwrap_or_else(|_| GlobSet::empty())
}

/// Returns whether an index is a URL or a path on the node.
pub(super) fn is_outside_snapshot(url: &str) -> bool {
    url.contains("://") || url.starts_with(['/', '$'])
}

fn package_index(table: &Table) -> PackageIndex {
    let text = |key| text_of(table, key).unwrap_or_default().to_owned();
    PackageIndex { name: text("name"), url: text("url"), is_flat: text("format") == "flat" }
}

/// Converts a `git` or `url` source to `NAME[EXTRAS] @ URL ; MARKER`.
fn direct_requirement(name: &str, requirement: &str, source: &Table) -> Result<String, String> {
    let mut url = match (text_of(source, "git"), text_of(source, "url")) {
        (Some(git), _) => {
            let reference = ["rev", "tag", "branch"].iter().find_map(|key| text_of(source, key));
            let reference = reference.map(|name| format!("@{name}")).unwrap_or_default();
            format!("git+{}{reference}", git.trim_start_matches("git+"))
        }
        (None, Some(url)) => url.to_owned(),
        (None, None) => return Err("it has no `index`, `git`, `url`, `path` or `workspace`".into()),
    };
    url.extend(text_of(source, "subdirectory").map(|path| format!("#subdirectory={path}")));

    let (head, marker) = requirement.split_once(';').unwrap_or((requirement, ""));
    let extras = head.find('[').and_then(|start| head.get(start..=head.find(']')?));
    let marker = if marker.is_empty() { String::new() } else { format!(" ; {}", marker.trim()) };
    Ok(format!("{name}{} @ {url}{marker}", extras.unwrap_or_default()))
}
