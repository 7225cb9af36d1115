//! Finds the installer behind a pyenv shim.
//!
//! A shim selects a Python version by `PYENV_VERSION` or by the nearest `.python-version`, and fails
//! if that version lacks the program. A build may run without the agent's variables, and in or below
//! a project with such a file, so it runs the program itself.

use std::path::{Path, PathBuf};

use super::files::names_in;

/// Returns the paths that `programs`, the candidates on `PATH`, stand for, best first. They may not
/// exist.
///
/// A pyenv shim stands for the program's copies in the versions of `selection` (`PYENV_VERSION`), or
/// else in the global ones. Its copies in the other versions come after the rest of `PATH`: a shell
/// would not run them, but an installer does not depend on the version that it came with.
pub(super) fn resolve_shims(
    programs: impl IntoIterator<Item = PathBuf>,
    selection: Option<&str>,
) -> Vec<PathBuf> {
    let (mut preferred, mut unselected) = (Vec::new(), Vec::new());
    for program in programs {
        let (Some(root), Some(name)) = (pyenv_root(&program), program.file_name()) else {
            preferred.push(program);
            continue;
        };

        let global = std::fs::read_to_string(root.join("version")).unwrap_or_default();
        let selected = selection.unwrap_or(&global).split(|c: char| c == ':' || c.is_whitespace());
        let rank = |version: &String| {
            // pyenv accepts `3.11` for `3.11.7`.
            let selects = |prefix: &str| format!("{version}.").starts_with(&format!("{prefix}."));
            selected.clone().position(selects)
        };
        let mut versions = names_in(&root.join("versions"));
        versions.sort_by_key(rank);

        for version in &versions {
            let list = if rank(version).is_some() { &mut preferred } else { &mut unselected };
            list.push(root.join("versions").join(version).join("bin").join(name));
        }
    }

    preferred.extend(unselected);
    preferred
}

/// Returns pyenv's directory if `program` is one of its shims, or a link to one.
fn pyenv_root(program: &Path) -> Option<PathBuf> {
    let program = program.canonicalize().ok()?;
    let root = program.parent().filter(|folder| folder.ends_with("shims"))?.parent()?;
    root.join("versions").is_dir().then(|| root.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unselected_versions_come_after_the_rest_of_the_path() {
        let folder = tempfile::tempdir().expect("a folder");
        let root = folder.path().canonicalize().expect("resolved");
        for name in ["shims", "versions/3.1.5", "versions/3.11.7", "versions/tools"] {
            std::fs::create_dir_all(root.join(name)).expect("created");
        }
        std::fs::write(root.join("shims/uv"), "").expect("written");
        std::fs::write(root.join("version"), "3.11\n").expect("written");

        let in_version = |version: &str| root.join(format!("versions/{version}/bin/uv"));
        let (old, new, tools) = (in_version("3.1.5"), in_version("3.11.7"), in_version("tools"));
        let system = root.join("local/uv");
        for (selection, order) in [
            (None, [&new, &system, &old, &tools]),
            (Some("3.1:tools"), [&old, &tools, &system, &new]),
            (Some("system"), [&system, &old, &new, &tools]),
        ] {
            let resolved = resolve_shims([root.join("shims/uv"), system.clone()], selection);
            assert_eq!(resolved, order.map(PathBuf::clone));
        }
    }
}
