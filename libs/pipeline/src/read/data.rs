//! Parses a stage's inputs, outputs and environment variables.

use std::collections::BTreeMap;
use std::ops::Range;

use runyard_types::{AliasName, DatasetName, DeploymentName, ModelName, Name, StageName};

use crate::codes::Code;
use crate::diagnostic::excerpt;
use crate::model::{
    Collect, Input, ModelAt, ModelRef, Output, RegisterAs, RemoteSource, RemoteSourceError, Source,
    VersionRefError,
};
use crate::read::connection::read_connection;
use crate::read::context::{MapFields, MapShape, ReadContext};
use crate::read::data_checks::{read_checks, read_include};
use crate::read::draft::{LinkKind, StageDraft, StageLink, StagePart};
use crate::read::output_exclude::read_exclude;
use crate::read::param_choices::choose_source;
use crate::read::rows::read_rows;
use crate::read::scalar::{host_path, relative_path};
use crate::read::top_trials::{is_top_trials, read_top_trials};
use crate::schema;
use crate::yaml::{YamlNode, YamlValue};

const INPUT: MapShape = MapShape::new("an input", schema::data::Input::KEYS);

const OUTPUT: MapShape = MapShape::new("an output", schema::data::Output::KEYS);

/// URL schemes that are recognized but cannot be fetched yet.
const UNSUPPORTED_SCHEMES: &[&str] = &["gs://", "az://"];

/// Parses `inputs:` and `evaluates:`. The latter lists inputs for which another model may be
/// substituted.
pub(crate) fn read_inputs(cx: &mut ReadContext<'_>, fields: MapFields<'_>, draft: &mut StageDraft) {
    let sharded = fields.get("for-each").and_then(|node| match &node.value {
        YamlValue::Text(name) => Some(name.as_str()),
        _ => None,
    });
    let is_server = fields.get("deploy").is_some();
    for (key, subject) in [("inputs", "`inputs`"), ("evaluates", "`evaluates`")] {
        let Some(node) = fields.get(key) else { continue };
        for (name, entry) in cx.named_entries(node, subject, Name::new) {
            if draft.spans.contains_key(&StagePart::Input(name.clone())) {
                let message = format!("`{name}` appears in both `inputs` and `evaluates`");
                cx.error(Code::DuplicateKey, &entry.key_span, message);
                cx.help("entries of `evaluates` are already inputs");
                continue;
            }

            draft.spans.insert(StagePart::Input(name.clone()), entry.key_span.clone());
            let role = InputRole {
                is_sharded: sharded == Some(name.as_str()),
                needs_model: is_server || key == "evaluates",
            };
            if let Some(mut input) = read_input(cx, &entry.node, role, &mut draft.links) {
                if input.chosen_patterns.is_empty() && !cx.choices.file_params.is_empty() {
                    input.chosen_patterns.push("*".to_owned());
                }
                if key == "evaluates" {
                    draft.stage.evaluates.insert(name.clone());
                }
                draft.stage.inputs.insert(name.clone(), input);
            }
            for param in std::mem::take(&mut cx.choices.file_params) {
                draft.stage.chosen_by.files.insert(param.clone());
                draft.chosen_inputs.push((name.clone(), param));
            }
            for param in std::mem::take(&mut cx.choices.version_params) {
                draft.stage.chosen_by.versions.insert(param.clone());
                draft.chosen_inputs.push((name.clone(), param));
            }
        }
    }
}

/// What a stage does with an input, as far as `optional` depends on it.
#[derive(Clone, Copy)]
struct InputRole {
    is_sharded: bool,
    /// Whether the stage evaluates or serves it.
    needs_model: bool,
}

