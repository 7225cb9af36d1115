//! Makes commands idempotent by caching their replies, so that a client can safely retry after a
//! lost response. The cache is `State::answers`.

use std::ops::Bound;

use runyard_types::{Digest, DurationMs};

use crate::command::{Command, IdempotentCommand};
use crate::error::CommandError;
use crate::state::{ApplyContext, CachedReply, CommandReply, State};

/// How long a reply is cached. Clients stop retrying within a minute, but their machine may be
/// suspended in between.
const REPLY_TTL: DurationMs = DurationMs(86_400_000);
/// Number of cached replies (one or two megabytes) above which the shorter TTL applies, saving
/// memory at the expense of suspended clients.
const REPLIES_SOFT_MAX: usize = 10_000;
/// How long a reply is cached when the cache is large. Even a flood of commands cannot evict the
/// reply of a client that is still retrying.
const REPLY_TTL_UNDER_LOAD: DurationMs = DurationMs(300_000);
/// Maximum number of task keys in a cached reply. A sweep may have ten thousand.
const TASKS_MAX: usize = 1_000;
/// Number of cached replies checked for expiry on each insertion.
const EXPIRY_SCAN_BATCH: usize = 16;

impl State {
    pub(crate) fn apply_idempotent(
        &mut self,
        ctx: &mut ApplyContext,
        request: IdempotentCommand,
    ) -> Result<CommandReply, CommandError> {
        if let Some(cached) = self.answers.get(&request.key) {
            return Ok(cached.reply.clone());
        }

        // An operator may retry a coordinator's join hours later, so its reply keeps the long TTL.
        let is_join = matches!(request.command, Command::EnterPeer(_));
        // Errors are not cached: a rejected command changed nothing and may be retried.
        let reply = self.dispatch(ctx, request.command)?;

        self.evict_expired_replies(&request.key);
        let mut cached = CachedReply { reply: reply.clone(), at: self.clock.elapsed, is_join };
        if let CommandReply::Tasks(tasks) = &mut cached.reply {
            tasks.truncate(TASKS_MAX);
            tasks.shrink_to_fit();
        }
        self.answers.insert_mut(request.key, cached);
        Ok(reply)
    }

    /// Returns whether the command with this idempotency key was applied and its reply is still
    /// cached.
    pub fn has_cached_reply(&self, key: &Digest) -> bool {
        self.answers.contains_key(key)
    }

    /// Evicts the expired replies among those that follow `new_key` in key order. Keys are random, so
    /// this is a random sample: when many replies have expired, more are removed than added.
    fn evict_expired_replies(&mut self, new_key: &Digest) {
        let now = self.clock.elapsed;
        let is_under_load = self.answers.size() >= REPLIES_SOFT_MAX;
        let is_expired = |cached: &CachedReply| {
            let ttl =
                if is_under_load && !cached.is_join { REPLY_TTL_UNDER_LOAD } else { REPLY_TTL };
            now.0.saturating_sub(cached.at.0) >= ttl.0
        };

        let following =
            self.answers.range::<Digest, _>((Bound::Excluded(new_key), Bound::Unbounded));
        let sample = following.chain(self.answers.iter()).take(EXPIRY_SCAN_BATCH);
        let expired: Vec<Digest> =
            sample.filter(|(_, cached)| is_expired(cached)).map(|(key, _)| *key).collect();
        for key in expired {
            self.answers.remove_mut(&key);
        }
    }
}
