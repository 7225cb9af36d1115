//! Compares the servers of a pull request with those that serve.

use std::collections::BTreeSet;

use runyard_pipeline::{Deploy, Stage};
use runyard_state::entity::{ReleaseSource, Revision, ServerSources, SourceKind, promoted_alias};

use super::{Merge, deploy_of};
use crate::release::sources::{deploy_sources, gate_sources};
use crate::resolve::model_version;

/// Maximum number of changes that a sentence names.
const NAMES_SHOWN_MAX: usize = 3;

impl Merge<'_> {
    /// Says how the server of a deploy stage differs from the one that serves, if it is known to and
    /// no evaluation starts it.
    pub(super) fn untested_server(&self, stage: &Stage) -> Option<String> {
        let deploy = deploy_of(stage)?;
        let server = self.server(stage, deploy)?;
        // Staging and production often have the same server, and an evaluation names only one.
        let is_same_server = |other: &Stage| {
            deploy_of(other).is_some_and(|it| {
                it.model.name == deploy.model.name
                    && self.server(other, it).as_ref() == Some(&server)
            })
        };
        if self.evaluated_servers().any(|it| it.name == stage.name || is_same_server(it)) {
            return None;
        }

        let changes = self.server_changes(deploy, &server)?;
        let (shown, others) = changes.split_at(changes.len().min(NAMES_SHOWN_MAX));
        let names = match (shown.len(), others.len()) {
            (0, _) => return None,
            (_, 0) => shown.join(", "),
            (_, more) => format!("{} and {more} more", shown.join(", ")),
        };
        Some(format!("The server of {} changed ({names}), and was not started", deploy.name))
    }

    /// Returns the deploy stages whose server an evaluation has started, or may still start. A cached
    /// result counts, because its key covers the server.
    pub(super) fn evaluated_servers(&self) -> impl Iterator<Item = &Stage> {
        let Self { state, run, .. } = self;
        run.pipeline.stages.iter().filter_map(|evaluation| {
            let server = evaluation.server.as_ref()?;
            let mut tasks = state.stage_tasks(&run.project, &run.name, &evaluation.name);
            let starts_server = !run.stages.get(&evaluation.name)?.is_final()
                || tasks
                    .any(|it| it.cached || it.attempts.iter().any(|it| it.started_at.is_some()));
            if starts_server { run.pipeline.stage(server.stage.name.as_str()) } else { None }
        })
    }

    /// Returns whether the deployment has the stage's model and server; `None` if that is unknown.
    pub(super) fn is_served(&self, stage: &Stage) -> Option<bool> {
        let deploy = deploy_of(stage)?;
        let serving = self.serving_revision(deploy)?;
        let root = match self.gate_of(stage, deploy) {
            Some(gate) => self.state.gate_candidate(&self.run, gate)?,
            None => model_version(self.state, &self.run.project, &deploy.model).ok()?.root,
        };
        if root != serving.spec.model_root {
            return Some(false);
        }

        let server = self.server(stage, deploy)?;
        let has_same_code = server.code == serving.release.as_ref()?.server_code;
        Some(has_same_code && self.server_changes(deploy, &server)?.is_empty())
    }

    pub(super) fn serving_revision(&self, deploy: &Deploy) -> Option<&Revision> {
        self.state.deployment(&self.run.project, &deploy.name)?.serving_revision()
    }

    fn gate_of(&self, stage: &Stage, deploy: &Deploy) -> Option<&Stage> {
        let mut upstream = self.run.upstream(stage).into_iter();
        upstream.find(|gate| promoted_alias(gate).as_ref() == Some(&deploy.model))
    }

    fn server(&self, stage: &Stage, deploy: &Deploy) -> Option<ServerSources> {
        let sources = match self.gate_of(stage, deploy) {
            Some(gate) => gate_sources(self.snapshots, self.state, &self.run, gate),
            None => deploy_sources(self.snapshots, self.state, &self.run, (stage, deploy)),
        };
        sources?.servers.remove(&deploy.name)
    }

    /// Names the files and settings in which `server` differs from the one that serves.
    fn server_changes(&self, deploy: &Deploy, server: &ServerSources) -> Option<Vec<String>> {
        let release = self.state.release_of(&self.run.project, self.serving_revision(deploy)?)?;
        let live = release.sources.as_ref()?.servers.get(&deploy.name)?;

        // A pull request's run lacks these, so their absence is no change.
        let secrets = self.run.policy.trigger.iter().flat_map(|trigger| &trigger.withheld_secrets);
        let unknown = Vec::from_iter(secrets.map(|name| format!("secret {name}")));

        let is_in_commit = |source: &&ReleaseSource| {
            matches!(source.kind, SourceKind::Declared | SourceKind::Unlisted)
                && !unknown.contains(&source.name)
        };
        let changes = server.sources.0.symmetric_difference(&live.sources.0).filter(is_in_commit);
        Some(BTreeSet::from_iter(changes.map(|source| source.name.clone())).into_iter().collect())
    }
}
