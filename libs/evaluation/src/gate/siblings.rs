//! The models that further training seeds gave, and which of them count.
//!
//! A *side* is one model with its results. The *anchor* is a fixed older version.

use runyard_types::Digest;

use super::comparability::{Tolerance, comparable_tables};
use super::further_anchors::FurtherAnchor;
use super::input::{Against, GateInput, Side};
use super::selection::Scores;
use super::spec::BaselineEvaluation;
use crate::results::Results;

/// The models of the second and later training seeds, in order. The [`GateInput`] holds those of
/// the first seed. The numbers of seeds may differ.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Siblings {
    /// The candidate's siblings.
    pub candidate: Vec<Side>,
    /// The champion's siblings.
    pub champion: Vec<Side>,
    /// The anchor's siblings.
    pub anchor: Vec<Side>,
}

/// The seeds that a decision covers.
#[derive(Debug)]
pub(super) struct Seeds<'a> {
    pub(super) candidate: Recipe<'a>,
    pub(super) champion: Option<Recipe<'a>>,
    pub(super) anchor: Option<Recipe<'a>>,
    pub(super) further_anchors: Vec<(&'a FurtherAnchor, Option<Recipe<'a>>)>,
}

/// The models that one way of training gave.
#[derive(Debug)]
pub(super) struct Recipe<'a> {
    /// `candidate`, `champion`, `baseline` or `anchor`.
    pub(super) role: &'static str,
    pub(super) first: &'a Side,
    /// The siblings that are not copies of an earlier seed's model.
    pub(super) siblings: Vec<&'a Side>,
    /// The number of siblings that are such copies.
    pub(super) copies: usize,
}

/// A sibling's results for one metric.
#[derive(Debug)]
pub(super) struct SiblingScores<'a> {
    pub(super) label: &'a str,
    pub(super) scores: Scores<'a>,
}

impl<'a> Seeds<'a> {
    pub(super) fn of(
        input: &GateInput<'a>,
        siblings: &'a Siblings,
        further_anchors: &'a [FurtherAnchor],
    ) -> Self {
        let baseline = |role, against: &'a Against, siblings: &'a [Side]| match against {
            Against::Model(first) => Some(Recipe::of(role, first, siblings)),
            Against::Nothing | Against::Broken(_) => None,
        };
        Self {
            candidate: Recipe::of("candidate", input.candidate, &siblings.candidate),
            champion: baseline(input.spec.champion_role(), input.champion, &siblings.champion),
            anchor: baseline("anchor", input.anchor, &siblings.anchor),
            further_anchors: (further_anchors.iter())
                .map(|it| (it, baseline("anchor", &it.model, &it.siblings)))
                .collect(),
        }
    }

    pub(super) fn recipes(&self) -> impl Iterator<Item = &Recipe<'a>> {
        std::iter::once(&self.candidate).chain(&self.champion).chain(self.anchors())
    }

    pub(super) fn anchors(&self) -> impl Iterator<Item = &Recipe<'a>> {
        self.anchor.iter().chain(self.further_anchors.iter().filter_map(|(_, it)| it.as_ref()))
    }

    /// Returns the anchor of the check `name`, its models, and how they were evaluated.
    pub(super) fn anchor_of<'b>(
        &'b self,
        input: &GateInput<'b>,
        name: &String,
    ) -> (&'b Against, &'b Option<Recipe<'a>>, BaselineEvaluation) {
        match self.further_anchors.iter().find(|(anchor, _)| anchor.checks.contains(name)) {
            Some((anchor, recipe)) => (&anchor.model, recipe, anchor.evaluation),
            None => (input.anchor, &self.anchor, input.spec.anchor_evaluation),
        }
    }

    /// Returns whether any side has siblings, or a `seed` column.
    pub(super) fn are_used(&self) -> bool {
        self.recipes().any(|recipe| {
            let has_column =
                matches!(&recipe.first.results, Ok(Results::Rows(table)) if table.has_seed_column());
            !recipe.siblings.is_empty() || has_column
        })
    }
}

impl<'a> Recipe<'a> {
    pub(super) fn of(role: &'static str, first: &'a Side, all_siblings: &'a [Side]) -> Self {
        // A file's timestamp can make copies differ. Two seeds may score alike by chance, so equal
        // results count only if all seeds have them.
        let has_first_results = |sibling: &Side| {
            results_digest(first).is_some_and(|digest| results_digest(sibling) == Some(digest))
        };
        let are_all_copies = all_siblings.iter().all(has_first_results);

        let mut siblings: Vec<&Side> = Vec::new();
        for sibling in all_siblings {
            let is_same_model =
                |other: &Side| !other.model.is_empty() && other.model == sibling.model;
            let is_copy = is_same_model(first) || siblings.iter().copied().any(is_same_model);
            if !is_copy && !are_all_copies {
                siblings.push(sibling);
            }
        }
        Self { role, first, copies: all_siblings.len() - siblings.len(), siblings }
    }

    /// Looks up a metric in the siblings' results, which must come from the first seed's evaluation.
    pub(super) fn sibling_scores(&self, metric: &'a str) -> Result<Vec<SiblingScores<'a>>, String> {
        let mut all_scores = Vec::new();
        for &sibling in &self.siblings {
            let (_, table) =
                comparable_tables(self.first, sibling, Tolerance::Nothing).map_err(|reason| {
                    format!("the {}'s seeds cannot be combined: {reason}", self.role)
                })?;
            let scores = Scores::of(table, metric, self.role)
                .map_err(|reason| format!("{}: {reason}", sibling.label))?;
            all_scores.push(SiblingScores { label: &sibling.label, scores });
        }
        Ok(all_scores)
    }

    /// Says how many seeds do not count, if any.
    pub(super) fn note_on_copies(&self) -> Option<String> {
        let distinct = 1 + self.siblings.len();
        (self.copies > 0).then(|| {
            format!(
                "{} seeds count as {distinct}, because they gave the same model or the same results",
                distinct + self.copies
            )
        })
    }
}

fn results_digest(side: &Side) -> Option<Digest> {
    match side.results.as_ref().ok()? {
        Results::Rows(table) => Some(table.digest()),
        Results::Flat(flat) => Some(flat.digest()),
    }
}