fn read_input(
    cx: &mut ReadContext<'_>,
    node: &YamlNode,
    role: InputRole,
    links: &mut Vec<StageLink>,
) -> Option<Input> {
    if !matches!(node.value, YamlValue::Map(_)) {
        let hashes_mount_contents = false;
        let sha256 = None;
        return read_source(cx, node, hashes_mount_contents, sha256, links).map(Input::new);
    }

    let fields = cx.fields(node, &INPUT)?;
    let hashes_mount_contents = fields.get("digest").and_then(|node| cx.boolean(node, "`digest`"));
    let workspace_path = fields.get("at").and_then(|node| cx.workspace_path(node, "`at`"));
    let (include, chosen_patterns) =
        fields.get("include").map(|node| read_include(cx, node)).unwrap_or_default();
    let checks = fields.get("checks").map(|node| read_checks(cx, node));
    let sha256 = fields.get("sha256").and_then(|node| cx.non_blank(node, "`sha256`"));
    let source_node = fields.require(cx, "from")?;
    let source =
        read_source(cx, source_node, hashes_mount_contents.unwrap_or(false), sha256, links)?;

    if let Some(entry) = fields.entry("digest")
        && !matches!(source, Source::Mount { .. })
    {
        cx.error(Code::KeyOutOfPlace, &entry.key_span, "`digest` is only allowed with `mount:`");
        cx.help("other inputs are always recorded by digest");
    }

    let is_url = matches!(source, Source::Remote(RemoteSource::Https { .. }));
    let is_dataset_or_remote = matches!(source, Source::Dataset(_) | Source::Remote(_));
    let has_files = is_dataset_or_remote && !is_url || matches!(source, Source::Model(_));
    for (key, is_allowed, allowed_sources) in [
        ("include", has_files, "`dataset://`, `model://`, `s3://` and `hf://`"),
        ("checks", is_dataset_or_remote, "`dataset://`, `s3://`, `https://` and `hf://`"),
        ("local", matches!(source, Source::Dataset(_)), "`dataset://`"),
        ("sha256", is_url, "`https://` and `http://`"),
    ] {
        if !is_allowed && let Some(entry) = fields.entry(key) {
            let message = format!("`{key}` is only allowed with {allowed_sources}");
            cx.error(Code::KeyOutOfPlace, &entry.key_span, message);
        }
    }

    if let Some(path) = fields.get("local").and_then(|node| cx.workspace_path(node, "`local`"))
        && let Source::Dataset(dataset) = &source
    {
        cx.local_copies.insert((dataset.name.to_string(), path));
    }

    Some(Input {
        rows: read_rows(cx, fields, &source),
        optional: read_optional(cx, fields, &source, role),
        streamed: read_streamed(cx, fields, &source),
        uses_symlinks: read_symlinks(cx, fields, &source),
        connection: read_connection(cx, fields, &source),
        source,
        at: workspace_path,
        include,
        chosen_patterns,
        checks: checks.unwrap_or_default(),
    })
}

/// Parses `optional:`. The input's source and `include` must already be read.
fn read_optional(
    cx: &mut ReadContext<'_>,
    fields: MapFields<'_>,
    source: &Source,
    role: InputRole,
) -> bool {
    let Some(entry) = fields.entry("optional") else { return false };
    let is_alias = matches!(source, Source::Model(model) if matches!(model.at, ModelAt::Alias(_)));
    let can_be_empty = fields.entry("rows").is_some()
        || !cx.choices.file_params.is_empty()
        || role.is_sharded
        || fields.entry("include").is_some() && !matches!(source, Source::Model(_))
        || is_alias && !role.needs_model;
    if !can_be_empty {
        let message = "`optional` requires `rows`, `for-each`, `include`, a parameter in the path, \
                       or the alias of a model that the stage neither evaluates nor serves";
        cx.error(Code::KeyOutOfPlace, &entry.key_span, message);
        cx.help("remove `optional`");
        return false;
    }

    let is_optional = cx.boolean(&entry.node, "`optional`") == Some(true);
    if is_optional && matches!(source, Source::Remote(RemoteSource::HuggingFace { .. })) {
        cx.error(Code::KeyOutOfPlace, &entry.key_span, "`optional` is not allowed with `hf://`");
        cx.help("remove `optional`");
    }
    is_optional
}

fn read_symlinks(cx: &mut ReadContext<'_>, fields: MapFields<'_>, source: &Source) -> bool {
    let Some(entry) = fields.entry("symlinks") else { return false };
    if !matches!(source, Source::Dataset(_))
        || ["include", "rows"].iter().any(|key| fields.get(key).is_some())
    {
        let message =
            "`symlinks` is only allowed with `dataset://`, and without `include` or `rows`";
        cx.error(Code::KeyOutOfPlace, &entry.key_span, message);
        cx.help("remove it; it applies to a whole version that is in place on a share");
    }
    cx.boolean(&entry.node, "`symlinks`") == Some(true)
}

