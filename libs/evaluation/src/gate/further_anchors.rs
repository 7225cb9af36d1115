//! The anchors of a gate whose checks do not all have the same one.
//!
//! The anchor of [`GateInput`](super::GateInput) serves every check that no *further* anchor names. It
//! has the *position* 0, and the further ones follow.

use serde::{Deserialize, Serialize};

use super::decide::record_or_failure;
use super::input::{Against, Side};
use super::record::{DecisionRecord, ResultsSource, SideRecord};
use super::spec::BaselineEvaluation;

/// An anchor that only some checks have.
#[derive(Debug, Clone, PartialEq)]
pub struct FurtherAnchor {
    /// The names of those checks.
    pub checks: Vec<String>,
    /// The first seed's model.
    pub model: Against,
    /// The models of the second and later training seeds.
    pub siblings: Vec<Side>,
    /// How it was evaluated.
    pub evaluation: BaselineEvaluation,
}

/// The stored form of a [`FurtherAnchor`].
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct FurtherAnchorRecord {
    /// The names of the checks that have this anchor.
    pub checks: Vec<String>,
    /// The model, if its results were available.
    pub anchor: Option<SideRecord>,
    /// The reason it has no results.
    pub anchor_broken: Option<String>,
    /// How it was evaluated.
    #[serde(default, skip_serializing_if = "BaselineEvaluation::is_shared")]
    pub evaluation: BaselineEvaluation,
}

/// The stored results of a [`FurtherAnchor`], one entry per task.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AnchorSources {
    /// The first seed's results.
    pub first: Vec<ResultsSource>,
    /// The results of each later seed.
    pub siblings: Vec<Vec<ResultsSource>>,
}

impl FurtherAnchor {
    pub(super) fn to_record(&self) -> FurtherAnchorRecord {
        let (anchor, anchor_broken) = record_or_failure(&self.model, &self.siblings);
        let (checks, evaluation) = (self.checks.clone(), self.evaluation);
        FurtherAnchorRecord { checks, anchor, anchor_broken, evaluation }
    }
}

impl DecisionRecord {
    /// Returns [`Self::for_anchor`] of each position.
    pub fn by_anchor(&self) -> Vec<Self> {
        (0..=self.further_anchors.len()).map(|position| self.for_anchor(position)).collect()
    }

    /// Returns the record with one anchor and only the checks that have it. The verdict stays the gate's.
    pub fn for_anchor(&self, position: usize) -> Self {
        let mut part = Self { further_anchors: Vec::new(), ..self.clone() };
        part.checks.retain(|check| self.anchor_position(&check.name) == position);
        part.spec.checks.retain(|check| self.anchor_position(&check.name) == position);
        let Some(index) = position.checked_sub(1) else { return part };

        let further = self.further_anchors.get(index);
        part.anchor = further.and_then(|it| it.anchor.clone());
        part.anchor_broken = further.and_then(|it| it.anchor_broken.clone());
        part.spec.anchor_evaluation = further.map(|it| it.evaluation).unwrap_or_default();
        if let Some(sources) = &mut part.sources {
            let own = sources.further_anchors.get(index).cloned().unwrap_or_default();
            (sources.anchor, sources.siblings.anchor) = (own.first, own.siblings);
        }
        part
    }

    /// Returns [`Self::for_anchor`] of the named check's anchor, or else of the most important check's.
    pub fn for_anchor_of(&self, check: Option<&str>) -> Self {
        let name = check.or_else(|| Some(&self.checks_by_importance().first()?.name));
        self.for_anchor(name.map_or(0, |name| self.anchor_position(name)))
    }

    /// Returns every anchor that has results.
    pub fn anchors(&self) -> impl Iterator<Item = &SideRecord> {
        self.anchor.iter().chain(self.further_anchors.iter().filter_map(|it| it.anchor.as_ref()))
    }

    /// Returns the anchor of the check `name`, if it has results.
    pub fn anchor_of(&self, name: &str) -> Option<&SideRecord> {
        match self.anchor_position(name).checked_sub(1) {
            Some(index) => self.further_anchors[index].anchor.as_ref(),
            None => self.anchor.as_ref(),
        }
    }

    /// Returns a space and the label of a check's anchor; nothing if the gate has only one anchor.
    pub(super) fn anchor_suffix(&self, check: &str) -> String {
        match self.anchor_of(check) {
            Some(anchor) if !self.further_anchors.is_empty() => format!(" {}", anchor.label),
            Some(_) | None => String::new(),
        }
    }

    fn anchor_position(&self, check: &str) -> usize {
        let mut further = self.further_anchors.iter();
        further.position(|it| it.checks.iter().any(|name| name == check)).map_or(0, |it| it + 1)
    }
}
