//! Parses a `deploy:` with `publish:`, whose model is served elsewhere.

use runyard_types::{DeploymentName, DurationMs, LEASE_DEFAULT};

use super::{DEPLOY, capture, read_duration, ready, watch};
use crate::codes::Code;
use crate::model::{Deploy, ModelRef, Protocol, Publish, ServingOptions};
use crate::read::context::{MapFields, MapShape, ReadContext};
use crate::read::draft::{StageDraft, StagePart};
use crate::read::exclusive::read_lease;
use crate::read::stage::read_command_text;
use crate::schema;
use crate::yaml::{MapEntry, YamlValue};

const TIMEOUT_DEFAULT: DurationMs = DurationMs(60 * 60_000);

const PUBLISH: MapShape = MapShape::new("`publish`", schema::deploy::Publish::KEYS);
const ALLOWED_KEYS: &[&str] = &["name", "model", "tier", "publish", "capture", "watch"];
/// The keys within the allowed blocks that only a gateway acts on.
const GATEWAY_KEYS: &[(&str, &[&str])] = &[
    ("capture", &["sample"]),
    ("watch", &["latency", "first-byte", "feedback", "fields", "warm-up"]),
];

/// Parses the keys of `deploy:` other than `name` and `model`, which are `target` if they are valid.
pub(super) fn read_published(
    cx: &mut ReadContext<'_>,
    fields: MapFields<'_>,
    target: Option<(DeploymentName, ModelRef)>,
    draft: &mut StageDraft,
) -> Option<Deploy> {
    reject_serving_keys(cx, fields);

    // Predictions become the same rows as HTTP requests do.
    let capture = capture::read_capture(cx, fields, Protocol::Http);
    let has_capture = fields.get("capture").is_some();
    let watch = fields
        .get("watch")
        .and_then(|node| watch::read_watch(cx, node, Protocol::Http, &[], has_capture))
        .unwrap_or_default();
    watch::check_drift_window(cx, fields, &watch, capture.as_ref());

    let mut command = fields.get("publish")?;
    let mut publish = Publish { timeout: TIMEOUT_DEFAULT, lease: LEASE_DEFAULT };
    if matches!(command.value, YamlValue::Map(_)) {
        let settings = cx.fields(command, &PUBLISH)?;
        publish.timeout = read_duration(cx, settings, "timeout").unwrap_or(TIMEOUT_DEFAULT);
        publish.lease = read_lease(cx, settings);
        command = settings.require(cx, "run")?;
    }
    draft.spans.insert(StagePart::Run, command.span.clone());
    let run = read_command_text(cx, command, "`publish`")?;

    let (name, model) = target?;
    Some(Deploy {
        name,
        model,
        run,
        port: None,
        ready: ready::read_ready(cx, None, Protocol::None, None).probe,
        replicas: 1,
        canary: None,
        protocol: Protocol::None,
        drain: DurationMs::ZERO,
        keep_warm: DurationMs::ZERO,
        options: Box::new(ServingOptions { watch, publish: Some(publish), ..Default::default() }),
        capture: capture.map(Box::new),
        tier: super::read_tier(cx, fields),
        priority: None,
        public: None,
    })
}

fn reject_serving_keys(cx: &mut ReadContext<'_>, fields: MapFields<'_>) {
    let keys = DEPLOY.keys.iter().filter(|key| !ALLOWED_KEYS.contains(key));
    let mut rejected: Vec<&MapEntry> = keys.filter_map(|key| fields.entry(key)).collect();
    for (block, keys) in GATEWAY_KEYS {
        if let Some(YamlValue::Map(entries)) = fields.get(block).map(|node| &node.value) {
            rejected.extend(entries.iter().filter(|entry| keys.contains(&entry.key.as_str())));
        }
    }

    for MapEntry { key, key_span, .. } in rejected {
        let message = format!("`{key}` has no effect with `publish`, which starts no server");
        cx.error(Code::KeyOutOfPlace, key_span, message);
        cx.help(format!("remove `{key}`"));
    }
}
