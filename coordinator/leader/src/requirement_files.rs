//! Finds the files of a code snapshot that a stage's Python environment is built from.
//!
//! A false positive causes an extra run, whereas a false negative would restore a result from a
//! different environment.

use std::cell::RefCell;
use std::collections::BTreeSet;

use runyard_pipeline::named_files::{self, resolve_path};
use runyard_requirements::{ListedSnapshot, Survey, survey};

/// Returns the file `requirements_path` and the files that it includes, some of which may not exist.
/// `paths` lists the snapshot, and `read` returns a file's text.
pub(crate) fn included(
    requirements_path: &str,
    paths: &[&str],
    read: &mut dyn FnMut(&str) -> Option<String>,
) -> BTreeSet<String> {
    let Survey { mut files, projects, .. } =
        survey(&mut ListedSnapshot::new(paths, &mut *read), requirements_path);

    // These include the projects that are read only to find a workspace.
    let project_files = files.iter().filter(|path| name_of(path) == "pyproject.toml");
    let uv_settings: Vec<String> =
        project_files.map(|path| resolve_path(path, "../uv.toml")).collect();
    files.extend(uv_settings);

    for folder in &projects {
        files.extend(setup_files(&resolve_path("", folder), paths, read));
    }
    files
}

/// Returns the `setup.py` and `setup.cfg` in `folder`, and the files that they name or import.
fn setup_files(
    folder: &str,
    paths: &[&str],
    read: &mut dyn FnMut(&str) -> Option<String>,
) -> BTreeSet<String> {
    let mut roots = Vec::from(["setup.py", "setup.cfg"].map(|name| resolve_path(folder, name)));
    roots.retain(|root| paths.contains(&root.as_str()));
    if roots.is_empty() {
        return BTreeSet::new();
    }
    let project = resolve_path(folder, "pyproject.toml");
    let texts = roots.iter().chain([&project]).filter_map(|path| read(path));
    let text = Vec::from_iter(texts).join("\n");

    // A path may be computed, as in `HERE / "base.txt"` or `f"{extra}.txt"`, so its end is enough.
    // Plugins such as pbr read their requirements without naming them.
    // A pattern that the script does not expand itself, as in `package_data`, keeps its `*`.
    let words = text.lines().flat_map(|line| {
        let punctuation = if line.contains("glob(") { "_-." } else { "_-.*" };
        line.split(move |c: char| !c.is_alphanumeric() && !punctuation.contains(c))
    });
    let endings = BTreeSet::from_iter(words.filter(|word| is_list(word)));
    let is_named = |path: &str| {
        path.starts_with(folder) && path.contains("requirements")
            || name_of(path).char_indices().any(|(at, _)| endings.contains(&name_of(path)[at..]))
    };
    let lists = paths.iter().filter(|path| is_list(path) && is_named(path));
    roots.extend(lists.map(|path| (*path).to_owned()));
    let directives = text.lines().filter_map(|line| line.split_once("file:"));
    let named = directives.flat_map(|(_, names)| names.split(','));
    roots.extend(named.map(|name| resolve_path(folder, name.trim())));

    // Following the imports of other modules would add the whole package for its `__version__`.
    let read = RefCell::new(read);
    let read_source = |path: &str| {
        if is_list(path) || name_of(path) == "setup.py" { (*read.borrow_mut())(path) } else { None }
    };
    named_files::find("", &roots, &paths.iter().copied().collect(), &read_source).files
}

/// Returns whether the file at `path` may affect the environment, judging only by its name.
pub(crate) fn may_be_included(requirements_path: &str, path: &str) -> bool {
    let folder_len = |path: &str| path.rfind('/').map_or(0, |slash| slash + 1);
    let (folder, name) = path.split_at(folder_len(path));
    let requirements_folder = &requirements_path[..folder_len(requirements_path)];

    path == requirements_path
        || ["pyproject.toml", "setup.py", "setup.cfg"].contains(&name)
        || is_list(name)
            && (requirements_folder.starts_with(folder) || path.contains("requirements"))
}

fn is_list(path: &str) -> bool {
    path.ends_with(".txt") || path.ends_with(".in")
}

fn name_of(path: &str) -> &str {
    path.rsplit('/').next().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_included_files_are_found() {
        let files = [
            ("requirements.txt", "-r deps/base.pip\t# shared\n"),
            ("deps/base.pip", "-c ../pins.txt\n-r base.pip\n"),
            ("pins.txt", ""),
            ("prompt.txt", ""),
            ("env.yml", "dependencies: [pip: [-e ./old]]"),
            ("old/setup.py", "import extras\nopen(HERE / 'lists' / 'a.txt'), glob('README.md')"),
            ("old/extras.py", "import train"),
            ("old/setup.cfg", "[options.package_data]\nold = *.txt"),
            ("old/lists/a.txt", "-r b.txt"),
            ("old/lists/b.txt", ""),
            ("old/README.md", ""),
            ("old/train.py", ""),
            ("new/uv.lock", ""),
            ("new/uv.toml", ""),
            ("new/pyproject.toml", ""),
        ];
        let paths = files.map(|(path, _)| path);
        let mut read = |path: &str| Some(files.iter().find(|it| it.0 == path)?.1.to_owned());

        for (start, expected) in [
            ("./requirements.txt", "deps/base.pip pins.txt requirements.txt"),
            (
                "env.yml",
                "env.yml old/extras.py old/lists/a.txt old/lists/b.txt old/setup.cfg old/setup.py",
            ),
            ("new/uv.lock", "new/pyproject.toml new/uv.lock new/uv.toml"),
        ] {
            let mut found = Vec::from_iter(included(start, &paths, &mut read));
            found.retain(|path| paths.contains(&path.as_str()));
            assert_eq!(found.join(" "), expected);
        }
    }
}
