//! Checks the syntax, names and types of `if:` conditions, `env` values and the concurrency group.
//! A reference to another stage adds a dependency on it.

use std::collections::BTreeMap;
use std::ops::Range;

use runyard_types::{Name, StageName};

use crate::codes::Code;
use crate::diagnostic::excerpt;
use crate::expr::{Expr, ExprError, ExprErrorKind, Reference, Template, Type};
use crate::model::Param;
use crate::read::{
    LinkKind, PipelineDraft, ReadContext, StageDraft, StageLink, StagePart, TrialReference,
};

/// The fields of `git.` in expressions. All are empty outside a Git repository.
pub(crate) const GIT_NAMES: &[&str] = &["author", "branch", "commit", "message", "tag"];

/// The fields of `trigger.` in expressions.
const TRIGGER_NAMES: &[&str] = &["base_branch", "kind", "name", "pull_request", "version"];

pub(super) fn check(cx: &mut ReadContext<'_>, draft: &mut PipelineDraft) {
    let sweeps = draft.stages.iter().filter(|stage| stage.is_sweep());
    let sweeps: BTreeMap<_, _> =
        sweeps.map(|stage| (stage.stage.name.clone(), hyperparameter_types(stage))).collect();
    let scope = ExprScope {
        params: &draft.params,
        param_names: &draft.param_names,
        sweeps: &sweeps,
        stage_hyperparameters: None,
    };

    if let Some((concurrency, span)) = &draft.concurrency {
        check_concurrency_group(cx, &scope, &concurrency.group, span);
    }

    for stage in &mut draft.stages {
        let scope = ExprScope { stage_hyperparameters: sweeps.get(&stage.stage.name), ..scope };
        if let Some(text) = stage.stage.condition.clone() {
            let span = stage.span_of(&StagePart::Condition);
            check_condition(cx, &scope, stage, &text, &span);
        }
        for (key, text) in stage.stage.env.clone() {
            let span = stage.span_of(&StagePart::Env(key));
            check_env_value(cx, &scope, stage, &text, &span);
        }
        for (key, text) in stage.stage.inline_server().map(|it| it.env.clone()).unwrap_or_default()
        {
            // The server's other variables are those of its stage.
            let part = StagePart::OfServer(Box::new(StagePart::Env(key)));
            if let Some(span) = stage.spans.get(&part).cloned() {
                check_env_value(cx, &scope, stage, &text, &span);
            }
        }
    }
}

/// Returns the type of each hyperparameter. That of a conditional one is unknown, because a trial
/// that lacks it has the run's parameter or an empty string instead.
fn hyperparameter_types(stage: &StageDraft) -> BTreeMap<Name, Type> {
    let type_of = |name: &Name| {
        let parameter = stage.stage.tune.as_ref()?.parameter(name.as_str())?;
        if parameter.when.is_empty() { parameter.kind().map(Type::from) } else { None }
    };
    stage
        .hyperparameters()
        .map(|(name, _)| (name.clone(), type_of(name).unwrap_or(Type::Any)))
        .collect()
}

#[derive(Clone, Copy)]
struct ExprScope<'d> {
    params: &'d BTreeMap<Name, (Param, Range<usize>)>,
    /// All declared parameters, including the invalid ones that `params` lacks.
    param_names: &'d [(Name, Range<usize>)],
    /// The hyperparameters of each sweep.
    sweeps: &'d BTreeMap<StageName, BTreeMap<Name, Type>>,
    /// The hyperparameters of the expression's own stage, which hide parameters of the same name.
    stage_hyperparameters: Option<&'d BTreeMap<Name, Type>>,
}

impl ExprScope<'_> {
    fn hyperparameter(&self, name: &str) -> Option<Type> {
        self.stage_hyperparameters?.get(name).copied()
    }

    fn type_of(&self, reference: &Reference) -> Type {
        match reference {
            Reference::Param(name) => self.hyperparameter(name).unwrap_or_else(|| {
                self.params.get(name.as_str()).map_or(Type::Any, |(param, _)| param.kind.into())
            }),
            Reference::Trigger(name) if name == "pull_request" => Type::Int,
            Reference::Git(_)
            | Reference::Trigger(_)
            | Reference::Matrix(_)
            | Reference::StageValue { .. } => Type::String,
            Reference::Metric { .. } | Reference::BestValue { .. } => Type::Float,
            Reference::BestParam { stage, name } => {
                let sweep = self.sweeps.get(stage.as_str());
                sweep.and_then(|types| types.get(name.as_str())).copied().unwrap_or(Type::Any)
            }
        }
    }
}

