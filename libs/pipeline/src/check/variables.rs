//! Checks for unused parameters and for variables that will not be set. The first is only a warning,
//! because a script can read its environment in ways that are not visible here.

use std::collections::{BTreeMap, BTreeSet};

use runyard_types::{Name, StageName};

use crate::codes::Code;
use crate::env::{input_variable, matrix_variable, param_variable};
use crate::expr::{Expr, Reference, Template};
use crate::model::{InlineServer, Stage};
use crate::read::{PipelineDraft, ReadContext, StageDraft, StagePart};

pub(super) fn check(cx: &mut ReadContext<'_>, draft: &PipelineDraft) {
    let param_variables: Vec<_> =
        draft.param_names.iter().map(|(name, _)| param_variable(name)).collect();
    // The sweep and name of each hyperparameter, by its variable.
    let mut hyperparameters = BTreeMap::new();
    for stage in &draft.stages {
        let names = stage.hyperparameters().map(|(name, _)| name);
        hyperparameters.extend(names.map(|name| (param_variable(name), (&stage.stage.name, name))));
    }

    for stage in &draft.stages {
        for command in CommandOfStage::all(stage) {
            check_variables_are_set(cx, &command, &param_variables, &hyperparameters);
        }
    }
    warn_unused_parameters(cx, draft);
}

fn warn_unused_parameters(cx: &mut ReadContext<'_>, draft: &PipelineDraft) {
    let usages: Vec<_> = draft
        .stages
        .iter()
        .map(|stage| (stage, ParameterUsage::from_stage(&stage.stage)))
        .collect();
    for (stage, usage) in &usages {
        for (name, span) in stage.hyperparameters() {
            let variable = param_variable(name);
            if stage.stage.tune.is_some() && !usage.includes(name, &variable) {
                let message = format!("hyperparameter `{name}` is not referenced by its stage");
                cx.warn(Code::UnusedParameter, span, message);
                cx.help(format!("use `${variable}` in the command, or set `args`"));
            }
        }
    }

    let group = draft.concurrency.as_ref().map(|(concurrency, _)| &concurrency.group);
    let group_params: BTreeSet<_> =
        group.into_iter().flat_map(|text| template_params(text)).collect();
    for (name, span) in
        draft.param_names.iter().filter(|(name, _)| !group_params.contains(name.as_str()))
    {
        if cx.choices.referenced.contains(name) {
            continue;
        }

        let variable = param_variable(name);
        let using_stages = || usages.iter().filter(|(_, usage)| usage.includes(name, &variable));
        if using_stages().any(|(stage, _)| !is_overridden(&stage.stage, name)) {
            continue;
        }

        if let Some((sweep, _)) = using_stages().next() {
            let sweep = &sweep.stage.name;
            let message =
                format!("parameter `{name}` has no effect: each trial of `{sweep}` has its own");
            cx.warn(Code::UnusedParameter, span, message);
            cx.help("remove it, or try its value first with `start-with`");
        } else {
            let message = format!("parameter `{name}` is not referenced by any stage");
            cx.warn(Code::UnusedParameter, span, message);
            cx.help(format!("use `${variable}` in a command or a script, or remove the parameter"));
        }
    }
}

/// Returns whether every trial of `stage` has its own value of the parameter.
fn is_overridden(stage: &Stage, name: &Name) -> bool {
    let parameter = stage.tune.as_ref().and_then(|tune| tune.parameter(name.as_str()));
    // With `when` conditions, only some trials have it.
    parameter.is_some_and(|parameter| parameter.when.is_empty())
}

/// The parameters that a stage visibly uses.
struct ParameterUsage<'s> {
    appends_all_params: bool,
    in_expressions: BTreeSet<String>,
    in_test: BTreeSet<&'s Name>,
    variables: BTreeSet<&'s str>,
}

impl<'s> ParameterUsage<'s> {
    fn from_stage(stage: &'s Stage) -> Self {
        let mut in_expressions: BTreeSet<_> = stage
            .own_definitions()
            .flat_map(|it| it.env.values())
            .flat_map(|text| template_params(text))
            .collect();
        if let Some(expr) = stage.condition.as_deref().and_then(|text| Expr::parse(text).ok()) {
            in_expressions
                .extend(expr.references().filter_map(|(reference, _)| param_name(reference)));
        }

        // Also count mentions without `$`, such as `os.environ["RUNYARD_PARAM_LR"]`.
        let only_expansions = false;
        let commands = stage.own_definitions().filter_map(Stage::command);
        let variables = commands.flat_map(|it| mentioned_variables(it, only_expansions)).collect();
        let in_test = stage.test_params().collect();
        Self { appends_all_params: stage.args.is_some(), in_expressions, in_test, variables }
    }

    fn includes(&self, name: &Name, variable: &str) -> bool {
        self.appends_all_params
            || self.in_expressions.contains(name.as_str())
            || self.in_test.contains(name)
            || self.variables.contains(variable)
    }
}

/// Returns the parameters that a template refers to.
fn template_params(text: &str) -> Vec<String> {
    let Ok(template) = Template::parse(text) else { return Vec::new() };
    template.references().filter_map(|(reference, _)| param_name(reference)).collect()
}

