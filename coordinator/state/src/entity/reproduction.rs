//! What a run that reproduces a registered version takes from the run that made it.

use std::collections::BTreeMap;

use runyard_types::{RunName, StageName};
use serde::{Deserialize, Serialize};

use super::{Ancestor, RunPolicy};

/// The facts of the original run that the new run's pipeline cannot express.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reproduction {
    pub version: Ancestor,
    pub original_run: RunName,
    /// Gives `trigger.*` expressions their original values, and has no other effect.
    pub original_policy: RunPolicy,
    /// The commit of each git requirement, by `URL@REF`.
    pub git_commits: BTreeMap<String, String>,
    /// For each sweep, the original of each of its trials, in order.
    pub trials: BTreeMap<StageName, Vec<OriginalTrial>>,
}

/// The values of `$RUNYARD_TRIAL` and `$RUNYARD_TRIAL_SEED` in the original run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct OriginalTrial {
    pub number: u32,
    pub seed: u32,
}

impl Reproduction {
    /// Returns the trial that trial `number` of a sweep repeats.
    pub fn original_trial(&self, stage: &StageName, number: u32) -> Option<OriginalTrial> {
        self.trials.get(stage)?.get(usize::try_from(number).ok()?).copied()
    }
}
