//! Recomputes a stored decision from its original results.

use super::decide::{Methods, decide_by, released_record, results_of, side_record};
use super::further_anchors::FurtherAnchor;
use super::input::{Against, GateInput, ReleasedResults, Side};
use super::record::{DecisionRecord, RECORD_FORMAT, SideRecord};
use super::siblings::Siblings;
use super::spec::SpecError;
use crate::results::Results;

/// The reason a decision cannot be recomputed from the given inputs.
#[derive(Debug, Clone, PartialEq, thiserror::Error)]
#[non_exhaustive]
pub enum RecomputeError {
    /// The results or the model differ from those in the record.
    #[error("the {which} does not match the decision record: {what} differs")]
    Other {
        /// The side that differs: candidate, champion, anchor or release.
        which: &'static str,
        /// The property that differs.
        what: &'static str,
    },
    /// The record's format version differs from the one this version writes.
    #[error("the record has format {found}, but this version writes format {RECORD_FORMAT}")]
    Format {
        /// The record's format version.
        found: u32,
    },
    /// The record's gate spec is invalid.
    #[error(transparent)]
    Spec(#[from] SpecError),
}

impl DecisionRecord {
    /// Recomputes the decision from the record's spec and seed and the original results. For a
    /// record that has not been tampered with, the figures and verdicts are identical. The wording
    /// of the reasons may differ between releases. Parse the results with
    /// [`parse_recorded`](crate::results::parse_recorded).
    ///
    /// # Errors
    /// Fails if the results do not match the record, or if the record has another format version or
    /// an invalid spec.
    pub fn recompute(
        &self,
        candidate: &Side,
        champion: &Against,
        anchor: &Against,
    ) -> Result<DecisionRecord, RecomputeError> {
        self.recompute_with_siblings(candidate, champion, anchor, &Siblings::default())
    }

    /// Like [`DecisionRecord::recompute`], for a decision of [`super::decide_with_siblings`].
    ///
    /// # Errors
    /// Also fails if the siblings do not match the record.
    pub fn recompute_with_siblings(
        &self,
        candidate: &Side,
        champion: &Against,
        anchor: &Against,
        siblings: &Siblings,
    ) -> Result<DecisionRecord, RecomputeError> {
        self.recompute_with_release(candidate, champion, anchor, siblings, None)
    }

    /// Like [`DecisionRecord::recompute`], for a decision of [`super::decide_with_release`].
    ///
    /// # Errors
    /// Also fails if the siblings or the released results do not match the record.
    pub fn recompute_with_release(
        &self,
        candidate: &Side,
        champion: &Against,
        anchor: &Against,
        siblings: &Siblings,
        released: Option<&ReleasedResults>,
    ) -> Result<DecisionRecord, RecomputeError> {
        self.recompute_with_anchors(candidate, champion, (anchor, &[]), siblings, released)
    }

    /// Like [`DecisionRecord::recompute`], for a decision of [`super::decide_with_anchors`].
    ///
    /// # Errors
    /// Also fails if the siblings, the released results or the further anchors do not match the record.
    pub fn recompute_with_anchors(
        &self,
        candidate: &Side,
        champion: &Against,
        (anchor, further_anchors): (&Against, &[FurtherAnchor]),
        siblings: &Siblings,
        released: Option<&ReleasedResults>,
    ) -> Result<DecisionRecord, RecomputeError> {
        if self.format != RECORD_FORMAT {
            return Err(RecomputeError::Format { found: self.format });
        }
        ensure_same_side("candidate", Some(&self.candidate), Some(candidate), &siblings.candidate)?;
        ensure_same_side(
            "champion",
            self.champion.as_ref(),
            results_of(champion),
            &siblings.champion,
        )?;
        ensure_same_side("anchor", self.anchor.as_ref(), results_of(anchor), &siblings.anchor)?;
        let supplied: Vec<_> = further_anchors.iter().map(FurtherAnchor::to_record).collect();
        if self.further_anchors != supplied {
            return Err(RecomputeError::Other { which: "anchor", what: "a further anchor" });
        }
        if self.released != released.map(released_record) {
            return Err(RecomputeError::Other { which: "release", what: "its evaluation" });
        }

        let methods = Methods {
            splits_seed_column: self.seed_method.is_some(),
            has_champion_method: self.champion_method.is_some(),
            has_release_2: self.has_release_2(),
        };
        let mut spec = self.spec.clone();
        for (check, record) in spec.checks.iter_mut().zip(&self.checks) {
            check.is_goal_assumed = record.is_goal_assumed;
        }
        let input = GateInput {
            spec: &spec,
            candidate: if methods.has_release_2 {
                candidate
            } else {
                &without_label_amounts(candidate)
            },
            champion,
            anchor,
            seed: self.seed,
            set_uses: self.set_uses,
        };
        Ok(DecisionRecord {
            sources: self.sources.clone(),
            differences: self.differences.clone(),
            remarks: self.remarks.clone(),
            unopened_model: self.unopened_model.clone(),
            is_test_a_period: self.is_test_a_period,
            ..decide_by(methods, &input, siblings, released, further_anchors)?
                .with_concentration_as_in(self)
        })
    }
}

/// Before `release/2`, a check on `sum(y_true)` could not be tested.
fn without_label_amounts(side: &Side) -> Side {
    let mut side = side.clone();
    if let Ok(Results::Rows(table)) = &mut side.results {
        table.hide_label_amounts();
    }
    side
}

fn ensure_same_side(
    role: &'static str,
    stored: Option<&SideRecord>,
    supplied: Option<&Side>,
    siblings: &[Side],
) -> Result<(), RecomputeError> {
    let mismatch = |property| Err(RecomputeError::Other { which: role, what: property });
    match (stored, supplied.map(|side| side_record(side, siblings))) {
        (None, None) => Ok(()),
        (Some(stored), Some(supplied)) if *stored == supplied => Ok(()),
        (Some(stored), Some(supplied)) if stored.model != supplied.model => {
            mismatch("the model's digest")
        }
        (Some(stored), Some(supplied)) if stored.evaluation_key != supplied.evaluation_key => {
            mismatch("the evaluation's key")
        }
        (Some(stored), Some(supplied)) if stored.siblings != supplied.siblings => {
            mismatch("the list of its siblings")
        }
        (Some(_), Some(_)) => mismatch("the results' digest"),
        (None, Some(_)) | (Some(_), None) => mismatch("its presence"),
    }
}
