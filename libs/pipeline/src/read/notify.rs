//! Parses `notify:`. A webhook's URL and signing key are named secrets, so a value in their place
//! is never repeated in a diagnostic.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use crate::codes::Code;
use crate::model::{Notify, NotifyFormat, NotifyOn, SecretName, SecretNameError};
use crate::read::context::{MapFields, MapShape, ReadContext};
use crate::read::draft::PipelineDraft;
use crate::yaml::{YamlNode, YamlValue};

pub(crate) const NOTIFY: MapShape = MapShape {
    what: "a `notify` entry",
    keys: &["url", "format", "signing-key", "events"],
    unbuilt: &[],
};

const WEBHOOKS_MAX: usize = 16;
const EVENTS_MAX: usize = 16;

/// The secrets that webhooks use, each with its first mention.
type Mentions = BTreeMap<SecretName, Range<usize>>;

/// Parses `notify:` into `draft`.
pub(super) fn notify(cx: &mut ReadContext<'_>, node: &YamlNode, draft: &mut PipelineDraft) {
    for item in cx.one_or_many(node, "`notify`", WEBHOOKS_MAX) {
        draft.notify.extend(webhook(cx, item, &mut draft.notify_secrets));
    }
}

fn webhook(cx: &mut ReadContext<'_>, node: &YamlNode, secrets: &mut Mentions) -> Option<Notify> {
    if matches!(&node.value, YamlValue::Text(text) if text.contains('/')) {
        report_literal(cx, node, "url");
        return None;
    }
    let Some(fields) = cx.fields(node, &NOTIFY) else {
        cx.help("for example, `notify: { url: SLACK_URL }`, where `SLACK_URL` is a secret");
        return None;
    };
    let url = fields.require(cx, "url").and_then(|node| secret(cx, node, "url", secrets));
    let format = body_format(cx, fields, secrets);
    let on = fields.get("events").map_or_else(|| NotifyOn::ALL.into(), |node| events(cx, node));
    Some(Notify { url: url?, format: format?, on })
}

fn body_format(
    cx: &mut ReadContext<'_>,
    fields: MapFields<'_>,
    secrets: &mut Mentions,
) -> Option<NotifyFormat> {
    let key = fields.entry("signing-key");
    let name = key.map(|key| secret(cx, &key.node, "signing-key", secrets));
    let is_json = match fields.get("format") {
        Some(node) => cx.choice(node, "`format`", &[("slack", false), ("json", true)])?,
        None => false,
    };
    match (is_json, key) {
        (false, None) => Some(NotifyFormat::Slack),
        (true, Some(_)) => Some(NotifyFormat::Json { signing_key: name.flatten()? }),
        (true, None) => {
            let span = &fields.get("format")?.span;
            cx.error(Code::MissingKey, span, "`format: json` requires `signing-key`");
            cx.help("store a key with `runyard secrets set NAME` and add `signing-key: NAME`");
            None
        }
        (false, Some(key)) => {
            cx.error(Code::KeyOutOfPlace, &key.key_span, "`signing-key` requires `format: json`");
            cx.help("add `format: json`, or remove `signing-key`; Slack messages are not signed");
            None
        }
    }
}

fn events(cx: &mut ReadContext<'_>, node: &YamlNode) -> BTreeSet<NotifyOn> {
    let choices = NotifyOn::ALL.map(|event| (event.as_str(), event));
    let items = cx.one_or_many(node, "`events`", EVENTS_MAX);
    items.iter().filter_map(|item| cx.choice(item, "an event", &choices)).collect()
}

fn secret(
    cx: &mut ReadContext<'_>,
    node: &YamlNode,
    key: &str,
    secrets: &mut Mentions,
) -> Option<SecretName> {
    let text = cx.filled(node, &format!("`{key}`"))?;
    match SecretName::new(text) {
        Ok(name) => {
            secrets.entry(name.clone()).or_insert_with(|| node.span.clone());
            return Some(name);
        }
        Err(error @ SecretNameError::Reserved) => {
            cx.error(Code::BadName, &node.span, error.to_string());
        }
        Err(SecretNameError::Malformed) => report_literal(cx, node, key),
    }
    None
}

fn report_literal(cx: &mut ReadContext<'_>, node: &YamlNode, key: &str) {
    let message = format!("`{key}` must be the name of a secret, not its value");
    cx.error(Code::LiteralSecret, &node.span, message);
    cx.help(format!(
        "store the value as a secret with `runyard secrets set NAME`, then write `{key}: NAME`"
    ));
}
