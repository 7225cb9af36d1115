//! Finds the uv workspace that a project belongs to, by the agent's rules.

use std::collections::BTreeMap;
use std::path::Path;

use runyard_pipeline::{PathPatterns, PatternDialect};
use toml::Value;

use super::pyproject::{UvWorkspace, lookup, parse, project_name, strings};
use super::{FILES_MAX, folder_of, resolve_path};

/// The uv workspaces of a snapshot. Each is read at most once.
pub(super) struct UvWorkspaces<'a> {
    /// The directories that have a `pyproject.toml`.
    projects: Vec<&'a str>,
    /// The directories examined so far, each with the workspace that it is the root of.
    roots: BTreeMap<String, Option<UvWorkspace>>,
}

impl<'a> UvWorkspaces<'a> {
    pub(super) fn new(paths: &[&'a str]) -> Self {
        let files =
            paths.iter().copied().filter(|path| Path::new(path).ends_with("pyproject.toml"));
        Self { projects: files.map(folder_of).take(FILES_MAX).collect(), roots: BTreeMap::new() }
    }

    /// Returns the nearest workspace at or above `folder`, if the project there is a member.
    pub(super) fn workspace_containing(
        &mut self,
        folder: &str,
        read: &mut dyn FnMut(&str) -> Option<String>,
    ) -> Option<&UvWorkspace> {
        let mut ancestor = folder;
        loop {
            if self.projects.contains(&ancestor) {
                let root = self.roots.entry(ancestor.to_owned());
                if root.or_insert_with(|| read_workspace(ancestor, &self.projects, read)).is_some()
                {
                    break;
                }
            }
            if ancestor.is_empty() {
                return None;
            }
            ancestor = folder_of(ancestor);
        }

        let workspace = self.roots.get(ancestor)?.as_ref()?;
        workspace.members.iter().any(|(member, _)| member == folder).then_some(workspace)
    }
}

/// Reads the workspace that the project in `root` declares, if it does.
fn read_workspace(
    root: &str,
    projects: &[&str],
    read: &mut dyn FnMut(&str) -> Option<String>,
) -> Option<UvWorkspace> {
    let mut read_project = |folder: &str| parse(&read(&resolve_path(folder, "pyproject.toml"))?);
    let file = read_project(root)?;
    let table = lookup(&file, &["tool", "uv", "workspace"])?;
    let included = globs(table.get("members"));
    let excluded = globs(table.get("exclude"));

    let mut members = vec![(root.to_owned(), project_name(&file).unwrap_or_default())];
    for &folder in projects.iter().filter(|folder| **folder != root) {
        let Ok(relative_path) = Path::new(folder).strip_prefix(root) else { continue };
        if included.matches(relative_path) && !excluded.matches(relative_path) {
            let name = read_project(folder).as_ref().and_then(project_name);
            members.push((folder.to_owned(), name.unwrap_or_default()));
        }
    }

    let sources = lookup(&file, &["tool", "uv", "sources"]).cloned();
    Some(UvWorkspace { folder: root.to_owned(), sources, members })
}

fn globs(patterns: Option<&Value>) -> PathPatterns {
    let patterns: Vec<_> = strings(patterns).map(|pattern| resolve_path("", pattern)).collect();
    PathPatterns::lenient(PatternDialect::Plain, &patterns)
}
