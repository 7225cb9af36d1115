//! A test fixture with a real state and blob store for the read model to index.

use std::collections::BTreeMap;
use std::sync::Arc;

use runyard_blobs::BlobStore;
use runyard_blobs::segment::SegmentManifest;
use runyard_replication::ArchiveRecord;
use runyard_state::entity::{Archive, GitInfo, TokenKind};
use runyard_state::{
    ArchiveRuns, CancelRun, Command, CommandReply, CreateToken, EntryTimestamp, IdempotencyKey,
    State, SubmitRun,
};
use runyard_types::{Digest, DurationMs, ProjectName, RunName, TimestampMs, Uid};

use super::error::ReadModelError;
use super::store::ReadModel;
use crate::archive::write::append;

const PIPELINE: &str = "version: 3\nname: NAME\nstages:\n  train:\n    run: echo train\n";

pub(super) struct ReadModelFixture {
    pub(crate) state: State,
    pub(super) index: u64,
    pub(crate) source: (String, u64),
    pub(super) project: ProjectName,
    pub(crate) store: BlobStore,
    pub(super) _folder: tempfile::TempDir,
}

impl ReadModelFixture {
    pub(super) fn new() -> Self {
        let folder = tempfile::tempdir().expect("a folder");
        Self {
            store: BlobStore::open(folder.path()).expect("a store"),
            _folder: folder,
            state: runyard_test_state::StateFixture::new().state,
            index: 0,
            source: ("group".to_owned(), 1),
            project: ProjectName::default_project(),
        }
    }

    fn apply(&mut self, command: Command) -> CommandReply {
        self.index += 1;
        let at = EntryTimestamp {
            wall: TimestampMs(1_800_000_000_000 + self.index),
            delta: DurationMs(1),
        };
        self.state.apply(self.index, at, command).outcome.expect("the command is sound")
    }

    pub(super) fn token(&mut self) {
        let id = format!("{:016x}", self.index);
        self.apply(Command::CreateToken(CreateToken {
            id,
            kind: TokenKind::User,
            name: "someone".to_owned(),
            hash: Digest::of(b"x"),
            ttl: None,
            principal: "admin".to_owned(),
        }));
    }

    pub(super) fn submit(&mut self, pipeline: &str) -> RunName {
        let parsed = runyard_pipeline::parse("runyard.yaml", &PIPELINE.replace("NAME", pipeline))
            .expect("a pipeline");
        let at_ms = 1_800_000_000_000 + self.index + 1;
        let key = Uid(ulid::Ulid::from_parts(at_ms, u128::from(self.index)));
        let reply = self.apply(Command::SubmitRun(Box::new(SubmitRun {
            project: self.project.clone(),
            idempotency: IdempotencyKey {
                principal: "admin".to_owned(),
                key,
                request: Digest::of(b"y"),
            },
            pipeline: parsed.pipeline,
            params: BTreeMap::new(),
            code_root: None,
            files: BTreeMap::new(),
            git: GitInfo::default(),
            param_readers: BTreeMap::new(),
            no_cache: false,
            priority: 0,
            resubmits: None,
            policy: Default::default(),
            pinned: BTreeMap::new(),
            data_trigger: None,
        })));
        match reply {
            CommandReply::Run { name, .. } => name,
            other => panic!("{other:?}"),
        }
    }

    pub(super) fn cancel(&mut self, run: &RunName) {
        self.apply(Command::CancelRun(CancelRun {
            project: self.project.clone(),
            run: run.clone(),
            reason: "enough".to_owned(),
            principal: "admin".to_owned(),
        }));
    }

    /// Submits `runs` runs of two pipelines and cancels about a third of them.
    pub(super) fn history(&mut self, runs: u64) {
        for n in 0..runs {
            let run = self.submit(if n % 2 == 0 { "digits" } else { "letters" });
            if self.index.is_multiple_of(3) {
                self.cancel(&run);
            }
            self.token();
        }
    }

    /// Archives all finished runs and all events so far.
    pub(super) fn archive(&mut self) -> Vec<RunName> {
        let (project, state) = (self.project.clone(), self.state.clone());
        let archivable: Vec<_> =
            state.runs.values().filter(|run| state.is_run_archivable(run)).collect();
        let events = state.events.values().filter(|event| !state.is_event_archived(event));
        let parts = archivable.iter().flat_map(|run| {
            let tasks = state.tasks_of(run).map(|task| ArchiveRecord::Task(task.clone()));
            std::iter::once(ArchiveRecord::Run((*run).clone())).chain(tasks)
        });
        let parts = parts.chain(events.map(|event| ArchiveRecord::Event(event.clone())));
        let archive = state.archives.get(&project).cloned().unwrap_or_default();
        let at_ms = state.clock.wall.0;
        let written = append(&self.store, &project, &archive, parts, at_ms).expect("it is written");
        let runs: Vec<RunName> = archivable.iter().map(|run| run.name.clone()).collect();
        let events_to = state.events.last().map_or((0, 0), |(number, _)| *number);
        let (from, copies) = (archive.end, state.archived_runs_digest(&project, &runs));
        let command = ArchiveRuns {
            project,
            runs: runs.clone(),
            copied_digest: copies,
            events_to,
            from,
            to: written.end,
            manifest: written.manifest,
            replicas: Vec::new(),
            base_manifest: None,
        };
        self.apply(Command::ArchiveRuns(command));
        runs
    }

    /// Replaces the archive's first segment with a reference to a missing blob.
    pub(super) fn lose_segment(&mut self) {
        let mut archive = Archive::clone(&self.state.archives[&self.project]);
        let list = archive.manifest.expect("it has one");
        let list = self.store.get_blob(&self.project, &list).expect("it is there");
        let mut list = SegmentManifest::decode(&list).expect("a list");
        list.segments[0].digest = Digest::of(b"lost");
        archive.manifest =
            Some(self.store.put_blob(&self.project, list.encode()).expect("written"));
        self.state.archives.insert_mut(self.project.clone(), Arc::new(archive));
    }

    pub(crate) fn catch_up(&self, model: &ReadModel) -> Result<(), ReadModelError> {
        model.catch_up(&self.source, &self.state, true, &self.store)
    }

    /// Catches up as the updater does, rebuilding the read model if it is corrupt. Returns whether
    /// it was rebuilt.
    pub(super) fn recover(&self, model: &ReadModel) -> bool {
        match self.catch_up(model) {
            Ok(()) => false,
            Err(error) => {
                model.rebuild(&error);
                self.catch_up(model).expect("the rebuilt model works");
                true
            }
        }
    }
}
