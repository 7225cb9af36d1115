//! Finds the installer behind a pyenv shim.
//!
//! A shim selects a Python version by `PYENV_VERSION` or by the nearest `.python-version`, and fails
//! if that version lacks the program. A build may run without the agent's variables, and in or below
//! a project with such a file, so it runs the program itself.

use std::path::{Path, PathBuf};

use super::files::names_in;

/// Returns the paths that `program` stands for, best first. They may not exist.
///
/// For a pyenv shim, these are the program's copies in all Python versions, because an installer
/// does not depend on the version that it came with. The versions in `selection` (`PYENV_VERSION`),
/// or else the global ones, come first. Any other program stands for itself.
pub(super) fn resolve_shim(program: PathBuf, selection: Option<&str>) -> Vec<PathBuf> {
    let (Some(root), Some(name)) = (pyenv_root(&program), program.file_name()) else {
        return vec![program];
    };

    let global = std::fs::read_to_string(root.join("version")).unwrap_or_default();
    let selected = selection.unwrap_or(&global).split(|c: char| c == ':' || c.is_whitespace());
    let mut versions = names_in(&root.join("versions"));
    versions.sort_by_key(|version| {
        // pyenv accepts `3.11` for `3.11.7`.
        let selects = |prefix: &str| format!("{version}.").starts_with(&format!("{prefix}."));
        selected.clone().position(selects).unwrap_or(usize::MAX)
    });

    versions
        .iter()
        .map(|version| root.join("versions").join(version).join("bin").join(name))
        .collect()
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
    fn selected_versions_come_before_the_others() {
        let folder = tempfile::tempdir().expect("a folder");
        let root = folder.path().canonicalize().expect("resolved");
        for name in ["shims", "versions/3.1.5", "versions/3.11.7", "versions/tools"] {
            std::fs::create_dir_all(root.join(name)).expect("created");
        }
        std::fs::write(root.join("shims/uv"), "").expect("written");
        std::fs::write(root.join("version"), "3.11\n").expect("written");

        for (selection, order) in [
            (None, ["3.11.7", "3.1.5", "tools"]),
            (Some("3.1:tools"), ["3.1.5", "tools", "3.11.7"]),
            (Some("system"), ["3.1.5", "3.11.7", "tools"]),
        ] {
            let expected = order.map(|version| root.join(format!("versions/{version}/bin/uv")));
            assert_eq!(resolve_shim(root.join("shims/uv"), selection), expected);
        }
        assert_eq!(resolve_shim("/bin/sh".into(), None), [Path::new("/bin/sh")]);
    }
}
