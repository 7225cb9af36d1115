//! Parses `triggers:`, the events that start a run.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use runyard_types::Name;

use crate::codes::Code;
use crate::diagnostic::excerpt;
use crate::model::{
    Checkout, Forks, Missed, ModelAt, ModelRef, PullRequestTrigger, PushTrigger, Schedule, Start,
    TriggerConditions, Triggers,
};
use crate::params::{check_value, parse_value};
use crate::read::context::{MapFields, MapShape, ReadContext};
use crate::read::data::read_model_ref;
use crate::read::dataset_triggers::read_dataset_triggers;
use crate::read::draft::PipelineDraft;
use crate::read::patterns::read_patterns;
use crate::read::schedule_date::{check_dates, read_date};
use crate::schedule::{ever_fires, parse_cron, time_zone, time_zone_names};
use crate::schema;
use crate::yaml::{MapEntry, YamlNode};

const TRIGGERS: MapShape = MapShape::new("`triggers`", schema::triggers::Triggers::KEYS);
const PUSH: MapShape = MapShape::new("`push`", schema::triggers::Push::KEYS);
const PULL_REQUEST: MapShape = MapShape::new("`pull_request`", schema::triggers::PullRequest::KEYS);
const SCHEDULE: MapShape = MapShape::new("a schedule", schema::triggers::Schedule::KEYS);

const SCHEDULES_MAX: usize = 16;
/// Maximum number of datasets, and of model aliases, that start a pipeline.
const WATCHED_MAX: usize = 16;
const LABEL_BYTES_MAX: usize = 255;
const DEFAULT_LABEL: &str = "runyard";

const CHECKOUTS: &[(&str, Checkout)] = &[("head", Checkout::Head), ("merge", Checkout::Merge)];
const FORKS: &[(&str, Forks)] =
    &[("never", Forks::Never), ("ask", Forks::Ask), ("allow", Forks::Allow)];
/// What to do about scheduled times that passed without a run.
const MISSED: &[(&str, Missed)] = &[("once", Missed::Once), ("skip", Missed::Skip)];

/// Parses `triggers:`. The parameters in `draft` must already be read.
pub(super) fn read_triggers(
    cx: &mut ReadContext<'_>,
    node: &YamlNode,
    draft: &PipelineDraft,
) -> Triggers {
    let Some(fields) = cx.fields(node, &TRIGGERS) else {
        cx.help("for example, `triggers: { push: { branches: [main] }, pull_request: {} }`");
        return Triggers::default();
    };

    let schedules =
        fields.get("schedule").map(|node| cx.one_or_many(node, "`schedule`", SCHEDULES_MAX));
    let datasets = fields.get("dataset").map(|node| cx.one_or_many(node, "`dataset`", WATCHED_MAX));
    let datasets = read_dataset_triggers(cx, datasets.unwrap_or_default());
    let triggers = Triggers {
        schedule: schedules
            .into_iter()
            .flatten()
            .filter_map(|node| read_schedule(cx, node, draft))
            .collect(),
        push: fields.entry("push").and_then(|entry| read_push(cx, entry, draft)),
        pull_request: fields
            .entry("pull_request")
            .and_then(|entry| read_pull_request(cx, entry, draft)),
        dataset: datasets.keys().cloned().collect(),
        dataset_conditions: datasets
            .into_iter()
            .filter(|(_, conditions)| *conditions != TriggerConditions::default())
            .collect(),
        model: read_watch_list(cx, fields, "model", read_watched_alias),
    };
    if let Some(node) = fields.get("schedule") {
        check_dates(cx, node, &triggers);
    }
    triggers
}