fn check_condition(
    cx: &mut ReadContext<'_>,
    scope: &ExprScope<'_>,
    stage: &mut StageDraft,
    text: &str,
    span: &Range<usize>,
) {
    if text.contains("${{") {
        cx.error(
            Code::Interpolation,
            span,
            "`if` is already an expression, so it takes no `${{ }}`",
        );
        cx.help("remove `${{` and `}}`");
        return;
    }

    let expr = match Expr::parse(text) {
        Ok(expr) => expr,
        Err(error) => return report_error(cx, &error, text, span),
    };

    for (reference, range) in expr.references() {
        let reference_span = cx.substring_span(span, text, &range);
        if let Reference::Matrix(axis) = reference {
            let message = format!("`matrix.{}` is not available in `if`", excerpt(axis));
            cx.error(Code::UnknownName, &reference_span, message);
            cx.help("a condition is evaluated once for the whole stage; use `exclude` to skip matrix combinations");
        } else if let Reference::Param(name) = reference
            && scope.hyperparameter(name).is_some()
        {
            let message = format!("the hyperparameter `{name}` is not available in `if`");
            cx.error(Code::UnknownName, &reference_span, message);
            cx.help("a condition is evaluated once for the whole sweep; use `when` to skip combinations");
        } else {
            check_reference(cx, scope, stage, reference, reference_span);
        }
    }

    match expr.infer(&|reference| scope.type_of(reference)) {
        Ok(Type::Bool | Type::Any) => {}
        Ok(actual) => {
            cx.error(
                Code::ExpressionType,
                span,
                format!("`if` must be a bool, but it is {actual}"),
            );
            cx.help(match actual {
                Type::String => {
                    "add a comparison, such as `… == \"main\"`, or `… != \"\"` to test for a non-empty string"
                }
                Type::List => "add a comparison, such as `size(…) > 0` to test for a non-empty list",
                _ => "add a comparison, such as `… > 0`",
            });
        }
        Err(error) => report_error(cx, &error, text, span),
    }
}

fn check_env_value(
    cx: &mut ReadContext<'_>,
    scope: &ExprScope<'_>,
    stage: &mut StageDraft,
    text: &str,
    span: &Range<usize>,
) {
    let template = match Template::parse(text) {
        Ok(template) => template,
        Err(error) => return report_error(cx, &error, text, span),
    };

    for (reference, range) in template.references() {
        let reference_span = cx.substring_span(span, text, &range);
        check_reference(cx, scope, stage, reference, reference_span);
    }
    check_types(cx, scope, &template, text, span);
}

/// Checks the name of the concurrency group, which is rendered before any stage runs.
fn check_concurrency_group(
    cx: &mut ReadContext<'_>,
    scope: &ExprScope<'_>,
    text: &str,
    span: &Range<usize>,
) {
    const AVAILABLE_NAMES_HELP: &str = "the group is chosen when the run is submitted, so it can use only \
                             `params.*`, `git.*` and `trigger.*`";

    let template = match Template::parse(text) {
        Ok(template) => template,
        Err(error) => return report_error(cx, &error, text, span),
    };

    for (reference, range) in template.references() {
        let reference_span = cx.substring_span(span, text, &range);
        match reference {
            Reference::Param(name) => check_param(cx, scope, name, &reference_span),
            Reference::Git(name) => check_field(cx, "git", name, GIT_NAMES, &reference_span),
            Reference::Trigger(name) => {
                check_field(cx, "trigger", name, TRIGGER_NAMES, &reference_span)
            }
            Reference::Matrix(_)
            | Reference::Metric { .. }
            | Reference::StageValue { .. }
            | Reference::BestParam { .. }
            | Reference::BestValue { .. } => {
                let name = excerpt(&reference.to_string());
                cx.error(
                    Code::UnknownName,
                    &reference_span,
                    format!("`{name}` is not available in `group`"),
                );
                cx.help(AVAILABLE_NAMES_HELP);
            }
        }
    }

    if template.expressions().any(|(expr, _)| expr.asks_status()) {
        cx.error(Code::UnknownName, span, "status functions are not available in `group`");
        cx.help(AVAILABLE_NAMES_HELP);
    }
    check_types(cx, scope, &template, text, span);
}

