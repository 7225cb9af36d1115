//! Parses a stage's `deploy:` block.

mod capture;
mod extra_args;
mod gateway;
mod model_names;
mod preset;
mod publish;
mod ready;
mod replicas;
mod rollout;
mod vllm_flags;
mod watch;

use runyard_types::{DeploymentName, DurationMs, TrafficSettings};

use self::extra_args::{ExtraArgs, read_extra_args};
use self::preset::PresetSettings;
use crate::codes::Code;
use crate::model::{Deploy, Listener, Protocol, ServingOptions, Source, Tier};
use crate::read::context::{MapFields, MapShape, ReadContext};
use crate::read::data::{read_inputs, read_model_ref};
use crate::read::draft::{StageDraft, StagePart};
use crate::read::stage::read_command_text;
use crate::schema;
use crate::yaml::{YamlNode, YamlValue};

const DRAIN_DEFAULT: DurationMs = DurationMs(5 * 60_000);
const KEEP_WARM_DEFAULT: DurationMs = DurationMs(10 * 60_000);

const DEPLOY: MapShape = MapShape::new("`deploy`", schema::deploy::Deploy::KEYS);

/// Parses `deploy:`.
pub(crate) fn read_deploy(
    cx: &mut ReadContext<'_>,
    node: &YamlNode,
    draft: &mut StageDraft,
) -> Option<Deploy> {
    let fields = cx.fields(node, &DEPLOY)?;
    let name = fields.require(cx, "name").and_then(|node| {
        draft.spans.insert(StagePart::Deployment, node.span.clone());
        cx.name(node, "`name`", DeploymentName::new)
    });
    let model = fields.require(cx, "model").and_then(|node| {
        let text = cx.non_blank(node, "`model`")?;
        read_model_ref(cx, node, text)
    });
    if fields.get("publish").is_some() {
        return publish::read_published(cx, fields, name.zip(model), draft);
    }

    let protocol =
        fields.get("protocol").map_or(Some(Protocol::Http), |node| read_protocol(cx, node))?;
    let traffic =
        fields.get("gateway").and_then(|node| gateway::read_gateway(cx, node)).unwrap_or_default();

    let served_name =
        fields.get("served-name").and_then(|node| model_names::read_served_name(cx, node));
    let mut extra_args = read_preset_args(cx, fields);
    let preset = match fields.get("preset") {
        Some(node) => {
            let name = served_name.as_deref().or(name.as_ref().map(DeploymentName::as_str))?;
            // vLLM takes several names, and needs the one that gateways send.
            extra_args.include_value("--served-model-name", name);
            let settings = PresetSettings {
                name,
                stage: &draft.stage,
                protocol,
                request_timeout: traffic.timeout,
                extra_args: &extra_args,
            };
            Some(preset::read_preset(cx, node, &settings)?)
        }
        None => None,
    };

    let has_image = draft.stage.image.is_some();
    let command = match (fields.get("run"), &preset) {
        (None, Some(preset)) => Some(preset.command.clone()),
        // Use the image's default command.
        (None, None) if has_image => Some(String::new()),
        _ => fields.require(cx, "run").and_then(|node| {
            draft.spans.insert(StagePart::Run, node.span.clone());
            read_command_text(cx, node, "`run`")
        }),
    };
    let port = match fields.get("port") {
        Some(node) if protocol != Protocol::None => read_port(cx, node, draft),
        _ if has_image => preset.as_ref().map(|preset| preset.port),
        _ => None,
    };

    let capture = capture::read_capture(cx, fields, protocol);
    let readiness = ready::read_ready(cx, fields.get("ready"), protocol, preset.as_ref());
    let rollout = fields
        .get("rollout")
        .and_then(|node| rollout::read_rollout(cx, node, fields.get("capture").is_some()))
        .unwrap_or_default();
    let mut watch = fields
        .get("watch")
        .and_then(|node| {
            let has_capture = fields.get("capture").is_some();
            watch::read_watch(cx, node, protocol, &rollout.steps, has_capture)
        })
        .unwrap_or_default();
    if protocol != Protocol::None {
        watch::make_feedback_optional(fields, &mut watch);
    }
    watch::check_drift_window(cx, fields, &watch, capture.as_ref());
    let replicas = fields
        .get("replicas")
        .and_then(|node| replicas::read_replicas(cx, node, protocol, &traffic));
    let (replicas, autoscale) = replicas.unwrap_or((1, None));

    let drain = read_duration_or_zero(cx, fields, "drain").unwrap_or(DRAIN_DEFAULT);
    let keep_warm = read_duration_or_zero(cx, fields, "keep-warm").unwrap_or(match protocol {
        Protocol::Http | Protocol::Grpc => KEEP_WARM_DEFAULT,
        // A worker that is kept warm would go on taking work with the old model.
        Protocol::None => DurationMs(0),
    });

    if protocol == Protocol::None {
        let keys = ["port", "rollout", "watch", "gateway", "keep-warm", "public"];
        reject_keys(cx, fields, &keys, "with `protocol: none`, which takes no requests");
    }

    if protocol != Protocol::Http {
        reject_keys(cx, fields, &["adapters", "served-name"], "without `protocol: http`");
    }
    let adapters = fields.get("adapters").map(|node| model_names::read_adapters(cx, node));

    // A rollout of one plain canary step is stored in `canary`, as release 0.1.0 did, and any other
    // in `steps`.
    let canary = rollout.single_canary();
    let options = ServingOptions {
        steps: if canary.is_some() { Vec::new() } else { rollout.steps },
        autoscale,
        ready_check: readiness.check,
        health_service: readiness.health_service,
        traffic: TrafficSettings { sticky_header: rollout.sticky_header, served_name, ..traffic },
        watch,
        min_requests: rollout.min_requests,
        replay: rollout.replay,
        max_changed_permille: rollout.max_changed_permille,
        publish: None,
        adapters,
    };
    Some(Deploy {
        name: name?,
        model: model?,
        run: command?,
        port,
        ready: readiness.probe,
        replicas,
        canary,
        protocol,
        drain,
        keep_warm,
        options: Box::new(options),
        capture: capture.map(Box::new),
        tier: read_tier(cx, fields),
        priority: None,
        public: fields.get("public").and_then(|node| cx.boolean(node, "`public`")),
    })
}

