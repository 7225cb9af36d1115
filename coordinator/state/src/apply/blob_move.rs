//! Records moves of the cluster's shared blob store.

use crate::command::RecordBlobMove;
use crate::entity::BlobMoveStatus;
use crate::error::CommandError;
use crate::state::{CommandReply, State};

impl State {
    pub(crate) fn record_blob_move(
        &mut self,
        command: RecordBlobMove,
    ) -> Result<CommandReply, CommandError> {
        match command {
            RecordBlobMove::Switch { number, .. } if number <= self.blob_move.number => {
                return Err(CommandError::conflict(format!(
                    "the blobs have already been moved to {}",
                    self.blob_move.to
                )));
            }
            RecordBlobMove::Switch { number, from, to } => {
                self.blob_move = BlobMoveStatus { number, from, to, failure: None };
            }
            RecordBlobMove::SetFailure(failure) => self.blob_move.failure = failure,
        }
        Ok(CommandReply::Done)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_one_switch_wins_and_a_late_failure_does_not_undo_it() {
        let mut state = State::default();
        let switch =
            |to: &str| RecordBlobMove::Switch { number: 1, from: "/a".into(), to: to.into() };
        state.record_blob_move(switch("s3://b")).expect("the first switch");
        state.record_blob_move(switch("s3://c")).expect_err("it started from the old store");
        state.record_blob_move(RecordBlobMove::SetFailure(Some("late".into()))).expect("recorded");
        assert_eq!((state.blob_move.number, state.blob_move.to.as_str()), (1, "s3://b"));
    }
}
