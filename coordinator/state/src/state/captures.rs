//! Queries about captured datasets.

use std::collections::BTreeMap;

use runyard_pipeline_model::{Deploy, Pipeline, RegisterAs, Source, StageKind};
use runyard_types::{
    CaptureSettings, DatasetName, DeploymentName, OnAlarm, ProjectName, TimestampMs,
};

use super::State;
use crate::entity::{Capture, Deployment, Run, Task};

impl Deployment {
    /// Returns whether an alarm retrains or rolls back, so that captured rows can change production.
    pub fn alarm_acts(&self) -> bool {
        self.current_revisions().iter().any(|revision| {
            revision.state.wants_replicas()
                && revision.spec.options.watch.on_alarm != OnAlarm::Notify
        })
    }
}

impl Run {
    /// Returns the outputs that `task` sends as predictions, each with its deployment. There are none
    /// if the run may not promote, or if the task only serves a gate's comparison.
    pub fn prediction_outputs(&self, task: &Task) -> BTreeMap<String, String> {
        let may_send = self.policy.no_promote.is_none() && task.variant.is_none();
        let stage = self.definition_of(task).filter(|stage| may_send && stage.sibling.is_none());
        (stage.into_iter().flat_map(|stage| &stage.outputs))
            .filter_map(|(name, it)| Some((name.to_string(), it.predictions.as_ref()?.to_string())))
            .collect()
    }
}

impl State {
    /// Returns the capture of a dataset, or `None` if the dataset is an ordinary one.
    pub fn capture(&self, project: &ProjectName, dataset: &DatasetName) -> Option<&Capture> {
        self.captures.get(&(project.clone(), dataset.clone())).map(|capture| &**capture)
    }

    /// Returns whether the project has a captured dataset.
    pub fn has_captures(&self, project: &ProjectName) -> bool {
        self.captures.keys().any(|(owner, _)| owner == project)
    }

    /// Returns the capture for which the deployment's gateways record.
    pub fn recording_capture(
        &self,
        project: &ProjectName,
        deployment: &DeploymentName,
    ) -> Option<&Capture> {
        self.captures.values().map(|capture| &**capture).find(|capture| {
            capture.is_recording && capture.project == *project && capture.deployment == *deployment
        })
    }

    /// Returns a deployment and the capture that takes its predictions.
    ///
    /// # Errors
    /// Returns the cause and the remedy if there is none.
    pub fn prediction_target(
        &self,
        project: &ProjectName,
        name: &DeploymentName,
    ) -> Result<(&Deployment, &Capture), String> {
        let deployment = self.deployment(project, name).map(|it| &**it);
        deployment.zip(self.recording_capture(project, name)).ok_or_else(|| {
            format!(
                "there is no deployment `{name}` that takes predictions; first run a `deploy:` of that \
                 name with `capture: {{ to: DATASET }}`"
            )
        })
    }

    /// Checks at submission what would otherwise fail only after the training. `selected` has the
    /// stages of `whole` that run.
    ///
    /// # Errors
    /// Returns the cause and the remedy.
    pub fn check_captures(
        &self,
        project: &ProjectName,
        selected: &Pipeline,
        whole: &Pipeline,
    ) -> Result<(), String> {
        for stage in &selected.stages {
            let in_stage = |reason: String| format!("stage {}: {reason}", stage.name);
            if let StageKind::Deploy(deploy) = &stage.kind
                && let Some(settings) = &deploy.capture
            {
                self.check_capture_target(project, &deploy.name, settings).map_err(in_stage)?;
            }
            for output in stage.outputs.values() {
                if let Some(name) = &output.predictions
                    && !selected.stages.iter().any(|other| {
                        matches!(&other.kind, StageKind::Deploy(it) if it.name == *name && it.capture.is_some())
                    })
                {
                    self.prediction_target(project, name).map_err(in_stage)?;
                }
                if let Some(RegisterAs::Dataset(name)) = &output.register {
                    self.check_not_captured(project, name).map_err(in_stage)?;
                }
            }
            for input in stage.required_inputs().filter(|input| !input.optional) {
                if let Source::Dataset(dataset) = &input.source {
                    self.check_capture_has_begun(project, &dataset.name, whole)
                        .map_err(in_stage)?;
                }
            }
        }
        Ok(())
    }

    /// Checks that an input is not a dataset that only a deployment of the same pipeline would create.
    fn check_capture_has_begun(
        &self,
        project: &ProjectName,
        name: &DatasetName,
        pipeline: &Pipeline,
    ) -> Result<(), String> {
        let has_versions = self.dataset(project, name).is_some_and(|it| it.latest().is_some());
        if has_versions || self.capture(project, name).is_some_and(|it| it.is_recording) {
            return Ok(());
        }

        for stage in &pipeline.stages {
            if let StageKind::Deploy(deploy) = &stage.kind
                && deploy.capture.as_ref().is_some_and(|settings| settings.to == *name)
            {
                return Err(format!(
                    "dataset `{name}` has no rows yet, because they are the traffic of {}, which \
                     this pipeline deploys; give the input `rows:` and `optional: true` to train the \
                     first model on other data, or deploy an existing model with `runyard run --only \
                     {}`",
                    deploy.name, stage.name
                ));
            }
        }
        Ok(())
    }

