//! Names the next scheduled runs after the output of commands in which users look for them.

use std::time::Duration;

use runyard_client::{Client, CommandContext};
use runyard_output::{escape_controls, time_to_minute};
use runyard_proto::v1;

/// The notes are an addition, so a cluster without a leader must not hold up the command.
const LIST_TIMEOUT: Duration = Duration::from_secs(3);

/// Prints a note for each schedule of `repository`, or of all repositories. A coordinator that cannot
/// list its pipelines gives none.
pub(super) async fn note_next_runs(
    client: &Client,
    env: &CommandContext,
    repository: Option<&str>,
) {
    if env.printer.is_machine_readable() {
        return;
    }
    let response = client.read(|client| {
        let mut pipelines = client.pipelines();
        let request = v1::ListPipelinesRequest { project: client.project };
        async move { pipelines.list(request).await }
    });
    let Ok(Ok(list)) = tokio::time::timeout(LIST_TIMEOUT, response).await else { return };

    for item in &list.items {
        if item.next_firing_ms > 0 && repository.is_none_or(|name| name == item.repository) {
            env.printer.note(&escape_controls(&format!(
                "the schedule of {} ({} of {}) next fires at {}",
                item.name,
                item.file,
                item.repository,
                time_to_minute(item.next_firing_ms)
            )));
        }
    }
}
