//! A simulation's options, statistics and failure report.

use std::collections::BTreeMap;

use crate::command_coverage::CommandCounts;
use crate::fault_kind::FaultKinds;

/// Selects a history and its length.
#[derive(Debug, Clone, Copy, Default)]
pub struct SimOptions {
    pub seed: u64,
    /// Number of events during which faults are injected. The world is then healed and must become
    /// quiescent.
    pub steps: u64,
    /// Disabled fault kinds. Disabling one changes the history, unless it would never have
    /// occurred.
    pub without: FaultKinds,
    /// Maximum time between two faults in ms; overrides the value drawn from the seed.
    pub fault_ms: Option<u64>,
    /// Print each event.
    pub trace: bool,
}

/// Statistics of one history.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SimSummary {
    /// Total events, including those after healing.
    pub steps: u64,
    pub simulated_ms: u64,
    /// Number of coordinators in the cluster.
    pub peers: u64,
    /// Terms that had a leader.
    pub elections: u64,
    /// Coordinators that joined or left the cluster.
    pub changes: u64,
    /// Snapshots transferred between coordinators.
    pub snapshots: u64,
    /// Linearizable reads that were served.
    pub reads: u64,
    pub runs: u64,
    pub archived: u64,
    pub processes: u64,
    /// Crashes, partitions, pauses, clock jumps and full disks; excludes message faults.
    pub faults: u64,
    /// Messages that were lost, duplicated or delayed.
    pub disturbed: u64,
    pub coordinator_crashes: u64,
    pub agent_crashes: u64,
    pub power_cuts: u64,
    pub cuts: u64,
    pub pauses: u64,
    /// Disks that were slow for a while.
    pub slow: u64,
    /// Leadership transfers caused by a slow disk.
    pub handed_over: u64,
    /// Nodes that were drained.
    pub drained: u64,
    /// Attempts that were evicted so that they could save before their node's end time.
    pub evicted_before_end: u64,
    /// Nodes that fell silent because their job had ended.
    pub gone: u64,
    /// Maintenance windows that were planned.
    pub maintained: u64,
    /// Attempts preempted by higher-priority work.
    pub preempted: u64,
    /// Hosts that lost their workers' directories.
    pub wiped: u64,
    /// Bits that flipped at rest on coordinators' disks.
    pub rotten: u64,
    /// Coordinators that were replaced because corruption prevented them from starting.
    pub replaced: u64,
    /// Coordinators that were replaced at an operator's request.
    pub relieved: u64,
    /// Recoveries from a single surviving coordinator.
    pub recovered: u64,
    /// Restores from a backup.
    pub restored: u64,
    /// Upgrades that ended with the raise of the state version.
    pub finalized: u64,
    /// Coordinators that stopped because their binary was too old.
    pub outdated: u64,
    /// Prefetched workers, started before the coordinator knew that their capacity was free.
    pub chained: u64,
    /// Attempts that were requeued before they started.
    pub given_back: u64,
    /// Attempts that resumed from a checkpoint.
    pub resumed: u64,
    /// Attempts that were replaced because their node was lost.
    pub lost: u64,
    /// Attempts whose node came back before they were replaced.
    pub kept: u64,
    /// Exclusive stages that stopped because their lease expired.
    pub expired: u64,
    /// Alias moves by a gate.
    pub promoted: u64,
    /// Manual alias moves.
    pub overridden: u64,
    /// Retries of commands that were already applied.
    pub answered_again: u64,
    /// Deploy stages that failed because the run's owner was not an operator.
    pub not_deployed: u64,
    /// Manual rollbacks that were rejected because the target revision had never served.
    pub never_served: u64,
    /// Automatic rollbacks, by a gateway or after a canary failed.
    pub latched: u64,
    /// Alias moves caused by a rollback, a release that stopped short, or a stage.
    pub moved_back: u64,
    /// Secrets that were overwritten (`secrets_replaced`) or removed (`secrets_removed`).
    pub secrets_replaced: u64,
    pub secrets_removed: u64,
    /// Secret values delivered to nodes (`secrets_given`), and requests rejected
    /// (`secrets_refused`).
    pub secrets_given: u64,
    pub secrets_refused: u64,
    /// Secrets decrypted from another coordinator's snapshot.
    pub secrets_fetched: u64,
    /// Secrets restored from a backup.
    pub secrets_restored: u64,
    pub research: ResearchCounts,
    pub releases: ReleaseCounts,
    pub commands: CommandCounts,
    /// Time from the last fault to quiescence.
    pub converged_ms: u64,
    /// Digest of the final state; equal for equal seeds.
    pub state: String,
}