/// Parses the `port`, `protocol` and `ready` of an inline server.
pub(super) fn read_listener(
    cx: &mut ReadContext<'_>,
    fields: MapFields<'_>,
    server: &StageDraft,
) -> Option<Listener> {
    const PROTOCOLS: &[(&str, Protocol)] = &[("http", Protocol::Http), ("grpc", Protocol::Grpc)];

    let protocol = match fields.get("protocol") {
        Some(node) => cx.choice(node, "`protocol`", PROTOCOLS)?,
        None => Protocol::Http,
    };
    let readiness = ready::read_ready(cx, fields.get("ready"), protocol, None);
    Some(Listener {
        port: fields.get("port").and_then(|node| read_port(cx, node, server)),
        protocol,
        ready: readiness.probe,
        ready_check: readiness.check,
        health_service: readiness.health_service,
    })
}

fn read_tier(cx: &mut ReadContext<'_>, fields: MapFields<'_>) -> Option<Tier> {
    const TIERS: &[(&str, Tier)] = &[("staging", Tier::Staging), ("production", Tier::Production)];
    cx.choice(fields.get("tier")?, "`tier`", TIERS)
}

/// Parses the `inputs:` of a deploy stage, whose keys are `fields`.
pub(crate) fn read_deploy_inputs(
    cx: &mut ReadContext<'_>,
    fields: MapFields<'_>,
    draft: &mut StageDraft,
) {
    read_inputs(cx, fields, draft);

    for (name, input) in &draft.stage.inputs {
        if input.uses_symlinks {
            let message = format!("the input `{name}` of a deploy stage cannot have `symlinks`");
            cx.error(Code::KeyOutOfPlace, &draft.span_of(&StagePart::Input(name.clone())), message);
            cx.help("remove it; a replica gets a copy if the share has gained files");
        }
        if matches!(input.source, Source::Mount { .. }) {
            let message = format!(
                "a deploy stage cannot pin the `mount:` input `{name}`, so a restart or rollback \
                 could serve other files"
            );
            cx.error(Code::KeyOutOfPlace, &draft.span_of(&StagePart::Input(name.clone())), message);
            cx.help("register the files with `runyard datasets add`, and use `dataset://NAME@1`");
        }
    }
}

