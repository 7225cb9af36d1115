//! Enumerates the blobs that the state references, which are the roots for garbage collection.
//!
//! A reference that is missing here is data that collection deletes. The server's
//! `storage_roots` tests list every stored digest, and fail on a new one.
//!
//! A reference's `shape` is how the object is stored, its `kind` the category of the data, and its
//! `part` what the object is to its owner.

use std::collections::BTreeSet;

use runyard_pipeline_model::{FanOut, Preparation, Stage};
use runyard_types::{Digest, ProjectName};

use crate::blob_lifetime::{BlobLifetime, RetentionRules, RunRetention};
use crate::blob_ref::{BlobOwner, BlobPart, BlobRef, BlobShape, StorageKind};
use crate::entity::{
    Ancestor, Deployment, ResolvedSource, RetainedData, Revision, Run, Task, TaskState,
};
use crate::state::State;

impl State {
    /// Calls `visit` for every object that the blob store must hold for this state, once per
    /// reference. What has expired is left out.
    ///
    /// Objects that only archived runs reference are not visited. They are listed in the archive,
    /// of which only the newest manifest is visited.
    pub fn for_each_blob_ref(&self, mut visit: impl FnMut(BlobRef<'_>)) {
        for project in self.projects_with_blobs() {
            self.for_each_project_blob_ref(&RetentionRules::new(self, project), &mut |blob| {
                if !blob.is_expired() {
                    visit(blob);
                }
            });
        }
    }

    /// Returns the projects that may reference blobs.
    pub fn projects_with_blobs(&self) -> BTreeSet<&ProjectName> {
        let mut projects: BTreeSet<&ProjectName> = self.archives.keys().collect();
        projects.extend(self.tracking_roots.keys());
        projects.extend(self.runs.keys().map(|(project, _)| project));
        projects.extend(self.models.keys().map(|(project, _)| project));
        projects.extend(self.datasets.keys().map(|(project, _)| project));
        projects.extend(self.captures.keys().map(|(project, _)| project));
        projects.extend(self.deployments.keys().map(|(project, _)| project));
        projects.extend(self.data_triggers.triggers.keys().map(|(project, _)| project));
        projects
    }

    /// Visits the references of the project of `rules`, including the expired ones.
    pub fn for_each_project_blob_ref(
        &self,
        rules: &RetentionRules,
        visit: &mut dyn FnMut(BlobRef<'_>),
    ) {
        let project = rules.project();
        self.visit_versions(project, visit);
        self.visit_pending_traffic(project, visit);
        self.visit_deployments_and_triggers(rules, visit);

        for run in self.runs.values().filter(|run| run.project == *project) {
            rules.visit_run(run, self.tasks_of(run).map(|task| &**task), visit);
        }
        let is_replica = |task: &Task| task.key.run().is_none() && task.key.project == *project;
        for task in self.tasks.values().filter(|task| is_replica(task)) {
            rules.visit_replica(task, visit);
        }

        if let Some(root) = self.tracking_roots.get(project) {
            visit(BlobRef::new(project, BlobOwner::Tracking, StorageKind::Tracking, *root));
        }
        if let Some(manifest) = self.archives.get(project).and_then(|archive| archive.manifest) {
            let blob = BlobRef::new(project, BlobOwner::Archive, StorageKind::History, manifest);
            visit(BlobRef { shape: BlobShape::Manifest, ..blob });
        }
    }

    fn visit_versions(&self, project: &ProjectName, visit: &mut dyn FnMut(BlobRef<'_>)) {
        for model in self.models.values().filter(|model| model.project == *project) {
            for version in &model.versions {
                let owner = BlobOwner::Model(&model.name, version.number);
                let blob = BlobRef::new(project, owner, StorageKind::Models, version.root);
                visit(blob);
                for sibling in &version.siblings {
                    let part = BlobPart::Sibling(sibling.seed);
                    visit(BlobRef { digest: sibling.root, part, ..blob });
                }
                if let Some(digest) = version.gate_record {
                    visit(BlobRef {
                        digest,
                        shape: BlobShape::Blob,
                        part: BlobPart::GateRecord,
                        ..blob
                    });
                }
                visit_ancestors(blob, &version.made_from, visit);
            }
        }

        for (model, version, _, record) in self.kept_evaluations(project) {
            let owner = BlobOwner::Model(model, version);
            let blob = BlobRef::new(project, owner, StorageKind::Models, record);
            visit(BlobRef { shape: BlobShape::Blob, part: BlobPart::GateRecord, ..blob });
        }

        for dataset in self.datasets.values().filter(|dataset| dataset.project == *project) {
            for version in dataset.live_versions() {
                let owner = BlobOwner::Dataset(&dataset.name, version.number);
                let blob = BlobRef::new(project, owner, StorageKind::Datasets, version.root);
                visit(blob);
                visit_ancestors(blob, &version.made_from, visit);
            }
        }
    }

    fn visit_pending_traffic(&self, project: &ProjectName, visit: &mut dyn FnMut(BlobRef<'_>)) {
        for capture in self.captures.values().filter(|capture| capture.project == *project) {
            let owner = BlobOwner::Capture(&capture.settings.to);
            let segments = capture.pending.iter().map(|segment| segment.blob);
            for digest in segments.chain(capture.waiting_labels.map(|waiting| waiting.blob)) {
                let blob = BlobRef::new(project, owner, StorageKind::Datasets, digest);
                visit(BlobRef { shape: BlobShape::Blob, ..blob });
            }
        }
    }

    /// Returns the live report and the training summary that `revision` keeps.
    fn live_blobs(
        &self,
        deployment: &Deployment,
        revision: &Revision,
    ) -> impl Iterator<Item = (BlobPart<'static>, Digest)> {
        let look = deployment.live.as_ref().filter(|look| look.basis.revision == revision.number);
        let summary = (revision.progress.training_summary)
            .filter(|_| !self.is_training_data_erased(deployment, revision));

        let is_removed = revision.number <= deployment.removed_up_to;
        let report = look.map(|look| (BlobPart::LiveReport, look.report));
        let summary = summary.map(|digest| (BlobPart::TrainingSummary, digest));
        report.into_iter().chain(summary).filter(move |_| !is_removed)
    }

    fn visit_deployments_and_triggers(
        &self,
        rules: &RetentionRules,
        visit: &mut dyn FnMut(BlobRef<'_>),
    ) {
        let project = rules.project();
        // The revisions of a removed deployment count too: the server of a rolled-back model is
        // compared with their code.
        for deployment in
            self.deployments.values().filter(|deployment| deployment.project == *project)
        {
            for revision in &deployment.revisions {
                let owner = BlobOwner::Deployment(&deployment.name, revision.number);
                let blob = BlobRef::new(
                    project,
                    owner,
                    StorageKind::Deployments,
                    revision.spec.model_root,
                );
                let keeps = |root| {
                    deployment.can_serve(revision)
                        || !rules.released.includes(root, revision.created_at)
                };

                if keeps(blob.digest) {
                    visit(blob);
                }
                if let Some(digest) = self.replay_details(project, revision) {
                    let (shape, part) = (BlobShape::Blob, BlobPart::ReplayDetails);
                    visit(BlobRef { digest, shape, part, ..blob });
                }
                for (part, digest) in self.live_blobs(deployment, revision) {
                    visit(BlobRef { digest, shape: BlobShape::Blob, part, ..blob });
                }
                if let Some(digest) = revision.spec.code_root {
                    visit(BlobRef { digest, part: BlobPart::Code, ..blob });
                }
                for input in revision.spec.inputs.iter().map(|input| &input.resolved) {
                    if let ResolvedSource::Tree(digest) = input.source
                        && keeps(digest)
                        && (deployment.can_serve(revision)
                            || !rules.released.is_captured(&input.declared_source))
                    {
                        visit(BlobRef { digest, part: BlobPart::Input(&input.name), ..blob });
                    }
                }
            }
        }

        for (_, trigger) in self.data_triggers_of(project) {
            let Some(template) = &trigger.template else { continue };
            let owner = BlobOwner::Trigger(&trigger.declaration.pipeline);
            let code = template.code_root.map(|root| (BlobPart::Code, root));
            let files = template.files.iter().map(|(path, root)| (BlobPart::File(path), *root));
            for (part, digest) in code.into_iter().chain(files) {
                visit(BlobRef { part, ..BlobRef::new(project, owner, StorageKind::Code, digest) });
            }
        }
    }
}

fn visit_ancestors<'a>(
    version: BlobRef<'a>,
    ancestors: &'a [Ancestor],
    visit: &mut dyn FnMut(BlobRef<'_>),
) {
    for (part, digest) in ancestors.iter().filter_map(stored_ancestor) {
        visit(BlobRef { digest, part, kind: StorageKind::Provenance, ..version });
    }
}

/// Returns the tree that a version keeps for `ancestor`.
fn stored_ancestor(ancestor: &Ancestor) -> Option<(BlobPart<'_>, Digest)> {
    match ancestor {
        Ancestor::File { path, root } => Some((BlobPart::File(path), *root)),
        Ancestor::Remote { source, root, .. } => Some((BlobPart::Input(source), (*root)?)),
        // The run that made the version has pinned the versions that it read.
        // An inherited checkpoint is an input of its task.
        // A selection and a reused result are outputs of that run.
        Ancestor::Checkpoint { .. }
        | Ancestor::Selection(_)
        | Ancestor::Reused { .. }
        | Ancestor::Dataset { .. }
        | Ancestor::Model { .. } => None,
    }
}

impl RetentionRules {
    /// Visits the references of a run and its tasks, including the expired ones.
    pub fn visit_run<'a>(
        &'a self,
        run: &'a Run,
        tasks: impl IntoIterator<Item = &'a Task>,
        visit: &mut dyn FnMut(BlobRef<'_>),
    ) {
        let tasks: Vec<&Task> = tasks.into_iter().collect();
        let released = self.released.for_run(run, &tasks);
        let is_released = |blob: &BlobRef<'_>| match blob.part {
            BlobPart::Input(_) => released.includes_input(blob.digest),
            BlobPart::Output(_) => released.includes_output(blob.digest),
            _ => false,
        };
        let retention = self.for_run(run);
        let lifetime = retention.code_lifetime();
        let code = run.code_root.map(|root| (BlobPart::Code, root));
        let files = run.files.iter().map(|(path, root)| (BlobPart::File(path), *root));
        // A finished run that made no version does not keep its pinned inputs, so that removing a
        // dataset version frees its data. Such a run cannot be retried then.
        let keeps_pins =
            matches!(lifetime, BlobLifetime::Unfinished | BlobLifetime::WithVersion(_));
        let pins = keeps_pins.then_some(&run.pinned).into_iter().flatten();
        let pins = pins.map(|(source, pin)| (BlobPart::Input(source), pin.root));
        for (part, digest) in code.into_iter().chain(files).chain(pins) {
            let blob =
                BlobRef::new(self.project(), BlobOwner::Run(&run.name), StorageKind::Code, digest);
            let blob = BlobRef { part, ..blob.with_lifetime(lifetime) };
            if !is_released(&blob) {
                visit(blob);
            }
        }

        let run_blob =
            |kind, root| BlobRef::new(self.project(), BlobOwner::Run(&run.name), kind, root);
        // Reused results keep what they were made from, as if this run had made them.
        for reused in run.reused_stages() {
            let data = reused.made_from.iter().filter_map(|ancestor| match ancestor {
                Ancestor::Selection(it) if !self.released.has_lost(it) => {
                    Some((BlobPart::Input(it.dataset.as_str()), it.root))
                }
                _ => stored_ancestor(ancestor),
            });
            for (part, root) in data.chain(reused.code_root.map(|root| (BlobPart::Code, root))) {
                let blob = run_blob(StorageKind::Provenance, root).with_lifetime(lifetime);
                visit(BlobRef { part, ..blob });
            }
        }
        // Inherited checkpoints stay for as long as the run can be retried.
        for checkpoint in run.pinned_checkpoints().map(|point| &point.checkpoint) {
            for part in checkpoint.parts.values() {
                let blob = run_blob(StorageKind::Checkpoints, part.root)
                    .with_lifetime(retention.lifetime_by_retention(RetainedData::Outputs));
                visit(BlobRef { part: BlobPart::Checkpoint(&checkpoint.step), ..blob });
            }
        }
        // So does what its baselines were released with.
        for stage in run.released_stages.values() {
            let inputs = stage.input_trees().map(|(name, root)| (BlobPart::Input(name), root));
            for (part, root) in inputs.chain(stage.code_roots().map(|root| (BlobPart::Code, root)))
            {
                let blob = BlobRef { part, ..run_blob(StorageKind::Outputs, root) }
                    .with_lifetime(retention.lifetime_by_retention(RetainedData::Outputs));
                if !is_released(&blob) {
                    visit(blob);
                }
            }
        }

        let open_shell = run.policy.shell.iter().filter(|_| !run.state.is_final());
        for (name, root) in open_shell.flat_map(|shell| shell.trees()) {
            let blob = run_blob(StorageKind::Outputs, root).with_lifetime(BlobLifetime::Unfinished);
            visit(BlobRef { part: BlobPart::Input(name), ..blob });
        }

        for task in tasks {
            // Such a task has equal files from another source, or the removal would have been refused.
            // A task that is retried waits first, so it revives no input that was collected.
            let is_running = matches!(task.state, TaskState::Queued | TaskState::Active);
            visit_task(&retention, task, &mut |blob| {
                if is_running || !is_released(&blob) {
                    visit(blob);
                }
            });
            visit_kept_files(&retention, task, visit);
            self.visit_logs(Some(run), task, visit);
        }
    }

    /// Visits the references of a replica, including the expired ones. Its revision holds its model
    /// and code.
    pub fn visit_replica(&self, task: &Task, visit: &mut dyn FnMut(BlobRef<'_>)) {
        let run = None;
        self.visit_logs(run, task, visit);
    }

    fn visit_logs(&self, run: Option<&Run>, task: &Task, visit: &mut dyn FnMut(BlobRef<'_>)) {
        for attempt in &task.attempts {
            let lifetime = self.log_lifetime(run, attempt);
            for (worker, rank) in attempt.workers.iter().zip(0..) {
                let attempt = attempt.number;
                let log =
                    worker.log.manifest.map(|manifest| (BlobPart::Log { attempt, rank }, manifest));
                let metrics = worker
                    .metrics
                    .manifest
                    .map(|manifest| (BlobPart::Metrics { attempt, rank }, manifest));
                for (part, digest) in log.into_iter().chain(metrics) {
                    let owner = BlobOwner::Task(&task.key);
                    let blob = BlobRef::new(self.project(), owner, StorageKind::Logs, digest);
                    visit(BlobRef {
                        part,
                        shape: BlobShape::Manifest,
                        ..blob.with_lifetime(lifetime)
                    });
                }
            }
        }
    }
}

fn visit_task(retention: &RunRetention<'_>, task: &Task, visit: &mut dyn FnMut(BlobRef<'_>)) {
    let task_blob =
        |kind, digest| BlobRef::new(&task.key.project, BlobOwner::Task(&task.key), kind, digest);

    let is_pinned = |root: &Digest| retention.run.pinned.values().any(|pin| pin.root == *root);
    let fan_out = retention.run.definition_of(task).map(Stage::fan_out);
    let shard = task.inputs.iter().find(|it| fan_out == Some(FanOut::Shards(&it.name)));
    let shard = shard.map(|input| &input.name).zip(task.shard.as_deref().copied());
    let trees = task.inputs.iter().filter_map(|input| match &input.source {
        ResolvedSource::Tree(root) => Some((&input.name, *root)),
        ResolvedSource::Mount { .. } | ResolvedSource::Image(_) | ResolvedSource::Git { .. } => {
            None
        }
    });
    // The task's result does not depend on an earlier fetch, whose files may since have been erased
    // from their source, and no version is made from the reference of a check. A retry is resolved
    // again.
    let is_running = matches!(task.state, TaskState::Queued | TaskState::Active);
    let trees = trees.filter(|(name, _)| {
        is_running
            || !task.stage.iter().any(|stage| {
                Preparation::is_previous_fetch(stage, name)
                    || Preparation::is_drift_reference(stage, name)
            })
    });
    // A gate's evaluation of a baseline has that model in place of one input.
    let substituted_model = task.variant.as_deref().map(|(name, root)| (name, *root));
    for (name, root) in
        trees.chain(substituted_model).chain(shard).filter(|(_, root)| !is_pinned(root))
    {
        let blob =
            task_blob(StorageKind::Outputs, root).with_lifetime(retention.input_lifetime(task));
        visit(BlobRef { part: BlobPart::Input(name), ..blob });
    }

    for (name, output) in &task.result.outputs {
        let blob = task_blob(StorageKind::Outputs, output.root)
            .with_lifetime(retention.output_lifetime(task));
        visit(BlobRef { part: BlobPart::Output(name), ..blob });
    }
    for (name, tree) in task.result.mlflow.iter().flat_map(|mlflow| mlflow.trees()) {
        let blob = task_blob(StorageKind::Outputs, tree.root)
            .with_lifetime(retention.output_lifetime(task));
        visit(BlobRef { part: BlobPart::LoggedModel(name), ..blob });
    }

    // The evaluation results that a gate's record names need no reference here. They are outputs of
    // this run, or of the run that made the model which the gate compared with.
    if let Some(gate) = &task.gate {
        let blob = task_blob(StorageKind::History, gate.record);
        visit(BlobRef { part: BlobPart::GateRecord, shape: BlobShape::Blob, ..blob });
    }

    let lifetime = retention.lifetime_by_retention(RetainedData::Checkpoints);
    let progress = task.attempts.iter().filter_map(|attempt| attempt.checkpoints.as_ref());
    for checkpoint in progress.flat_map(|progress| &progress.saved) {
        for part in checkpoint.parts.values() {
            let blob = task_blob(StorageKind::Checkpoints, part.root).with_lifetime(lifetime);
            visit(BlobRef { part: BlobPart::Checkpoint(&checkpoint.step), ..blob });
        }
    }
}

fn visit_kept_files(retention: &RunRetention<'_>, task: &Task, visit: &mut dyn FnMut(BlobRef<'_>)) {
    for attempt in &task.attempts {
        for (worker, rank) in attempt.workers.iter().zip(0..) {
            for kept in &worker.kept {
                let Some(tree) = &kept.tree else { continue };
                let data = kept.kind.retained_as();
                let is_partial = data == RetainedData::Partial;
                let kind = if is_partial { StorageKind::Partial } else { StorageKind::Outputs };
                let blob =
                    BlobRef::new(&task.key.project, BlobOwner::Task(&task.key), kind, tree.root);
                let part = BlobPart::Kept {
                    kind: kept.kind,
                    name: &kept.name,
                    attempt: attempt.number,
                    rank,
                };
                visit(BlobRef {
                    part,
                    ..blob.with_lifetime(retention.lifetime_by_retention(data))
                });
            }
        }
    }
}