/// Parses `fetch:`, and returns whether it is false.
fn read_streamed(cx: &mut ReadContext<'_>, fields: MapFields<'_>, source: &Source) -> bool {
    let Some(entry) = fields.entry("fetch") else { return false };
    if !matches!(
        source,
        Source::Dataset(_)
            | Source::Remote(RemoteSource::S3 { .. } | RemoteSource::HuggingFace { .. })
    ) {
        let message = "`fetch` is only allowed with `s3://`, `hf://` and `dataset://`";
        cx.error(Code::KeyOutOfPlace, &entry.key_span, message);
        return false;
    }

    let is_streamed = cx.boolean(&entry.node, "`fetch`") == Some(false);
    for key in ["checks", "rows", "optional"] {
        if is_streamed && let Some(entry) = fields.entry(key) {
            let message =
                format!("`{key}` needs a copy of the data, but the input has `fetch: false`");
            cx.error(Code::KeyOutOfPlace, &entry.key_span, message);
            cx.help(format!("move `{key}` to a second input that fetches a part of the data"));
        }
    }
    is_streamed
}

/// Parses an input's source (`from:`).
fn read_source(
    cx: &mut ReadContext<'_>,
    node: &YamlNode,
    hashes_mount_contents: bool,
    sha256: Option<&str>,
    links: &mut Vec<StageLink>,
) -> Option<Source> {
    let text = cx.non_blank(node, "an input's source")?;
    if let Some(scheme) = UNSUPPORTED_SCHEMES.iter().find(|scheme| text.starts_with(**scheme)) {
        cx.report_unimplemented(Code::RemoteInputNotBuilt, &node.span, &format!("`{scheme}`"));
        return None;
    }
    if !text.contains("${{") {
        return parse_source(cx, node, text, hashes_mount_contents, sha256, links);
    }

    let text = choose_source(cx, &node.span, text)?;
    let source = parse_source(cx, node, &text, hashes_mount_contents, sha256, links)?;
    cx.choices.sources.push((source.to_string(), node.span.clone()));
    Some(source)
}

/// Parses `text`, which is the source at `node` with its parameters substituted.
fn parse_source(
    cx: &mut ReadContext<'_>,
    node: &YamlNode,
    text: &str,
    hashes_mount_contents: bool,
    sha256: Option<&str>,
    links: &mut Vec<StageLink>,
) -> Option<Source> {
    if RemoteSource::has_remote_scheme(text) {
        let remote = RemoteSource::parse_with_sha256(text, sha256);
        let report = |error: RemoteSourceError| {
            cx.error(Code::BadReference, &node.span, error.to_string());
        };
        return remote.map(Source::Remote).map_err(report).ok();
    }
    if text.starts_with("dataset://") {
        let report = |error: VersionRefError| {
            let is_name = matches!(error, VersionRefError::Name(_));
            let code = if is_name { Code::BadName } else { Code::BadReference };
            cx.error(code, &node.span, error.to_string());
        };
        return text.parse().map(Source::Dataset).map_err(report).ok();
    }
    if let Some(path) = text.strip_prefix("file:") {
        let path = checked_path(cx, node, path, relative_path)?;
        cx.require_file(&path, &node.span);
        return Some(Source::File(path));
    }
    if let Some(path) = text.strip_prefix("mount:") {
        let path = checked_path(cx, node, path, host_path)?;
        return Some(Source::Mount { path, digest: hashes_mount_contents });
    }
    if let Some(model) = text.strip_prefix("model://") {
        return read_model_ref(cx, node, model).map(Source::Model);
    }
    if is_top_trials(text) {
        return read_top_trials(cx, node, text, links);
    }

    let (stage, output) = read_output_ref(cx, node, LinkKind::Input, links)?;
    Some(Source::Output { stage, output })
}

fn checked_path(
    cx: &mut ReadContext<'_>,
    node: &YamlNode,
    path: &str,
    check: fn(&str) -> Result<String, &'static str>,
) -> Option<String> {
    match check(path) {
        Ok(path) => Some(path),
        Err(reason) => {
            cx.error(Code::BadPath, &node.span, format!("the path `{}` {reason}", excerpt(path)));
            cx.help(
                "`file:` paths are relative to the pipeline file's directory; `mount:` paths are absolute \
                 on the host",
            );
            None
        }
    }
}