fn param_name(reference: &Reference) -> Option<String> {
    match reference {
        Reference::Param(name) => Some(name.clone()),
        _ => None,
    }
}

/// Returns the `RUNYARD_…` words in a command. If `only_expansions` is set, returns only those
/// preceded by `$` or `${`.
pub(super) fn mentioned_variables(
    command: &str,
    only_expansions: bool,
) -> impl Iterator<Item = &str> {
    command.match_indices("RUNYARD_").filter_map(move |(offset, _)| {
        let before = &command[..offset];
        if only_expansions && !before.ends_with('$') && !before.ends_with("${") {
            return None;
        }

        let word = &command[offset..];
        let end = word.find(|c: char| !c.is_ascii_alphanumeric() && c != '_');
        Some(&word[..end.unwrap_or(word.len())])
    })
}

/// The command of a stage, or of its inline server.
pub(super) struct CommandOfStage<'d> {
    stage: &'d StageDraft,
    text: &'d str,
    /// Set for the server's command.
    server: Option<&'d InlineServer>,
}

impl<'d> CommandOfStage<'d> {
    pub(super) fn own(stage: &'d StageDraft, text: &'d str) -> Self {
        Self { stage, text, server: None }
    }

    fn all(stage: &'d StageDraft) -> impl Iterator<Item = Self> {
        let own = stage.stage.command().map(|text| Self::own(stage, text));
        let of_server = stage.stage.server.as_deref().and_then(|server| {
            Some(Self {
                stage,
                text: server.stage.command()?,
                server: Some(server.inline.as_ref()?),
            })
        });
        own.into_iter().chain(of_server)
    }

    /// Reports that the variable `word`, which the command reads, will not be set. The shell would
    /// silently leave it empty, so that is a warning only if the command provides for it.
    pub(super) fn report_unset(&self, cx: &mut ReadContext<'_>, word: &str) {
        let name = &self.stage.stage.name;
        let (place, part) = match self.server {
            Some(_) => {
                (format!("the server of `{name}`"), StagePart::OfServer(Box::new(StagePart::Run)))
            }
            None => (format!("`{name}`"), StagePart::Run),
        };
        let offset = self.text.find(word).unwrap_or(0);
        let span = cx.substring_span(
            &self.stage.span_of(&part),
            self.text,
            &(offset..offset + word.len()),
        );
        let message = format!("`${word}` will not be set in {place}");
        let mut braced_uses = self.text.split("${").skip(1).filter_map(|it| it.strip_prefix(word));
        if braced_uses.any(|rest| rest.trim_start_matches(':').starts_with(['-', '+', '='])) {
            cx.warn(Code::UnknownVariable, &span, message);
        } else {
            cx.refuse(Code::UnknownVariable, &span, &message);
        }
    }
}

fn check_variables_are_set(
    cx: &mut ReadContext<'_>,
    command: &CommandOfStage<'_>,
    param_variables: &[String],
    hyperparameters: &BTreeMap<String, (&StageName, &Name)>,
) {
    let stage = command.stage;
    let gets_input = |name| command.server.is_none_or(|server| server.inputs.contains(name));
    let stage_variables = stage.spans.keys().filter_map(|part| match part {
        StagePart::Input(name) if gets_input(name) => Some(input_variable(name)),
        StagePart::Axis(name) => Some(matrix_variable(name)),
        StagePart::Matrix if stage.stage.fan_out().is_shards() => {
            Name::new(crate::Matrix::SHARD_AXIS).ok().as_ref().map(matrix_variable)
        }
        StagePart::Hyperparameter(name) => Some(param_variable(name)),
        _ => None,
    });
    let defined_variables: BTreeSet<_> =
        stage_variables.chain(param_variables.iter().cloned()).collect();

    let mut already_warned = BTreeSet::new();
    let only_expansions = true;
    for word in mentioned_variables(command.text, only_expansions) {
        if command.server.is_some() && word == "RUNYARD_MODEL" {
            command.report_unset(cx, word);
            cx.help("declare the model under the stage's `inputs`, and use `$RUNYARD_INPUT_NAME`");
        }
        let needs_declaration = ["RUNYARD_INPUT_", "RUNYARD_PARAM_", "RUNYARD_MATRIX_"]
            .iter()
            .any(|prefix| word.starts_with(prefix));
        if !needs_declaration || defined_variables.contains(word) || !already_warned.insert(word) {
            continue;
        }

        command.report_unset(cx, word);
        if let Some((sweep, name)) = hyperparameters.get(word) {
            cx.help(format!(
                "only the trials of `{sweep}` have it; set a variable to `${{{{ {sweep}.best.params.{name} }}}}` \
                 under `env:`"
            ));
            continue;
        }

        let suggestion =
            crate::diagnostic::closest_match(word, defined_variables.iter().map(String::as_str));
        // All candidates share a prefix, which inflates their similarity, so also require a small
        // edit distance.
        match suggestion.filter(|suggestion| strsim::levenshtein(suggestion, word) <= 3) {
            Some(suggestion) => cx.help(format!("did you mean `${suggestion}`?")),
            None => cx.help("declare the corresponding input, parameter or matrix axis"),
        }
    }
}
