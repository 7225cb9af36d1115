//! The numbers of a pipeline's runs.

use crate::model::SequentialModel;

/// Runs come to be in the order of their numbers, and no two have the same. Some may be missing: those of
/// runs that nobody heard of.
#[derive(Debug, Clone, Copy)]
pub struct RunNumberModel;

/// A run with that number comes to be.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct AssignRunNumber(pub u64);

impl SequentialModel for RunNumberModel {
    type Call = AssignRunNumber;
    type Answer = ();
    /// The last number.
    type State = u64;

    fn start(&self) -> u64 {
        0
    }

    fn step(&self, last: &u64, call: &AssignRunNumber, _: Option<&()>, next: &mut Vec<u64>) {
        next.extend((call.0 > *last).then_some(call.0));
    }

    fn is_too_late(&self, last: &u64, call: &AssignRunNumber, _: &()) -> bool {
        call.0 <= *last
    }
}
