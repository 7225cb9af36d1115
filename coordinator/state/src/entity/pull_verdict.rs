//! What the verdict on a pull request is about: which base, which champion, and why a head ran again.

use runyard_pipeline_model::ModelRef;
use runyard_types::{Digest, RunName, StageName};
use serde::{Deserialize, Serialize};

use super::PullRequestOrigin;

/// Where a pull request's head stood relative to its base branch when a run started.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BasePosition {
    /// The head of the base branch.
    pub commit: String,
    /// The number of the base's commits that the pull request lacks.
    pub commits_behind: u32,
    /// Whether the run has the files of the merge of both commits.
    pub is_merged: bool,
    /// Whether the base has changed gates that the run has in their old form.
    pub has_newer_gates: bool,
    /// Set if the run has training code of the base that the champion lacks.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unreleased: Option<UnreleasedChanges>,
}

/// What a base branch has changed in its training since the commit of a champion.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnreleasedChanges {
    /// The short digest of that champion.
    pub champion: String,
    /// The first of the changed paths, as one text.
    pub paths: String,
}

/// Why a head that has run before runs again.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rerun {
    /// The earlier run of the same head.
    pub replaces: RunName,
    pub cause: RerunCause,
}

/// What asks for a [`Rerun`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum RerunCause {
    /// The pull request was reopened, has returned to this head, or is rid of a conflict.
    NoVerdict,
    /// The `/runyard run` comment with this ID.
    Comment(u64),
    /// The champions have changed to those that this text identifies. Such a run never trains.
    NewChampion(String),
}

/// The champion with which a gate compared a pull request's model. It outlasts the archiving of the run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ComparedChampion {
    /// The pipeline file.
    pub file: String,
    pub run: RunName,
    pub gate: StageName,
    pub alias: ModelRef,
    /// `None` if the alias did not exist.
    pub champion: Option<Digest>,
    /// The model that the gate would promote. Its own promotion does not outdate the verdict.
    pub candidate: Option<Digest>,
    /// The evaluation keys of both. `None` before state version 6.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub champion_evaluation: Option<Digest>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub candidate_evaluation: Option<Digest>,
}

impl PullRequestOrigin {
    /// Returns the run whose verdict this one renews, if only a new champion asked for it.
    pub fn renews_unasked(&self) -> Option<&RunName> {
        let rerun = self.rerun.as_ref()?;
        matches!(rerun.cause, RerunCause::NewChampion(_)).then_some(&rerun.replaces)
    }

    /// Returns why the run started, for a repository's decisions.
    pub(crate) fn describe(&self) -> String {
        let detail = match self.rerun.as_ref().map(|rerun| &rerun.cause) {
            _ if self.is_merge_queue => ", in the merge queue",
            None => "",
            Some(RerunCause::NoVerdict) => ", again",
            Some(RerunCause::Comment(_)) => ", again on request",
            Some(RerunCause::NewChampion(_)) => ", again for a new champion",
        };
        format!("pull request #{}{detail}", self.number)
    }

    /// Returns whether a coordinator of release 0.2.0 would drop one of the fields.
    pub(crate) fn uses_v5_features(&self) -> bool {
        self.base_position.is_some() || self.rerun.is_some() || self.is_merge_queue
    }
}
