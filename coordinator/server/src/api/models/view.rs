//! Converts models and gates to response messages.

use prost::Message as _;
use runyard_evaluation::gate::DecisionRecord;
use runyard_pipeline::StageKind;
use runyard_proto::v1;
use runyard_state::entity::{
    GateDecision, Model, ModelVersion, Run, Task, TaskState, promoted_alias,
};
use runyard_state::{ReleaseStatus, State};
use runyard_types::FrozenText;
use runyard_types::ProjectName;
use runyard_types::states::{GateStatus, ReleaseState};

use super::releases::overall_status;
use super::rollback_preview::alias_target;
use super::{gate_override, standing};
use crate::api::version_pages::PAGE_BYTES;
use crate::api::version_pages::page;
use crate::context::ServerContext;

/// The value of `before` that selects the page with the newest versions.
const FROM_NEWEST: u64 = 0;

pub(super) fn version(state: &State, model: &Model, version: &ModelVersion) -> v1::ModelVersion {
    let task = version.task.as_ref();
    let run = task.and_then(|task| task.run());
    // Fall back to the run for a version that predates the `commit` field.
    let commit = match version.commit.as_str() {
        "" => run
            .and_then(|run| state.run(&model.project, run))
            .map_or("", |run| run.git.commit.as_str()),
        commit => commit,
    };

    v1::ModelVersion {
        version: version.number,
        root: version.root.to_string(),
        run: run.map(ToString::to_string).unwrap_or_default(),
        task: task.map(ToString::to_string).unwrap_or_default(),
        created_ms: version.created_at.0,
        status: version.status.as_str().to_owned(),
        gate_record: version.gate_record.map(|record| record.to_string()).unwrap_or_default(),
        commit: commit.to_owned(),
        tuned_params: version.tuned_params.clone(),
        description: version.description.clone(),
        tags: version.tags.clone(),
        source: version.source.clone().unwrap_or_default(),
        principal: version.principal.clone(),
        bytes: version.bytes,
        files: version.files,
        // Whether a newer run had already registered a version.
        outdated: version.outdated,
        made_from: version.made_from.iter().map(ToString::to_string).collect(),
        siblings: version.siblings.iter().map(sibling).collect(),
        // `standing::complete` fills in the rest.
        ..Default::default()
    }
}

fn sibling(sibling: &runyard_state::entity::SiblingModel) -> v1::SiblingModel {
    v1::SiblingModel {
        seed: sibling.seed,
        task: sibling.task.to_string(),
        root: sibling.root.to_string(),
        bytes: sibling.bytes,
        files: sibling.files,
    }
}

/// Converts a model with as many of its newest versions as fit in a response.
pub(crate) fn model(state: &State, model: &Model) -> v1::Model {
    with_version_page(state, model, FROM_NEWEST, PAGE_BYTES)
}

/// Converts a project's models. Versions are left out only if they do not all fit in a response.
pub(super) fn list_items(state: &State, project: &ProjectName, caller: &str) -> Vec<v1::Model> {
    let models = || {
        let models = state.models.values().filter(|model| model.project == *project);
        models.filter(|model| !model.versions.is_empty())
    };
    let mut sizes = models().flat_map(|model| {
        model.versions.iter().map(|entry| version(state, model, entry).encoded_len())
    });
    let fits = sizes.try_fold(PAGE_BYTES, |remaining, size| remaining.checked_sub(size)).is_some();

    let bytes_max = if fits { PAGE_BYTES } else { PAGE_BYTES / models().count() };
    let items = models().map(|model| {
        let mut item = with_version_page(state, model, FROM_NEWEST, bytes_max);
        // Lists are polled, so only the versions that they show get their standing.
        let latest = item.versions.iter().rfind(|it| !it.outdated).map(|it| it.version);
        let shown = item.versions.iter_mut().filter(|it| {
            latest == Some(it.version)
                || model.aliases.values().any(|alias| alias.version == it.version)
        });
        standing::complete(state, model, shown);
        for (alias, name) in item.aliases.iter_mut().zip(model.aliases.keys()) {
            alias.live_undeployed = standing::is_live_undeployed(state, model, name);
            if alias.live_undeployed {
                alias.rollback_version =
                    alias_target(state, model, name, caller).unwrap_or_default();
            }
        }
        item
    });
    items.collect()
}

