//! Hides the user's checkout from the stages of an agent whose directory is inside it.
//!
//! Stages get `GIT_CEILING_DIRECTORIES`, but libraries such as GitPython ignore it and search for
//! `.git` themselves. An empty repository ends their search.

use std::path::Path;

/// Makes `agent_dir` an empty repository if it is inside another one.
pub(crate) fn create(agent_dir: &Path) -> std::io::Result<()> {
    if !agent_dir.canonicalize()?.ancestors().skip(1).any(|dir| dir.join(".git").exists()) {
        return Ok(());
    }

    // Unless the outer repository ignores an empty one, `git add --all` fails there.
    let ignore_file = agent_dir.with_file_name(".gitignore");
    if !ignore_file.exists() {
        fs_err::write(ignore_file, "*\n")?;
    }
    fs_err::create_dir_all(agent_dir.join(".git/objects"))?;
    fs_err::create_dir_all(agent_dir.join(".git/refs"))?;
    fs_err::write(agent_dir.join(".git/HEAD"), "ref: refs/heads/not-a-git-repository\n")
}

#[cfg(test)]
mod tests {
    #[test]
    fn search_without_a_ceiling_ends_at_the_agent_directory() {
        let checkout = tempfile::tempdir().expect("a folder");
        let succeeds = |script: &str| {
            let mut shell = std::process::Command::new("sh");
            shell.args(["-c", script]).current_dir(&checkout).status().expect("sh").success()
        };
        assert!(succeeds("git init -q && mkdir -p agents/a/work"));

        super::create(&checkout.path().join("agents/a")).expect("created");
        assert!(succeeds("git -C agents/a/work rev-parse --show-toplevel | grep -q /agents/a$"));
        assert!(succeeds("git add --all"));
    }
}
