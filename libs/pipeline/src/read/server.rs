//! Parses a stage's `server:`: the name of a deploy stage, which the second pass looks up, or an inline
//! server.

use std::collections::{BTreeMap, BTreeSet};

use runyard_types::{Name, StageName};

use crate::codes::Code;
use crate::model::{InlineServer, Stage};
use crate::private_server::add_inline_server;
use crate::read::context::{MapFields, MapShape, ReadContext};
use crate::read::draft::{StageDraft, StagePart};
use crate::read::stage::{StageDefaults, read_command_text, read_settings, read_stage_secrets};
use crate::read::{deploy, python, shell};
use crate::schema;
use crate::yaml::{YamlNode, YamlValue};

const SERVER: MapShape = MapShape::new("`server`", schema::Server::KEYS);

const SINGLE_PROCESS: &str = "the command runs once beside its server; shard it with `matrix`";

/// The keys that a stage with a deploy stage's server cannot have, each with its help.
const EXCLUDED_KEYS: &[(&str, &str)] = &[
    ("test", "remove `test`: the whole evaluation is the test, and the server is the model"),
    ("nodes", SINGLE_PROCESS),
    ("launch", SINGLE_PROCESS),
    ("checkpoint", SINGLE_PROCESS),
    ("exclusive", "remove `exclusive`: each attempt has its own server"),
];

/// Parses the `server:` among a stage's `fields`, after the settings that an inline server inherits.
/// `default_shell` is the stage's `shell:`, or else that of `defaults`.
pub(super) fn read_server(
    cx: &mut ReadContext<'_>,
    fields: MapFields<'_>,
    draft: &mut StageDraft,
    default_shell: Option<&String>,
) {
    let Some(node) = fields.get("server") else { return };
    draft.spans.insert(StagePart::Server, node.span.clone());
    if matches!(node.value, YamlValue::Map(_)) {
        reject_keys(
            cx,
            fields,
            &[("nodes", "the stage and its server run on one node; remove `nodes`")],
        );
        read_inline_server(cx, node, draft, default_shell);
        return;
    }

    draft.server = cx.name(node, "`server`", StageName::new);
    if draft.server.is_none() {
        cx.help("name a deploy stage, or define a server here: `server: { run: COMMAND }`");
    }
    reject_keys(cx, fields, EXCLUDED_KEYS);
    if let Some(resources) = fields.get("resources").filter(|_| draft.stage.resources.gpu.count > 0)
    {
        cx.error(
            Code::KeyOutOfPlace,
            &resources.span,
            "a stage with `server` gets the server's GPUs",
        );
        cx.help("request them in the deploy stage, and remove `gpu` here");
    }
}

fn reject_keys(cx: &mut ReadContext<'_>, fields: MapFields<'_>, keys: &[(&str, &str)]) {
    for (key, help) in keys {
        if let Some(entry) = fields.entry(key) {
            let message = format!("a stage cannot have both `server` and `{key}`");
            cx.error(Code::KeyOutOfPlace, &entry.key_span, message);
            cx.help(*help);
        }
    }
}

/// Parses an inline server, for which its stage has the role of `defaults`, except for resources.
fn read_inline_server(
    cx: &mut ReadContext<'_>,
    node: &YamlNode,
    client: &mut StageDraft,
    default_shell: Option<&String>,
) {
    let Some(fields) = cx.fields(node, &SERVER) else { return };
    let defaults = StageDefaults::for_server_of(&client.stage);
    let mut server = StageDraft::new(client.stage.name.clone(), node.span.clone(), BTreeMap::new());
    let explicit = read_settings(cx, fields, &defaults, &mut server);
    python::reject_model_file(cx, fields, &server);
    read_stage_secrets(cx, fields, &mut server);
    if fields.get("secrets").is_none() {
        server.stage.secrets.clone_from(&client.stage.secrets);
    }

    server.stage.run = match fields.get("run") {
        // The image's default command.
        None if server.stage.image.is_some() => Some(String::new()),
        _ => fields.require(cx, "run").and_then(|node| {
            server.spans.insert(StagePart::Run, node.span.clone());
            read_command_text(cx, node, "`run`")
        }),
    };
    server.stage.shell = shell::effective_shell(cx, fields, &server, explicit.shell, default_shell);

    let inputs = match fields.get("inputs") {
        Some(node) => read_input_names(cx, node, &client.stage),
        None => client.stage.inputs.keys().cloned().collect(),
    };
    let Some(listener) = deploy::read_listener(cx, fields, &server) else { return };
    if let Err(message) =
        add_inline_server(&mut client.stage, server.stage, InlineServer { inputs, listener })
    {
        cx.error(Code::BadServer, &node.span, message);
    }
    for (part, span) in server.spans {
        let part = match part {
            StagePart::Secret(_) => part,
            part => StagePart::OfServer(Box::new(part)),
        };
        client.spans.insert(part, span);
    }
}

fn read_input_names(cx: &mut ReadContext<'_>, node: &YamlNode, client: &Stage) -> BTreeSet<Name> {
    const HELP: &str = "declare it under the stage's `inputs`; the server gets all of those, or the ones \
                        that it lists, as in `inputs: [model]`";

    let mut names = BTreeSet::new();
    if matches!(node.value, YamlValue::Map(_)) {
        cx.error(Code::BadServer, &node.span, "a server cannot declare an input of its own");
        cx.help(HELP);
        return names;
    }
    for item in cx.items(node, "`inputs`") {
        let Some(name) = cx.name(item, "`inputs`", Name::new) else { continue };
        if !client.inputs.contains_key(&name) {
            cx.error(Code::BadServer, &item.span, format!("the stage has no input `{name}`"));
            cx.help(HELP);
        }
        names.insert(name);
    }
    names
}
