//! The verdicts and decisions of gates.

use std::collections::BTreeSet;

use runyard_types::states::{GateStatus, GateVerdict};
use runyard_types::{Digest, RunName};
use serde::{Deserialize, Serialize};

use super::{JudgedEvaluation, Objection, ObjectionKind, Precedent, ReleaseIdentity, VerdictBasis};
use crate::compact_types::is_default;

/// The decision that follows from a gate's verdict and any approval.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum GateDecision {
    Passed,
    /// The gate itself turned the candidate down.
    Rejected,
    /// The gate is waiting for an approver: the verdict was inconclusive, or the release
    /// policy has an objection.
    Waiting,
    Approved,
    /// An approver turned the candidate down.
    Refused,
}

impl GateDecision {
    /// Returns the status shown to users, unless the gate is known to have promoted its candidate.
    pub fn status(self) -> GateStatus {
        match self {
            Self::Passed => GateStatus::Passed,
            Self::Rejected => GateStatus::Rejected,
            Self::Waiting => GateStatus::Waiting,
            Self::Approved => GateStatus::Approved,
            Self::Refused => GateStatus::Refused,
        }
    }
}

/// A gate's decision and the evidence for it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GateOutcome {
    pub verdict: GateVerdict,
    pub decision: GateDecision,
    /// The blob that contains the decision record.
    pub record: Digest,
    /// A one-line summary for users.
    pub summary: String,
    pub approver: Option<String>,
    /// The reason that the approver gave, if any.
    pub reason: String,
    /// The model that the candidate was compared with.
    #[serde(default)]
    pub champion: Option<Digest>,
    /// Why the release policy asks for an approval. An approval covers only these.
    #[serde(default, skip_serializing_if = "is_default")]
    pub objections: Vec<Objection>,
    /// Why the alias was not moved although the gate passed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub not_promoted: Option<String>,
    /// Whether that is because the run reaches only staging, and not because of a newer release.
    #[serde(default, skip_serializing_if = "is_default")]
    pub stays_on_staging: bool,
    /// `None` before state version 6, like the fields below.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub evaluation: Option<JudgedEvaluation>,
    /// The evaluation key of the champion's release.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub champion_evaluation: Option<Digest>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub overridden: Option<GateOverride>,
    /// `None` before state version 7.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub basis: Option<VerdictBasis>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub precedent: Option<Precedent>,
    /// The comparisons with what production serves besides the champion. `None` unless the gate compares
    /// with the alias that it promotes to, and before state version 8.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub served: Option<Vec<ServedVerdict>>,
}

/// How a gate's candidate compares with a release that a production deployment serves.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServedVerdict {
    pub release: ReleaseIdentity,
    pub result: ServedResult,
}

/// The result of a [`ServedVerdict`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ServedResult {
    Passed,
    /// It did not pass, and a person who accepts the verdict accepts that too.
    Asked,
    /// It did not pass, and the run does not replace that release.
    NotPassed,
}

impl Objection {
    /// Returns whether the objection is about the scores, and not about a rule for releases.
    pub(crate) fn is_about_verdict(&self) -> bool {
        matches!(self.kind, ObjectionKind::ChampionScoresWorse | ObjectionKind::Restores)
    }
}

impl GateOutcome {
    /// Returns the run of the base branch from which a pull request has its model, if the verdict
    /// therefore does not count against it.
    pub fn inherited_from(&self) -> Option<&RunName> {
        match self.precedent.as_ref()? {
            Precedent::Base(run) => Some(run),
            Precedent::Answer(_) => None,
        }
    }

    /// Returns the weights that the run would replace, and against which its candidate has not passed.
    pub fn questioned_weights(&self) -> BTreeSet<Digest> {
        let asked = self.served.iter().flatten().filter(|it| it.result == ServedResult::Asked);
        asked.map(|verdict| verdict.release.root).collect()
    }

    /// Returns the weights and the evaluation key of the champion that the verdict is about.
    pub(crate) fn compared_with(&self) -> [Option<Digest>; 2] {
        [self.champion, self.champion_evaluation]
    }
}

/// An admin's decision to release a model that its gate rejected.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GateOverride {
    pub principal: String,
    pub reason: String,
}