/// Parses the list under `key`, without duplicates.
fn read_watch_list<T: Ord>(
    cx: &mut ReadContext<'_>,
    fields: MapFields<'_>,
    key: &str,
    parse_item: fn(&mut ReadContext<'_>, &YamlNode) -> Option<T>,
) -> Vec<T> {
    let Some(node) = fields.get(key) else { return Vec::new() };
    let items = cx.one_or_many(node, &format!("`{key}`"), WATCHED_MAX);
    let distinct: BTreeSet<T> = items.iter().filter_map(|node| parse_item(cx, node)).collect();
    distinct.into_iter().collect()
}

fn read_watched_alias(cx: &mut ReadContext<'_>, node: &YamlNode) -> Option<ModelRef> {
    let text = cx.non_blank(node, "a model alias")?;
    let model = read_model_ref(cx, node, text.strip_prefix("model://").unwrap_or(text))?;
    if let ModelAt::Version(_) = model.at {
        let message = format!("`{model}` never changes, so it cannot start a run");
        cx.error(Code::BadReference, &node.span, message);
        cx.help(format!("use an alias, such as `{}@champion`", model.name));
        return None;
    }
    Some(model)
}

fn read_push(
    cx: &mut ReadContext<'_>,
    entry: &MapEntry,
    draft: &PipelineDraft,
) -> Option<PushTrigger> {
    let fields = cx.optional_fields(&entry.node, &PUSH)?;
    Some(PushTrigger {
        branches: read_patterns(cx, fields, "branches"),
        tags: read_patterns(cx, fields, "tags"),
        paths: read_patterns(cx, fields, "paths"),
        params: read_params(cx, fields, &entry.key_span, draft, /* date_param */ None),
    })
}

fn read_pull_request(
    cx: &mut ReadContext<'_>,
    entry: &MapEntry,
    draft: &PipelineDraft,
) -> Option<PullRequestTrigger> {
    let fields = cx.optional_fields(&entry.node, &PULL_REQUEST)?;
    Some(PullRequestTrigger {
        branches: read_patterns(cx, fields, "branches"),
        paths: read_patterns(cx, fields, "paths"),
        drafts: fields
            .get("drafts")
            .and_then(|node| cx.boolean(node, "`drafts`"))
            .unwrap_or_default(),
        forks: fields
            .get("forks")
            .and_then(|node| cx.choice(node, "`forks`", FORKS))
            .unwrap_or_default(),
        start: read_start(cx, fields).unwrap_or_default(),
        checkout: fields
            .get("checkout")
            .and_then(|node| cx.choice(node, "`checkout`", CHECKOUTS))
            .unwrap_or(Checkout::Merge),
        params: read_params(cx, fields, &entry.key_span, draft, /* date_param */ None),
    })
}

/// Parses `start:` and `label:`, the condition under which a pull request's run starts.
fn read_start(cx: &mut ReadContext<'_>, fields: MapFields<'_>) -> Option<Start> {
    let by_label = Start::Label(DEFAULT_LABEL.to_owned());
    let choices = [("always", &Start::Always), ("label", &by_label), ("comment", &Start::Comment)];
    let start = match fields.get("start") {
        Some(node) => cx.choice(node, "`start`", &choices)?,
        None => &Start::Always,
    };

    let Some(entry) = fields.entry("label") else { return Some(start.clone()) };
    if *start != by_label {
        cx.error(Code::KeyOutOfPlace, &entry.key_span, "`label` requires `start: label`");
        cx.help("add `start: label`, or remove `label`");
        return None;
    }

    let label = cx.non_blank(&entry.node, "`label`")?;
    if label.len() > LABEL_BYTES_MAX || label.contains(char::is_control) {
        let message = format!("`label` must be one line of at most {LABEL_BYTES_MAX} bytes");
        cx.error(Code::OutOfRange, &entry.node.span, message);
        return None;
    }
    Some(Start::Label(label.to_owned()))
}

fn read_schedule(
    cx: &mut ReadContext<'_>,
    node: &YamlNode,
    draft: &PipelineDraft,
) -> Option<Schedule> {
    let Some(fields) = cx.fields(node, &SCHEDULE) else {
        cx.help("for example, `schedule: [{ cron: \"0 3 * * *\", tz: Europe/Berlin }]`");
        return None;
    };

    let cron = fields.require(cx, "cron").and_then(|node| read_cron(cx, node));
    let tz = fields.get("tz").map_or_else(|| Some("UTC".to_owned()), |node| read_zone(cx, node));
    let missed = fields.get("missed").and_then(|node| cx.choice(node, "`missed`", MISSED));
    let date = fields.get("date").and_then(|node| read_date(cx, node, draft));
    let params = read_params(cx, fields, &node.span, draft, date.as_ref().map(|it| &it.param));
    Some(Schedule { cron: cron?, tz: tz?, missed: missed.unwrap_or_default(), params, date })
}

fn read_cron(cx: &mut ReadContext<'_>, node: &YamlNode) -> Option<String> {
    let text = cx.non_blank(node, "`cron`")?.trim();
    match parse_cron(text) {
        Ok(cron) if ever_fires(&cron) => return Some(text.to_owned()),
        Ok(_) => {
            let message = format!("the cron expression `{}` never fires", excerpt(text));
            cx.error(Code::BadSchedule, &node.span, message);
            cx.help("check that the month has that day");
        }
        Err(reason) => {
            let message = format!("invalid cron expression `{}`: {reason}", excerpt(text));
            cx.error(Code::BadSchedule, &node.span, message);
            cx.help(
                "give the minute, hour, day of month, month and day of week; \"0 3 * * *\" is \
                 03:00 every day",
            );
        }
    }
    None
}

fn read_zone(cx: &mut ReadContext<'_>, node: &YamlNode) -> Option<String> {
    let text = cx.non_blank(node, "`tz`")?;
    if time_zone(text).is_some() {
        return Some(text.to_owned());
    }

    cx.error(Code::BadSchedule, &node.span, format!("unknown time zone `{}`", excerpt(text)));
    // Suggest a name that differs by a typo, or that has the same city.
    let normalized = text.to_lowercase().replace(' ', "_");
    let suggestion = time_zone_names().into_iter().find(|name| {
        let name = name.to_lowercase();
        let is_long = (8..64).contains(&normalized.len());
        name.rsplit('/').next() == Some(&normalized)
            || (is_long && strsim::osa_distance(&name, &normalized) <= 1)
    });
    cx.help(match suggestion {
        Some(name) => format!("did you mean `{name}`?"),
        None => "use an IANA name, such as `Europe/Berlin`, `America/New_York` or `UTC`".to_owned(),
    });
    None
}

/// Parses a trigger's `params:` and checks them against the declarations. A missing required
/// parameter is reported at `trigger_span`.
fn read_params(
    cx: &mut ReadContext<'_>,
    fields: MapFields<'_>,
    trigger_span: &Range<usize>,
    draft: &PipelineDraft,
    date_param: Option<&Name>,
) -> BTreeMap<String, String> {
    let entries = fields.get("params").map(|node| cx.named_entries(node, "`params`", Name::new));
    let entries: BTreeMap<Name, &MapEntry> = entries.into_iter().flatten().collect();

    for (name, (param, declaration_span)) in &draft.params {
        if param.default.is_none() && !entries.contains_key(name) && date_param != Some(name) {
            let message = format!("the trigger does not set the required parameter `{name}`");
            cx.error(Code::TriggerParameter, trigger_span, message);
            cx.related(declaration_span, "declared without a default");
            cx.help(format!(
                "add `params: {{ {name}: VALUE }}` to the trigger, or give the parameter a default"
            ));
        }
    }

    entries
        .iter()
        .filter_map(|(name, entry)| Some((name.to_string(), read_param(cx, name, entry, draft)?)))
        .collect()
}

fn read_param(
    cx: &mut ReadContext<'_>,
    name: &Name,
    entry: &MapEntry,
    draft: &PipelineDraft,
) -> Option<String> {
    let Some((param, _)) = draft.params.get(name) else {
        let names = || draft.param_names.iter().map(|(name, _)| name.as_str());
        // An invalid declaration has already been reported.
        if !names().any(|declared_name| declared_name == name.as_str()) {
            cx.error(
                Code::TriggerParameter,
                &entry.key_span,
                format!("unknown parameter `{name}`"),
            );
            if !cx.suggest(name.as_str(), names()) {
                cx.help("declare it under the top-level `params:`");
            }
        }
        return None;
    };

    let text = cx.text(&entry.node, &format!("parameter `{name}`"))?;
    if text.contains("${{") {
        let message = "`${{ }}` is not substituted in a trigger's `params`";
        cx.error(Code::Interpolation, &entry.node.span, message);
        cx.help("use a literal value, or pass the expression to the stage under `env:`");
        return None;
    }

    let value = parse_value(name, param.kind, text);
    if let Err(error) = value.and_then(|value| check_value(name, param, &value)) {
        cx.error(Code::TriggerParameter, &entry.node.span, error.to_string());
        return None;
    }
    Some(text.to_owned())
}
