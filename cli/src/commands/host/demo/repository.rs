//! The demo's git repository: a work tree with the example, and the bare repository that it pushes
//! to.

use std::path::{Path, PathBuf};
use std::process::Stdio;

use runyard_errors::{CliError, CliErrorKind, ErrorContext as _, Result};

use super::files::{self, Change, with_param_default};

/// The bare repository, relative to the work tree.
const ORIGIN: &str = "../digits.git";

/// A work tree and its `origin`.
#[derive(Debug)]
pub(super) struct DemoRepository {
    work_tree: PathBuf,
    /// The absolute path of the bare repository.
    pub(super) origin: PathBuf,
}

impl DemoRepository {
    /// Turns the directory `work_tree` into a work tree, with a bare repository beside it. Returns
    /// `None` if git is missing or does not work, because the demo runs without it.
    pub(super) async fn create(work_tree: &Path) -> Option<Self> {
        let repository = Self {
            work_tree: work_tree.to_owned(),
            origin: work_tree.with_file_name("digits.git"),
        };
        for args in [
            &["init", "--template=", "--bare", ORIGIN][..],
            &["--git-dir", ORIGIN, "symbolic-ref", "HEAD", "refs/heads/main"],
            &["init", "--template="],
            &["symbolic-ref", "HEAD", "refs/heads/main"],
            &["remote", "add", "origin", ORIGIN],
            &["add", "."],
        ] {
            if let Err(error) = repository.git(args).await {
                tracing::info!(error = error.message(), "running the demo without git");
                return None;
            }
        }
        Some(repository)
    }

    /// Applies `change` to the pipeline file, commits and pushes it, and returns the commit's ID.
    /// Passes each edit and command to `show` first.
    pub(super) async fn push(
        &self,
        change: &Change,
        show: impl Fn(&str) -> Result<()>,
    ) -> Result<String> {
        let file = self.work_tree.join("runyard.yaml");
        let error_message = || "failed to edit the example's pipeline file".to_owned();
        let old_text =
            fs_err::read_to_string(&file).context(CliErrorKind::Failed, error_message)?;
        match (old_text.contains(" tune:\n"), change.is_sweep) {
            (false, true) => show("edit runyard.yaml: `train` gets a `tune:` block")?,
            (true, false) => show("edit runyard.yaml: `train` loses its `tune:` block")?,
            _ => {}
        }

        let mut text = files::text(change.pipeline_file_name())?.to_owned();
        for (param, value) in change.params {
            if !with_param_default(&old_text, param, value).is_ok_and(|edited| edited == old_text) {
                show(&format!("edit runyard.yaml: `{param}` now defaults to `{value}`"))?;
            }
            text = with_param_default(&text, param, value)?;
        }
        fs_err::write(&file, text).context(CliErrorKind::Failed, error_message)?;

        show(&format!("$ git commit -am \"{}\"", change.subject))?;
        self.git(&["commit", "-am", change.subject]).await?;
        show("$ git push origin main")?;
        self.git(&["push", "origin", "main"]).await?;
        self.git(&["rev-parse", "HEAD"]).await
    }

    /// Runs git in the work tree and returns its output.
    async fn git(&self, args: &[&str]) -> Result<String> {
        // Without `HOME` and the `GIT_*` variables, git finds none of the user's configuration,
        // hooks, ignore rules or repositories.
        let inherited_vars = ["PATH", "LD_LIBRARY_PATH", "GIT_EXEC_PATH"];
        let output = tokio::process::Command::new("git")
            .current_dir(&self.work_tree)
            .env_clear()
            .envs(
                inherited_vars.into_iter().filter_map(|name| Some((name, std::env::var_os(name)?))),
            )
            .env("GIT_CONFIG_NOSYSTEM", "1")
            .env("GIT_ATTR_NOSYSTEM", "1")
            .args(["-c", "user.name=Runyard demo", "-c", "user.email=demo@localhost"])
            .args(args)
            .stdin(Stdio::null())
            .kill_on_drop(true)
            .output()
            .await
            .context(CliErrorKind::Failed, || "failed to run git".into())?;

        if !output.status.success() {
            let cause = String::from_utf8_lossy(&output.stderr);
            let command = args.join(" ");
            return Err(CliError::failed(format!("`git {command}` failed: {}", cause.trim())));
        }
        Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn each_change_is_pushed_as_a_commit_that_sets_parameter_defaults() {
        let dir = tempfile::tempdir().expect("a folder");
        let file = files::write_example(dir.path()).expect("written");
        let Some(repository) = DemoRepository::create(file.parent().expect("a folder")).await
        else {
            return runyard_testkit::skip("git is not installed");
        };
        let first = Change { subject: "Add", is_sweep: false, params: &[] };
        repository.push(&first, |_| Ok(())).await.expect("pushed");
        let second = Change {
            subject: "Edit",
            is_sweep: false,
            params: &[("model", "svc"), ("fault", "true")],
        };
        let commit = repository.push(&second, |_| Ok(())).await.expect("pushed");
        let head = repository.git(&["--git-dir", ORIGIN, "rev-parse", "HEAD"]).await;
        assert_eq!(head.expect("a commit"), commit);
        let diff = repository.git(&["show", "--format=", "-U0"]).await.expect("a diff");
        let added: Vec<_> = diff.lines().filter_map(|line| line.strip_prefix("+ ")).collect();
        assert_eq!(added, ["   default: svc", "   default: true"]);
        let third = Change { subject: "Tune", is_sweep: true, params: &[] };
        repository.push(&third, |_| Ok(())).await.expect("pushed");
        let pushed = repository.git(&["--git-dir", ORIGIN, "show", "HEAD:runyard.yaml"]).await;
        assert!(pushed.expect("a file").contains("train.best.model"));
    }
}
