//! Removes deleted data from the project's tracking tree, so that garbage collection can free it.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use runyard_transport::task::blocking;
use runyard_types::ProjectName;

use super::ProjectTracking;
use crate::entity::{StageOrigin, now_ms};
use crate::error::TrackingError;
use crate::host::TrackingHost;
use crate::snapshot::TrackingSnapshot;

/// The IDs of the entities to remove.
#[derive(Debug)]
struct PurgeList {
    runs: Vec<String>,
    models: Vec<String>,
    experiments: Vec<String>,
}

impl PurgeList {
    fn find(
        data: &TrackingSnapshot,
        host: &dyn TrackingHost,
        project: &ProjectName,
        deleted_until_ms: i64,
    ) -> Self {
        let is_expired =
            |deleted_ms: Option<i64>| deleted_ms.is_some_and(|at_ms| at_ms <= deleted_until_ms);
        let is_from_deleted_run = |origin: &Option<StageOrigin>| {
            let run = origin.as_ref().and_then(|origin| origin.attempt.task.run());
            run.is_some_and(|run| host.is_run_deleted(project, run))
        };

        let experiments = data.experiments().filter(|experiment| is_expired(experiment.deleted_ms));
        let experiments: BTreeSet<&String> = experiments.map(|experiment| &experiment.id).collect();
        let runs = data.runs().filter(|run| {
            is_expired(run.deleted_ms)
                || is_from_deleted_run(&run.origin)
                || experiments.contains(&run.experiment_id)
        });
        let models = data.models().filter(|model| {
            is_expired(model.deleted_ms)
                || is_from_deleted_run(&model.origin)
                || experiments.contains(&model.experiment_id)
        });

        Self {
            runs: runs.map(|run| run.id.clone()).collect(),
            models: models.map(|model| model.id.clone()).collect(),
            experiments: experiments.iter().copied().cloned().collect(),
        }
    }

    fn len(&self) -> usize {
        self.runs.len() + self.models.len() + self.experiments.len()
    }
}

impl ProjectTracking {
    /// Removes the runs and logged models of deleted pipeline runs, and everything that clients
    /// deleted at least `keep_deleted` ago. Returns the number of entities removed.
    pub async fn purge(&self, keep_deleted: Duration) -> Result<usize, TrackingError> {
        let keep_ms = i64::try_from(keep_deleted.as_millis()).unwrap_or(i64::MAX);
        let until_ms = now_ms().saturating_sub(keep_ms);
        let cell = Arc::clone(&self.cell);
        let find_purgeable = move |data: &TrackingSnapshot| {
            PurgeList::find(data, &*cell.host, &cell.blobs.project, until_ms)
        };

        // Usually there is nothing to do, and then writers need not wait for the scan.
        let data = self.snapshot().await?;
        let preview = find_purgeable.clone();
        if blocking(move || preview(&data).len()).await? == 0 {
            return Ok(0);
        }

        self.commit_without_quota(move |draft| {
            let purge_list = find_purgeable(&draft.data);
            draft.remove(&purge_list.runs, &purge_list.models)?;
            purge_list.experiments.iter().for_each(|id| draft.data.remove_experiment(id));
            Ok(purge_list.len())
        })
        .await
    }
}
