//! Parses a stage's `deploy:` block: the server command, readiness probe and rollout.

use runyard_types::{DeploymentName, DurationMs};

use crate::codes::Code;
use crate::diagnostic::shown;
use crate::model::{Canary, Deploy, Protocol, Ready};
use crate::read::context::{MapShape, ReadContext};
use crate::read::data::model_ref;
use crate::read::draft::{StageDraft, StagePart};
use crate::read::stage::command_text;
use crate::yaml::{YamlNode, YamlValue};

/// Maximum number of replicas per deployment.
const REPLICAS_MAX: u32 = 1_000;
const READY_WITHIN_DEFAULT: DurationMs = DurationMs(5 * 60_000);
const DRAIN_DEFAULT: DurationMs = DurationMs(5 * 60_000);
const KEEP_WARM_DEFAULT: DurationMs = DurationMs(10 * 60_000);
const HOLD_DEFAULT: DurationMs = DurationMs(10 * 60_000);

pub(crate) const DEPLOY: MapShape = MapShape {
    what: "`deploy`",
    keys: &[
        "name",
        "model",
        "run",
        "port",
        "ready",
        "replicas",
        "rollout",
        "protocol",
        "drain",
        "keep-warm",
    ],
    unbuilt: &[("preset", Code::ServingNotBuilt)],
};

pub(crate) const READY: MapShape = MapShape {
    what: "`ready`",
    keys: &["path", "within", "warm-up"],
    unbuilt: &[
        ("file", Code::ServingNotBuilt),
        ("exec", Code::ServingNotBuilt),
        ("log", Code::ServingNotBuilt),
    ],
};

pub(crate) const ROLLOUT: MapShape =
    MapShape { what: "`rollout`", keys: &["strategy", "steps", "hold"], unbuilt: &[] };

/// Parses `deploy:`.
pub(crate) fn deploy(
    cx: &mut ReadContext<'_>,
    node: &YamlNode,
    draft: &mut StageDraft,
) -> Option<Deploy> {
    let fields = cx.fields(node, &DEPLOY)?;
    let name =
        fields.require(cx, "name").and_then(|node| cx.name(node, "`name`", DeploymentName::new));
    let model = fields.require(cx, "model").and_then(|node| {
        let text = cx.filled(node, "`model`")?;
        model_ref(cx, node, text)
    });
    let run = match fields.get("run") {
        // Use the image's default command.
        None if draft.stage.image.is_some() => Some(String::new()),
        _ => fields.require(cx, "run").and_then(|node| {
            draft.spans.insert(StagePart::Run, node.span.clone());
            command_text(cx, node, "`run`")
        }),
    };
    let port = fields.get("port").and_then(|node| port(cx, node, draft));
    let ready = match fields.get("ready") {
        Some(node) => ready(cx, node),
        None => Some(Ready { path: "/".into(), within: READY_WITHIN_DEFAULT, warm_up: None }),
    };
    let replicas = match fields.get("replicas") {
        Some(node) => cx.integer(node, "`replicas`", 1, REPLICAS_MAX),
        None => Some(1),
    };
    let canary = match fields.get("rollout") {
        Some(node) => rollout(cx, node),
        None => None,
    };
    if let Some(node) = fields.get("protocol") {
        protocol(cx, node);
    }
    let drain = fields
        .get("drain")
        .map_or(Some(DRAIN_DEFAULT), |node| cx.quantity(node, "`drain`", DurationMs::parse));
    let keep_warm = fields.get("keep-warm").map_or(Some(KEEP_WARM_DEFAULT), |node| {
        cx.quantity(node, "`keep-warm`", DurationMs::parse)
    });
    Some(Deploy {
        name: name?,
        model: model?,
        run: run?,
        port,
        ready: ready?,
        replicas: replicas?,
        canary,
        protocol: Protocol::Http,
        drain: drain?,
        keep_warm: keep_warm?,
    })
}