/// Converts a model with `bytes_max` of its versions below `before`, or of its newest if that is 0.
pub(super) fn with_version_page(
    state: &State,
    model: &Model,
    before: u64,
    bytes_max: usize,
) -> v1::Model {
    let older = model.versions.iter().rev().filter(|entry| before == 0 || entry.number < before);
    let older = older.map(|entry| (entry.number, version(state, model, entry)));
    let (versions, next_before) = page(older, usize::MAX, bytes_max);
    v1::Model { versions, next_before, ..summary(state, model) }
}

/// Converts a model without its versions.
pub(super) fn summary(state: &State, model: &Model) -> v1::Model {
    v1::Model {
        pins: super::pins::of_model(state, model),
        project: model.project.to_string(),
        name: model.name.to_string(),
        versions: Vec::new(),
        versions_total: model.versions.len() as u64,
        next_before: 0,
        findings: Vec::new(),
        aliases: model
            .aliases
            .iter()
            .map(|(name, alias)| v1::Alias {
                name: name.to_string(),
                version: alias.version,
                protected: alias.protected,
                moved_ms: alias.moves.last().map_or(0, |moved| moved.at.0),
                revision: alias.revision,
                pending: alias.is_pending(),
                live_undeployed: false,
                rollback_version: 0,
                // The pipeline whose gate first promoted to the alias.
                owner: alias.owner.as_ref().map(ToString::to_string).unwrap_or_default(),
            })
            .collect(),
    }
}

/// Converts a gate task to a response, including its decision record if it has one.
pub(crate) fn gate(ctx: &ServerContext, state: &State, task: &Task) -> v1::GateView {
    let run = task.key.run().and_then(|run| state.run(&task.key.project, run));
    let no_promote_reason = run.and_then(|run| run.policy.no_promote.as_ref());
    let mut view = v1::GateView {
        task: task.key.to_string(),
        reason: task.reason.clone(),
        no_promote: no_promote_reason.cloned().unwrap_or_default(),
        experiment: run.and_then(|run| run.policy.experiment_code()).unwrap_or_default(),
        approval_effect: run.and_then(|run| describe_approval(run, task)).unwrap_or_default(),
        ..Default::default()
    };
    let Some(gate) = &task.gate else { return view };

    view.verdict = gate.verdict.as_str().to_owned();
    let has_promoted = gate.decision == GateDecision::Passed
        && no_promote_reason.is_none()
        && !run.is_some_and(|run| is_shown_as_check(run, task))
        && gate.not_promoted.is_none();
    view.decision = if has_promoted { GateStatus::Promoted } else { gate.decision.status() }.into();
    view.objections = gate.objections.iter().map(|objection| objection.message.clone()).collect();
    // Why this gate moved no alias. `no_promote` says why the whole run may move none.
    view.not_promoted = gate.not_promoted.clone().unwrap_or_default();
    view.overridden = gate.overridden.as_ref().map(gate_override::to_message);
    // A pull request's gate is skipped if its verdict is that of the base, and then needs nobody.
    if task.state != runyard_state::entity::TaskState::Skipped {
        view.override_command = gate_override::command_line(state, &task.key).unwrap_or_default();
    }
    view.record = gate.record.to_string();
    view.approver = gate.approver.clone().unwrap_or_default();
    if !gate.reason.is_empty() {
        view.reason.clone_from(&gate.reason);
    }
    // Before state version 5, only the reason tells this from a wait because of a rollback.
    if FrozenText::GateWaitsAsInconclusive.is_in(&view.reason) {
        view.reason_kind = runyard_types::states::ReasonKind::Inconclusive.into();
    }

    if let Ok(bytes) = ctx.store.get_blob(&task.key.project, &gate.record) {
        view.record_json = String::from_utf8_lossy(&bytes).into_owned();
        if let Ok(record) = DecisionRecord::from_bytes(&bytes) {
            add_report(&mut view, &record);
        }
    }
    if let Some(ending) = describe_undone_release(state, task) {
        view.text = format!("{ending}\n\n{}", view.text);
        view.warnings.insert(0, ending);
    }
    view
}

