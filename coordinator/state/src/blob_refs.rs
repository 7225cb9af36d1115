//! Enumerates the blobs that the state references, which are the roots for garbage collection.

use std::fmt;

use runyard_types::{DeploymentName, Digest, ModelName, ProjectName, RunName, TaskKey};

use crate::entity::ResolvedSource;
use crate::state::State;

/// A reference from the state to an object in the blob store.
#[derive(Debug, Clone, Copy)]
pub struct BlobRef<'a> {
    pub project: &'a ProjectName,
    pub digest: Digest,
    pub shape: BlobKind,
    pub owner: BlobOwner<'a>,
}

/// How a referenced object is stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BlobKind {
    /// The root of a tree.
    Tree,
    /// A single blob.
    Blob,
    /// A blob that lists the segments of a log or metrics stream.
    Manifest,
}

/// The entity that holds a blob reference.
#[derive(Debug, Clone, Copy)]
pub enum BlobOwner<'a> {
    Run(&'a RunName),
    Task(&'a TaskKey),
    Model(&'a ModelName),
    Deployment(&'a DeploymentName),
    Archive,
}

impl fmt::Display for BlobOwner<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Run(run) => write!(f, "run {run}"),
            Self::Task(task) => write!(f, "task {task}"),
            Self::Model(model) => write!(f, "model {model}"),
            Self::Deployment(deployment) => write!(f, "deployment {deployment}"),
            Self::Archive => f.write_str("the archive"),
        }
    }
}

impl State {
    /// Calls `visit` for every object that the blob store must hold for this state, once per
    /// reference.
    ///
    /// Objects that only archived runs reference are not visited. They are listed in the archive,
    /// of which only the newest manifest is visited.
    pub fn for_each_blob_ref(&self, mut visit: impl FnMut(BlobRef<'_>)) {
        for ((project, name), run) in self.runs.iter() {
            let owner = BlobOwner::Run(name);
            for digest in run.code_root.iter().chain(run.files.values()) {
                visit(BlobRef { project, digest: *digest, shape: BlobKind::Tree, owner });
            }
        }
        for (key, task) in self.tasks.iter() {
            let mut visit = |digest: &Digest, shape| {
                let (project, owner) = (&key.project, BlobOwner::Task(key));
                visit(BlobRef { project, digest: *digest, shape, owner });
            };
            for input in &task.inputs {
                if let ResolvedSource::Tree(root) = &input.source {
                    visit(root, BlobKind::Tree);
                }
            }
            task.result.outputs.values().for_each(|output| visit(&output.root, BlobKind::Tree));
            task.gate.iter().for_each(|gate| visit(&gate.record, BlobKind::Blob));
            let saved = task.attempts.iter().filter_map(|attempt| attempt.progress.as_ref());
            let parts =
                saved.flat_map(|progress| &progress.saved).flat_map(|one| one.parts.values());
            parts.for_each(|part| visit(&part.root, BlobKind::Tree));
            let workers = task.attempts.iter().flat_map(|attempt| &attempt.workers);
            for sealed in workers.flat_map(|worker| [&worker.log, &worker.metrics]) {
                sealed.manifest.iter().for_each(|manifest| visit(manifest, BlobKind::Manifest));
            }
        }
        for ((project, name), model) in self.models.iter() {
            let owner = BlobOwner::Model(name);
            for version in &model.versions {
                visit(BlobRef { project, digest: version.root, shape: BlobKind::Tree, owner });
                if let Some(digest) = version.gate_record {
                    visit(BlobRef { project, digest, shape: BlobKind::Blob, owner });
                }
            }
        }
        for (project, archive) in self.archives.iter() {
            let (shape, owner) = (BlobKind::Manifest, BlobOwner::Archive);
            archive
                .manifest
                .iter()
                .for_each(|&digest| visit(BlobRef { project, digest, shape, owner }));
        }
        for ((project, name), deployment) in self.deployments.iter() {
            let owner = BlobOwner::Deployment(name);
            for spec in deployment.revisions.iter().map(|revision| &revision.spec) {
                for digest in [Some(spec.model_root), spec.code_root].into_iter().flatten() {
                    visit(BlobRef { project, digest, shape: BlobKind::Tree, owner });
                }
            }
        }
    }
}
