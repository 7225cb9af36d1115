//! Records the usage of each attempt when it ends, and answers queries that add the live attempts.
//!
//! Fair share counts an attempt from its placement, because its devices are unavailable to others
//! from then on. Reports count it from its start to its exit, as the GPU time and cost of its run do,
//! and the rest of its allocation as *held* time.
//!
//! An *account* is a project and a user. *Decayed* usage counts for less the older it is.

use std::collections::BTreeMap;

use runyard_types::{AttemptKey, DurationMs, TaskKey, TimestampMs};

use crate::decay::{decayed, decayed_length_ms};
use crate::entity::{
    Attempt, DecayingUsage, Liveness, REPLICA_USER, RecentUsage, Task, USAGE_DAY, UsageAccount,
    UsageLedger, UsageTotals, Worker,
};
use crate::state::State;

/// Maximum number of daily totals: a year of 55 accounts that are active every day. The limit is not
/// an age, so that a wall clock that jumps ahead does not erase the record.
const DAY_ROWS_MAX: usize = 20_000;
/// Maximum number of accounts with decayed usage. Beyond it, the one that used least is forgotten.
const RECENT_ACCOUNTS_MAX: usize = 4_096;

impl State {
    /// Returns the decayed usage and the current allocation of each account that has either. `now`
    /// is the leader's wall clock. Before state version 4, only live attempts count.
    pub fn recent_usage(&self, now: TimestampMs) -> BTreeMap<UsageAccount, RecentUsage> {
        // Convert `now` to the elapsed clock, on which usage decays.
        let now = DurationMs(
            self.clock.elapsed.0.saturating_add(now.since(self.clock.unadjusted_wall).0),
        );
        let mut by_account = BTreeMap::new();
        for (account, recorded) in &self.usage.recent {
            let DecayingUsage { gpu_ms, cpu_ms, .. } = recorded.as_of(now);
            if gpu_ms > 0 || cpu_ms > 0 {
                by_account
                    .insert(account.clone(), RecentUsage { gpu_ms, cpu_ms, ..Default::default() });
            }
        }

        let has_lost_node = self.nodes.values().any(|node| node.liveness == Liveness::Lost);
        let is_held = |worker: &&Worker| {
            !has_lost_node
                || self.nodes.get(&worker.node).is_some_and(|node| node.liveness != Liveness::Lost)
        };
        let live: Vec<(&Task, &Attempt)> = self.live_attempts().collect();
        // The tasks of a stage are adjacent, so its account is looked up once.
        let is_same_stage =
            |a: &TaskKey, b: &TaskKey| a.parent == b.parent && a.project == b.project;
        for stage in live.chunk_by(|(a, _), (b, _)| is_same_stage(&a.key, &b.key)) {
            let Some((first, _)) = stage.first() else { continue };
            let sum: &mut RecentUsage =
                by_account.entry(self.usage_account(&first.key)).or_default();
            for (task, attempt) in stage {
                let used = self.decayed_usage_of(task, attempt, now);
                sum.gpu_ms = sum.gpu_ms.saturating_add(used.gpu_ms);
                sum.cpu_ms = sum.cpu_ms.saturating_add(used.cpu_ms);
                if attempt.is_freed() {
                    continue;
                }
                for worker in attempt.workers.iter().filter(is_held) {
                    sum.gpu_thousandths_held += worker.gpu_thousandths();
                    sum.cpu_milli_held += task.resources.cpu.0;
                }
            }
        }

        by_account
    }

