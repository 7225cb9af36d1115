//! Checks the syntax, names and types of `if:` conditions, `env` values and the concurrency group.
//! A reference to another stage adds a dependency on it.

use std::collections::BTreeMap;
use std::ops::Range;

use runyard_types::{Name, StageName};

use crate::codes::Code;
use crate::diagnostic::shown;
use crate::expr::{Expr, ExprError, ExprErrorKind, Reference, Template, Type};
use crate::model::Param;
use crate::read::{LinkKind, PipelineDraft, ReadContext, StageDraft, StageLink, StagePart};

/// The fields of `git.` in expressions. All are empty outside a Git repository.
pub(crate) const GIT_NAMES: &[&str] = &["author", "branch", "commit", "message", "tag"];

/// The fields of `trigger.` in expressions.
const TRIGGER_NAMES: &[&str] = &["base_branch", "kind", "pull_request"];

pub(super) fn check(cx: &mut ReadContext<'_>, draft: &mut PipelineDraft) {
    let scope = ExprScope { params: &draft.params, names: &draft.param_names };
    if let Some((concurrency, span)) = &draft.concurrency {
        group(cx, &scope, &concurrency.group, span);
    }
    for stage in &mut draft.stages {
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

struct ExprScope<'d> {
    params: &'d BTreeMap<Name, (Param, Range<usize>)>,
    names: &'d [(Name, Range<usize>)],
}

impl ExprScope<'_> {
    fn type_of(&self, reference: &Reference) -> Type {
        match reference {
            Reference::Param(name) => {
                self.params.get(name.as_str()).map_or(Type::Any, |(param, _)| param.kind.into())
            }
            Reference::Trigger(name) if name == "pull_request" => Type::Int,
            Reference::Git(_)
            | Reference::Trigger(_)
            | Reference::Matrix(_)
            | Reference::StageValue { .. } => Type::String,
            Reference::Metric { .. } => Type::Float,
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
            Reference::Matrix(_) | Reference::Metric { .. } | Reference::StageValue { .. } => {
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
        Reference::Metric { stage: name, .. } | Reference::StageValue { stage: name, .. } => {
            match StageName::new(name) {
                Ok(to) => {
                    let kind = LinkKind::Expression;
                    stage.links.push(StageLink { to, output: None, span: place, kind });
                }
                Err(error) => cx.error(Code::BadName, &place, error.to_string()),
            }
        }
    }
}

fn known_param(cx: &mut ReadContext<'_>, scope: &ExprScope<'_>, name: &str, place: &Range<usize>) {
    let names = || scope.names.iter().map(|(name, _)| name.as_str());
    if !names().any(|known| known == name) {
        cx.error(Code::UnknownName, place, format!("unknown parameter `{}`", shown(name)));
        if !cx.suggest(name, names()) {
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
