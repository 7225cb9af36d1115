//! Parses a stage and the `defaults:` block, infers the stage's kind, and checks which keys that
//! kind allows.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use runyard_types::{DurationMs, Launch, Name, Resources, StageName, Taint};

use crate::codes::Code;
use crate::diagnostic::excerpt;
use crate::model::{Idle, Priority, Python, Retry, RetryOn, Risk, Stage, StageKind};
use crate::read::args::{DeclaredArgs, read_args};
use crate::read::context::{MapFields, MapShape, ReadContext};
use crate::read::draft::{LinkKind, StageDraft, StageLink, StagePart};
use crate::read::from_run::read_from_run;
use crate::read::resources::DeclaredResources;
use crate::read::{
    approval, checkpoint, data, deploy, examples, exclusive, gate, hang, idle, image, matrix,
    model_dir, overlap, python, resources, results, secrets, seeds, server, shell, test_definition,
    tune,
};
use crate::schema;
use crate::yaml::{MapEntry, YamlNode, YamlValue};

/// Maximum number of workers in a gang.
const NODES_MAX: u32 = 4_096;
/// Maximum number of retries per task.
const RETRIES_MAX: u32 = 100;

const STAGE: MapShape = MapShape::new("a stage", schema::Stage::KEYS);

const DEFAULTS: MapShape = MapShape::new("`defaults`", schema::Defaults::KEYS);

const RETRY: MapShape = MapShape::new("`retry`", schema::Retry::KEYS);

/// The keys allowed in a gate stage.
const GATE_KEYS: &[&str] = &["needs", "if", "approval", "gate"];
/// The keys allowed in a deploy stage.
const DEPLOY_KEYS: &[&str] = &[
    "needs",
    "if",
    "approval",
    "deploy",
    "inputs",
    "shell",
    "resources",
    "code",
    "code-exclude",
    "model-dir",
    "python",
    "conda",
    "image",
    "entrypoint",
    "env",
    "secrets",
    "priority",
    "tolerations",
    "allow",
];
/// The blocks that determine a stage's kind. They are mutually exclusive, except for `results` with
/// `evaluates`.
const KIND_KEYS: &[&str] = &["gate", "deploy", "results", "evaluates"];

/// Default settings for stages. A stage's own value replaces the default, except that `env` is
/// merged.
#[derive(Debug, Default)]
pub(crate) struct StageDefaults {
    common: CommonSettings,
    spans: BTreeMap<StagePart, Range<usize>>,
}

#[derive(Debug, Default)]
pub(super) struct CommonSettings {
    resources: Option<DeclaredResources>,
    retry: Option<Retry>,
    timeout: Option<DurationMs>,
    cache: Option<bool>,
    code: Option<Vec<String>>,
    code_exclude: Option<Vec<String>>,
    python: Option<Python>,
    image: Option<image::DeclaredImage>,
    entrypoint: Option<bool>,
    env: BTreeMap<String, String>,
    pub(super) shell: Option<String>,
    args: Option<DeclaredArgs>,
    lost_after: Option<DurationMs>,
    idle: Option<Idle>,
    priority: Option<Priority>,
    tolerations: Option<BTreeSet<Taint>>,
}

impl StageDefaults {
    /// Returns what an inline server takes from its stage.
    pub(super) fn for_server_of(client: &Stage) -> Self {
        let image = client.image.clone().map(|reference| image::DeclaredImage {
            reference,
            by_commit: client.commit_image.clone(),
            params: client.chosen_by.image.clone(),
        });
        let common = CommonSettings {
            code: Some(client.code.clone()),
            code_exclude: Some(client.code_exclude.clone()),
            python: client.python.clone(),
            image,
            entrypoint: Some(client.uses_entrypoint),
            env: client.env.clone(),
            ..CommonSettings::default()
        };
        Self { common, spans: BTreeMap::new() }
    }
}

/// Parses `defaults:`.
pub(crate) fn read_defaults(cx: &mut ReadContext<'_>, node: &YamlNode) -> StageDefaults {
    let Some(fields) = cx.fields(node, &DEFAULTS) else { return StageDefaults::default() };
    let mut spans = BTreeMap::new();
    StageDefaults { common: read_common_settings(cx, fields, &mut spans), spans }
}

