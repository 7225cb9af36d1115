//! Hides the user's checkout from the stages of an agent whose directory is inside it.
//!
//! Stages get `GIT_CEILING_DIRECTORIES`, but libraries such as GitPython ignore it and search for
//! `.git` themselves. An empty repository ends their search.

use std::path::Path;

/// Makes the parent of the workers' directories an empty repository if it is inside another one.
pub(super) fn create(worker_dirs: &Path) -> std::io::Result<()> {
    if !worker_dirs.canonicalize()?.ancestors().skip(1).any(|dir| dir.join(".git").exists()) {
        return Ok(());
    }

    // Unless the outer repository ignores an empty one, `git add --all` fails there.
    let ignore_file = worker_dirs.with_file_name(".gitignore");
    if !ignore_file.exists() {
        fs_err::write(ignore_file, "*\n")?;
    }
    fs_err::create_dir_all(worker_dirs.join(".git/objects"))?;
    fs_err::create_dir_all(worker_dirs.join(".git/refs"))?;
    fs_err::write(worker_dirs.join(".git/HEAD"), "ref: refs/heads/not-a-git-repository\n")
}

#[cfg(test)]
mod tests {
    #[test]
    fn search_without_a_ceiling_ends_in_the_agent_directory() {
        let checkout = tempfile::tempdir().expect("a folder");
        let succeeds = |script: &str| {
            let mut shell = std::process::Command::new("sh");
            shell.args(["-c", script]).current_dir(&checkout).status().expect("sh").success()
        };
        assert!(succeeds("git init -q && mkdir -p agent/spaces/work"));

        super::create(&checkout.path().join("agent/spaces")).expect("created");
        assert!(succeeds(
            "git -C agent/spaces/work rev-parse --show-toplevel | grep -q /agent/spaces$"
        ));
        assert!(succeeds("git add --all"));
    }
}