/// Parses `extra-args`, which applies only to a preset's command.
fn read_preset_args(cx: &mut ReadContext<'_>, fields: MapFields<'_>) -> ExtraArgs {
    let Some(node) = fields.get("extra-args") else { return ExtraArgs::default() };

    if fields.get("run").is_some() {
        reject_keys(cx, fields, &["extra-args"], "with `run`");
        cx.help("add the arguments to `run`, or replace `run` with a `preset`");
    } else if fields.get("preset").is_none() {
        reject_keys(cx, fields, &["extra-args"], "without `preset`");
        cx.help("add a `preset`, or write the whole command in `run`");
    }
    read_extra_args(cx, node)
}

/// Parses `port`, which requires an image. Two revisions run side by side during a rollout, so with
/// a fixed port on the host's network the second could not start.
fn read_port(cx: &mut ReadContext<'_>, node: &YamlNode, draft: &StageDraft) -> Option<u16> {
    let port = cx.integer_between(node, "`port`", 1, u16::MAX.into())?;
    if draft.stage.image.is_none() {
        let message =
            "a fixed `port` is only allowed for a server in a container, which has its own network";
        cx.error(Code::KeyOutOfPlace, &node.span, message);
        cx.help("make the server listen on `$PORT`, a free port chosen at each start, or add an `image:` to the \
             stage");
    }
    u16::try_from(port).ok()
}

fn read_protocol(cx: &mut ReadContext<'_>, node: &YamlNode) -> Option<Protocol> {
    const PROTOCOLS: &[(&str, Protocol)] =
        &[("http", Protocol::Http), ("grpc", Protocol::Grpc), ("none", Protocol::None)];

    if let YamlValue::Text(text) = &node.value
        && ["tcp", "http2"].contains(&text.as_str())
    {
        cx.report_unimplemented(Code::ServingNotBuilt, &node.span, &format!("`protocol: {text}`"));
        return None;
    }
    cx.choice(node, "`protocol`", PROTOCOLS)
}

/// Parses an optional key whose value is a nonzero duration.
fn read_duration(cx: &mut ReadContext<'_>, fields: MapFields<'_>, key: &str) -> Option<DurationMs> {
    cx.nonzero_duration(fields.get(key)?, &format!("`{key}`"))
}

/// Parses an optional key whose value is a duration that may be zero.
fn read_duration_or_zero(
    cx: &mut ReadContext<'_>,
    fields: MapFields<'_>,
    key: &str,
) -> Option<DurationMs> {
    cx.quantity(fields.get(key)?, &format!("`{key}`"), DurationMs::parse)
}

/// Reports each of `keys` that is present. `situation` completes "`key` has no effect".
fn reject_keys(cx: &mut ReadContext<'_>, fields: MapFields<'_>, keys: &[&str], situation: &str) {
    for entry in keys.iter().filter_map(|key| fields.entry(key)) {
        let key = &entry.key;
        cx.error(
            Code::KeyOutOfPlace,
            &entry.key_span,
            format!("`{key}` has no effect {situation}"),
        );
        cx.help(format!("remove `{key}`"));
    }
}