/// Parses the keys that are allowed both in `defaults` and in stages.
fn read_common_settings(
    cx: &mut ReadContext<'_>,
    fields: MapFields<'_>,
    spans: &mut BTreeMap<StagePart, Range<usize>>,
) -> CommonSettings {
    let mut env = BTreeMap::new();
    if let Some(node) = fields.get("env") {
        env = data::read_env(cx, node, spans);
    }

    spans.extend(fields.get("args").map(|node| (StagePart::Args, node.span.clone())));

    image::reject_several_environments(cx, fields);
    let conda = fields.get("conda").and_then(|node| python::read_conda(cx, node));
    CommonSettings {
        resources: fields.get("resources").and_then(|node| resources::read_resources(cx, node)),
        retry: fields.get("retry").and_then(|node| read_retry(cx, node)),
        timeout: fields.get("timeout").and_then(|node| cx.nonzero_duration(node, "`timeout`")),
        cache: fields.get("cache").and_then(|node| cx.boolean(node, "`cache`")),
        code: fields.get("code").map(|node| cx.globs(node, "`code`")),
        code_exclude: fields.get("code-exclude").map(|node| read_code_exclude(cx, node)),
        python: fields.get("python").and_then(|node| python::read_python(cx, node)).or(conda),
        image: fields.get("image").and_then(|node| image::read_image(cx, node)),
        entrypoint: fields.get("entrypoint").and_then(|node| cx.boolean(node, "`entrypoint`")),
        env,
        shell: shell::read_shell(cx, fields),
        args: fields.get("args").and_then(|node| read_args(cx, node, spans)),
        lost_after: fields
            .get("lost-after")
            .and_then(|node| cx.nonzero_duration(node, "`lost-after`")),
        idle: fields.get("idle").and_then(|node| idle::read_idle(cx, node)),
        priority: fields.get("priority").and_then(|node| {
            const CLASSES: &[(&str, Priority)] =
                &[("low", Priority::Low), ("normal", Priority::Normal), ("high", Priority::High)];
            cx.choice(node, "`priority`", CLASSES)
        }),
        tolerations: fields.get("tolerations").map(|node| resources::read_tolerations(cx, node)),
    }
}

fn read_code_exclude(cx: &mut ReadContext<'_>, node: &YamlNode) -> Vec<String> {
    let patterns = cx.globs(node, "`code-exclude`");
    if patterns.iter().any(|pattern| pattern.starts_with('!')) {
        cx.error(Code::BadGlob, &node.span, "`code-exclude` does not support `!`");
        cx.help("list only the files that do not count");
    }
    let mut host_paths = patterns.iter().filter_map(|pattern| pattern.strip_prefix("mount:"));
    if host_paths.any(|path| !path.is_empty() && !path.starts_with('/') || path.contains('*')) {
        cx.error(Code::BadPath, &node.span, "`mount:` takes an absolute path without `*`");
        cx.help("write a file or folder of the host, such as `mount:/scratch/runs`");
    }
    patterns
}