/// Parses `port`, which requires an image. Two revisions run side by side during a rollout, so with
/// a fixed port on the host's network the second could not start.
fn port(cx: &mut ReadContext<'_>, node: &YamlNode, draft: &StageDraft) -> Option<u16> {
    let port = cx.integer(node, "`port`", 1, u16::MAX.into())?;
    if draft.stage.image.is_none() {
        let message =
            "a fixed `port` is only allowed for a server in a container, which has its own network";
        cx.error(Code::KeyOutOfPlace, &node.span, message);
        cx.help("make the server listen on `$PORT`, a free port chosen at each start, or add an `image:` to the \
             stage");
    }
    u16::try_from(port).ok()
}

fn ready(cx: &mut ReadContext<'_>, node: &YamlNode) -> Option<Ready> {
    if !matches!(node.value, YamlValue::Map(_)) {
        let path = url_path(cx, node)?;
        return Some(Ready { path, within: READY_WITHIN_DEFAULT, warm_up: None });
    }
    let fields = cx.fields(node, &READY)?;
    let path = match fields.get("path") {
        Some(node) => url_path(cx, node),
        None => Some("/".into()),
    };
    let within = match fields.get("within") {
        Some(node) => cx.duration(node, "`within`"),
        None => Some(READY_WITHIN_DEFAULT),
    };
    let warm_up = fields.get("warm-up").and_then(|node| {
        let path = cx.path(node, "`warm-up`")?;
        cx.beside(&path, &node.span);
        Some(path)
    });
    Some(Ready { path: path?, within: within?, warm_up })
}

/// Parses an HTTP request path, including any query string.
fn url_path(cx: &mut ReadContext<'_>, node: &YamlNode) -> Option<String> {
    let text = cx.text(node, "`path`")?;
    let plain = text.starts_with('/')
        && text.len() <= 1_024
        && text.bytes().all(|b| b.is_ascii_graphic() && !b"#\"<>\\^`{|}".contains(&b));
    if plain {
        return Some(text.to_owned());
    }
    let message = format!("invalid request path `{}`", shown(text));
    cx.error(Code::OutOfRange, &node.span, message);
    cx.help("the path must begin with `/`, as in `/ready`");
    None
}

fn protocol(cx: &mut ReadContext<'_>, node: &YamlNode) {
    if let YamlValue::Text(text) = &node.value
        && ["grpc", "tcp", "none", "http2"].contains(&text.as_str())
    {
        cx.report_unimplemented(Code::ServingNotBuilt, &node.span, &format!("`protocol: {text}`"));
        return;
    }
    cx.choice(node, "`protocol`", &[("http", ())]);
}

/// Parses `rollout:`, which supports one canary weight: `steps: [20%, 100%]` or `steps: [20%]`.
/// With `[100%]`, all traffic moves at once.
fn rollout(cx: &mut ReadContext<'_>, node: &YamlNode) -> Option<Canary> {
    let fields = cx.fields(node, &ROLLOUT)?;
    if let Some(node) = fields.get("strategy") {
        if let YamlValue::Text(text) = &node.value
            && ["recreate", "blue-green", "rolling"].contains(&text.as_str())
        {
            cx.report_unimplemented(
                Code::RolloutNotBuilt,
                &node.span,
                &format!("`strategy: {text}`"),
            );
            return None;
        }
        cx.choice(node, "`strategy`", &[("canary", ())])?;
    }
    let hold = match fields.get("hold") {
        Some(node) => cx.duration(node, "`hold`"),
        None => Some(HOLD_DEFAULT),
    };
    let node = fields.require(cx, "steps")?;
    let items = cx.items(node, "`steps`");
    let mut weights = Vec::new();
    for item in &items {
        weights.push(cx.permille(item, "a weight in `steps`")?);
    }
    if weights.windows(2).any(|pair| pair[0] >= pair[1]) {
        cx.error(
            Code::OutOfRange,
            &node.span,
            "the weights in `steps` must be strictly increasing",
        );
        return None;
    }
    if weights.last() == Some(&1_000) {
        weights.pop();
    }
    match weights.as_slice() {
        [] => None,
        [weight_permille] => Some(Canary { weight_permille: *weight_permille, hold: hold? }),
        more => {
            let thing = format!("a rollout with {} canary weights", more.len());
            cx.report_unimplemented(Code::RolloutNotBuilt, &node.span, &thing);
            cx.help("use a single canary weight: `steps: [20%, 100%]`");
            None
        }
    }
}