/// Says what follows if the gate `task` is approved.
fn describe_approval(run: &Run, task: &Task) -> Option<String> {
    let stage = run.definition_of(task)?;
    let StageKind::Gate(gate) = &stage.kind else { return None };
    if let Some(reason) = &run.policy.no_promote {
        return Some(format!("The run continues, but the candidate is not promoted: {reason}."));
    }

    let deciding = &run.pipeline.promoting_gate(stage).name;
    if *deciding != stage.name {
        return Some(format!("Nothing is promoted yet: the stage `{deciding}` decides next."));
    }
    let promotion = if gate.promote.is_some() { "makes its promotion" } else { "promotes nothing" };
    Some(format!("The gate {promotion}, and the stages after it run, including any deployment."))
}

/// Adds the decision's report: as a whole, and in the parts that the web UI lays out.
fn add_report(view: &mut v1::GateView, record: &DecisionRecord) {
    view.reason = view.reason.replace(&record.summary(), &record.summary_with_cells());
    view.text = record.render_text();
    view.markdown = record.render_markdown();

    let lines = record.difference_lines().into_iter();
    view.differences = lines
        .map(|(label, text)| v1::GateDifference {
            is_unchanged: text == DecisionRecord::NO_CHANGE,
            label,
            text,
        })
        .collect();
    view.sentence = record.sentence();
    let conditions = record.checks.iter().flat_map(|check| &check.conditions);
    view.condition_remarks =
        conditions.filter_map(|it| Some((it.reason.clone(), it.remark()?))).collect();
    for remark in record.report_remarks() {
        let list = if remark.is_warning() { &mut view.warnings } else { &mut view.notes };
        list.push(remark.text);
    }
    view.warnings.extend(
        record.reasons.iter().filter(|it| FrozenText::ComparedWithStored.is_in(it)).cloned(),
    );
}

/// Returns whether a pass is shown as that of a check, because the gate has no `promote:`.
fn is_shown_as_check(run: &Run, task: &Task) -> bool {
    let Some(StageKind::Gate(gate)) = run.definition_of(task).map(|stage| &stage.kind) else {
        return false;
    };
    gate.promote.is_none()
        && !runyard_leader::stored_pipelines::shows_check_as_promotion(&run.pipeline, gate)
}

/// Says how the release of a gate that passed has ended, if it did not go live or was taken back.
fn describe_undone_release(state: &State, task: &Task) -> Option<String> {
    if task.state != TaskState::Succeeded {
        return None;
    }

    let stage = task.stage.as_ref()?;
    let run = state.run(&task.key.project, task.key.run()?)?;
    let model = promoted_alias(run.pipeline.stage(stage.as_str())?)?.name;
    let release = state.releases_of(&run.project, &model).find(|release| {
        release.run.as_ref() == Some(&run.name)
            && release.gate.as_ref().is_some_and(|(gate, _)| gate == stage)
    })?;

    let ReleaseStatus { state: outcome, detail, .. } = overall_status(state, release);
    let outcome = match outcome {
        ReleaseState::RolledBack => "rolled back",
        ReleaseState::Rejected | ReleaseState::Superseded | ReleaseState::Stopped => {
            outcome.as_str()
        }
        ReleaseState::Waiting
        | ReleaseState::Pending
        | ReleaseState::Live
        | ReleaseState::Replaced
        | ReleaseState::Staged => return None,
    };
    Some(format!("its release was then {outcome} ({detail}); see `runyard releases {model}`"))
}
