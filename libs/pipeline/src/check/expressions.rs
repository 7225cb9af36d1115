//! Checks the syntax, names and types of `if:` conditions, `env` values and the concurrency group.
//! A reference to another stage adds a dependency on it.

use std::collections::BTreeMap;
use std::ops::Range;

use runyard_types::{Name, StageName};

use crate::codes::Code;
use crate::diagnostic::shown;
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
    let scope =
        ExprScope { params: &draft.params, names: &draft.param_names, sweeps: &sweeps, own: None };
    if let Some((concurrency, span)) = &draft.concurrency {
        group(cx, &scope, &concurrency.group, span);
    }
    for stage in &mut draft.stages {
        let scope = ExprScope { own: sweeps.get(&stage.stage.name), ..scope };
        if let Some(text) = stage.stage.condition.clone() {
            let span = stage.spot(&StagePart::Condition);
            condition(cx, &scope, stage, &text, &span);
        }
        for (key, text) in stage.stage.env.clone() {
            let span = stage.spot(&StagePart::Env(key));
            variable(cx, &scope, stage, &text, &span);
        }
    }
}

/// Returns the type of each hyperparameter. That of a conditional one is unknown, because a trial
/// that lacks it has the run's parameter or an empty string instead.
fn hyperparameter_types(stage: &StageDraft) -> BTreeMap<Name, Type> {
    let kind = |name: &Name| {
        let parameter = stage.stage.tune.as_ref()?.parameter(name.as_str())?;
        parameter.kind().filter(|_| parameter.when.is_empty()).map(Type::from)
    };
    stage
        .hyperparameters()
        .map(|(name, _)| (name.clone(), kind(name).unwrap_or(Type::Any)))
        .collect()
}

#[derive(Clone, Copy)]
struct ExprScope<'d> {
    params: &'d BTreeMap<Name, (Param, Range<usize>)>,
    names: &'d [(Name, Range<usize>)],
    /// The hyperparameters of each sweep.
    sweeps: &'d BTreeMap<StageName, BTreeMap<Name, Type>>,
    /// The hyperparameters of the expression's own stage, which hide parameters of the same name.
    own: Option<&'d BTreeMap<Name, Type>>,
}

impl ExprScope<'_> {
    fn hyperparameter(&self, name: &str) -> Option<Type> {
        self.own?.get(name).copied()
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

fn condition(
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
            "`if` is already an expression; `${{ }}` is only allowed in `env:`",
        );
        cx.help("remove `${{` and `}}`");
        return;
    }
    let expr = match Expr::parse(text) {
        Ok(expr) => expr,
        Err(error) => return report(cx, &error, text, span),
    };
    for (reference, at) in expr.references() {
        let place = cx.inner(span, text, &at);
        if let Reference::Matrix(axis) = reference {
            let message = format!("`matrix.{}` is not available in `if`", shown(axis));
            cx.error(Code::UnknownName, &place, message);
            cx.help("a condition is evaluated once for the whole stage; use `exclude` to skip matrix combinations");
        } else if let Reference::Param(name) = reference
            && scope.hyperparameter(name).is_some()
        {
            let message = format!("the hyperparameter `{name}` is not available in `if`");
            cx.error(Code::UnknownName, &place, message);
            cx.help("a condition is evaluated once for the whole sweep; use `when` to skip combinations");
        } else {
            known(cx, scope, stage, reference, place);
        }
    }
    match expr.infer(&|reference| scope.type_of(reference)) {
        Ok(Type::Bool | Type::Any) => {}
        Ok(other) => {
            cx.error(Code::ExpressionType, span, format!("`if` must be a bool, but it is {other}"));
            cx.help(match other {
                Type::String => {
                    "add a comparison, such as `… == \"main\"`, or `… != \"\"` to test for a non-empty string"
                }
                Type::List => "add a comparison, such as `size(…) > 0` to test for a non-empty list",
                _ => "add a comparison, such as `… > 0`",
            });
        }
        Err(error) => report(cx, &error, text, span),
    }
}

fn variable(
    cx: &mut ReadContext<'_>,
    scope: &ExprScope<'_>,
    stage: &mut StageDraft,
    text: &str,
    span: &Range<usize>,
) {
    let template = match Template::parse(text) {
        Ok(template) => template,
        Err(error) => return report(cx, &error, text, span),
    };
    for (reference, at) in template.references() {
        let place = cx.inner(span, text, &at);
        known(cx, scope, stage, reference, place);
    }
    check_types(cx, scope, &template, text, span);
}

