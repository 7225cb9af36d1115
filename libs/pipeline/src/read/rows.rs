//! Parses an input's `rows:`.

use crate::codes::Code;
use crate::diagnostic::excerpt;
use crate::model::{ExcludedKeys, FeedbackScore, RowSelector, RowSpan, Source};
use crate::read::context::{MapFields, MapShape, ReadContext};
use crate::schema;
use crate::yaml::{YamlNode, YamlValue};

const ROWS: MapShape = MapShape::new("`rows`", schema::data::Rows::KEYS);

const ROWS_HELP: &str = "write `rows: labelled` for all labelled rows, or a map such as `rows: { \
                         skip-last: 7d, last: 60d }`";

/// Returns the selector among an input's `fields`.
pub(crate) fn read_rows(
    cx: &mut ReadContext<'_>,
    fields: MapFields<'_>,
    source: &Source,
) -> Option<RowSelector> {
    let entry = fields.entry("rows")?;

    if !matches!(source, Source::Dataset(_)) {
        cx.error(Code::KeyOutOfPlace, &entry.key_span, "`rows` is only allowed with `dataset://`");
        cx.help("name the dataset to which a deployment captures its traffic");
    }
    for key in ["include", "connection"] {
        if let Some(entry) = fields.entry(key) {
            let message = format!("`{key}` is not allowed with `rows`");
            cx.error(Code::KeyOutOfPlace, &entry.key_span, message);
            cx.help(format!("remove `{key}`; `rows` selects from all files of a captured dataset"));
        }
    }

    read_selector(cx, &entry.node)
}

fn read_selector(cx: &mut ReadContext<'_>, node: &YamlNode) -> Option<RowSelector> {
    if !matches!(node.value, YamlValue::Map(_)) {
        let text = cx.non_blank(node, "`rows`")?;
        if text != "labelled" {
            cx.error(Code::OutOfRange, &node.span, format!("invalid `rows: {}`", excerpt(text)));
            cx.help(ROWS_HELP);
        }
        return Some(RowSelector::default());
    }

    let fields = cx.fields(node, &ROWS)?;
    let [skip_last, last] = ["skip-last", "last"]
        .map(|key| fields.get(key).and_then(|node| read_span(cx, node, &format!("`{key}`"))));

    let is_always_empty = match (skip_last, last) {
        (Some(RowSpan::Share(RowSpan::WHOLE)), _) => true,
        (Some(skipped), Some(last)) => {
            std::mem::discriminant(&skipped) == std::mem::discriminant(&last) && skipped >= last
        }
        _ => false,
    };
    if is_always_empty {
        cx.error(Code::OutOfRange, &node.span, "`skip-last` leaves no row to select");
        cx.help(
            "`skip-last` and `last` both count back from the newest labelled row, so `last` must \
             be the larger one",
        );
    }

    let min_score = fields.get("min-score").and_then(|node| read_score(cx, node));
    Some(RowSelector { skip_last, last, exclude_keys: read_excluded_keys(cx, fields), min_score })
}

fn read_score(cx: &mut ReadContext<'_>, node: &YamlNode) -> Option<FeedbackScore> {
    let score = FeedbackScore::new(cx.number(node, "`min-score`")?);
    if score.is_none() {
        cx.error(Code::OutOfRange, &node.span, "`min-score` has too many digits");
        cx.help("use at most nine digits before the decimal point, and six after it");
    }
    score
}

fn read_excluded_keys(cx: &mut ReadContext<'_>, fields: MapFields<'_>) -> Option<ExcludedKeys> {
    let node = fields.get("exclude-keys")?;
    let choices = [ExcludedKeys::Older, ExcludedKeys::Newer].map(|keys| (keys.as_str(), keys));
    let keys = cx.choice(node, "`exclude-keys`", &choices)?;

    let bound = if keys == ExcludedKeys::Older { "last" } else { "skip-last" };
    if fields.get(bound).is_none() {
        let message = format!("without `{bound}`, no row is {} than the selection", keys.as_str());
        cx.error(Code::KeyOutOfPlace, &node.span, message);
        cx.help("use `exclude-keys: newer` for the training rows, or `older` for the test");
    }
    Some(keys)
}

fn read_span(cx: &mut ReadContext<'_>, node: &YamlNode, subject: &str) -> Option<RowSpan> {
    let text = cx.non_blank(node, subject)?.trim();
    if text.bytes().all(|byte| byte.is_ascii_digit()) {
        let count = cx.integer_between(node, subject, 1, u32::MAX)?;
        return Some(RowSpan::Count(count.into()));
    }
    if text.ends_with(|last: char| last.is_ascii_alphabetic()) {
        return cx.nonzero_duration(node, subject).map(RowSpan::Duration);
    }

    let share = if text.ends_with('%') { cx.ratio(node, subject)? } else { 0.0 };
    let parts = (share * f64::from(RowSpan::WHOLE)).round();
    if !(1.0..=f64::from(RowSpan::WHOLE)).contains(&parts) {
        cx.error(Code::OutOfRange, &node.span, format!("invalid {subject}: `{}`", excerpt(text)));
        cx.help("use a duration such as `7d`, a share up to `100%`, or a number of rows");
        return None;
    }
    Some(RowSpan::Share(parts as u32))
}
