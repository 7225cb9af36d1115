use super::*;
use crate::{decode, encode};

/// Scripts and other releases read these names, so a name may be added but never changed.
#[test]
fn every_state_keeps_its_name() {
    macro_rules! assert_names {
        ($state:ident, $names:literal) => {
            assert_eq!($state::NAMES.join(" "), $names);
            for name in $state::NAMES {
                let state = $state::parse(name).expect("a listed name");
                assert_eq!(state.as_str(), *name);
                assert_eq!(format!("{state:?}").to_lowercase(), name.replace('_', ""));
            }
            assert_eq!($state::parse("hibernating"), None);
            assert_eq!($state::parse(""), None);
        };
    }

    assert_names!(RunState, "queued running succeeded failed error cancelled");
    assert_names!(RunOutcome, "rejected superseded");
    assert_names!(
        TaskStatus,
        "waiting queued starting running unknown succeeded failed error cancelled skipped"
    );
    assert_names!(QueueStatus, "starting reserved waiting deferred");
    assert_names!(ApprovalState, "undecided waiting approved rejected");
    assert_names!(TrialStatus, "pending running complete stopped failed abandoned");
    assert_names!(FiringState, "pending started refused");
    assert_names!(AttemptState, "placed preparing running unknown finished");
    assert_names!(AttemptOutcome, "succeeded failure error cancelled");
    assert_names!(Cause, "failure error cancelled");
    assert_names!(
        WorkerStatus,
        "placed preparing prepared running publishing finished released wedged"
    );
    assert_names!(LogState, "none live sealing sealed");
    assert_names!(HangState, "ongoing resumed ended");
    assert_names!(GateVerdict, "pass fail inconclusive cannot_test");
    assert_names!(GateStatus, "promoted passed rejected waiting approved refused");
    assert_names!(VersionStatus, "registered served rolled_back");
    assert_names!(RemovalState, "removed expired");
    assert_names!(ReproductionVerdict, "same different missing");
    assert_names!(
        ReleaseState,
        "waiting pending live replaced rolled_back rejected superseded stopped staged"
    );
    assert_names!(RevisionState, "starting canary serving warm retired rolled_back failed");
    assert_names!(DeploymentHealth, "healthy degraded down failing asleep waiting");
    assert_names!(ReplayOutcome, "running passed failed inconclusive skipped interrupted");
    assert_names!(AlarmKind, "gateway quality drift replaced_model");
    assert_names!(Liveness, "joined ready unreachable lost");
    assert_names!(EligibilityStatus, "open cordoned draining drained");
    assert_names!(MaintenanceState, "planned draining away");
    assert_names!(UpgradeState, "running paused halted done cancelled");
    assert_names!(NodeUpgradeState, "waiting upgrading settling done failed left");
    assert_names!(PeerRole, "joining learner voter leader halted leaving removed");
    assert_names!(DiskStatus, "ok reserve full away");
    assert_names!(AuditResult, "ok refused failed left");
    assert_eq!(HEALTHY, "ok");
}

#[test]
fn stored_states_are_encoded_as_their_names() {
    macro_rules! assert_encodings {
        ($($state:ident),+) => {$(
            for name in $state::NAMES {
                let state = $state::parse(name).expect("a listed name");
                assert_eq!(encode(&state), encode(name));
                assert_eq!(decode::<$state>("state", &encode(name)).ok(), Some(state));
            }
        )+};
    }

    assert_encodings!(
        RunState,
        Cause,
        GateVerdict,
        VersionStatus,
        RevisionState,
        ReplayOutcome,
        Liveness,
        UpgradeState
    );
}
