//! Reads the files that a pipeline file imports.

use std::path::{Path, PathBuf};

use runyard_client::files;
use runyard_pipeline::{PipelineText, resolve_import_path};

/// Returns `text`, which is the pipeline file at `path`, together with its imports. The parser
/// reports those that cannot be read.
pub(crate) fn with_imports(path: &Path, text: &str) -> String {
    let mut pipeline_text = PipelineText::new(&path.to_string_lossy(), text);
    loop {
        let missing = pipeline_text.missing_imports();
        if missing.is_empty() {
            return pipeline_text.into_string();
        }
        for import in missing {
            pipeline_text.add(&import, read_import(path, &import));
        }
    }
}

/// Reads a file under the rules that hold in a commit, so that a triggered run gets the same text.
fn read_import(main_file: &Path, import: &str) -> Result<String, String> {
    let folder = main_file.parent().filter(|parent| !parent.as_os_str().is_empty());
    let folder = fs_err::canonicalize(folder.unwrap_or(Path::new(".")));
    let folder = folder.map_err(|error| error.to_string())?;
    let path = PathBuf::from(resolve_import_path(&format!("{}/", folder.display()), import));

    let repository = folder.ancestors().find(|ancestor| ancestor.join(".git").exists());
    let root = repository.unwrap_or(&folder);
    if !path.starts_with(root) {
        return Err(match repository {
            Some(_) => "it is outside the repository".into(),
            None => "it is outside the pipeline's directory, which is in no git repository".into(),
        });
    }
    if path.ancestors().take_while(|ancestor| *ancestor != root).any(Path::is_symlink) {
        return Err("it is a symlink, or in a directory that is one".into());
    }
    if !path.is_file() {
        return Err(if path.exists() { "it is not a file" } else { "it does not exist" }.into());
    }
    files::read_text(&path).map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn imports_stay_in_the_repository_and_follow_no_links() {
        let dir = tempfile::tempdir().expect("tempdir");
        let root = dir.path().join("repo");
        fs_err::create_dir_all(root.join("model")).expect("mkdir");
        fs_err::write(root.join("gate.yaml"), "inside").expect("write");
        fs_err::write(dir.path().join("gate.yaml"), "outside").expect("write");
        std::os::unix::fs::symlink(dir.path(), root.join("model/link")).expect("symlink");
        let read = |import| read_import(&root.join("model/runyard.yaml"), import);

        fs_err::create_dir(root.join(".git")).expect("mkdir");
        assert_eq!(read("../gate.yaml").as_deref(), Ok("inside"));
        for (import, reason) in [
            ("../../gate.yaml", "outside the repository"),
            ("link/gate.yaml", "symlink"),
            ("gate.yaml", "does not exist"),
            ("..", "not a file"),
        ] {
            assert!(read(import).expect_err(import).contains(reason), "{import}");
        }
    }
}
