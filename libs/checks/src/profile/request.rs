//! Which columns of a file are examined, and for what.

use std::collections::BTreeSet;

use runyard_pipeline::{DataCheck, DriftCheck};

use crate::value::folded_name;

#[derive(Debug)]
pub(crate) struct ProfileRequest<'a> {
    /// The checks that select the file. `None` asks for the types and distributions of all columns.
    checks: Option<Vec<&'a DataCheck>>,
    /// The folded names of the columns that the checks name.
    pub(super) named: BTreeSet<String>,
}

impl<'a> ProfileRequest<'a> {
    pub(crate) fn everything() -> Self {
        Self { checks: None, named: BTreeSet::new() }
    }

    pub(crate) fn for_checks(checks: Vec<&'a DataCheck>) -> Self {
        let drifts = checks.iter().filter_map(|check| check.drift.as_ref());
        let compared = drifts.flat_map(|drift| &drift.columns).map(String::as_str);
        let named = checks.iter().flat_map(|check| named_columns(check)).chain(compared);
        Self { named: named.map(folded_name).collect(), checks: Some(checks) }
    }

    pub(super) fn names(&self, column: &str) -> bool {
        self.named.contains(&folded_name(column))
    }

    pub(super) fn wants_types(&self, column: &str) -> bool {
        self.checks.is_none() || self.names(column)
    }

    pub(super) fn wants_distribution(&self, column: &str) -> bool {
        self.checks.as_ref().is_none_or(|checks| {
            let mut drifts = checks.iter().filter_map(|check| check.drift.as_ref());
            drifts.any(|drift| is_compared(drift, column))
        })
    }

    /// Returns the lists of allowed values that may apply to `column`.
    pub(super) fn value_lists(&self, column: &str) -> Vec<&'a [String]> {
        let folded = folded_name(column);
        let lists = self.checks.iter().flatten().copied().flat_map(|check| &check.values);
        let lists = lists.filter(|(name, _)| folded_name(name) == folded);
        lists.map(|(_, list)| list.as_slice()).collect()
    }
}

/// Returns the columns that each file of `check` must have.
pub(crate) fn named_columns(check: &DataCheck) -> BTreeSet<&str> {
    let DataCheck { columns, max_nulls, ranges, values, unique, .. } = check;
    let names = columns.keys().chain(max_nulls.keys()).chain(ranges.keys()).chain(values.keys());
    names.chain(unique).map(String::as_str).collect()
}

/// Returns whether `drift` covers `column`.
pub(crate) fn is_compared(drift: &DriftCheck, column: &str) -> bool {
    let folded = folded_name(column);
    let is_in = |names: &[String]| names.iter().any(|name| folded_name(name) == folded);
    (drift.columns.is_empty() || is_in(&drift.columns)) && !is_in(&drift.ignore)
}