    /// Returns each account's usage from the start of the UTC day of `from` to `until`, which is the
    /// end of a day. Live attempts count up to `now`. Nothing before [`UsageLedger::since`] counts.
    pub fn usage_totals(
        &self,
        from: TimestampMs,
        until: TimestampMs,
        now: TimestampMs,
    ) -> BTreeMap<UsageAccount, UsageTotals> {
        let first_day = from.0 / USAGE_DAY.0;
        let from = TimestampMs(first_day * USAGE_DAY.0).max(self.usage.since.unwrap_or_default());
        let mut by_account: BTreeMap<UsageAccount, UsageTotals> = BTreeMap::new();
        let days = first_day..until.0 / USAGE_DAY.0;
        for ((_, account), totals) in
            self.usage.days.iter().filter(|((day, _), _)| days.contains(day))
        {
            *by_account.entry(account.clone()).or_default() += *totals;
        }

        for (task, attempt) in self.live_attempts() {
            for period in self.usage_periods(task, attempt, now.max(self.clock.wall)) {
                *by_account.entry(self.usage_account(&task.key)).or_default() +=
                    period.between(from.0, until.0);
            }
        }

        by_account.retain(|_, totals| *totals != UsageTotals::default());
        by_account
    }

    /// Returns the account that a task's usage is charged to.
    pub fn usage_account(&self, task: &TaskKey) -> UsageAccount {
        let run = task.run().and_then(|run| self.run(&task.project, run));
        (task.project.clone(), run.map_or(REPLICA_USER, |run| run.owner()).to_owned())
    }

    /// Adds an attempt that has just ended to the ledger.
    pub(super) fn record_usage(&mut self, key: &AttemptKey) {
        if !self.version_records_usage() {
            return;
        }
        // An attempt that still waited for another's allocation has used nothing.
        let Some((task, attempt)) =
            self.attempt(key).filter(|(_, attempt)| attempt.predecessor.is_none())
        else {
            return;
        };

        let account = self.usage_account(&key.task);
        let recent = self.decayed_usage_of(task, attempt, self.clock.elapsed);
        let periods = self.usage_periods(task, attempt, self.clock.wall);
        self.usage.add_recent(&account, recent);
        for period in periods {
            self.usage.add_to_days(&account, &period);
        }
    }

    /// Returns an attempt's periods before, during and after its command, until `end`.
    fn usage_periods(&self, task: &Task, attempt: &Attempt, end: TimestampMs) -> Vec<UsagePeriod> {
        let held = |start: TimestampMs, end: TimestampMs| {
            let (held_ms, _) = allocated_ms(task, attempt, end.since(start).0);
            let totals = UsageTotals { held_ms, ..UsageTotals::default() };
            (held_ms > 0 && self.version_records_exits()).then_some(UsagePeriod {
                start: start.0,
                end: end.0,
                totals,
            })
        };

        let exit = attempt.exited_at.unwrap_or(end);
        let periods = [
            held(attempt.placed_at, attempt.started_at.unwrap_or(exit)),
            UsagePeriod::running(task, attempt, exit),
            held(exit, attempt.freed_at.unwrap_or(end)),
        ];
        periods.into_iter().flatten().collect()
    }

    /// Returns the attempts that got an allocation and have not ended, in the order of their keys.
    fn live_attempts(&self) -> impl Iterator<Item = (&Task, &Attempt)> {
        self.active_tasks.iter().filter_map(|key| {
            let task = self.tasks.get(key)?;
            let attempt = task.attempts.last()?;
            (attempt.outcome.is_none() && attempt.predecessor.is_none())
                .then_some((&**task, attempt))
        })
    }

    /// Returns the decayed usage at `now` of an attempt that has not ended earlier.
    fn decayed_usage_of(&self, task: &Task, attempt: &Attempt, now: DurationMs) -> DecayingUsage {
        let at = attempt.freed_at_elapsed.unwrap_or(now);
        let ms = decayed_length_ms(attempt.allocation_time(self.clock, at));
        let (gpu_ms, cpu_ms) = allocated_ms(task, attempt, ms);
        DecayingUsage { at, gpu_ms, cpu_ms }.as_of(now)
    }
}

impl DecayingUsage {
    fn as_of(&self, now: DurationMs) -> Self {
        let age = DurationMs(now.0.saturating_sub(self.at.0));
        Self { at: now, gpu_ms: decayed(self.gpu_ms, age), cpu_ms: decayed(self.cpu_ms, age) }
    }
}

