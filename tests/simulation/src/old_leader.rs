//! Stands in for the leaders of older releases, which write the histories that the newest one raises.
//! They take today's decisions, as far as their state version can record them.

use runyard_state::{Command, RevisionUpdate, State};

/// Returns whether the newest leader proposes `command` while the state is not raised.
pub(crate) fn precedes_raise(command: &Command) -> bool {
    matches!(command, Command::SetPeer(_) | Command::RemovePeer(_) | Command::SetVersion(_))
}

/// Removes the fields that the state's version lacks. Returns whether it then has the command.
pub(crate) fn adapt(state: &State, command: &mut Command) -> bool {
    if state.check_version_allows(command).is_ok() {
        return true;
    }

    match command {
        Command::DecideGate(gate) => gate.sources = None,
        Command::FinishAttempt(finish) => finish.result.objective = None,
        Command::SaveCheckpoint(save) => save.metrics = None,
        Command::UpdateRevision(revision) => match &mut revision.update {
            RevisionUpdate::Scale { yields_to, .. } => *yields_to = None,
            RevisionUpdate::RaiseAlarm { fails_nearly_all, .. } => *fails_nearly_all = false,
            _ => {}
        },
        _ => {}
    }
    state.check_version_allows(command).is_ok()
}
