//! A small sample of a test's examples, by which the test is recognized after it has changed a little.

use std::collections::BTreeMap;

use super::table::Table;

impl Table {
    /// Returns the `size` smallest hashes of the example IDs, each with a hash of its label. Two tables
    /// thus choose the same ones among the examples that they share.
    pub fn example_hashes(&self, size: usize) -> BTreeMap<u32, u32> {
        let mut smallest = BTreeMap::new();
        for example in 0..self.len() {
            smallest.insert(hash(self.id(example)), example);
            if smallest.len() > size {
                smallest.pop_last();
            }
        }

        let label = |example| hash(self.target(example).unwrap_or_default());
        smallest.into_iter().map(|(id, example)| (id, label(example))).collect()
    }
}

/// The replicated state stores these values, so this function must never change.
fn hash(text: &str) -> u32 {
    let [a, b, c, d, ..] = *blake3::hash(text.as_bytes()).as_bytes();
    u32::from_le_bytes([a, b, c, d])
}