/// Parses one stage. An invalid setting keeps its default value, and the reported error causes the
/// file to be rejected.
pub(crate) fn read_stage(
    cx: &mut ReadContext<'_>,
    name: StageName,
    entry: &MapEntry,
    defaults: &StageDefaults,
) -> StageDraft {
    let mut draft = StageDraft::new(name, entry.key_span.clone(), defaults.spans.clone());
    let Some(fields) = cx.fields(&entry.node, &STAGE) else { return draft };
    let explicit = read_settings(cx, fields, defaults, &mut draft);
    let inherited = &defaults.common;

    read_needs(cx, fields, &mut draft);
    if let Some(node) = fields.get("if") {
        draft.stage.condition = cx.non_blank(node, "`if`").map(str::to_owned);
        draft.spans.insert(StagePart::Condition, node.span.clone());
    }
    draft.stage.approval = approval::read_approval(cx, fields);

    reject_mixed_stage_blocks(cx, fields);
    if let Some(node) = fields.get("gate") {
        reject_disallowed_keys(cx, fields, "gate", GATE_KEYS);
        if let Some(gate) = gate::read_gate(cx, node, &mut draft) {
            draft.stage.kind = StageKind::Gate(gate);
        }
        draft.stage.env.clear();
        draft.stage.python = None;
    } else if let Some(node) = fields.get("deploy") {
        reject_disallowed_keys(cx, fields, "deploy", DEPLOY_KEYS);
        read_stage_secrets(cx, fields, &mut draft);
        deploy::read_deploy_inputs(cx, fields, &mut draft);
        if let Some(mut deploy) = deploy::read_deploy(cx, node, &mut draft) {
            deploy.priority = explicit.priority;
            draft.stage.kind = StageKind::Deploy(deploy);
        }
    } else {
        let stage = &mut draft.stage;
        stage.retry = explicit.retry.or_else(|| inherited.retry.clone()).unwrap_or_default();
        stage.timeout = explicit.timeout.or(inherited.timeout);
        stage.cache = explicit.cache.or(inherited.cache).unwrap_or(true);
        stage.from_run =
            fields.get("from-run").and_then(|node| read_from_run(cx, node)).map(Box::new);
        let args = explicit.args.or_else(|| inherited.args.clone()).unwrap_or_default();
        (stage.args, stage.if_false) = (args.style, args.if_false);
        stage.lost_after = explicit.lost_after.or(inherited.lost_after);

        let has_devices = stage.resources.gpu.count > 0 || fields.get("server").is_some();
        stage.idle = if has_devices { explicit.idle.or(inherited.idle) } else { None };
        idle::reject_idle_without_devices(cx, fields, stage);
        stage.hang = fields.get("hang-after").and_then(|node| hang::read_hang(cx, node));

        python::reject_model_file(cx, fields, &draft);
        read_task_settings(cx, fields, &mut draft);
        let default_shell = explicit.shell.as_ref().or(inherited.shell.as_ref());
        server::read_server(cx, fields, &mut draft, default_shell);
        exclusive::read_exclusive(cx, fields, &mut draft.stage);
        tune::read_sweep(cx, fields, &mut draft);
        seeds::read_seeds(cx, fields, &mut draft);
        if explicit.cache.or(inherited.cache).is_some() {
            draft.spans.insert(StagePart::Cache, draft.span.clone());
        } else {
            draft.stage.reruns_if_empty = draft.stage.may_cache_empty_result();
        }
    }

    model_dir::read_model_dir(cx, fields, &mut draft);
    read_allowed(cx, fields, &mut draft.stage);
    draft.stage.shell =
        shell::effective_shell(cx, fields, &draft, explicit.shell, inherited.shell.as_ref());
    draft
}

/// Parses `allow:`. The stage's kind must be known.
fn read_allowed(cx: &mut ReadContext<'_>, fields: MapFields<'_>, stage: &mut Stage) {
    let Some(node) = fields.get("allow") else { return };
    let mut risks = vec![Risk::LfsPointers];
    if stage.deploy().is_none() {
        risks.push(Risk::MisreadInputs);
    }
    if stage.kind == StageKind::Task {
        risks.push(Risk::Timeout);
    }
    if stage.kind == StageKind::Evaluation {
        risks.extend([Risk::NoGap, Risk::TestInTraining, Risk::UnusedModel]);
        risks.extend([Risk::WeakChampion, Risk::FailuresUnderLoad]);
    }
    let risks: Vec<_> = risks.into_iter().map(|risk| (risk.as_str(), risk)).collect();
    for item in cx.items(node, "`allow`") {
        stage.allowed.extend(cx.choice(item, "this stage's `allow`", &risks));
    }
}

