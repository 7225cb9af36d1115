//! The tone of each state.

use runyard_types::states;

use super::Tone;

/// Returns the tone for a state of any entity.
pub fn tone(state: &str) -> Tone {
    TONE_LOOKUPS.iter().find_map(|lookup| lookup(state)).unwrap_or_else(|| label_tone(state))
}

/// Returns the tone of a label that is in none of the enums, such as one that the CLI derives.
fn label_tone(label: &str) -> Tone {
    match label {
        "revoked" | "damaged" => Tone::Bad,
        "warming" | "cancelling" => Tone::Active,
        "warn" => Tone::Warning,
        "tainted" => Tone::Held,
        _ => Tone::Muted,
    }
}

/// Makes one function for each enum, which parses a name and matches it exhaustively.
macro_rules! tone_lookups {
    ($($state:ident { $($($variant:ident)|+ => $tone:ident),+ $(,)? })+) => {
        &[$(|name| {
            Some(match states::$state::parse(name)? {
                $($(states::$state::$variant)|+ => Tone::$tone,)+
            })
        }),+]
    };
}

/// The first enum that knows a name decides, so a shared name must have the same tone in each.
const TONE_LOOKUPS: &[fn(&str) -> Option<Tone>] = tone_lookups! {
    RunState {
        Succeeded => Good,
        Failed | Error => Bad,
        Running => Active,
        Queued => Waiting,
        Cancelled => Muted,
    }
    RunOutcome { Rejected => Bad, Superseded => Muted }
    TaskStatus {
        Succeeded => Good,
        Failed | Error => Bad,
        Starting | Running => Active,
        Waiting | Queued | Unknown => Waiting,
        Cancelled | Skipped => Muted,
    }
    TrialStatus {
        Complete => Good,
        Failed => Bad,
        Running => Active,
        Pending | Stopped | Abandoned => Muted,
    }
    AttemptState { Placed | Preparing | Running => Active, Unknown => Waiting, Finished => Muted }
    AttemptOutcome { Succeeded => Good, Failure | Error => Bad, Cancelled => Muted }
    WorkerStatus {
        Wedged => Bad,
        Placed | Preparing | Running => Active,
        Prepared | Publishing | Finished | Released => Muted,
    }
    LogState { Live | Sealed => Good, Sealing => Active, None => Muted }
    GateVerdict { Pass => Good, Fail | CannotTest => Bad, Inconclusive => Waiting }
    GateStatus {
        Promoted | Passed | Approved => Good,
        Rejected | Refused => Bad,
        Waiting => Waiting,
    }
    VersionStatus { Served => Good, RolledBack => Bad, Registered => Muted }
    ReleaseState {
        Live => Good,
        RolledBack | Rejected => Bad,
        Waiting => Waiting,
        Pending | Replaced | Superseded | Stopped | Staged => Muted,
    }
    RevisionState {
        Serving => Good,
        RolledBack | Failed => Bad,
        Starting | Canary => Active,
        Warm => Held,
        Retired => Muted,
    }
    DeploymentHealth {
        Healthy => Good,
        Degraded => Warning,
        Down | Failing => Bad,
        Asleep => Muted,
        Waiting => Waiting,
    }
    Liveness { Ready => Good, Lost => Bad, Unreachable => Waiting, Joined => Muted }
    EligibilityStatus { Open => Good, Cordoned | Draining | Drained => Held }
    MaintenanceState { Draining => Held, Planned | Away => Muted }
    UpgradeState {
        Done => Good,
        Halted => Bad,
        Running => Active,
        Paused => Held,
        Cancelled => Muted,
    }
    NodeUpgradeState {
        Done => Good,
        Failed => Bad,
        Upgrading | Settling => Active,
        Waiting => Waiting,
        Left => Muted,
    }
    PeerRole {
        Leader => Good,
        Halted => Bad,
        Joining | Learner | Voter | Leaving | Removed => Muted,
    }
    DiskStatus { Ok => Good, Full => Bad, Reserve => Held, Away => Muted }
    AuditResult { Ok => Good, Refused | Failed => Bad, Left => Muted }
};

#[cfg(test)]
mod tests {
    use crate::glyph::glyph;

    #[test]
    fn faults_and_upgrade_progress_are_not_muted() {
        assert_eq!(["halted", "damaged"].map(glyph), ["✗", "✗"]);
        assert_eq!(["upgrading", "settling", "done"].map(glyph), ["●", "●", "✓"]);
    }

    #[test]
    fn state_from_newer_coordinator_is_muted() {
        assert_eq!(glyph("hibernating"), "–");
    }
}
