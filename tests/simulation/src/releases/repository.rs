//! The team's git repository: its commit graph, and the code snapshot of each commit.

use std::collections::BTreeMap;

use runyard_leader::release::{CodeSnapshots, SnapshotReader};
use runyard_proto::v1::CodeFile;
use runyard_types::{Digest, ProjectName, encode};

use super::pipelines::TeamHabits;
use crate::random::SimRng;

const README: &str = "README.md";
/// An edit of this file changes a variable of the server.
pub(crate) const PIPELINE_FILE: &str = "runyard.yaml";
/// The training script, and the module that it imports.
pub(crate) const TRAINING_FILES: [&str; 2] = ["train.py", "features.py"];
/// The server, the module that it imports, and its settings.
pub(crate) const SERVER_FILES: [&str; 3] = ["serve.py", "handler.py", PIPELINE_FILE];

/// A commit's position in the order of creation.
pub(crate) type CommitNumber = usize;
/// For each path, the commit that wrote its content.
pub(crate) type FileVersions = BTreeMap<&'static str, CommitNumber>;

#[derive(Debug)]
pub(crate) struct SimCommit {
    pub(crate) id: String,
    parent: Option<CommitNumber>,
    pub(crate) files: FileVersions,
    /// The root of the code snapshot.
    pub(crate) root: Digest,
}

/// Lives outside the cluster, so no fault loses a commit.
#[derive(Debug)]
pub(crate) struct SimRepository {
    pub(crate) habits: TeamHabits,
    pub(crate) commits: Vec<SimCommit>,
    /// The head of the release branch.
    pub(crate) head: CommitNumber,
}

impl SimRepository {
    pub(crate) fn new(habits: TeamHabits) -> Self {
        let paths = TRAINING_FILES.into_iter().chain(SERVER_FILES).chain([README]);
        let mut repository = Self { habits, commits: Vec::new(), head: 0 };
        repository.add(None, paths.map(|path| (path, 0)).collect());
        repository
    }

    /// Commits a random change on top of `parent`, without moving the head.
    pub(crate) fn commit(&mut self, parent: CommitNumber, random: &mut SimRng) -> CommitNumber {
        let training = TRAINING_FILES[random.below(2) as usize];
        let server = SERVER_FILES[random.below(3) as usize];
        let reverted_to = self.log(parent).nth(random.between(1, 3) as usize).unwrap_or(0);

        let (base, edited) = match random.below(100) {
            0..30 => (parent, vec![README]),
            30..60 => (parent, vec![training]),
            60..75 => (parent, vec![server]),
            75..82 => (parent, vec![training, server]),
            _ => (reverted_to, Vec::new()),
        };
        let mut files = self.commits[base].files.clone();
        files.extend(edited.into_iter().map(|path| (path, self.commits.len())));
        self.add(Some(parent), files)
    }

    fn add(&mut self, parent: Option<CommitNumber>, files: FileVersions) -> CommitNumber {
        let number = self.commits.len();
        let hash = Digest::of(&encode(&number));
        let id = Vec::from_iter(hash.as_bytes()[..20].iter().map(|byte| format!("{byte:02x}")));
        let root = Digest::of(&encode(&files));
        self.commits.push(SimCommit { id: id.concat(), parent, files, root });
        number
    }

    /// Returns `commit` and its ancestors, newest first.
    pub(crate) fn log(&self, commit: CommitNumber) -> impl Iterator<Item = CommitNumber> {
        std::iter::successors(Some(commit), |commit| self.commits[*commit].parent)
    }

    pub(crate) fn is_ancestor(&self, ancestor: CommitNumber, of: CommitNumber) -> bool {
        self.log(of).skip(1).any(|commit| commit == ancestor)
    }

    /// Returns whether a later commit has returned to this snapshot.
    pub(crate) fn is_reverted_to(&self, root: Digest) -> bool {
        self.commits.iter().filter(|commit| commit.root == root).count() > 1
    }

    pub(crate) fn snapshot(&self, root: Digest) -> Option<&FileVersions> {
        self.commits.iter().find(|commit| commit.root == root).map(|commit| &commit.files)
    }
}

impl CodeSnapshots for SimRepository {
    fn listing(&self, _: &ProjectName, root: Digest) -> Option<Vec<CodeFile>> {
        let files = self.snapshot(root)?.iter().map(|(path, version)| CodeFile {
            path: (*path).to_owned(),
            executable: false,
            chunks: vec![Digest::of(file_text(path, *version).as_bytes()).to_string()],
        });
        Some(files.collect())
    }

    fn reader<'a>(&'a self, _: &'a ProjectName, root: Digest) -> SnapshotReader<'a> {
        Box::new(move |path| Some(file_text(path, *self.snapshot(root)?.get(path)?)))
    }
}

fn file_text(path: &str, version: CommitNumber) -> String {
    let imports = match path {
        "train.py" => "import features\n",
        "serve.py" => "from handler import predict\n",
        _ => "",
    };
    format!("{imports}VERSION = {version}\n")
}
