//! Changes that are asked for again because their answer was lost.

use std::ops::Bound;

use runyard_types::{Digest, DurationMs};

use crate::command::{Command, IdempotentCommand};
use crate::error::CommandError;
use crate::state::{ApplyContext, CachedReply, CommandReply, State};

/// For so long an answer is remembered. Whoever tries again gives up within a minute; but his machine may sleep meanwhile.
const REPLY_TTL: DurationMs = DurationMs(86_400_000);
/// Beyond so many answers, a megabyte or two, memory goes before sleepers.
const REPLIES_SOFT_MAX: usize = 10_000;
/// For so long one is remembered among many: no flood of changes takes the answer from somebody who is still trying.
const REPLY_TTL_UNDER_LOAD: DurationMs = DurationMs(300_000);
/// Of the tasks that a change was about, so many are remembered: a sweep may have ten thousand.
const TASKS_MAX: usize = 1_000;
/// Answers that are looked at with each new one.
const EXPIRY_SCAN_BATCH: usize = 16;

impl State {
    pub(crate) fn once(
        &mut self,
        ctx: &mut ApplyContext,
        once: IdempotentCommand,
    ) -> Result<CommandReply, CommandError> {
        if let Some(answered) = self.answers.get(&once.key) {
            return Ok(answered.reply.clone());
        }
        let is_join = matches!(once.command, Command::EnterPeer(_));
        // What is refused has changed nothing: it may be asked for again.
        let reply = self.dispatch(ctx, once.command)?;
        self.forget_answers(&once.key);
        let mut answered = CachedReply { reply: reply.clone(), at: self.clock.elapsed, is_join };
        if let CommandReply::Tasks(tasks) = &mut answered.reply {
            tasks.truncate(TASKS_MAX);
            tasks.shrink_to_fit();
        }
        self.answers.insert_mut(once.key, answered);
        Ok(reply)
    }

    /// Whether the change that came under this key was made, and is remembered.
    pub fn has_answered(&self, key: &Digest) -> bool {
        self.answers.contains_key(key)
    }

    /// Lets go of some that are old. Keys are random, so that those behind a `new` one are a sample of all: where many are
    /// old, more go than come.
    fn forget_answers(&mut self, new: &Digest) {
        let now = self.clock.elapsed;
        let are_many = self.answers.size() >= REPLIES_SOFT_MAX;
        let is_old = |answered: &CachedReply| {
            let kept = if are_many && !answered.is_join { REPLY_TTL_UNDER_LOAD } else { REPLY_TTL };
            now.0.saturating_sub(answered.at.0) >= kept.0
        };
        let behind = self.answers.range::<Digest, _>((Bound::Excluded(new), Bound::Unbounded));
        let sample = behind.chain(self.answers.iter()).take(EXPIRY_SCAN_BATCH);
        let old: Vec<Digest> =
            sample.filter(|(_, answered)| is_old(answered)).map(|(key, _)| *key).collect();
        for key in old {
            self.answers.remove_mut(&key);
        }
    }
}
