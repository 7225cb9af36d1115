//! Sequential specification of a pipeline's run numbers.

use crate::model::SequentialModel;

/// Requires runs to be created in the order of their numbers, with no duplicates. Gaps are allowed
/// for runs that no client observed.
#[derive(Debug, Clone, Copy)]
pub struct RunNumberModel;

/// The creation of a run with this number.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct AssignRunNumber(pub u64);

impl SequentialModel for RunNumberModel {
    type Call = AssignRunNumber;
    type Answer = ();
    /// The last number assigned.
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
