//! A linear history of commits, which also serves as the store of code snapshots.

use std::collections::BTreeMap;

use runyard_leader::release::{CodeSnapshots, SnapshotReader};
use runyard_proto::v1::CodeFile;
use runyard_state::entity::{CommitAncestry, GitInfo};
use runyard_types::{Digest, ProjectName};

/// The text of each file, by path.
pub(crate) type Files = BTreeMap<&'static str, String>;

const PIPELINE: &str = "version: 2
name: m
stages:
  train: { run: python train.py, outputs: { model: { path: out, type: model } } }
  eval: { run: python eval.py, evaluates: { model: train.model }, results: rows.csv }
  gate:
    gate:
      results: eval
      against: { model: m@champion, if-none: absolute }
      checks: { accuracy: { metric: correct, min: 0.5, margin: 2pt } }
      inconclusive: ask
      promote: { model: train.model, to: m@champion }
  smoke: { run: 'true', needs: gate }
  serve:
    needs: smoke
    code: [serve.py]
    deploy:
      name: m
      model: m@champion
      run: python serve.py
      rollout: { steps: [10%] }
      watch: { on-alarm: rollback }
";

#[derive(Clone)]
pub(crate) struct Repository {
    pub(crate) working_tree: Files,
    pub(crate) commits: Vec<Files>,
}

impl Repository {
    pub(crate) fn new() -> Self {
        let files = [
            ("runyard.yaml", PIPELINE),
            ("train.py", "import layers"),
            ("layers.py", "first"),
            ("serve.py", "import codec"),
            ("codec.py", "first"),
            ("eval.py", ""),
            ("README.md", ""),
        ];
        let working_tree = files.map(|(path, text)| (path, text.to_owned())).into();
        Self { working_tree, commits: Vec::new() }
    }

    pub(crate) fn git_info(commit: usize) -> GitInfo {
        let ids = Vec::from_iter((0..=commit).rev().map(|index| format!("{index:08x}")));
        let ancestry = CommitAncestry::from_log(ids.iter().map(|id| (id.as_str(), 1)), false);
        GitInfo { commit: ids[0].clone(), ancestry, ..GitInfo::default() }
    }

    pub(crate) fn snapshot(&self, root: Digest) -> Option<&Files> {
        self.commits.iter().find(|files| snapshot_root(files) == root)
    }
}

pub(crate) fn snapshot_root(files: &Files) -> Digest {
    Digest::of(format!("{files:?}").as_bytes())
}

impl CodeSnapshots for Repository {
    fn listing(&self, _: &ProjectName, root: Digest) -> Option<Vec<CodeFile>> {
        let files = self.snapshot(root)?.iter().map(|(path, text)| CodeFile {
            path: (*path).to_owned(),
            executable: false,
            chunks: vec![text.clone()],
        });
        Some(files.collect())
    }

    fn reader<'a>(&'a self, _: &'a ProjectName, root: Digest) -> SnapshotReader<'a> {
        Box::new(move |path| self.snapshot(root)?.get(path).cloned())
    }
}