/// Checks the name of the concurrency group, which is rendered before any stage runs.
fn group(cx: &mut ReadContext<'_>, scope: &ExprScope<'_>, text: &str, span: &Range<usize>) {
    const AVAILABLE: &str = "the group is chosen when the run is submitted, so it can use only \
                             `params.*`, `git.*` and `trigger.*`";
    let template = match Template::parse(text) {
        Ok(template) => template,
        Err(error) => return report(cx, &error, text, span),
    };
    for (reference, at) in template.references() {
        let place = cx.inner(span, text, &at);
        match reference {
            Reference::Param(name) => known_param(cx, scope, name, &place),
            Reference::Git(name) => known_field(cx, "git", name, GIT_NAMES, &place),
            Reference::Trigger(name) => known_field(cx, "trigger", name, TRIGGER_NAMES, &place),
            Reference::Matrix(_)
            | Reference::Metric { .. }
            | Reference::StageValue { .. }
            | Reference::BestParam { .. }
            | Reference::BestValue { .. } => {
                let name = shown(&reference.to_string());
                cx.error(
                    Code::UnknownName,
                    &place,
                    format!("`{name}` is not available in `group`"),
                );
                cx.help(AVAILABLE);
            }
        }
    }
    if template.expressions().any(|(expr, _)| expr.asks_status()) {
        cx.error(Code::UnknownName, span, "status functions are not available in `group`");
        cx.help(AVAILABLE);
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
    for (expr, at) in template.expressions() {
        match expr.infer(&|reference| scope.type_of(reference)) {
            Ok(Type::List) => {
                cx.error(Code::ExpressionType, span, "cannot convert a list to a string");
                cx.help("select one element, or use a literal string");
            }
            Ok(_) => {}
            Err(mut error) => {
                error.span = error.span.start + at..error.span.end + at;
                report(cx, &error, text, span);
            }
        }
    }
}

fn report(cx: &mut ReadContext<'_>, error: &ExprError, text: &str, span: &Range<usize>) {
    let code = match error.kind {
        ExprErrorKind::Syntax => Code::ExpressionSyntax,
        ExprErrorKind::Limit => Code::ExpressionLimit,
        ExprErrorKind::Undefined => Code::UnknownName,
        ExprErrorKind::Type | ExprErrorKind::Arithmetic => Code::ExpressionType,
    };
    let place = cx.inner(span, text, &error.span);
    cx.error(code, &place, format!("invalid expression: {}", error.message));
    if error.kind == ExprErrorKind::Type {
        cx.help("there are no implicit conversions: use the same type on both sides (`0.1` is a number, \
             `\"0.1\"` a string), or convert one with `int(…)`, `float(…)` or `string(…)`");
    }
}

fn known(
    cx: &mut ReadContext<'_>,
    scope: &ExprScope<'_>,
    stage: &mut StageDraft,
    reference: &Reference,
    place: Range<usize>,
) {
    match reference {
        Reference::Param(name) => known_param(cx, scope, name, &place),
        Reference::Git(name) => known_field(cx, "git", name, GIT_NAMES, &place),
        Reference::Trigger(name) => known_field(cx, "trigger", name, TRIGGER_NAMES, &place),
        Reference::Matrix(axis) => {
            let axes = stage.stage.matrix.as_ref().map(|matrix| &matrix.axes);
            let names = || axes.into_iter().flat_map(|axes| axes.keys().map(Name::as_str));
            if !names().any(|known| known == axis) {
                let message = format!("the stage has no matrix axis `{}`", shown(axis));
                cx.error(Code::UnknownName, &place, message);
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
                stage.links.push(StageLink { to, output: None, trials, span: place, kind });
            }
            Err(error) => cx.error(Code::BadName, &place, error.to_string()),
        },
    }
}

fn known_param(cx: &mut ReadContext<'_>, scope: &ExprScope<'_>, name: &str, place: &Range<usize>) {
    let own = || scope.own.into_iter().flat_map(BTreeMap::keys);
    let names = || scope.names.iter().map(|(name, _)| name).chain(own()).map(Name::as_str);
    if !names().any(|known| known == name) {
        cx.error(Code::UnknownName, place, format!("unknown parameter `{}`", shown(name)));
        if let Some((sweep, _)) = scope.sweeps.iter().find(|(_, types)| types.contains_key(name)) {
            cx.help(format!(
                "only the trials of `{sweep}` have it; use `{sweep}.best.params.{name}`"
            ));
        } else if !cx.suggest(name, names()) {
            cx.help("declare it under `params:`");
        }
    }
}

fn known_field(
    cx: &mut ReadContext<'_>,
    root: &str,
    name: &str,
    fields: &[&str],
    place: &Range<usize>,
) {
    if !fields.contains(&name) {
        cx.error(Code::UnknownName, place, format!("unknown field `{root}.{}`", shown(name)));
        if !cx.suggest(name, fields.iter().copied()) {
            cx.help(format!("available fields: {}", fields.join(", ")));
        }
    }
}
