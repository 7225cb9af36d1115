//! Sequential specification of a model alias, which behaves as a register.

use std::fmt;

use crate::model::SequentialModel;

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum AliasCall {
    /// Sets the alias to a version, or removes it if `None`.
    Set(Option<u64>),
    /// Sets the alias only if it is at revision `expected`. An alias that does not exist has
    /// revision 0.
    CompareAndSet {
        expected: u64,
        version: Option<u64>,
    },
    Read,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum AliasResponse {
    /// The alias was moved. The new revision, if reported, is greater than all earlier ones.
    Moved {
        revision: Option<u64>,
    },
    /// The alias is not at the expected revision.
    Conflict,
    /// The alias to remove does not exist.
    NotFound,
    Is {
        version: Option<u64>,
        revision: Option<u64>,
    },
    /// A response that is never valid for an alias.
    Odd,
}

/// The known constraints on an alias's version and revision.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct AliasState {
    version: Option<u64>,
    revision: u64,
    /// Whether `revision` is exact. If not, the real revision is greater by an unknown amount.
    is_exact: bool,
}

impl AliasState {
    /// Returns whether the revision can be `revision`.
    fn can_be(&self, revision: u64) -> bool {
        match (self.version, self.is_exact) {
            (None, _) => revision == 0,
            (Some(_), true) => revision == self.revision,
            (Some(_), false) => revision > self.revision,
        }
    }

    /// Returns whether the revision can differ from `revision`.
    fn can_differ(&self, revision: u64) -> bool {
        (self.version.is_some() && !self.is_exact) || !self.can_be(revision)
    }

    /// Returns whether an existing alias can never be at `revision` again.
    fn is_past(&self, revision: u64) -> bool {
        revision < self.revision || (!self.is_exact && revision == self.revision)
    }

    /// Returns the state after a move to `version` at `revision`, or `None` if the revision does
    /// not increase.
    fn moved(&self, version: Option<u64>, revision: Option<u64>) -> Option<Self> {
        match revision {
            Some(revision) if revision <= self.revision => None,
            Some(revision) => Some(Self { version, revision, is_exact: true }),
            None => Some(Self { version, revision: self.revision, is_exact: false }),
        }
    }
}

impl fmt::Display for AliasState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.version, self.is_exact) {
            (None, _) => write!(f, "no such alias"),
            (Some(version), true) => write!(f, "version {version} (revision {})", self.revision),
            (Some(version), false) => write!(f, "version {version}"),
        }
    }
}

/// Sequential model of an alias that initially does not exist.
///
/// After a move with an unreported revision, a conflict is always accepted, because the state does
/// not track which revisions were ruled out.
#[derive(Debug, Clone, Copy)]
pub struct AliasModel;

impl SequentialModel for AliasModel {
    type Call = AliasCall;
    type Answer = AliasResponse;
    type State = AliasState;

    fn start(&self) -> AliasState {
        AliasState { version: None, revision: 0, is_exact: true }
    }

    fn step(
        &self,
        state: &AliasState,
        call: &AliasCall,
        answer: Option<&AliasResponse>,
        next: &mut Vec<AliasState>,
    ) {
        let same = |fits: bool| fits.then(|| state.clone());
        let exists = state.version.is_some();
        next.extend(match (call, answer) {
            (AliasCall::Set(None), None | Some(AliasResponse::Moved { .. })) if !exists => None,
            (AliasCall::Set(version), None) => state.moved(*version, None),
            (AliasCall::Set(version), Some(AliasResponse::Moved { revision })) => {
                state.moved(*version, *revision)
            }
            (AliasCall::Set(None), Some(AliasResponse::NotFound)) => same(!exists),

            (AliasCall::CompareAndSet { expected, version }, None) => {
                compared(state, *expected).and_then(|state| state.moved(*version, None))
            }
            (
                AliasCall::CompareAndSet { expected, version },
                Some(AliasResponse::Moved { revision }),
            ) => compared(state, *expected).and_then(|state| state.moved(*version, *revision)),
            (AliasCall::CompareAndSet { expected, .. }, Some(AliasResponse::Conflict)) => {
                same(state.can_differ(*expected))
            }

            (AliasCall::Read, None) => same(true),
            (AliasCall::Read, Some(AliasResponse::Is { version, revision })) => match revision {
                _ if *version != state.version => None,
                Some(revision) if exists => compared(state, *revision),
                Some(revision) => same(*revision == 0),
                None => same(true),
            },
            _ => None,
        });
    }

    fn only_looks(&self, call: &AliasCall, answer: &AliasResponse) -> bool {
        matches!(call, AliasCall::Read)
            || matches!(answer, AliasResponse::Conflict | AliasResponse::NotFound)
    }

    fn is_too_late(&self, state: &AliasState, call: &AliasCall, answer: &AliasResponse) -> bool {
        match (call, answer) {
            (_, AliasResponse::Moved { revision: Some(revision) })
                if *revision <= state.revision =>
            {
                true
            }
            (
                AliasCall::CompareAndSet { expected: expected @ 1.., .. },
                AliasResponse::Moved { .. },
            ) => state.is_past(*expected),
            (_, AliasResponse::Is { version: Some(_), revision: Some(revision) }) => {
                state.is_past(*revision)
            }
            (_, AliasResponse::Odd) => true,
            _ => false,
        }
    }
}

/// Returns the state narrowed to `revision`, or `None` if the alias cannot be at that revision.
fn compared(state: &AliasState, revision: u64) -> Option<AliasState> {
    let known = AliasState { revision: revision.max(state.revision), is_exact: true, ..*state };
    state.can_be(revision).then_some(known)
}
