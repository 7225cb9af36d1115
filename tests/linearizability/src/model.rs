//! Sequential specifications of objects, and the operations that are checked against them.

use std::fmt::Debug;
use std::hash::Hash;

/// The sequential specification of an object, against which a concurrent history is checked.
///
/// A model state may represent several real states ("at least this far"), in which case a step
/// narrows it down.
pub trait SequentialModel {
    /// A client request.
    type Call: Debug + Clone + Eq + Hash;
    /// The response to a request.
    type Answer: Debug + Clone + Eq + Hash;
    type State: Debug + Clone + Eq + Hash;

    /// Returns the initial state.
    fn start(&self) -> Self::State;

    /// Pushes onto `next` each state that the object may be in after executing `call` and
    /// responding with `answer`, or nothing if that response is impossible.
    ///
    /// If `answer` is `None`, the response may have been anything, so the pushed states must allow
    /// everything that could follow any response.
    fn step(
        &self,
        state: &Self::State,
        call: &Self::Call,
        answer: Option<&Self::Answer>,
        next: &mut Vec<Self::State>,
    );

    /// Returns whether the operation is read-only: anything that can happen with it in an order can
    /// also happen without it. Such operations are linearized as soon as they fit, which prunes
    /// most of the search.
    fn only_looks(&self, _call: &Self::Call, _answer: &Self::Answer) -> bool {
        false
    }

    /// Returns whether the operation can no longer be linearized, now or after any other
    /// operations. Returning `false` is always correct but may slow the search.
    fn is_too_late(
        &self,
        _state: &Self::State,
        _call: &Self::Call,
        _answer: &Self::Answer,
    ) -> bool {
        false
    }
}

/// A call on an object and its outcome. It takes effect at one instant between invocation and
/// response, inclusive.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Operation<C, A> {
    /// A unique ID chosen by the caller.
    pub id: usize,
    pub call: C,
    /// Invocation time, on the clock shared by all operations in the history.
    pub called_at: u64,
    /// The response and its time. If `None`, the operation may take effect at any time after its
    /// invocation, or never.
    pub answer: Option<(u64, A)>,
}

impl<C, A> Operation<C, A> {
    /// Returns the key that orders this operation's response among all responses.
    pub(crate) fn answered(&self) -> Option<(u64, usize)> {
        Some((self.answer.as_ref()?.0, self.id))
    }
}

impl<C: Clone, A: Clone> Operation<C, A> {
    /// Returns the operation as it was known when the response `last` arrived, or `None` if it had
    /// not been invoked yet.
    pub(crate) fn until(&self, last: (u64, usize)) -> Option<Self> {
        let answer = self.answer.clone().filter(|(at, _)| (*at, self.id) <= last);
        (self.called_at <= last.0).then(|| Self { answer, ..self.clone() })
    }
}
