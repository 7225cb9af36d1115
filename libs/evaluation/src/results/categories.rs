//! A text column stored as indices into its distinct values.

use std::borrow::Cow;
use std::collections::BTreeMap;

/// One text value per example. Equal columns have equal representations.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Categories {
    /// The distinct values, sorted.
    pub(crate) values: Vec<String>,
    /// Each example's index into `values`.
    pub(crate) codes: Vec<u32>,
}

impl Categories {
    /// Returns the value of the example at this index.
    pub(crate) fn get(&self, example: usize) -> &str {
        &self.values[self.codes[example] as usize]
    }

    /// Sorts values that were numbered in another order. `codes` has each example's number.
    pub(super) fn from_numbered(numbers: BTreeMap<Cow<'_, str>, u32>, mut codes: Vec<u32>) -> Self {
        let mut sorted_codes = vec![0; numbers.values().max().map_or(0, |max| *max as usize + 1)];
        for (sorted_code, number) in (0..).zip(numbers.values()) {
            sorted_codes[*number as usize] = sorted_code;
        }

        codes.iter_mut().for_each(|code| *code = sorted_codes[*code as usize]);
        Self { values: numbers.into_keys().map(Cow::into_owned).collect(), codes }
    }
}
