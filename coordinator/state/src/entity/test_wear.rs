//! Remembers which models were judged on which examples, because a test wears out with each of them.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use runyard_types::ProjectName;
use serde::{Deserialize, Serialize};

/// Number of versions of a test that are remembered; the least recently used goes first.
const VERSIONS_MAX: usize = 200;
/// Number of models that are remembered for each version.
const MODELS_MAX: usize = 1_000;

/// A project, the name of a model or else of a pipeline, and whether the test is a holdout. Unrelated
/// tests often have the same IDs, such as row numbers, so only tests with the same key are compared.
pub(crate) type TestWearKey = (ProjectName, String, bool);

/// Stands for a test's examples: the smallest hashes of their IDs, each with a hash of its label.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExampleSketch(pub BTreeMap<u32, u32>);

/// A verdict's model and examples.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TestUse {
    /// A hash of the weights. With several seeds, these are the first seed's.
    pub model: u64,
    pub examples: ExampleSketch,
}

/// The versions of a test, each with the models that were judged on it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct TestWear(VecDeque<(ExampleSketch, BTreeSet<u64>)>);

impl ExampleSketch {
    /// The number of hashes. It gives the share of common examples a standard error of about 6 points.
    pub const SIZE: usize = 64;

    /// Returns whether `earlier` has more than half of these examples.
    fn is_mostly_in(&self, earlier: &Self) -> bool {
        // A full sketch says nothing about the hashes beyond its last.
        let last = earlier.0.keys().nth(Self::SIZE - 1).copied().unwrap_or(u32::MAX);
        let comparable = self.0.range(..=last);
        let common = comparable.clone().filter_map(|(id, label)| Some((label, earlier.0.get(id)?)));
        let (own, other): (Vec<u32>, Vec<u32>) = common.unzip();
        if 2 * own.len() <= comparable.count() {
            return false;
        }

        // New examples may have the old IDs, and then some of their labels agree by chance. So at most
        // half as many labels may differ as among random pairs: Cohen's kappa is at least 0.5.
        let differing = own.iter().zip(&other).filter(|(a, b)| a != b).count();
        let differing_pairs: usize =
            own.iter().map(|a| other.iter().filter(|b| a != *b).count()).sum();
        2 * differing * own.len() <= differing_pairs
    }
}

impl TestWear {
    pub(crate) fn models_on(&self, examples: &ExampleSketch) -> BTreeSet<u64> {
        let versions = self.0.iter().filter(|(earlier, _)| examples.is_mostly_in(earlier));
        versions.flat_map(|(_, models)| models).copied().collect()
    }

    pub(crate) fn record(&mut self, TestUse { model, examples }: TestUse) {
        // One model that is judged daily on a growing test must not displace the others.
        if self.models_on(&examples).contains(&model) {
            return;
        }

        let known = self.0.iter().position(|(earlier, _)| *earlier == examples);
        let removed = known.and_then(|index| self.0.remove(index));
        let mut models = removed.map(|(_, models)| models).unwrap_or_default();
        if models.len() < MODELS_MAX {
            models.insert(model);
        }
        self.0.push_back((examples, models));
        if self.0.len() > VERSIONS_MAX {
            self.0.pop_front();
        }
    }
}
