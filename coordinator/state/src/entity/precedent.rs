//! The earlier verdicts and decisions that spare a person the same question.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use rpds::RedBlackTreeMapSync;
use runyard_types::{Digest, RunName, StageName};
use serde::{Deserialize, Serialize};

/// What a verdict is about. The digests are only compared, and name no blobs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct VerdictBasis {
    /// Covers the weights, the checks, the servers and the candidate's results.
    pub candidate: Digest,
    /// Covers the weights, the checks, the servers, the baselines and the scores of all sides.
    pub comparison: Digest,
    /// The run's evaluations that had error rows, including those that the gate added.
    pub stages_with_error_rows: BTreeSet<StageName>,
    /// The setups about which the gate asks. An approval accepts them. Empty before state version 9.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub setups: BTreeSet<Digest>,
}

/// Why a gate asked nobody about a verdict that did not pass.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Precedent {
    /// A pull request has the model of this run of its base branch. Its gate counts as skipped.
    Base(RunName),
    /// A person has answered the same question.
    Answer(VerdictAnswer),
}

/// A person's decision on a verdict.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct VerdictAnswer {
    pub kind: AnswerKind,
    pub principal: String,
    pub reason: String,
    /// The run in which the person decided.
    pub run: RunName,
    pub gate: StageName,
    /// See [`VerdictBasis::comparison`].
    pub comparison: Digest,
    /// The weights in production against which the model had not passed.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub replaced: BTreeSet<Digest>,
}

/// What a person did with a verdict.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum AnswerKind {
    Approval,
    Override,
    Refusal,
}

impl VerdictAnswer {
    /// Returns the reason that a later gate records.
    pub(crate) fn carried_reason(&self) -> String {
        let Self { principal, reason, run, .. } = self;
        format!("{reason}; carried over from the decision of {principal} in {run}")
    }
}

/// What a repository remembers of its gates. It outlasts the archiving of their runs.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Precedents {
    /// The last verdicts of each branch: by full ref name, and then by pipeline file and gate.
    pub(crate) branches: RedBlackTreeMapSync<String, BTreeMap<(String, StageName), BranchVerdict>>,
    /// The approvals and overrides that no release has taken yet, oldest first.
    pub pulls: VecDeque<AcceptedPull>,
}

/// The last verdict of one gate on a branch.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct BranchVerdict {
    pub(crate) run: RunName,
    pub(crate) basis: VerdictBasis,
    pub(crate) refusal: Option<VerdictAnswer>,
    /// The weights that did not pass, if the gate is a holdout.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) stopped_weights: Option<Digest>,
}

/// A pull request whose verdict a person has approved or overridden.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AcceptedPull {
    pub number: u64,
    /// The pipeline file.
    pub file: String,
    /// The full name of the base branch.
    pub base_ref: String,
    pub head_ref: String,
    /// The newest commit that had the accepted verdict.
    pub head: String,
    /// The first head of the base branch that had the changes of `head`.
    pub merged_in: Option<String>,
    pub answer: VerdictAnswer,
}
