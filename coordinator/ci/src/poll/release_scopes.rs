//! Records what each pipeline file releases, and its `experiments:`, as the release ref has them.

use std::collections::BTreeMap;

use runyard_pipeline::Experiments;
use runyard_state::PollUpdate;
use runyard_state::entity::ReleaseScope;

use super::files::PipelineFile;
use super::pass::Poll;
use crate::repositories::problem::Problem;

impl Poll<'_> {
    /// Brings the recorded scopes up to date with the recorded heads.
    pub(super) async fn record_release_scopes(&mut self) -> Result<(), Problem> {
        let mut scopes = BTreeMap::new();
        for file in &self.repository.settings.files {
            scopes.extend(self.release_scope(file).await?.map(|scope| (file.clone(), scope)));
        }
        if scopes != self.repository.release_scopes {
            self.record(PollUpdate::ReleaseScopes(scopes)).await?;
            self.flush_updates().await?;
        }
        Ok(())
    }

    async fn release_scope(&self, file: &str) -> Result<Option<ReleaseScope>, Problem> {
        let recorded = self.repository.release_scopes.get(file).cloned();
        let Some((git_ref, commit)) = self.deciding_head(file) else { return Ok(recorded) };
        // A stored `release` may be the default of an earlier release, so that file is read again.
        let is_current = (recorded.as_ref())
            .is_some_and(|scope| scope.commit == commit && scope.experiments == Experiments::Judge);
        if is_current || self.fetch_commit(&git_ref, &commit).await?.is_none() {
            return Ok(recorded);
        }

        Ok(match self.file_at(&commit, file).await? {
            PipelineFile::Valid(file) => Some(ReleaseScope::of(&file.parsed.pipeline, &commit)),
            // A typing error must not let experiments into production.
            PipelineFile::Invalid(_) => recorded.map(|scope| ReleaseScope {
                commit,
                experiments: Experiments::Judge,
                ..scope
            }),
            PipelineFile::Missing => None,
        })
    }

    /// Returns the ref and the commit whose `file` counts. That is the default branch, unless it is
    /// no release ref and another ref has released.
    fn deciding_head(&self, file: &str) -> Option<(String, String)> {
        match self.recorded_default_head() {
            Some((git_ref, head)) if self.is_release_ref(&git_ref) => Some((git_ref, head)),
            default_head => self.last_released_head(file).or(default_head),
        }
    }

    /// Returns the release ref for which `file` ran last, and its head.
    fn last_released_head(&self, file: &str) -> Option<(String, String)> {
        let lines = self.repository.newest_release_runs.iter();
        let (line, (_, commit)) =
            lines.filter(|(line, _)| line.file == file).max_by_key(|(_, (run, _))| run.number)?;

        let mut heads = self.repository.heads.iter().filter(|(git_ref, head)| match &line.branch {
            Some(branch) => *git_ref == branch,
            // All tags form one line.
            None => *head == commit,
        });
        let (git_ref, head) = heads.find(|(git_ref, _)| self.is_release_ref(git_ref))?;
        Some((git_ref.clone(), head.clone()))
    }
}