impl UsageLedger {
    fn add_recent(&mut self, account: &UsageAccount, mut used: DecayingUsage) {
        match self.recent.get(account).map(|recorded| recorded.as_of(used.at)) {
            Some(recorded) => {
                used.gpu_ms = used.gpu_ms.saturating_add(recorded.gpu_ms);
                used.cpu_ms = used.cpu_ms.saturating_add(recorded.cpu_ms);
            }
            None => self.forget_inactive_accounts(used.at),
        }
        self.recent.insert_mut(account.clone(), used);
    }

    /// Removes the accounts whose usage has decayed to nothing, and leaves space for one more.
    fn forget_inactive_accounts(&mut self, now: DurationMs) {
        let amounts = self.recent.iter().map(|(account, recorded)| {
            let remaining = recorded.as_of(now);
            ((remaining.gpu_ms, remaining.cpu_ms), account.clone())
        });
        let mut amounts: Vec<_> = amounts.collect();
        amounts.sort();

        for (amount, account) in amounts {
            if amount != (0, 0) && self.recent.size() < RECENT_ACCOUNTS_MAX {
                break;
            }
            self.recent.remove_mut(&account);
        }
    }

    fn add_to_days(&mut self, account: &UsageAccount, period: &UsagePeriod) {
        let since = self.since.get_or_insert(TimestampMs(period.start)).0;
        let last_day = period.end / USAGE_DAY.0;
        // Earlier days would be dropped below anyway.
        let first_day = (period.start.max(since) / USAGE_DAY.0)
            .max(last_day.saturating_sub(DAY_ROWS_MAX as u64));

        for day in first_day..=last_day {
            let midnight = day * USAGE_DAY.0;
            let mut totals =
                period.between(midnight.max(since), midnight.saturating_add(USAGE_DAY.0));
            if totals != UsageTotals::default() {
                let key = (day, account.clone());
                totals += self.days.get(&key).copied().unwrap_or_default();
                self.days.insert_mut(key, totals);
            }
        }

        while self.days.size() > DAY_ROWS_MAX {
            self.drop_oldest_day();
        }
    }

    /// Drops a day for all accounts, so that the remaining days stay comparable.
    fn drop_oldest_day(&mut self) {
        let Some(oldest) = self.days.first().map(|((day, _), _)| *day) else { return };
        let keys: Vec<_> =
            self.days.keys().take_while(|(day, _)| *day == oldest).cloned().collect();
        for key in keys {
            self.days.remove_mut(&key);
        }
        self.since = Some(TimestampMs((oldest + 1).saturating_mul(USAGE_DAY.0)));
    }
}

/// A span of wall time, and an attempt's usage in it.
struct UsagePeriod {
    start: u64,
    end: u64,
    totals: UsageTotals,
}

impl UsagePeriod {
    /// Returns `None` if the attempt has not run for any time.
    fn running(task: &Task, attempt: &Attempt, end: TimestampMs) -> Option<Self> {
        let start = attempt.started_at.filter(|start| *start < end)?;
        let length = end.since(start).0;
        let (gpu_ms, cpu_ms) = allocated_ms(task, attempt, length);
        let mut totals = UsageTotals { gpu_ms, cpu_ms, ..UsageTotals::default() };

        for device in &attempt.device_usage {
            // A driver measures a whole device, so its figure says nothing about one share of it.
            let has_whole_device =
                attempt.workers.get(device.rank as usize).is_some_and(|worker| {
                    worker.gpu_thousandths() == worker.devices.len() as u64 * 1_000
                });
            if !has_whole_device {
                continue;
            }
            let Some(busy) = device.busy_permille else { continue };

            let sampled = device.time.0.saturating_sub(device.unsampled.0);
            // The GPU time for which the utilization is known.
            let measured_ms = sampled.min(length).min(gpu_ms - totals.measured_ms);
            totals.measured_ms += measured_ms;
            totals.busy_ms += scale(measured_ms, u64::from(busy.min(1_000)), 1_000);
        }

        Some(Self { start: start.0, end: end.0, totals })
    }

