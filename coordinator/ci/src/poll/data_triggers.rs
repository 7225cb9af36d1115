//! Records the data triggers of the default branch's pipeline files, and starts their runs.
//!
//! A *firing* is one change of a trigger's watched data, which is to start one run.

use std::collections::BTreeMap;

use runyard_replication::ProposalError;
use runyard_state::entity::{
    DataFiring, TriggerDeclaration, TriggerEvent, TriggerOwner, TriggerSource,
};
use runyard_state::{Command, RefuseFiring, SetRepositoryTriggers};
use runyard_support::{truncate_with_ellipsis, wall_ms};
use runyard_types::TimestampMs;

use super::files::{PipelineFile, PipelineFiles};
use super::firing::FiringRequest;
use super::pass::{Poll, TEXT_BYTES_MAX};
use crate::repositories::problem::Problem;

impl Poll<'_> {
    pub(super) async fn handle_data_triggers(&mut self) -> Result<(), Problem> {
        self.flush_updates().await?;
        let files = self.default_branch_files().await?;
        // There are no files if the default branch's head is unknown. Keep its triggers in that case.
        if files.is_empty() {
            return Ok(());
        }
        self.record_declarations(&files).await?;

        let status_names = self.status_names(&[&files], " (data)");
        let pending: Vec<(String, Vec<DataFiring>)> = {
            let view = self.ctx.replicated.local_view();
            let triggers = view.state.repository_triggers(&self.repository_key);
            let (project, now) = (&self.repository.project, TimestampMs(wall_ms()));
            triggers
                .map(|(path, trigger)| {
                    (path.clone(), view.state.due_firings(project, trigger, now))
                })
                .collect()
        };

        for (path, firings) in pending {
            let (Some(status_name), Some(file)) = (status_names.get(&path), files.get(&path))
            else {
                continue;
            };
            for firing in firings {
                // Later firings wait, so that the runs are in the order of the versions.
                if let Err(problem) = self.fire_for_data(&path, status_name, file, firing).await {
                    self.keep_problem(Err(problem));
                    break;
                }
            }
        }
        Ok(())
    }

    async fn record_declarations(&self, files: &PipelineFiles) -> Result<(), Problem> {
        let recorded: BTreeMap<String, TriggerDeclaration> = {
            let view = self.ctx.replicated.local_view();
            let triggers = view.state.repository_triggers(&self.repository_key);
            triggers.map(|(path, trigger)| (path.clone(), trigger.declaration.clone())).collect()
        };
        let declared = files.iter().filter_map(|(path, file)| {
            let declaration = match file {
                // The trigger stays, so that each version that starts no run is reported.
                PipelineFile::Invalid(_) | PipelineFile::Missing => recorded.get(path).cloned(),
                PipelineFile::Valid(file) => {
                    TriggerDeclaration::from_pipeline(&file.parsed.pipeline)
                }
            };
            Some((path.clone(), declaration?))
        });
        let files: BTreeMap<_, _> = declared.collect();

        if files != recorded {
            let command = SetRepositoryTriggers { repository: self.repository_key.clone(), files };
            self.ctx.replicated.propose(Command::SetRepositoryTriggers(command)).await?;
        }
        Ok(())
    }

    /// Starts the run of one firing, or records why there is none.
    async fn fire_for_data(
        &mut self,
        path: &str,
        status_name: &str,
        file: &PipelineFile,
        firing: DataFiring,
    ) -> Result<(), Problem> {
        let request = FiringRequest {
            source: TriggerSource::Data { file: path.to_owned() },
            event: TriggerEvent::Data(firing.clone()),
            label: firing.to_string(),
            path,
            status_name,
            file,
            params: &BTreeMap::new(),
            warning: None,
            catches_up: false,
        };
        let Some(reason) = self.fire(&request).await? else { return Ok(()) };
        // Once the firing is refused, no later poll would report it.
        self.flush_updates().await?;

        let reason = truncate_with_ellipsis(&reason, 3 * TEXT_BYTES_MAX);
        let owner = TriggerOwner::Repository {
            repository: self.repository.name.clone(),
            file: path.to_owned(),
        };
        let trigger = (self.repository.project.clone(), owner);
        let refusal = RefuseFiring {
            trigger,
            firing: firing.number,
            reason,
            is_temporary: false,
            alert: None,
        };
        match self.ctx.replicated.propose(Command::RefuseFiring(refusal)).await {
            // The state rejects this command if the firing is no longer pending.
            Ok(_) | Err(ProposalError::Refused(_)) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }
}
