//! What an object does when it is asked one thing at a time.

use std::fmt::Debug;
use std::hash::Hash;

/// The sequential behaviour of an object, against which a concurrent history is held.
///
/// A state may stand for several real ones ("at least this far"): then a step narrows it down.
pub trait SequentialModel {
    /// What a client asks for.
    type Call: Debug + Clone + Eq + Hash;
    /// What it is told.
    type Answer: Debug + Clone + Eq + Hash;
    type State: Debug + Clone + Eq + Hash;

    /// The state before the first operation.
    fn start(&self) -> Self::State;

    /// Pushes each state in which the object may be after it has carried out `call` and answered `answer`;
    /// none if it can't have given that answer. Without an answer it may have given any: whatever could follow
    /// one of them must be able to follow then.
    fn step(
        &self,
        state: &Self::State,
        call: &Self::Call,
        answer: Option<&Self::Answer>,
        next: &mut Vec<Self::State>,
    );

    /// Whether the operation only looks: whatever can happen with it in an order can also happen without it.
    /// Such operations are put in place as soon as they fit, which spares most of the search.
    fn only_looks(&self, _call: &Self::Call, _answer: &Self::Answer) -> bool {
        false
    }

    /// Whether the operation can't fit any more, neither now nor after any others. Saying `false` is always
    /// right, but may take longer.
    fn is_too_late(
        &self,
        _state: &Self::State,
        _call: &Self::Call,
        _answer: &Self::Answer,
    ) -> bool {
        false
    }
}

/// A call on an object and what came of it. It takes effect at one moment between the two times, both
/// included.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Operation<C, A> {
    /// The caller's own number for it, each used once.
    pub id: usize,
    pub call: C,
    /// On the clock that all operations of the history share.
    pub called_at: u64,
    /// When the answer came, and which. Without one, the operation may take effect at any time after the call,
    /// or never.
    pub answer: Option<(u64, A)>,
}

impl<C, A> Operation<C, A> {
    /// The place of its answer among all.
    pub(crate) fn answered(&self) -> Option<(u64, usize)> {
        Some((self.answer.as_ref()?.0, self.id))
    }
}

impl<C: Clone, A: Clone> Operation<C, A> {
    /// What was known of it once the answer at that place had come; `None` if it had not been called.
    pub(crate) fn until(&self, last: (u64, usize)) -> Option<Self> {
        let answer = self.answer.clone().filter(|(at, _)| (*at, self.id) <= last);
        (self.called_at <= last.0).then(|| Self { answer, ..self.clone() })
    }
}
