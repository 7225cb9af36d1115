//! Reduces the results of an earlier test and of today's to the examples that have not changed.

use std::borrow::Cow;

use super::comparability::{Tolerance, comparable_tables};
use super::input::Side;
use super::siblings::Recipe;
use crate::results::{Results, Table};

/// Returns the indices, in each table, of the examples with the same ID and label. Without labels, equal
/// IDs mean equal examples only if the test `has_same_data`.
///
/// # Errors
/// Says why there are none.
pub(super) fn unchanged_examples(
    then: &Table,
    now: &Table,
    has_same_data: bool,
) -> Result<(Vec<usize>, Vec<usize>), String> {
    then.check_row_order(now)?;
    let shared = || then.shared_examples(now);
    if shared().next().is_none() {
        return Err("the two tests have no example ID in common".into());
    }

    // An error row may lack its label.
    let labels = |&(old, new): &(usize, usize)| then.target(old).zip(now.target(new));
    if !has_same_data && shared().all(|pair| labels(&pair).is_none()) {
        return Err("there are no labels to compare, and the test's data may have changed".into());
    }

    let (old, new): (Vec<usize>, Vec<usize>) =
        shared().filter(|pair| labels(pair).is_none_or(|(old, new)| old == new)).unzip();
    if old.is_empty() {
        let count = shared().count();
        return Err(format!("the label differs in {count} of {count} examples"));
    }
    Ok((old, new))
}

pub(super) fn recipe<'a>(role: &'static str, sides: &'a [Cow<'_, Side>]) -> Option<Recipe<'a>> {
    let (first, siblings) = sides.split_first()?;
    Some(Recipe { role, first, siblings: siblings.iter().map(Cow::as_ref).collect(), copies: 0 })
}

/// Leaves out the siblings whose results are gone, or do not match those of the first seed.
pub(super) fn reduce_seeds<'a>(recipe: &Recipe<'a>, examples: &[usize]) -> Vec<Cow<'a, Side>> {
    let siblings = (recipe.siblings.iter().copied())
        .filter(|sibling| comparable_tables(recipe.first, sibling, Tolerance::Nothing).is_ok());
    std::iter::once(recipe.first).chain(siblings).map(|side| reduce(side, examples)).collect()
}

pub(super) fn reduce<'a>(side: &'a Side, examples: &[usize]) -> Cow<'a, Side> {
    match &side.results {
        Ok(Results::Rows(table)) if table.len() > examples.len() => Cow::Owned(Side {
            label: side.label.clone(),
            model: side.model.clone(),
            evaluation_key: side.evaluation_key.clone(),
            results: Ok(Results::Rows(table.subset(examples))),
        }),
        _ => Cow::Borrowed(side),
    }
}
