//! An alias of a model: a register.

use std::fmt;

use crate::model::SequentialModel;

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum AliasCall {
    /// To a version, or to none, which removes it.
    Set(Option<u64>),
    /// The same, only if the alias is at that revision; 0 is that of one that does not exist.
    CompareAndSet {
        expected: u64,
        version: Option<u64>,
    },
    Read,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum AliasResponse {
    /// It was moved. Where the service tells the new revision, it is greater than all before.
    Moved {
        revision: Option<u64>,
    },
    /// It is not at the expected revision.
    Conflict,
    /// There is nothing to remove.
    NotFound,
    Is {
        version: Option<u64>,
        revision: Option<u64>,
    },
    /// What no alias answers.
    Odd,
}

/// Where an alias may stand.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct AliasState {
    version: Option<u64>,
    revision: u64,
    /// The revision is that one; otherwise it is greater, and nobody was told how much.
    is_exact: bool,
}

impl AliasState {
    /// Whether the revision can be `revision`.
    fn can_be(&self, revision: u64) -> bool {
        match (self.version, self.is_exact) {
            (None, _) => revision == 0,
            (Some(_), true) => revision == self.revision,
            (Some(_), false) => revision > self.revision,
        }
    }

    /// Whether it can be another.
    fn can_differ(&self, revision: u64) -> bool {
        (self.version.is_some() && !self.is_exact) || !self.can_be(revision)
    }

    /// Whether an alias that exists can ever be at `revision` again.
    fn is_past(&self, revision: u64) -> bool {
        revision < self.revision || (!self.is_exact && revision == self.revision)
    }

    /// The state after a move that made this the revision.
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

/// An alias that does not exist at first.
///
/// After a move whose revision nobody was told, a conflict is always believed: the state does not keep which
/// revisions were excluded.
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

/// The state, if the alias is at that revision.
fn compared(state: &AliasState, revision: u64) -> Option<AliasState> {
    let known = AliasState { revision: revision.max(state.revision), is_exact: true, ..*state };
    state.can_be(revision).then_some(known)
}