/// Parses the settings that `defaults` can supply, and applies those that every kind of stage has. Returns
/// the others as `fields` states them.
pub(super) fn read_settings(
    cx: &mut ReadContext<'_>,
    fields: MapFields<'_>,
    defaults: &StageDefaults,
    draft: &mut StageDraft,
) -> CommonSettings {
    let mut explicit = read_common_settings(cx, fields, &mut draft.spans);
    let inherited = &defaults.common;

    let stage = &mut draft.stage;
    let declared_resources =
        explicit.resources.take().or_else(|| inherited.resources.clone()).unwrap_or_default();
    stage.chosen_by.resources.clone_from(&declared_resources.params);
    stage.resources = match fields.get("deploy") {
        Some(_) => declared_resources.replica_resources(),
        None => declared_resources.task_resources(),
    };
    let tolerations =
        explicit.tolerations.take().or_else(|| inherited.tolerations.clone()).unwrap_or_default();
    stage.resources.constrain(|constraints| constraints.tolerations = tolerations);
    // A default exclusion must not take a file that the stage lists out of its cache key.
    let inherited_exclusions =
        if explicit.code.is_some() { None } else { inherited.code_exclude.clone() };
    stage.code = explicit.code.take().or_else(|| inherited.code.clone()).unwrap_or_default();
    stage.code_exclude = explicit.code_exclude.take().or(inherited_exclusions).unwrap_or_default();

    // A stage's own `python`, `conda` or `image` replaces the default environment, whichever kind that is.
    let has_explicit_environment = explicit.python.is_some() || explicit.image.is_some();
    let (python, image) = if has_explicit_environment {
        (explicit.python.take(), explicit.image.take())
    } else {
        (inherited.python.clone(), inherited.image.clone())
    };
    stage.python = python;
    if let Some(image) = image.filter(|_| fields.get("gate").is_none()) {
        stage.image = Some(image.reference);
        stage.commit_image = image.by_commit;
        stage.chosen_by.image = image.params;
        stage.uses_entrypoint = explicit.entrypoint.or(inherited.entrypoint).unwrap_or(false);
    } else if explicit.entrypoint == Some(true) {
        image::reject_entrypoint(cx, fields);
    }

    stage.priority = explicit.priority.or(inherited.priority).unwrap_or_default();
    stage.env = inherited.env.clone();
    stage.env.append(&mut explicit.env);
    explicit
}

pub(super) fn empty_stage(name: StageName) -> Stage {
    Stage {
        preparation: None,
        shell_host: None,
        chosen_by: Default::default(),
        imported_files: Default::default(),
        tracks_mlflow: false,
        quotes_commas: false,
        allowed: BTreeSet::new(),
        needs_single_run: false,
        name,
        kind: StageKind::Task,
        needs: Vec::new(),
        condition: None,
        run: None,
        shell: None,
        inputs: BTreeMap::new(),
        evaluates: BTreeSet::new(),
        test: None,
        server: None,
        examples: None,
        overlap: Vec::new(),
        outputs: BTreeMap::new(),
        resources: Resources::default(),
        nodes: 1,
        launch: Launch::None,
        network: None,
        matrix: None,
        tune: None,
        seed: None,
        sibling: None,
        retry: Retry::default(),
        timeout: None,
        cache: false,
        reruns_if_empty: false,
        code: Vec::new(),
        code_exclude: Vec::new(),
        model_places: Vec::new(),
        python: None,
        image: None,
        commit_image: None,
        uses_entrypoint: false,
        from_run: None,
        env: BTreeMap::new(),
        secrets: BTreeSet::new(),
        args: None,
        if_false: BTreeMap::new(),
        results: None,
        lost_after: None,
        lease: None,
        checkpoint: None,
        idle: None,
        hang: None,
        approval: None,
        priority: Priority::default(),
    }
}

fn read_needs(cx: &mut ReadContext<'_>, fields: MapFields<'_>, draft: &mut StageDraft) {
    let Some(node) = fields.get("needs") else { return };
    for item in cx.items(node, "`needs`") {
        if let Some(to) = cx.name(item, "`needs`", StageName::new) {
            let span = item.span.clone();
            draft.links.push(StageLink {
                to,
                output: None,
                trial_reference: None,
                span,
                kind: LinkKind::Needs,
            });
        }
    }
}

