//! A text column stored as indices into its distinct values.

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
}

impl<S: AsRef<str>> FromIterator<S> for Categories {
    fn from_iter<I: IntoIterator<Item = S>>(texts: I) -> Self {
        let mut first_seen: BTreeMap<String, u32> = BTreeMap::new();
        let mut code_of = |text: &str| {
            let next_code = first_seen.len() as u32;
            first_seen.get(text).copied().unwrap_or_else(|| {
                first_seen.insert(text.to_owned(), next_code);
                next_code
            })
        };
        let mut codes: Vec<u32> = texts.into_iter().map(|text| code_of(text.as_ref())).collect();

        let mut sorted_codes = vec![0; first_seen.len()];
        for (sorted_code, first_seen_code) in (0..).zip(first_seen.values()) {
            sorted_codes[*first_seen_code as usize] = sorted_code;
        }
        codes.iter_mut().for_each(|code| *code = sorted_codes[*code as usize]);
        Self { values: first_seen.into_keys().collect(), codes }
    }
}
