//! Which history is played, what it held, and what did not hold in it.

use crate::fault_kind::FaultKinds;

/// Which history, and how much of it.
#[derive(Debug, Clone, Copy, Default)]
pub struct SimOptions {
    pub seed: u64,
    /// Events with faults; then the world is healed and must come to rest.
    pub steps: u64,
    /// Faults that do not strike: another history, but for those that never would have.
    pub without: FaultKinds,
    /// The longest time between two faults in ms, in place of the one that the seed draws.
    pub fault_ms: Option<u64>,
    /// Print each event.
    pub trace: bool,
}

/// What a history held.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SimSummary {
    /// Events in all, those of the healed world included.
    pub steps: u64,
    pub simulated_ms: u64,
    /// Coordinators of the group.
    pub peers: u64,
    /// Terms that had a leader.
    pub elections: u64,
    /// Coordinators that entered the group or left it.
    pub changes: u64,
    /// Snapshots that one coordinator had of another.
    pub snapshots: u64,
    /// Linearizable reads that were served.
    pub reads: u64,
    pub runs: u64,
    pub archived: u64,
    pub processes: u64,
    /// Crashes, cuts, pauses, jumps of clocks, full disks; messages apart.
    pub faults: u64,
    /// Messages that were lost, doubled or late.
    pub disturbed: u64,
    pub coordinator_crashes: u64,
    pub agent_crashes: u64,
    pub power_cuts: u64,
    pub cuts: u64,
    pub pauses: u64,
    /// Disks that were slow for a while.
    pub slow: u64,
    /// Times that a leader asked another to lead, because its disk took too long.
    pub handed_over: u64,
    /// Nodes that were drained.
    pub drained: u64,
    /// Times that nodes were planned to be away.
    pub maintained: u64,
    /// Attempts that gave their places to what goes first.
    pub preempted: u64,
    /// Hosts that lost their workers' folders.
    pub wiped: u64,
    /// Bits that flipped at rest on coordinators' disks.
    pub rotten: u64,
    /// Coordinators that did not start for that, and were replaced.
    pub replaced: u64,
    /// Coordinators whose place another one took, as somebody had asked.
    pub relieved: u64,
    /// Groups that went on with what one coordinator had.
    pub recovered: u64,
    /// Groups that began anew from a backup.
    pub restored: u64,
    /// Upgrades that were ended by raising the state's version.
    pub finalized: u64,
    /// Coordinators with a program that was too old to go on.
    pub outdated: u64,
    /// Workers that were started before the coordinator knew that their room was free.
    pub chained: u64,
    /// Attempts that were given back before their turn.
    pub given_back: u64,
    /// Attempts that began from a checkpoint.
    pub resumed: u64,
    /// Attempts in whose place another was put because their node was lost.
    pub lost: u64,
    /// Attempts that another might have replaced, whose node came back first.
    pub kept: u64,
    /// Exclusive stages that stopped by themselves.
    pub expired: u64,
    /// Times that a gate moved the alias.
    pub promoted: u64,
    /// Times that somebody moved it by hand.
    pub overridden: u64,
    /// Changes that came again when they were made already.
    pub answered_again: u64,
    /// Revisions that deploy stages made.
    pub deployed: u64,
    /// Revisions that followed an alias that somebody had moved.
    pub followed: u64,
    /// Deploy stages that failed because he for whom they acted was no operator.
    pub not_deployed: u64,
    /// Rollbacks that people asked for, and that were taken.
    pub rolled_back: u64,
    /// Those that were refused, for they named no revision that one can go back to.
    pub never_served: u64,
    /// Times that a gateway had gone back by itself, or a canary broke.
    pub latched: u64,
    /// Revisions that were an earlier one, started anew.
    pub started_anew: u64,
    /// Times that the alias went back with its deployment.
    pub moved_back: u64,
    /// Secrets that got another value, and those that were removed.
    pub secrets_replaced: u64,
    pub secrets_removed: u64,
    /// Values that nodes were given, and times that they were refused.
    pub secrets_given: u64,
    pub secrets_refused: u64,
    /// Secrets that were opened in a snapshot from another coordinator.
    pub secrets_fetched: u64,
    /// Secrets with which a group began anew from a backup.
    pub secrets_restored: u64,
    /// Time from the last fault to rest.
    pub converged_ms: u64,
    /// Digest of the last state: equal for equal seeds.
    pub state: String,
}

impl SimSummary {
    /// Counts another history's events with these.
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
        self.deployed += other.deployed;
        self.followed += other.followed;
        self.not_deployed += other.not_deployed;
        self.rolled_back += other.rolled_back;
        self.never_served += other.never_served;
        self.latched += other.latched;
        self.started_anew += other.started_anew;
        self.moved_back += other.moved_back;
        self.secrets_replaced += other.secrets_replaced;
        self.secrets_removed += other.secrets_removed;
        self.secrets_given += other.secrets_given;
        self.secrets_refused += other.secrets_refused;
        self.secrets_fetched += other.secrets_fetched;
        self.secrets_restored += other.secrets_restored;
        self.converged_ms = self.converged_ms.max(other.converged_ms);
    }
}

/// A history in which something did not hold.
#[derive(Debug, Clone)]
pub struct InvariantViolation {
    /// Those that replay it: where the faults end decides the history as well.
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