/// Checks that each expression of a template has a value that can be inserted into a string.
fn check_types(
    cx: &mut ReadContext<'_>,
    scope: &ExprScope<'_>,
    template: &Template,
    text: &str,
    span: &Range<usize>,
) {
    for (expr, offset) in template.expressions() {
        match expr.infer(&|reference| scope.type_of(reference)) {
            Ok(Type::List) => {
                cx.error(Code::ExpressionType, span, "cannot convert a list to a string");
                cx.help("select one element, or use a literal string");
            }
            Ok(_) => {}
            Err(mut error) => {
                error.span = error.span.start + offset..error.span.end + offset;
                report_error(cx, &error, text, span);
            }
        }
    }
}

fn report_error(cx: &mut ReadContext<'_>, error: &ExprError, text: &str, span: &Range<usize>) {
    let code = match error.kind {
        ExprErrorKind::Syntax => Code::ExpressionSyntax,
        ExprErrorKind::Limit => Code::ExpressionLimit,
        ExprErrorKind::Undefined => Code::UnknownName,
        ExprErrorKind::Type | ExprErrorKind::Arithmetic => Code::ExpressionType,
    };

    let error_span = cx.substring_span(span, text, &error.span);
    cx.error(code, &error_span, format!("invalid expression: {}", error.message));
    if error.kind == ExprErrorKind::Type {
        cx.help("there are no implicit conversions: use the same type on both sides (`0.1` is a number, \
             `\"0.1\"` a string), or convert one with `int(…)`, `float(…)` or `string(…)`");
    }
}

fn check_reference(
    cx: &mut ReadContext<'_>,
    scope: &ExprScope<'_>,
    stage: &mut StageDraft,
    reference: &Reference,
    reference_span: Range<usize>,
) {
    match reference {
        Reference::Param(name) => check_param(cx, scope, name, &reference_span),
        Reference::Git(name) => check_field(cx, "git", name, GIT_NAMES, &reference_span),
        Reference::Trigger(name) => {
            check_field(cx, "trigger", name, TRIGGER_NAMES, &reference_span)
        }
        Reference::Matrix(axis) => {
            let axes = stage.stage.matrix.as_ref().map(|matrix| &matrix.axes);
            let shard = stage.stage.fan_out().is_shards().then_some(crate::Matrix::SHARD_AXIS);
            let names =
                || axes.into_iter().flat_map(|axes| axes.keys().map(Name::as_str)).chain(shard);
            if !names().any(|name| name == axis) {
                let message = format!("the stage has no matrix axis `{}`", excerpt(axis));
                cx.error(Code::UnknownName, &reference_span, message);
                cx.suggest(axis, names());
            }
        }
        Reference::Metric { stage: name, .. }
        | Reference::StageValue { stage: name, .. }
        | Reference::BestParam { stage: name, .. }
        | Reference::BestValue { stage: name } => match StageName::new(name) {
            Ok(to) => {
                let kind = LinkKind::Expression;
                let trials = match reference {
                    Reference::BestParam { name, .. } => {
                        Some(TrialReference::BestParam(name.clone()))
                    }
                    Reference::BestValue { .. } => Some(TrialReference::BestValue),
                    _ => None,
                };
                stage.links.push(StageLink {
                    to,
                    output: None,
                    trial_reference: trials,
                    span: reference_span,
                    kind,
                });
            }
            Err(error) => cx.error(Code::BadName, &reference_span, error.to_string()),
        },
    }
}

fn check_param(
    cx: &mut ReadContext<'_>,
    scope: &ExprScope<'_>,
    name: &str,
    reference_span: &Range<usize>,
) {
    let hyperparameters = || scope.stage_hyperparameters.into_iter().flat_map(BTreeMap::keys);
    let names = || {
        scope.param_names.iter().map(|(name, _)| name).chain(hyperparameters()).map(Name::as_str)
    };

    if !names().any(|declared_name| declared_name == name) {
        cx.error(
            Code::UnknownName,
            reference_span,
            format!("unknown parameter `{}`", excerpt(name)),
        );
        if let Some((sweep, _)) = scope.sweeps.iter().find(|(_, types)| types.contains_key(name)) {
            cx.help(format!(
                "only the trials of `{sweep}` have it; use `{sweep}.best.params.{name}`"
            ));
        } else if !cx.suggest(name, names()) {
            cx.help("declare it under `params:`");
        }
    }
}

fn check_field(
    cx: &mut ReadContext<'_>,
    root: &str,
    name: &str,
    fields: &[&str],
    reference_span: &Range<usize>,
) {
    if !fields.contains(&name) {
        cx.error(
            Code::UnknownName,
            reference_span,
            format!("unknown field `{root}.{}`", excerpt(name)),
        );
        if !cx.suggest(name, fields.iter().copied()) {
            cx.help(format!("available fields: {}", fields.join(", ")));
        }
    }
}