impl SimSummary {
    /// Adds the counts of another history to these.
    pub fn add(&mut self, other: &Self) {
        self.steps += other.steps;
        self.simulated_ms += other.simulated_ms;
        self.elections += other.elections;
        self.changes += other.changes;
        self.snapshots += other.snapshots;
        self.reads += other.reads;
        self.runs += other.runs;
        self.archived += other.archived;
        self.processes += other.processes;
        self.faults += other.faults;
        self.disturbed += other.disturbed;
        self.coordinator_crashes += other.coordinator_crashes;
        self.agent_crashes += other.agent_crashes;
        self.power_cuts += other.power_cuts;
        self.cuts += other.cuts;
        self.pauses += other.pauses;
        self.slow += other.slow;
        self.handed_over += other.handed_over;
        self.drained += other.drained;
        self.evicted_before_end += other.evicted_before_end;
        self.gone += other.gone;
        self.maintained += other.maintained;
        self.preempted += other.preempted;
        self.wiped += other.wiped;
        self.rotten += other.rotten;
        self.replaced += other.replaced;
        self.relieved += other.relieved;
        self.recovered += other.recovered;
        self.restored += other.restored;
        self.finalized += other.finalized;
        self.outdated += other.outdated;
        self.chained += other.chained;
        self.given_back += other.given_back;
        self.resumed += other.resumed;
        self.lost += other.lost;
        self.kept += other.kept;
        self.expired += other.expired;
        self.promoted += other.promoted;
        self.overridden += other.overridden;
        self.answered_again += other.answered_again;
        self.not_deployed += other.not_deployed;
        self.never_served += other.never_served;
        self.latched += other.latched;
        self.moved_back += other.moved_back;
        self.secrets_replaced += other.secrets_replaced;
        self.secrets_removed += other.secrets_removed;
        self.secrets_given += other.secrets_given;
        self.secrets_refused += other.secrets_refused;
        self.secrets_fetched += other.secrets_fetched;
        self.secrets_restored += other.secrets_restored;
        self.research.add(&other.research);
        self.releases.add(&other.releases);
        self.commands.add(&other.commands);
        self.converged_ms = self.converged_ms.max(other.converged_ms);
    }
}

/// How often each case of the release rules occurred, by name.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ReleaseCounts(BTreeMap<&'static str, u64>);

impl ReleaseCounts {
    /// Returns how often `case` occurred.
    pub fn of(&self, case: &str) -> u64 {
        self.0.get(case).copied().unwrap_or(0)
    }

    pub(crate) fn count(&mut self, case: &'static str) {
        *self.0.entry(case).or_default() += 1;
    }

    fn add(&mut self, other: &Self) {
        for (case, count) in &other.0 {
            *self.0.entry(case).or_default() += count;
        }
    }
}

/// Statistics of sweeps, GPU shares and fair share.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ResearchCounts {
    /// Trials that ended with a score.
    pub trials_complete: u64,
    /// Trials that crashed or diverged.
    pub trials_failed: u64,
    /// Trials that were stopped early.
    pub trials_stopped: u64,
    /// Attempts of trials that were preempted.
    pub trials_preempted: u64,
    /// Attempts of trials whose node was lost or lost power.
    pub trials_lost: u64,
    /// Sweeps that ended with a winner.
    pub won: u64,
    /// Winners with a score from confirmation runs.
    pub confirmed: u64,
    /// Tasks that were given the model and values of a winner.
    pub best_used: u64,
    /// Sweeps that a user extended.
    pub extended: u64,
    /// Sweeps that a user stopped.
    pub stopped: u64,
    /// Projects that were given a weight above 1.
    pub weights_set: u64,
    /// Workers that started on a device that had other holders.
    pub shared: u64,
    /// Such workers whose share is an amount of memory.
    pub shared_by_memory: u64,
    /// Such workers with a neighbour from another project.
    pub shared_by_projects: u64,
    /// Workers that started on a device whose earlier holder was still uploading.
    pub beside_upload: u64,
}

impl ResearchCounts {
    fn add(&mut self, other: &Self) {
        self.trials_complete += other.trials_complete;
        self.trials_failed += other.trials_failed;
        self.trials_stopped += other.trials_stopped;
        self.trials_preempted += other.trials_preempted;
        self.trials_lost += other.trials_lost;
        self.won += other.won;
        self.confirmed += other.confirmed;
        self.best_used += other.best_used;
        self.extended += other.extended;
        self.stopped += other.stopped;
        self.weights_set += other.weights_set;
        self.shared += other.shared;
        self.shared_by_memory += other.shared_by_memory;
        self.shared_by_projects += other.shared_by_projects;
        self.beside_upload += other.beside_upload;
    }
}

/// A history in which an invariant was violated.
#[derive(Debug, Clone)]
pub struct InvariantViolation {
    /// The options that replay the failure. The step at which faults end affects the history too.
    pub options: SimOptions,
    pub step: u64,
    pub at_ms: u64,
    pub what: String,
}

impl std::fmt::Display for InvariantViolation {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { options: SimOptions { seed, steps, without, fault_ms, .. }, step, at_ms, what } =
            self;
        write!(f, "seed {seed}, step {step}, {at_ms} ms: {what}\nreplay: ")?;
        write!(
            f,
            "cargo run --profile simulation -p runyard-simulation -- --seed {seed} --steps {steps}"
        )?;
        if !without.is_empty() {
            write!(f, " --without {without}")?;
        }
        if let Some(fault_ms) = fault_ms {
            write!(f, " --fault-ms {fault_ms}")?;
        }
        f.write_str(" --trace")
    }
}

impl std::error::Error for InvariantViolation {}
