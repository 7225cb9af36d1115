//! Builds a model version's lineage from the state and its events: how the version was produced and
//! what happened to it afterwards.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use runyard_evaluation::gate::DecisionRecord;
use runyard_history::lookup::run_events;
use runyard_proto::v1::{self, DataInput, Git, LineageRequest, LineageResponse};
use runyard_requests::{event_view, names};
use runyard_state::entity::{ModelVersion, ResolvedInput, ResolvedSource, Run, Task};
use runyard_state::{Event, EventKind, EventNumber, ReleaseSubject, State};
use runyard_types::{AliasName, ModelName, ProjectName, TaskKey};
use tonic::Status;

use super::standing::{Standing, VersionReleases};
use crate::context::ServerContext;

/// Maximum number of events per subject to fetch from the read model, for events that the state no
/// longer has.
const OLDER_EVENTS_MAX: usize = 10_000;

pub(crate) fn lineage(
    ctx: &ServerContext,
    state: &State,
    request: &LineageRequest,
) -> Result<LineageResponse, Status> {
    let project = names::parse_project(&request.project)?;
    let name = names::parse_model(&request.model)?;
    let model = state.model(&project, &name).ok_or_else(|| {
        Status::not_found(format!("model `{name}` not found; list models with `runyard models ls`"))
    })?;

    let number = match request.selector.parse::<u64>() {
        Ok(number) => number,
        Err(_) => {
            let alias = AliasName::new(&request.selector)
                .map_err(|error| Status::invalid_argument(error.to_string()))?;
            let missing = || Status::not_found(format!("model `{name}` has no alias `{alias}`"));
            model.aliases.get(&alias).ok_or_else(missing)?.version
        }
    };
    let version = model.version(number).ok_or_else(|| match model.removed.get(&number) {
        Some(removed) => Status::not_found(format!(
            "model version {name}@{number} was {}; `runyard lineage model://{name}@{number}` shows \
             its links",
            removed.removal
        )),
        None => Status::not_found(format!("model `{name}` has no version {number}")),
    })?;

    let Standing { label, scored } =
        VersionReleases::of(state, model).standing(number, version.status);
    // The same weights can be released again, with another server and other scores.
    let (gate, record) = match scored.and_then(|release| release.evaluation.as_deref()) {
        Some(evaluation) => (Some(&evaluation.gate), Some(evaluation.record)),
        None => (version.gate.as_ref(), version.gate_record),
    };
    let approver = if gate == version.gate.as_ref() {
        version.approver.clone()
    } else {
        gate.and_then(|gate| state.tasks.get(gate)?.gate.as_ref()?.approver.clone())
    };

    let mut response = LineageResponse {
        model: name.to_string(),
        version: number,
        aliases: model
            .aliases
            .iter()
            .filter(|(_, alias)| alias.version == number)
            .map(|(alias, _)| alias.to_string())
            .collect(),
        approver: approver.unwrap_or_default(),
        principal: version.principal.clone(),
        status: version.status.as_str().to_owned(),
        standing: label.to_owned(),
        still_serving: state.describe_remaining_deployments(&project, ReleaseSubject::Model(&name)),
        gate_task: gate.map(ToString::to_string).unwrap_or_default(),
        gate_record: record.map(|record| record.to_string()).unwrap_or_default(),
        ..Default::default()
    };

    if let Some(run) =
        version.task.as_ref().and_then(TaskKey::run).and_then(|run| state.run(&project, run))
    {
        fill_run(state, run, version, &mut response);
    }
    if let Some(record) = record
        && let Ok(bytes) = ctx.store.get_blob(&project, &record)
    {
        response.gate_json = String::from_utf8_lossy(&bytes).into_owned();
        if let Ok(record) = DecisionRecord::from_bytes(&bytes) {
            response.gate_sentence = record.sentence();
            response.evaluation_rows = record.candidate.examples.unwrap_or(0);
            response.evaluation_root.clone_from(&record.candidate.results_digest);
        }
    }

    response.events = version_events(ctx, state, &project, &name, version);
    Ok(response)
}

