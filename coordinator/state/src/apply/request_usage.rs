//! Adds up the gateways' counts of requests and tokens by day.

use std::collections::BTreeMap;

use runyard_types::{RequestCounts, TimestampMs};

use crate::command::RecordRequests;
use crate::entity::{RequestAccount, RequestLedger, USAGE_DAY};
use crate::error::CommandError;
use crate::state::{CommandReply, State};

/// Maximum number of daily totals: a year of 136 pairs of a key and a model that are used every day.
const DAY_ROWS_MAX: usize = 50_000;
/// A stopped agent's last call can still be under way while its successor sends.
const SENDERS_MAX: usize = 2;

impl State {
    /// Counts a batch for the day on which it arrives, unless it has arrived before.
    pub(crate) fn record_requests(
        &mut self,
        command: RecordRequests,
    ) -> Result<CommandReply, CommandError> {
        let RecordRequests { node, batch, rows } = command;
        if self.nodes.get(&node).is_none_or(|node| node.gateway.is_empty()) {
            return Err(CommandError::precondition(format!("node {node} runs no gateway")));
        }

        let mut batches = self.requests.last_batches.get(&node).cloned().unwrap_or_default();
        if batches.iter().any(|last| last.sender == batch.sender && last.sequence >= batch.sequence)
        {
            return Ok(CommandReply::Done);
        }
        batches.retain(|last| last.sender != batch.sender);
        batches.insert(0, batch);
        batches.truncate(SENDERS_MAX);
        self.requests.last_batches.insert_mut(node, batches);
        for node in self.requests.last_batches.clone().keys() {
            if !self.nodes.contains_key(node) {
                self.requests.last_batches.remove_mut(node);
            }
        }

        let day = self.clock.wall.0 / USAGE_DAY.0;
        for (account, mut counts) in rows {
            let key = (day, account);
            counts += self.requests.days.get(&key).copied().unwrap_or_default();
            self.requests.days.insert_mut(key, counts);
        }
        while self.requests.days.size() > DAY_ROWS_MAX {
            self.requests.drop_oldest_day();
        }
        Ok(CommandReply::Done)
    }
}

impl RequestLedger {
    /// Returns the counts from the UTC day of `from` to `until`, which is the end of a day.
    pub fn totals(
        &self,
        from: TimestampMs,
        until: TimestampMs,
    ) -> BTreeMap<&RequestAccount, RequestCounts> {
        let days = from.0 / USAGE_DAY.0..until.0 / USAGE_DAY.0;
        let mut totals = BTreeMap::<_, RequestCounts>::new();
        for ((_, account), counts) in self.days.iter().filter(|((day, _), _)| days.contains(day)) {
            *totals.entry(account).or_default() += *counts;
        }
        totals
    }

    fn drop_oldest_day(&mut self) {
        let Some(oldest) = self.days.first().map(|((day, _), _)| *day) else { return };
        for key in self.days.clone().keys().take_while(|(day, _)| *day == oldest) {
            self.days.remove_mut(key);
        }
        self.complete_since = Some(TimestampMs((oldest + 1).saturating_mul(USAGE_DAY.0)));
    }
}
