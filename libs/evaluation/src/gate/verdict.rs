//! The four possible verdicts and how they combine.

use std::fmt;

use serde::{Deserialize, Serialize};

/// The outcome of a condition, check or gate.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Verdict {
    /// The whole confidence interval satisfies the bound.
    Pass,
    /// The whole confidence interval violates the bound: the model is known to be worse than
    /// allowed.
    Fail,
    /// The confidence interval straddles the bound; more examples are needed to decide.
    Inconclusive,
    /// The condition cannot be tested with these results. This never counts as a pass.
    CannotTest,
}

impl Verdict {
    /// Combines verdicts that must all pass by returning the most severe one.
    pub fn all(verdicts: impl IntoIterator<Item = Verdict>) -> Verdict {
        let severity = |verdict: &Verdict| match verdict {
            Self::Pass => 0,
            Self::Inconclusive => 1,
            Self::CannotTest => 2,
            Self::Fail => 3,
        };
        verdicts.into_iter().max_by_key(severity).unwrap_or(Self::CannotTest)
    }
}

impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Pass => "pass",
            Self::Fail => "fail",
            Self::Inconclusive => "inconclusive",
            Self::CannotTest => "cannot test",
        })
    }
}