/// Returns the events about a version of the model `name`, its gate and its deployments.
fn version_events(
    ctx: &ServerContext,
    state: &State,
    project: &ProjectName,
    name: &ModelName,
    version: &ModelVersion,
) -> Vec<v1::Event> {
    let number = version.number;
    // Collect the revisions that deploy this version, because their later events identify only the
    // revision.
    let revisions: Vec<_> = state
        .deployments
        .values()
        .filter(|deployment| deployment.project == *project)
        .flat_map(|deployment| {
            deployment.revisions.iter().map(move |revision| (deployment, revision))
        })
        .filter(|(_, revision)| {
            revision.spec.model == *name && revision.spec.model_version == number
        })
        .map(|(deployment, revision)| (deployment.name.clone(), revision.number))
        .collect();

    let subjects = revisions.iter().map(|(deployment, _)| deployment.to_string());
    let subjects: BTreeSet<String> = subjects
        .chain([name.to_string()])
        .chain(version.task.as_ref().and_then(TaskKey::run).map(ToString::to_string))
        .collect();
    let mut events = older_events(ctx, state, project, &subjects);
    events.extend(state.events.iter().map(|(number, event)| (*number, Arc::clone(event))));

    events
        .values()
        .filter(|event| event.project.as_ref() == Some(project))
        .filter(|event| match &event.kind {
            EventKind::VersionRegistered { model, version, .. } => {
                model == name && *version == number
            }
            EventKind::AliasMoved { model, from, to, .. } => {
                model == name && (*from == Some(number) || *to == Some(number))
            }
            EventKind::RevisionCreated { deployment, revision, .. }
            | EventKind::RevisionMoved { deployment, revision, .. } => {
                revisions.contains(&(deployment.clone(), *revision))
            }
            // Include rollbacks to this version too: the event says why it took over again, and how
            // many requests the other revision failed.
            EventKind::RolledBack { deployment, from, to, .. } => [Some(*from), *to]
                .into_iter()
                .flatten()
                .any(|revision| revisions.contains(&(deployment.clone(), revision))),
            EventKind::GateDecided { task, .. }
            | EventKind::GateApproved { task, .. }
            | EventKind::GateOverridden { task, .. } => Some(task) == version.gate.as_ref(),
            _ => false,
        })
        .map(|event| event_view::event(event))
        .collect()
}

/// Fetches the events that the state no longer has from the read model and the archive. Events that
/// cannot be read now are omitted.
fn older_events(
    ctx: &ServerContext,
    state: &State,
    project: &ProjectName,
    subjects: &BTreeSet<String>,
) -> BTreeMap<EventNumber, Arc<Event>> {
    // `events_floor` stays at zero until the state first drops events.
    let state_has_all_events = state.events_floor == (0, 0);
    if state_has_all_events {
        return BTreeMap::new();
    }

    let events_by_subject = subjects.iter().filter_map(|subject| {
        let archived = run_events(&ctx.history_context(), project, subject);
        archived
            .unwrap_or_else(|| ctx.read_model.newest_events(project, subject, OLDER_EVENTS_MAX))
            .ok()
    });
    events_by_subject.flatten().map(|event| (event.number, Arc::new(event))).collect()
}