/// Parses `stage.output` or `stage.outputs.NAME`, and records the link for the second pass to
/// resolve.
pub(crate) fn read_output_ref(
    cx: &mut ReadContext<'_>,
    node: &YamlNode,
    kind: LinkKind,
    links: &mut Vec<StageLink>,
) -> Option<(StageName, Name)> {
    let text = cx.non_blank(node, "a reference")?;
    if is_top_trials(text) {
        let message = format!("`{}` holds several models, but one is needed here", excerpt(text));
        cx.error(Code::SweepReference, &node.span, message);
        cx.help("use `SWEEP.best.OUTPUT`, or combine the models in another stage");
        return None;
    }

    let parts = text.split_once('.').and_then(|(stage, output)| {
        let output = output.strip_prefix("outputs.").unwrap_or(output);
        Some((StageName::new(stage).ok()?, Name::new(output).ok()?))
    });
    let Some((stage, output)) = parts else {
        let message = format!("invalid input source `{}`", excerpt(text));
        cx.error(Code::BadReference, &node.span, message);
        cx.help(
            "use `stage.output`, `file:PATH`, `mount:/PATH`, `dataset://NAME@VERSION`, \
             `model://NAME@ALIAS`, `s3://…`, `https://…` or `hf://…`",
        );
        return None;
    };

    let span = node.span.clone();
    links.push(StageLink {
        to: stage.clone(),
        output: Some(output.clone()),
        trial_reference: None,
        span,
        kind,
    });
    Some((stage, output))
}

/// Parses `NAME@VERSION-or-ALIAS`.
pub(crate) fn read_model_ref(
    cx: &mut ReadContext<'_>,
    node: &YamlNode,
    text: &str,
) -> Option<ModelRef> {
    let Some((name, selector)) = text.split_once('@') else {
        let message = format!("`{}` is missing a version or alias", excerpt(text));
        cx.error(Code::BadReference, &node.span, message);
        cx.help(format!("use `{}@champion` or `{}@3`", excerpt(text), excerpt(text)));
        return None;
    };
    let name = match ModelName::new(name) {
        Ok(name) => name,
        Err(error) => {
            cx.error(Code::BadName, &node.span, error.to_string());
            return None;
        }
    };

    if selector.bytes().all(|b| b.is_ascii_digit()) && !selector.is_empty() {
        let version = selector.parse().ok().filter(|version| *version > 0);
        if version.is_none() {
            let message = format!("invalid version `{}`; versions start at 1", excerpt(selector));
            cx.error(Code::BadReference, &node.span, message);
        }
        return Some(ModelRef { name, at: ModelAt::Version(version?) });
    }

    match AliasName::new(selector) {
        Ok(alias) => Some(ModelRef { name, at: ModelAt::Alias(alias) }),
        Err(error) => {
            cx.error(Code::BadName, &node.span, error.to_string());
            None
        }
    }
}

/// Parses `outputs:`.
pub(crate) fn read_outputs(cx: &mut ReadContext<'_>, node: &YamlNode, draft: &mut StageDraft) {
    let default_from = if draft.stage.nodes > 1 { Collect::Merged } else { Collect::First };
    for (name, entry) in cx.named_entries(node, "`outputs`", Name::new) {
        draft.spans.insert(StagePart::Output(name.clone()), entry.key_span.clone());
        if let Some(output) = read_output(cx, &name, &entry.node, default_from) {
            // A cached result may be that of a run which sent nothing, such as a pull request's.
            draft.stage.cache &= output.predictions.is_none();
            draft.stage.outputs.insert(name, output);
        }
    }
}

