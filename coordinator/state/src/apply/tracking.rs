//! Records the root of the tree that holds what MLflow clients have logged to a project.

use crate::command::SetTrackingRoot;
use crate::error::CommandError;
use crate::state::{CommandReply, State};

impl State {
    /// Applies `SetTrackingRoot`. It emits no event, because the root changes every few seconds while
    /// a run is logging.
    pub(crate) fn set_tracking_root(
        &mut self,
        SetTrackingRoot { project, from, to }: SetTrackingRoot,
    ) -> Result<CommandReply, CommandError> {
        if self.tracking_roots.get(&project) != from.as_ref() {
            let message = format!("the tracking data of project {project} has changed; try again");
            return Err(CommandError::conflict(message));
        }

        self.tracking_roots.insert_mut(project, to);
        Ok(CommandReply::Done)
    }
}