/// Rejects a stage that has the blocks of two different kinds.
fn reject_mixed_stage_blocks(cx: &mut ReadContext<'_>, fields: MapFields<'_>) {
    let mut blocks = KIND_KEYS.iter().filter_map(|key| fields.entry(key));
    let Some(first) = blocks.next() else { return };

    for conflicting in blocks {
        // An evaluation may have both `results` and `evaluates`.
        if first.key == "results" && conflicting.key == "evaluates" {
            continue;
        }
        let message = format!("a stage cannot have both `{}` and `{}`", first.key, conflicting.key);
        cx.error(Code::KeyOutOfPlace, &conflicting.key_span, message);
        cx.related(&first.key_span, "this determines the stage's kind");
        cx.help("split it into two stages");
    }
}

/// Rejects keys that are not allowed in a stage of this kind.
fn reject_disallowed_keys(
    cx: &mut ReadContext<'_>,
    fields: MapFields<'_>,
    kind: &str,
    allowed: &[&str],
) {
    for key in STAGE.keys.iter().filter(|key| !allowed.contains(key) && !KIND_KEYS.contains(key)) {
        if let Some(entry) = fields.entry(key) {
            let message = format!("`{key}` is not allowed in {kind} stages");
            cx.error(Code::KeyOutOfPlace, &entry.key_span, message);
            if kind == "deploy" && *key == "run" {
                cx.help("put the server's `run` command inside `deploy:`");
            }
        }
    }
}

pub(super) fn read_stage_secrets(
    cx: &mut ReadContext<'_>,
    fields: MapFields<'_>,
    draft: &mut StageDraft,
) {
    let Some(node) = fields.get("secrets") else { return };
    for (name, span) in secrets::read_secrets(cx, node) {
        draft.spans.insert(StagePart::Secret(name.clone()), span);
        draft.stage.secrets.insert(name);
    }
}

/// Parses the keys of a task or an evaluation.
fn read_task_settings(cx: &mut ReadContext<'_>, fields: MapFields<'_>, draft: &mut StageDraft) {
    if fields.get("evaluates").is_some() || fields.get("results").is_some() {
        draft.stage.kind = StageKind::Evaluation;
        draft.stage.results = Some(match fields.get("results") {
            Some(node) => results::read_results(cx, node),
            None => Default::default(),
        });
    }

    match fields.get("run") {
        Some(node) => read_run(cx, node, draft),
        None if fields.get("examples").is_some() => {
            draft.stage.run = Some(examples::DEFAULT_COMMAND.to_owned());
        }
        None => {
            let message = format!("stage `{}` is missing `run`", draft.stage.name);
            cx.error(Code::MissingKey, &draft.span, message);
            cx.help("add a `run` command, or a `gate:` or `deploy:` block");
        }
    }

    read_stage_secrets(cx, fields, draft);
    data::read_inputs(cx, fields, draft);
    draft.stage.test = test_definition::read_test(cx, fields, draft);
    if let Some(node) = fields.get("overlap") {
        draft.overlap = overlap::read_overlap(cx, node);
    }
    // The outputs' default `from` depends on this.
    if let Some(node) = fields.get("nodes") {
        let stage = &mut draft.stage;
        stage.nodes = cx.integer_between(node, "`nodes`", 1, NODES_MAX).unwrap_or(1);
        super::gpu_share::reject_partial_gpu_in_gang(cx, node, stage.nodes, &stage.resources.gpu);
    }
    if let Some(node) = fields.get("outputs") {
        data::read_outputs(cx, node, draft);
    }
    draft.stage.examples = examples::read_examples(cx, fields, draft).map(Box::new);
    if let Some(node) = fields.get("checkpoint") {
        draft.spans.insert(StagePart::Checkpoint, node.span.clone());
        draft.stage.checkpoint = checkpoint::read_checkpoint(cx, node);
    }

    let stage = &mut draft.stage;
    if let Some(node) = fields.get("launch") {
        draft.spans.insert(StagePart::Launch, node.span.clone());
        stage.launch = read_launch(cx, node);
    }
    if let Some(node) = fields.get("network") {
        stage.network = cx.name(node, "`network`", Name::new).map(|name| name.as_str().to_owned());
    }
    if let Some(node) = fields.get("for-each") {
        draft.spans.insert(StagePart::Matrix, node.span.clone());
        stage.matrix = matrix::read_for_each(cx, node, fields.get("matrix"), stage);
    } else if let Some(node) = fields.get("matrix") {
        draft.spans.insert(StagePart::Matrix, node.span.clone());
        stage.matrix = matrix::read_matrix(cx, node, &mut draft.spans);
    }
}

