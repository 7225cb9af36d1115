//! Parses `notify:`. A webhook's URL and signing key are named secrets, so a value in their place
//! is never repeated in a diagnostic.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use crate::codes::Code;
use crate::model::{Notify, NotifyFormat, NotifyOn, SecretName, SecretNameError};
use crate::read::context::{MapFields, MapShape, ReadContext};
use crate::read::draft::PipelineDraft;
use crate::schema;
use crate::yaml::{YamlNode, YamlValue};

const NOTIFY: MapShape = MapShape::new("a `notify` entry", schema::Notify::KEYS);

const WEBHOOKS_MAX: usize = 16;
const EVENTS_MAX: usize = 16;

/// The secrets that webhooks use, each with its first mention.
type SecretSpans = BTreeMap<SecretName, Range<usize>>;

/// Parses `notify:` into `draft`.
pub(super) fn read_notify(cx: &mut ReadContext<'_>, node: &YamlNode, draft: &mut PipelineDraft) {
    for item in cx.one_or_many(node, "`notify`", WEBHOOKS_MAX) {
        draft.notify.extend(read_webhook(cx, item, &mut draft.notify_secrets));
    }
}

fn read_webhook(
    cx: &mut ReadContext<'_>,
    node: &YamlNode,
    secrets: &mut SecretSpans,
) -> Option<Notify> {
    if matches!(&node.value, YamlValue::Text(text) if text.contains('/')) {
        report_literal(cx, node, "url");
        return None;
    }
    let Some(fields) = cx.fields(node, &NOTIFY) else {
        cx.help("for example, `notify: { url: SLACK_URL }`, where `SLACK_URL` is a secret");
        return None;
    };

    let url = fields.require(cx, "url").and_then(|node| read_secret(cx, node, "url", secrets));
    let format = read_body_format(cx, fields, secrets);
    let event_set =
        fields.get("events").map_or_else(|| NotifyOn::ALL.into(), |node| read_events(cx, node));
    Some(Notify { url: url?, format: format?, on: event_set })
}

fn read_body_format(
    cx: &mut ReadContext<'_>,
    fields: MapFields<'_>,
    secrets: &mut SecretSpans,
) -> Option<NotifyFormat> {
    let signing_key_entry = fields.entry("signing-key");
    let signing_key = signing_key_entry
        .map(|signing_key_entry| read_secret(cx, &signing_key_entry.node, "signing-key", secrets));
    let is_json = match fields.get("format") {
        Some(node) => cx.choice(node, "`format`", &[("slack", false), ("json", true)])?,
        None => false,
    };

    match (is_json, signing_key_entry) {
        (false, None) => Some(NotifyFormat::Slack),
        (true, Some(_)) => Some(NotifyFormat::Json { signing_key: signing_key.flatten()? }),
        (true, None) => {
            let span = &fields.get("format")?.span;
            cx.error(Code::MissingKey, span, "`format: json` requires `signing-key`");
            cx.help("store a key with `runyard secrets set NAME` and add `signing-key: NAME`");
            None
        }
        (false, Some(signing_key_entry)) => {
            cx.error(
                Code::KeyOutOfPlace,
                &signing_key_entry.key_span,
                "`signing-key` requires `format: json`",
            );
            cx.help("add `format: json`, or remove `signing-key`; Slack messages are not signed");
            None
        }
    }
}

fn read_events(cx: &mut ReadContext<'_>, node: &YamlNode) -> BTreeSet<NotifyOn> {
    let choices = NotifyOn::ALL.map(|event| (event.as_str(), event));
    let items = cx.one_or_many(node, "`events`", EVENTS_MAX);
    items.iter().filter_map(|item| cx.choice(item, "an event", &choices)).collect()
}

fn read_secret(
    cx: &mut ReadContext<'_>,
    node: &YamlNode,
    key: &str,
    secrets: &mut SecretSpans,
) -> Option<SecretName> {
    let text = cx.non_blank(node, &format!("`{key}`"))?;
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