    /// Checks that `deployment` may record with `settings`.
    ///
    /// # Errors
    /// Returns the cause and the remedy if the dataset is an ordinary one or another deployment's.
    pub fn check_capture_target(
        &self,
        project: &ProjectName,
        deployment: &DeploymentName,
        settings: &CaptureSettings,
    ) -> Result<(), String> {
        let name = &settings.to;
        let dataset = self.dataset(project, name);
        let has_versions = dataset.is_some_and(|dataset| dataset.latest().is_some());

        match self.capture(project, name) {
            None if dataset.is_some() => Err(format!(
                "{deployment} cannot capture to `{name}`, which is or was an ordinary dataset; \
                 choose another name for `capture.to`"
            )),
            Some(capture)
                if capture.deployment != *deployment
                    && (capture.takes_uploads() || has_versions || !capture.pending.is_empty()) =>
            {
                Err(format!(
                    "{deployment} cannot capture to `{name}`, which holds the traffic of deployment \
                     {}; choose another name for `capture.to`",
                    capture.deployment
                ))
            }
            None | Some(_) => Ok(()),
        }
    }

    /// Returns a warning if `deploy` drops fields that stored rows may have.
    pub fn describe_newly_dropped(&self, project: &ProjectName, deploy: &Deploy) -> Option<String> {
        let CaptureSettings { to, drop, .. } = deploy.capture.as_deref()?;
        let current = &self.capture(project, to)?.settings;
        self.dataset(project, to)?.latest()?;

        let field = drop.iter().find(|field| !current.drop.contains(field))?;
        Some(format!(
            "the rows that `{to}` already has keep `{field}` until they expire; to remove them \
             sooner, use `runyard datasets rm {to} --all`"
        ))
    }

    /// Returns whether `deploy` would wait for a person before rows expire at once: they may have labels.
    pub fn asks_before_expiry(&self, project: &ProjectName, deploy: &Deploy) -> bool {
        let dataset = deploy.capture.as_ref().and_then(|it| self.dataset(project, &it.to));
        let rows = dataset.and_then(|it| it.latest()?.captured);
        self.version_has_deploy_questions() && rows.is_some_and(|it| it.current.labelled > 0)
    }

    /// Describes the loss if `deploy` lowers `keep` so far that stored rows expire at once.
    pub fn describe_newly_expired(
        &self,
        project: &ProjectName,
        deploy: &Deploy,
        now: TimestampMs,
    ) -> Option<String> {
        let settings = deploy.capture.as_deref()?;
        let current = &self.capture(project, &settings.to)?.settings;
        let oldest = self.dataset(project, &settings.to)?.latest()?.captured?.current.oldest?;
        describe_shorter_keep(current, settings, oldest, now)
    }

    /// Checks that a user or a run may add a version to the dataset.
    ///
    /// # Errors
    /// Returns the cause and the remedy if the dataset is captured.
    pub fn check_not_captured(
        &self,
        project: &ProjectName,
        dataset: &DatasetName,
    ) -> Result<(), String> {
        let Some(Capture { deployment, .. }) = self.capture(project, dataset) else {
            return Ok(());
        };
        Err(format!(
            "dataset `{dataset}` holds the captured traffic of deployment {deployment}, so no other \
             version can be added; use another name, or add labels with `runyard deploy labels \
             {deployment} FILE`"
        ))
    }
}

fn describe_shorter_keep(
    current: &CaptureSettings,
    CaptureSettings { to, keep, .. }: &CaptureSettings,
    oldest_row: TimestampMs,
    now: TimestampMs,
) -> Option<String> {
    (keep.0 < current.keep.0 && now.since(oldest_row).0 > keep.0).then(|| {
        format!(
            "`{to}` has rows that are older than the lower `keep`; this stage deletes them and \
             their labels for good. To keep them, restore `keep`, or first save them with `runyard datasets pull {to}`"
        )
    })
}

#[cfg(test)]
mod tests {
    use runyard_types::DurationMs;

    use super::*;

    #[test]
    fn lower_keep_warns_only_if_stored_rows_expire_at_once() {
        let settings = |keep_ms| CaptureSettings {
            keep: DurationMs(keep_ms),
            ..CaptureSettings::new("traffic".parse().expect("a name"))
        };
        let warns = |current_ms, new_ms| {
            let (oldest, now) = (TimestampMs(100), TimestampMs(150));
            describe_shorter_keep(&settings(current_ms), &settings(new_ms), oldest, now).is_some()
        };

        assert!(warns(90, 40));
        assert!(!warns(90, 60) && !warns(40, 40));
    }
}