    /// Returns the part of the usage between two times. The parts of adjacent ranges add up exactly.
    fn between(&self, from: u64, to: u64) -> UsageTotals {
        let usage_until = |total: u64, time: u64| {
            scale(total, time.clamp(self.start, self.end) - self.start, self.end - self.start)
        };
        let part = |total: u64| usage_until(total, to).saturating_sub(usage_until(total, from));
        UsageTotals {
            gpu_ms: part(self.totals.gpu_ms),
            held_ms: part(self.totals.held_ms),
            measured_ms: part(self.totals.measured_ms),
            busy_ms: part(self.totals.busy_ms),
            cpu_ms: part(self.totals.cpu_ms),
        }
    }
}

/// Returns the GPU time and the CPU time that the attempt's allocation amounts to in `ms`.
fn allocated_ms(task: &Task, attempt: &Attempt, ms: u64) -> (u64, u64) {
    let gpu_thousandths = attempt.workers.iter().map(Worker::gpu_thousandths).sum();
    let cpu_milli = task.resources.cpu.0.saturating_mul(attempt.workers.len() as u64);
    (scale(ms, gpu_thousandths, 1_000), scale(ms, cpu_milli, 1_000))
}

fn scale(value: u64, numerator: u64, denominator: u64) -> u64 {
    let scaled = u128::from(value) * u128::from(numerator) / u128::from(denominator);
    u64::try_from(scaled).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn account(number: usize) -> UsageAccount {
        (runyard_types::ProjectName::default_project(), format!("user-{number}"))
    }

    fn whole_days(first: u64, count: u64) -> UsagePeriod {
        let totals = UsageTotals { gpu_ms: count * USAGE_DAY.0, ..UsageTotals::default() };
        UsagePeriod { start: first * USAGE_DAY.0, end: (first + count) * USAGE_DAY.0, totals }
    }

    #[test]
    fn oldest_days_are_dropped_whole_and_the_record_says_so() {
        let mut ledger = UsageLedger::default();
        for number in 0..3 {
            ledger.add_to_days(&account(number), &whole_days(100, 7_000));
        }
        assert_eq!(ledger.days.size(), 19_998);
        assert_eq!(ledger.since, Some(TimestampMs(434 * USAGE_DAY.0)));
        assert_eq!(ledger.days.first().map(|(key, _)| key.clone()), Some((434, account(0))));
        ledger.add_to_days(&account(3), &whole_days(100, 300));
        assert_eq!(ledger.days.size(), 19_998, "a dropped day does not return for one account");
        ledger.add_to_days(&account(0), &whole_days(7_100, 100_000_000));
        assert_eq!(ledger.days.size(), DAY_ROWS_MAX, "a clock that jumps costs bounded work");
    }

    #[test]
    fn accounts_with_least_recent_usage_are_forgotten() {
        let mut ledger = UsageLedger::default();
        let used = |days: u64, gpu_ms| DecayingUsage {
            at: DurationMs(days * USAGE_DAY.0),
            gpu_ms,
            cpu_ms: 0,
        };
        for number in 0..RECENT_ACCOUNTS_MAX {
            ledger.recent.insert_mut(account(number), used(0, 1_000 + number as u64));
        }
        ledger.add_recent(&account(9_998), used(0, 1));
        assert_eq!(ledger.recent.size(), RECENT_ACCOUNTS_MAX);
        assert!(
            !ledger.recent.contains_key(&account(0)) && ledger.recent.contains_key(&account(1))
        );
        ledger.add_recent(&account(9_999), used(60, 1));
        assert_eq!(ledger.recent.size(), 1);
    }
}
