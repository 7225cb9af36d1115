//! Joins each evaluation with the deploy stage under its `server:`, and checks its `model-dir:`.

use std::collections::BTreeSet;

use runyard_types::StageName;

use super::variables::{CommandOfStage, mentioned_variables};
use crate::codes::Code;
use crate::model::{ModelAt, ModelRef, Source, Stage, StageKind, data_dependencies};
use crate::private_server::with_server;
use crate::read::{LinkKind, PipelineDraft, ReadContext, StageDraft, StageLink, StagePart};

/// Maximum number of stages that copy a deploy stage under `server:`.
const SERVERS_MAX: usize = 32;
const URL_VARIABLE: &str = "RUNYARD_SERVER_URL";

pub(super) fn resolve(cx: &mut ReadContext<'_>, draft: &mut PipelineDraft) {
    // After an error, the draft may lack the gate or the deployment that a stage means.
    if cx.has_errors() {
        return;
    }
    draft.stages.iter().for_each(|stage| check_url_is_set(cx, stage));
    draft.stages.iter().for_each(|stage| check_model_dir(cx, draft, stage));

    let stages = draft.stages.iter().enumerate();
    let clients =
        Vec::from_iter(stages.filter_map(|(index, it)| Some((index, it.server.clone()?))));
    if let Some((index, _)) = clients.get(SERVERS_MAX) {
        let message = format!("more than {SERVERS_MAX} stages have `server`");
        cx.error(Code::BadServer, &draft.stages[*index].span_of(&StagePart::Server), message);
        cx.help("combine evaluations with `matrix`");
        return;
    }

    for (index, name) in clients {
        if let Some((stage, links)) = join(cx, draft, &draft.stages[index], &name) {
            draft.stages[index].stage = stage;
            draft.stages[index].links.extend(links);
        }
    }
}

/// Returns `client` with the server of the stage `name`, and the links to what that server reads.
fn join(
    cx: &mut ReadContext<'_>,
    draft: &PipelineDraft,
    client: &StageDraft,
    name: &StageName,
) -> Option<(Stage, Vec<StageLink>)> {
    let span = client.span_of(&StagePart::Server);
    let Some(server) = draft.stages.iter().find(|it| it.stage.name == *name) else {
        cx.error(Code::UnknownStage, &span, format!("unknown stage `{name}`"));
        if !cx.suggest(name.as_str(), draft.stages.iter().map(|it| it.stage.name.as_str())) {
            cx.help("name the deploy stage, not its deployment");
        }
        return None;
    };
    if !evaluates_one_model(draft, &client.stage) {
        cx.error(
            Code::BadServer,
            &span,
            "`server` needs exactly one stored model under `evaluates`",
        );
        cx.help(
            "name an output of a stage without `matrix`, as in `evaluates: { model: train.model }`; \
             for any other server, write `server: { run: COMMAND }`",
        );
        return None;
    }

    match with_server(&client.stage, &server.stage, &promoted_aliases(draft, &client.stage.name)) {
        Ok(joined) => {
            let read = data_dependencies(&joined);
            let links = server.links.iter();
            let links =
                links.filter(|link| link.kind != LinkKind::Needs && read.contains(&link.to));
            Some((joined, links.cloned().collect()))
        }
        Err(message) => {
            cx.error(Code::BadServer, &span, message);
            cx.related(&server.span, "stage defined here");
            cx.help(
                "`server` names a deploy stage that serves the alias under the gate's `promote`, as \
                 its `model` or as a `model://` input",
            );
            None
        }
    }
}

fn check_model_dir(cx: &mut ReadContext<'_>, draft: &PipelineDraft, stage: &StageDraft) {
    let Some(place) = stage.stage.model_places.first() else { return };
    let span = stage.span_of(&StagePart::ModelDir);
    if place.input.is_some() && !evaluates_one_model(draft, &stage.stage) {
        let message = "`model-dir` needs exactly one stored model under `evaluates`";
        cx.error(Code::KeyOutOfPlace, &span, message);
        cx.help("give each model its own path, with `{ from: SOURCE, at: PATH }`");
    }
}

fn evaluates_one_model(draft: &PipelineDraft, stage: &Stage) -> bool {
    let model = stage.evaluates.first().and_then(|name| stage.inputs.get(name));
    model.filter(|_| stage.evaluates.len() == 1).is_some_and(|model| {
        let producer = draft.stages.iter().find(|it| Some(&it.stage.name) == model.source.stage());
        producer.is_none_or(|producer| !producer.stage.fan_out().is_matrix_or_shards())
            && !matches!(
                model.source,
                Source::Mount { .. } | Source::Dataset(_) | Source::TopTrials { .. }
            )
    })
}

/// Returns the aliases to which gates promote the model of `evaluation`, or else the model for which
/// it is the baseline.
fn promoted_aliases(draft: &PipelineDraft, evaluation: &StageName) -> BTreeSet<ModelRef> {
    let stages = || draft.stages.iter().map(|it| &it.stage);
    let gates = Vec::from_iter(stages().filter_map(|stage| {
        let StageKind::Gate(gate) = &stage.kind else { return None };
        Some(gate)
    }));
    let aliases_of = |names: BTreeSet<&StageName>| -> BTreeSet<ModelRef> {
        let evaluations = stages().filter(|stage| names.contains(&stage.name));
        let outputs = BTreeSet::from_iter(evaluations.filter_map(|it| {
            let (Source::Output { stage, output } | Source::BestTrial { stage, output }) =
                &it.inputs.get(it.evaluates.first()?)?.source
            else {
                return None;
            };
            Some((stage, output))
        }));
        (gates.iter().filter_map(|gate| gate.promote.as_ref()))
            .filter(|promote| outputs.contains(&(&promote.stage, &promote.output)))
            .map(|it| ModelRef { name: it.model.clone(), at: ModelAt::Alias(it.alias.clone()) })
            .collect()
    };

    let own = aliases_of(BTreeSet::from([evaluation]));
    if !own.is_empty() {
        return own;
    }
    let comparing = gates.iter().filter(|gate| gate.against_results.as_ref() == Some(evaluation));
    aliases_of(comparing.map(|gate| &gate.results).collect())
}

fn check_url_is_set(cx: &mut ReadContext<'_>, stage: &StageDraft) {
    let only_expansions = true;
    if !stage.spans.contains_key(&StagePart::Server)
        && let Some(command) = &stage.stage.run
        && mentioned_variables(command, only_expansions).any(|word| word == URL_VARIABLE)
    {
        CommandOfStage::own(stage, command).report_unset(cx, URL_VARIABLE);
        cx.help("define a server under `server`, or name a deploy stage there");
    }
}
