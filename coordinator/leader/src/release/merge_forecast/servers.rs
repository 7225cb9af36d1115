//! Compares the servers of a pull request with those that serve.

use std::collections::BTreeSet;

use runyard_pipeline::{Deploy, Stage};
use runyard_state::entity::{ReleaseSource, Revision, ServerSources, SourceKind, promoted_alias};

use super::{Merge, deploy_of};
use crate::release::sources::{
    COMMAND_SOURCE, StageFiles, deploy_sources, file_source, gate_sources,
};
use crate::resolve::model_version;

/// Maximum number of changes that a sentence names.
const NAMES_SHOWN_MAX: usize = 3;

impl Merge<'_> {
    /// Says how the server of a deploy stage is known to differ from the one that serves, apart from
    /// the changes that an evaluated server runs too.
    pub(super) fn untested_server(&self, stage: &Stage) -> Option<String> {
        let deploy = deploy_of(stage)?;
        let server = self.server(stage, deploy)?;
        let mut changes = self.server_changes(deploy, &server)?;
        // Staging and production often have nearly the same server, and an evaluation names only one.
        for evaluated in self.evaluated_servers() {
            if let Some(was_run) = self.change_check(evaluated, (stage, deploy), &server) {
                changes.retain(|name| !was_run(name));
            }
        }

        let (shown, others) = changes.split_at(changes.len().min(NAMES_SHOWN_MAX));
        let names = match (shown.len(), others.len()) {
            (0, _) => return None,
            (_, 0) => shown.join(", "),
            (_, more) => format!("{} and {more} more", shown.join(", ")),
        };
        Some(format!("The server of {} changed ({names}), and was not started", deploy.name))
    }

    /// Returns a function that tells whether the server of `evaluated` runs the change of a source of
    /// `server`, given the source's name. `None` if it serves another model, or cannot be read.
    fn change_check<'s>(
        &self,
        evaluated: &Stage,
        (stage, deploy): (&Stage, &Deploy),
        server: &'s ServerSources,
    ) -> Option<impl Fn(&str) -> bool + use<'s>> {
        let tested_deploy = deploy_of(evaluated).filter(|it| it.model.name == deploy.model.name)?;
        let tested = self.server(evaluated, tested_deploy)?;
        let tested_changes = self.server_changes(tested_deploy, &tested).unwrap_or_default();
        let (own_files, tested_files) = (self.named_files(stage)?, self.named_files(evaluated)?);
        let is_same_server = evaluated.name == stage.name || tested == *server;

        Some(move |name: &str| {
            let values = |server: &ServerSources, name: &str| -> Vec<_> {
                server.sources.0.iter().filter(|it| it.name == name).map(|it| it.value).collect()
            };
            let has_same = |name: &str| values(&tested, name) == values(server, name);
            // The lack of a source tests its removal only in a server that had it.
            let has_change = has_same(name)
                && (!values(server, name).is_empty() || tested_changes.iter().any(|it| it == name));
            // `code:` may match a file that only the other server's command runs.
            let uses_source = tested_files.contains(name)
                || has_same(COMMAND_SOURCE) && !own_files.contains(name);
            is_same_server || has_change && uses_source
        })
    }

    /// Returns the files that a stage's command names or imports, as sources.
    fn named_files(&self, stage: &Stage) -> Option<BTreeSet<String>> {
        let files = StageFiles::read(self.snapshots, &self.run, self.run.code_root, stage)?;
        Some(files.named.keys().map(|path| file_source(path)).collect())
    }

    /// Returns the deploy stages whose server an evaluation has started, or may still start. A cached
    /// result counts, because its key covers the server.
    pub(super) fn evaluated_servers(&self) -> impl Iterator<Item = &Stage> {
        let Self { state, run, .. } = self;
        run.pipeline.stages.iter().filter_map(|evaluation| {
            let server = evaluation.deployed_server()?;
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