fn read_output(
    cx: &mut ReadContext<'_>,
    name: &Name,
    node: &YamlNode,
    default_from: Collect,
) -> Option<Output> {
    const COLLECT_CHOICES: &[(&str, Collect)] = &[("first", Collect::First), ("all", Collect::All)];

    let kind = "files".to_owned();
    if !matches!(node.value, YamlValue::Map(_)) {
        let path = cx.workspace_path(node, "an output's path")?;
        return Some(Output { kind, from: default_from, ..Output::files(&path) });
    }

    let fields = cx.fields(node, &OUTPUT)?;
    // Which of a gang's workers supply the output.
    let from = fields.get("from").and_then(|node| cx.choice(node, "`from`", COLLECT_CHOICES));
    let exclude = fields.get("exclude").map(|node| read_exclude(cx, node)).unwrap_or_default();
    let kind = match fields.get("type") {
        Some(node) => cx.name(node, "`type`", Name::new)?.as_str().to_owned(),
        None if fields.get("logged-model").is_some() => "model".to_owned(),
        None => kind,
    };

    let is_model = kind == "model" || fields.get("type").is_none() && name.as_str() == "model";
    let register = fields.get("register").and_then(|node| {
        if is_model {
            cx.name(node, "`register`", ModelName::new).map(RegisterAs::Model)
        } else {
            cx.name(node, "`register`", DatasetName::new).map(RegisterAs::Dataset)
        }
    });
    let (path, logged_model) = match fields.get("logged-model") {
        Some(node) => {
            let name = read_logged_model(cx, node, fields)?;
            (format!("logged-model:{name}"), Some(name))
        }
        None => {
            (fields.require(cx, "path").and_then(|node| cx.workspace_path(node, "`path`"))?, None)
        }
    };
    let predictions =
        fields.get("predictions").and_then(|it| cx.name(it, "`predictions`", DeploymentName::new));
    let replaces = fields.get("replace").and_then(|it| cx.boolean(it, "`replace`")) == Some(true);
    if let (Some(entry), None) = (fields.entry("replace"), fields.get("predictions")) {
        cx.error(Code::KeyOutOfPlace, &entry.key_span, "`replace` needs `predictions`");
        cx.help("name the deployment whose rows the output replaces, or remove `replace`");
    }
    let prunes = fields.get("prune").and_then(|it| cx.boolean(it, "`prune`")) == Some(true);
    if let Some(entry) = fields.entry("prune").filter(|_| prunes && !replaces) {
        cx.error(Code::KeyOutOfPlace, &entry.key_span, "`prune` needs `replace: true`");
        cx.help("add `replace: true`, or remove `prune`");
    }
    let takes_folder =
        fields.get("with-folder").and_then(|it| cx.boolean(it, "`with-folder`")) == Some(true);
    let from = if logged_model.is_some() { Collect::First } else { from.unwrap_or(default_from) };
    let has_several_senders = default_from == Collect::Merged && from != Collect::First;
    if let Some(entry) = fields.entry("prune").filter(|_| prunes && has_several_senders) {
        let message = "with `prune`, each node would remove the rows of the other nodes";
        cx.error(Code::KeyOutOfPlace, &entry.key_span, message);
        cx.help("write all rows on the first node and add `from: first`, or remove `prune`");
    }
    Some(Output {
        path,
        kind,
        from,
        exclude,
        takes_folder,
        register,
        logged_model,
        predictions,
        replaces,
        prunes,
    })
}

/// Parses the `logged-model:` of an output with `fields`. In MLflow 2, a model's name is a path.
fn read_logged_model(
    cx: &mut ReadContext<'_>,
    node: &YamlNode,
    fields: MapFields<'_>,
) -> Option<String> {
    for key in ["path", "from", "exclude", "with-folder", "predictions"] {
        if let Some(entry) = fields.entry(key) {
            let message = format!("`{key}` is not allowed with `logged-model`");
            cx.error(Code::KeyOutOfPlace, &entry.key_span, message);
            cx.help(format!("remove `{key}`; the output is the model that `log_model` stores"));
        }
    }
    cx.workspace_path(node, "`logged-model`")
}

/// Parses `env:`. Expressions in the values are checked in the second pass.
pub(crate) fn read_env(
    cx: &mut ReadContext<'_>,
    node: &YamlNode,
    spans: &mut BTreeMap<StagePart, Range<usize>>,
) -> BTreeMap<String, String> {
    let mut env = BTreeMap::new();
    let YamlValue::Map(entries) = &node.value else {
        cx.report_wrong_type(node, "`env`", "a map");
        return env;
    };

    for entry in entries {
        let key = entry.key.as_str();
        let is_valid_name = !key.is_empty()
            && !key.starts_with(|c: char| c.is_ascii_digit())
            && key.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'_');
        if !is_valid_name {
            let message = format!("invalid environment variable name `{}`", excerpt(key));
            cx.error(Code::BadName, &entry.key_span, message);
            cx.help("use letters, digits and `_`, and do not start with a digit");
            continue;
        }
        if key.starts_with("RUNYARD_") {
            cx.error(Code::OutOfRange, &entry.key_span, format!("`{key}` is reserved for Runyard"));
            continue;
        }
        if env.contains_key(key) {
            let message = format!("duplicate key `{key}` in `env`");
            cx.error(Code::DuplicateKey, &entry.key_span, message);
            continue;
        }

        if let Some(value) = cx.text(&entry.node, &format!("`{key}`")) {
            spans.insert(StagePart::Env(key.to_owned()), entry.node.span.clone());
            env.insert(key.to_owned(), value.to_owned());
        }
    }
    env
}
