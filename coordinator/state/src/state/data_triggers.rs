//! Queries about data triggers.

use runyard_types::{DatasetName, Name, PipelineName, ProjectName};

use super::State;
use crate::entity::{DataTrigger, RepositoryRef, Role, TriggerOwner, WatchedData};

impl State {
    /// Returns the data triggers of a project.
    pub fn data_triggers_of<'a>(
        &'a self,
        project: &'a ProjectName,
    ) -> impl Iterator<Item = (&'a TriggerOwner, &'a DataTrigger)> {
        let triggers = self.data_triggers.triggers.iter();
        triggers
            .filter(move |((trigger_project, _), _)| trigger_project == project)
            .map(|((_, owner), trigger)| (owner, &**trigger))
    }

    /// Returns the data triggers of a repository, by pipeline file.
    pub fn repository_triggers<'a>(
        &'a self,
        (project, name): &'a RepositoryRef,
    ) -> impl Iterator<Item = (&'a String, &'a DataTrigger)> {
        self.data_triggers_of(project).filter_map(move |(owner, trigger)| match owner {
            TriggerOwner::Repository { repository, file } if repository == name => {
                Some((file, trigger))
            }
            TriggerOwner::Repository { .. } | TriggerOwner::Submitted(_) => None,
        })
    }

    /// Returns the repository whose default branch gives `pipeline` a data trigger.
    pub fn repository_with_trigger<'a>(
        &'a self,
        project: &'a ProjectName,
        pipeline: &PipelineName,
    ) -> Option<&'a Name> {
        let mut triggers = self
            .data_triggers_of(project)
            .filter(|(_, trigger)| trigger.declaration.pipeline == *pipeline);
        triggers.find_map(|(owner, _)| match owner {
            TriggerOwner::Repository { repository, .. } => Some(repository),
            TriggerOwner::Submitted(_) => None,
        })
    }

    /// Returns whether the trigger's runs can do more than a submitter: they are a repository's, or
    /// they publish their results with an operator's rights.
    pub fn is_privileged_trigger(&self, project: &ProjectName, trigger: &DataTrigger) -> bool {
        let Some(template) = &trigger.template else { return true };
        let user = self.users.get(&template.principal);
        let role = user.and_then(|user| user.grants.role_in(Some(project)));
        trigger.declaration.publishes && role >= Some(Role::Operator)
    }

    /// Returns a pipeline with a privileged trigger on the dataset. Only operators may then add
    /// versions, or a submitter could have production retrained on any data.
    pub fn privileged_pipeline_watching<'a>(
        &'a self,
        project: &'a ProjectName,
        name: &DatasetName,
    ) -> Option<&'a PipelineName> {
        let data = WatchedData::Dataset(name.clone());
        self.data_triggers_of(project)
            .map(|(_, trigger)| trigger)
            .filter(|trigger| self.is_privileged_trigger(project, trigger))
            .find(|trigger| trigger.declaration.watched.contains(&data))
            .map(|trigger| &trigger.declaration.pipeline)
    }
}
