//! Finds the settings on the default branch that would lose runs or releases without an error.

use std::sync::Arc;

use runyard_pipeline::{
    Pipeline, PushGroup, StageKind, is_pipeline_file_name, matches_ref, unmatched_trigger_paths,
};
use runyard_transport::task::blocking;

use super::files::PipelineFiles;
use super::pass::Poll;
use crate::repositories::problem::Problem;

/// Maximum number of warnings of a repository.
const WARNINGS_MAX: usize = 20;
/// Maximum number of pipeline files that are read although they are not connected.
const OTHER_FILES_MAX: usize = 50;

/// What the whole tree of a commit shows. Listing it is too slow for each poll.
#[derive(Debug)]
pub(super) struct TreeFindings {
    commit: String,
    connected_files: Vec<String>,
    unmatched_paths: Vec<Problem>,
    /// The other pipeline files that have triggers which need a repository.
    other_files: Vec<String>,
}

impl Poll<'_> {
    /// Publishes the warnings about `files`, which are those of the default branch.
    pub(super) async fn update_warnings(
        &mut self,
        files: &Arc<PipelineFiles>,
    ) -> Result<(), Problem> {
        let Some((git_ref, head)) = self.recorded_default_head().filter(|_| !files.is_empty())
        else {
            return Ok(());
        };
        let is_cached = self.cache.tree_findings.as_ref().is_some_and(|findings| {
            findings.commit == head && findings.connected_files == self.repository.settings.files
        });
        if !is_cached {
            self.cache.tree_findings = Some(self.inspect_tree(head, files).await?);
        }

        let mut warnings = Vec::new();
        if let Some(findings) = &self.cache.tree_findings {
            warnings.extend(self.unconnected_files_warning(&findings.other_files));
            warnings.extend(findings.unmatched_paths.iter().cloned());
        }

        let name = &self.repository.name;
        let mut other_groups = self.ctx.repositories.push_groups_beside(&self.repository_key);
        let mut own_groups = Vec::new();
        for (path, file) in files.iter() {
            let Some(pipeline) = file.pipeline() else { continue };
            if pipeline.triggers.watches_data() || !pipeline.triggers.schedule.is_empty() {
                warnings.extend(self.no_release_warning(&git_ref, path, pipeline));
            }
            warnings.extend(self.unmatched_release_branch_warning(&git_ref, path, pipeline));

            let owner = format!("{path} of {name}");
            if let Some(group) = PushGroup::of(pipeline, &self.repository.settings.url, &owner) {
                let shared = other_groups.iter().find_map(|other| other.shared_with(&group));
                warnings.extend(shared.map(Problem::from));
                other_groups.push(group.clone());
                own_groups.push(group);
            }
        }

        warnings.truncate(WARNINGS_MAX);
        self.ctx.repositories.status_channel(&self.repository_key).send_modify(|status| {
            status.warnings = warnings;
            status.push_groups = own_groups;
        });
        Ok(())
    }

    /// Warns if the schedules and data triggers of `pipeline`, which run the default branch
    /// `git_ref`, train a model that they cannot release.
    pub(super) fn no_release_warning(
        &self,
        git_ref: &str,
        path: &str,
        pipeline: &Pipeline,
    ) -> Option<Problem> {
        if !releases(pipeline) || self.is_release_ref(git_ref) {
            return None;
        }

        let branch = git_ref.strip_prefix("refs/heads/").unwrap_or(git_ref);
        Some(Problem::lasting(
            format!(
                "{path}: runs that new data or a schedule starts train, but promote and deploy \
                 nothing, because {branch} is not a release ref"
            ),
            format!(
                "push to a release ref after such a run, or add {branch} to the list in \
                 `runyard repos set {} --release`",
                self.repository.name
            ),
        ))
    }

    /// Warns if `triggers.push` leaves out the default branch `git_ref` although it is a release ref,
    /// as after the branch was renamed.
    fn unmatched_release_branch_warning(
        &self,
        git_ref: &str,
        path: &str,
        pipeline: &Pipeline,
    ) -> Option<Problem> {
        let on_push = pipeline.triggers.push.as_ref().filter(|on_push| on_push.tags.is_empty())?;
        if !releases(pipeline) || !self.is_release_ref(git_ref) || matches_ref(on_push, git_ref) {
            return None;
        }

        let branch = git_ref.strip_prefix("refs/heads/").unwrap_or(git_ref);
        Some(Problem::lasting(
            format!("{path}: merges into the release branch {branch} start no run"),
            format!("add {branch} to `triggers.push.branches`"),
        ))
    }

    async fn inspect_tree(
        &self,
        commit: String,
        files: &Arc<PipelineFiles>,
    ) -> Result<TreeFindings, Problem> {
        let connected_files = self.repository.settings.files.clone();
        let mut findings = TreeFindings {
            commit,
            connected_files,
            unmatched_paths: Vec::new(),
            other_files: Vec::new(),
        };
        let paths = match self.mirror.list_paths(&findings.commit).await {
            // The commit is too large to inspect. If it cannot run either, its triggers report that.
            Err(error) if error.is_permanent() => return Ok(findings),
            paths => paths?,
        };

        let others =
            paths.iter().filter(|path| is_pipeline_file_name(path) && !files.contains_key(*path));
        let others: Vec<String> = others.take(OTHER_FILES_MAX).cloned().collect();
        for path in others {
            let file = self.file_at(&findings.commit, &path).await?;
            if file.pipeline().is_some_and(|pipeline| pipeline.triggers.need_repository()) {
                findings.other_files.push(path);
            }
        }

        let files = Arc::clone(files);
        let match_patterns = move || -> Vec<Problem> {
            let pipelines = files.iter().filter_map(|(path, file)| Some((path, file.pipeline()?)));
            let warnings = pipelines
                .flat_map(|(path, pipeline)| unmatched_trigger_paths(pipeline, path, &paths));
            warnings.take(WARNINGS_MAX).map(Problem::from).collect()
        };
        findings.unmatched_paths = blocking(match_patterns).await.map_err(Problem::transient)?;
        Ok(findings)
    }

    /// Warns about those of `other_files` that no other connection of the same URL has either.
    fn unconnected_files_warning(&self, other_files: &[String]) -> Option<Problem> {
        let view = self.ctx.replicated.local_view();
        let is_connected = |path: &String| {
            let mut settings = view.state.ci.repositories.values().map(|other| &other.settings);
            settings.any(|other| {
                other.url == self.repository.settings.url && other.files.contains(path)
            })
        };
        let unconnected: Vec<&str> =
            other_files.iter().filter(|path| !is_connected(path)).map(String::as_str).collect();
        if unconnected.is_empty() {
            return None;
        }

        Some(Problem::lasting(
            format!(
                "these pipeline files are not connected, so their triggers never fire: {}",
                unconnected.join(", ")
            ),
            format!(
                "list every pipeline file: `runyard repos set {} --file PATH --file PATH`",
                self.repository.name
            ),
        ))
    }
}

/// Returns whether the pipeline promotes or deploys.
fn releases(pipeline: &Pipeline) -> bool {
    pipeline.stages.iter().any(|stage| match &stage.kind {
        StageKind::Deploy(_) => true,
        StageKind::Gate(gate) => gate.promote.is_some(),
        _ => false,
    })
}
