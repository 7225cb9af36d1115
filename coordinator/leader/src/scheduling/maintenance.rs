//! Planned maintenance windows: drains the affected nodes when a window is due, and reopens them
//! when it ends.

use runyard_state::{Command, State};
use runyard_types::DurationMs;

use super::preempt::wall_time;

/// Returns the commands that begin or end maintenance windows at `now`.
pub(crate) fn due_commands(state: &State, now: DurationMs) -> Vec<Command> {
    let wall = wall_time(state, now);
    let due = state.maintenance.iter().filter_map(|(number, window)| {
        if wall >= window.until {
            Some(Command::EndMaintenance(*number))
        } else if state.is_maintenance_due(window, wall) {
            Some(Command::BeginMaintenance(*number))
        } else {
            None
        }
    });
    due.collect()
}