fn fill_run(state: &State, run: &Run, version: &ModelVersion, response: &mut LineageResponse) {
    let (name, principal, git, params, code_root) =
        match version.task.as_ref().and_then(|task| run.reuse_of(task)) {
            Some((it, _)) => (&it.run, &it.principal, &it.git, &it.params, it.code_root),
            None => (&run.name, &run.principal, &run.git, &run.params, run.code_root),
        };
    response.run = name.to_string();
    response.principal.clone_from(principal);
    response.params.clone_from(params);
    // A trial's values override the run's parameters.
    response.params.extend(version.tuned_params.clone());
    response.code_root = code_root.map(|root| root.to_string()).unwrap_or_default();
    response.git = Some(Git {
        commit: git.commit.clone(),
        branch: git.branch.clone(),
        author: git.author.clone(),
        subject: git.subject.clone(),
        dirty: git.dirty,
        remote: git.remote.clone(),
        tag: git.tag.clone(),
    });

    // Collect the input data of the version's task and of all its upstream stages.
    let mut pending_tasks = Vec::from_iter(version.task.clone());
    let mut visited = BTreeSet::new();
    while let Some(key) = pending_tasks.pop() {
        if !visited.insert(key.clone()) {
            continue;
        }
        let Some(task) = state.tasks.get(&key) else { continue };
        response.data.extend(task.inputs.iter().map(|input| data_input(task, input)));

        let Some(stage) = run.definition_of(task) else {
            continue;
        };
        if let Some(reused) = run.policy.reused_stage(&stage.name) {
            response.data.extend(reused.made_from.iter().map(|data| DataInput {
                stage: stage.name.to_string(),
                name: "origin".to_owned(),
                source: data.to_string(),
                ..DataInput::default()
            }));
        }
        for input in stage.inputs.values() {
            let Some(stage) = input.source.stage() else { continue };
            let tasks = state.stage_tasks(&run.project, &run.name, stage);
            // The best trial stands for a sweep, whose trials all have the same inputs.
            let tasks = tasks.filter(|task| task.sweep_role.is_none());
            pending_tasks
                .extend(tasks.chain(state.result_task(run, stage)).map(|task| task.key.clone()));
        }
    }
}

/// Describes one input of a task. The digest is empty if it is unknown.
fn data_input(task: &Task, input: &ResolvedInput) -> DataInput {
    let may_have_changed = task.result.unverified_mounts.contains(&input.name);
    let root = match &input.source {
        ResolvedSource::Tree(root) => Some(root.to_string()),
        ResolvedSource::Mount { .. } if may_have_changed => None,
        ResolvedSource::Mount { fingerprint, .. } => fingerprint.as_ref().map(ToString::to_string),
        ResolvedSource::Image(image) => image.digest().map(|digest| digest.to_string()),
        ResolvedSource::Git { commit, .. } => Some(commit.clone()),
    };
    let source = if may_have_changed {
        format!("{} (may have changed, or differ on its node)", input.declared_source)
    } else {
        input.declared_source.clone()
    };

    DataInput {
        stage: task.stage.as_ref().map(ToString::to_string).unwrap_or_default(),
        name: input.name.clone(),
        source,
        root: root.unwrap_or_default(),
    }
}

#[cfg(test)]
mod tests {
    use runyard_state::entity::TaskResult;
    use runyard_test_state::StateFixture;
    use runyard_types::{Digest, Outcome};

    use super::*;

    #[test]
    fn lineage_omits_digest_of_mount_that_may_not_have_been_read() {
        let mut env = StateFixture::new();
        env.node("n1", &["/data"]);
        env.submit(
            "version: 3\nname: digits\nstages:\n  train: { run: 'true', inputs: { rows: 'mount:/data/rows', words: 'mount:/data/words' } }\n",
        );
        let mount = |name: &str| ResolvedInput {
            name: name.into(),
            declared_source: format!("mount:/data/{name}"),
            source: ResolvedSource::Mount {
                listing: None,
                path: format!("/data/{name}"),
                digest: false,
                fingerprint: Some(Digest::of(name.as_bytes())),
            },
            workspace_path: None,
            matrix_dir: None,
            warning: None,
            arch: None,
        };
        env.queue("digits-1/train", vec![mount("rows"), mount("words")]);
        let attempt = env.place("digits-1/train", &["n1"]);
        let result =
            TaskResult { unverified_mounts: ["rows".into()].into(), ..TaskResult::default() };
        env.finish(attempt, Outcome::Succeeded, 0, result);
        env.model();

        let project = ProjectName::default_project();
        let run = env.state.run(&project, &"digits-1".parse().expect("a run")).expect("a run");
        let model = env.state.model(&project, &"digits".parse().expect("a name")).expect("a model");
        let mut answer = LineageResponse::default();
        fill_run(&env.state, run, model.version(1).expect("a version"), &mut answer);
        let inputs = answer.data.iter().map(|input| (input.source.as_str(), input.root.clone()));
        assert_eq!(
            inputs.collect::<Vec<_>>(),
            [
                ("mount:/data/rows (may have changed, or differ on its node)", String::new()),
                ("mount:/data/words", Digest::of(b"words").to_string()),
            ]
        );
    }
}