fn read_run(cx: &mut ReadContext<'_>, node: &YamlNode, draft: &mut StageDraft) {
    draft.spans.insert(StagePart::Run, node.span.clone());
    if let YamlValue::List(_) = node.value {
        cx.report_wrong_type(node, "`run`", "a single shell command");
        cx.help("put multiple commands on separate lines of a `run: |` block");
        return;
    }
    draft.stage.run = read_command_text(cx, node, "`run`");
}

/// Parses a shell command and rejects `${{ }}`: values are never substituted into shell code.
pub(crate) fn read_command_text(
    cx: &mut ReadContext<'_>,
    node: &YamlNode,
    subject: &str,
) -> Option<String> {
    let text = cx.non_blank(node, subject)?;
    if let Some(start) = text.find("${{") {
        let end = text[start..].find("}}").map_or(text.len(), |end| start + end + 2);
        let span = cx.substring_span(&node.span, text, &(start..end));
        let message = format!(
            "`{}` is not allowed in a command, because its value would run as shell code",
            excerpt(&text[start..end])
        );
        cx.error(Code::Interpolation, &span, message);
        cx.help(shell_help(&text[start..end]));
    }
    Some(text.to_owned())
}

fn shell_help(expression: &str) -> String {
    let reference = expression.trim_start_matches("${{").trim_end_matches("}}").trim();
    let variable = reference
        .strip_prefix("params.")
        .map(|name| ("RUNYARD_PARAM_", name))
        .or_else(|| reference.strip_prefix("matrix.").map(|name| ("RUNYARD_MATRIX_", name)));

    match variable {
        Some((prefix, name)) if name.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'_') => {
            format!("use `\"${prefix}{}\"`", crate::env::variable_suffix(name))
        }
        _ => "set it under `env:` and use the variable".into(),
    }
}

fn read_launch(cx: &mut ReadContext<'_>, node: &YamlNode) -> Launch {
    const LAUNCHERS: &[(&str, Launch)] = &[
        ("none", Launch::None),
        ("per-gpu", Launch::PerGpu),
        ("torchrun", Launch::Torchrun),
        ("accelerate", Launch::Accelerate),
        ("deepspeed", Launch::Deepspeed),
        ("mpi", Launch::Mpi),
    ];
    cx.choice(node, "`launch`", LAUNCHERS).unwrap_or_default()
}

/// Parses `retry:`. `retry: 2` retries both errors and failures; without the key, only errors are
/// retried.
fn read_retry(cx: &mut ReadContext<'_>, node: &YamlNode) -> Option<Retry> {
    const KINDS: &[(&str, RetryOn)] = &[("error", RetryOn::Error), ("failure", RetryOn::Failure)];

    let all_outcomes = BTreeSet::from([RetryOn::Error, RetryOn::Failure]);
    let backoff = Retry::default().backoff;
    if !matches!(node.value, YamlValue::Map(_)) {
        let max = cx.integer_between(node, "`retry`", 0, RETRIES_MAX)?;
        return Some(Retry { max, on: all_outcomes, backoff });
    }

    let fields = cx.fields(node, &RETRY)?;
    let max = match fields.get("max") {
        Some(node) => cx.integer_between(node, "`max`", 0, RETRIES_MAX)?,
        None => Retry::default().max,
    };
    let mut outcomes = all_outcomes;
    if let Some(node) = fields.get("on") {
        let items = cx.items(node, "`on`");
        outcomes = items.into_iter().filter_map(|item| cx.choice(item, "`on`", KINDS)).collect();
    }
    let backoff = match fields.get("backoff") {
        Some(node) => cx.quantity(node, "`backoff`", DurationMs::parse)?,
        None => backoff,
    };

    Some(Retry { max, on: outcomes, backoff })
}
