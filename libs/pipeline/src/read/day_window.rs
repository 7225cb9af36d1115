//! Expands `${{ days(params.NAME, COUNT) }}` in a pattern of `include` into one pattern for each day.

use std::ops::Range;

use crate::codes::Code;
use crate::model::Day;
use crate::read::context::ReadContext;
use crate::read::param_choices::{choose_pattern, param_name, value_of};

const DAYS_MAX: usize = 366;

/// Returns the patterns of the window's earlier days, and `text` with only the parameter in place of the
/// window. Returns any other pattern as it is.
pub(super) fn expand_day_window(
    cx: &mut ReadContext<'_>,
    span: &Range<usize>,
    text: &str,
) -> Option<(Vec<String>, String)> {
    let Some((before, arguments, after)) = find_window(text) else {
        return Some((Vec::new(), text.to_owned()));
    };
    let window = arguments.strip_suffix(')').and_then(|arguments| {
        let (param, count) = arguments.split_once(',')?;
        let count = count.trim().parse().ok().filter(|it| (1..=DAYS_MAX).contains(it))?;
        Some((param, param_name(param)?, count))
    });
    let Some((param, name, count)) = window.filter(|_| find_window(after).is_none()) else {
        let message = format!("a pattern can have one window, of 1 to {DAYS_MAX} days");
        cx.error(Code::Interpolation, span, message);
        cx.help("write `${{ days(params.day, 7) }}`");
        return None;
    };

    let value = value_of(cx, span, &name)?;
    let last_day = match value.parse::<Day>() {
        Ok(day) => Some(day),
        // A default such as `unset` only lets the file be checked.
        Err(_) if cx.choices.is_default(&name, &value) => None,
        Err(reason) => {
            let message = format!("parameter `{name}` ends a window of days, but {reason}");
            cx.error(Code::BadParameter, span, message);
            return None;
        }
    };

    let days = std::iter::successors(last_day, |day| day.0.yesterday().ok().map(Day));
    let mut earlier = Vec::new();
    for day in days.take(count).skip(1) {
        let pattern = format!("{before}{day}{after}");
        let has_params = pattern.contains("${{");
        earlier.push(if has_params { choose_pattern(cx, span, &pattern)? } else { pattern });
    }
    earlier.reverse();
    Some((earlier, format!("{before}${{{{{param}}}}}{after}")))
}

/// Returns the text before a window, what follows its `days(`, and the text after it.
fn find_window(text: &str) -> Option<(&str, &str, &str)> {
    text.match_indices("${{").find_map(|(start, opening)| {
        let (expression, after) = text[start + opening.len()..].split_once("}}")?;
        Some((&text[..start], expression.trim().strip_prefix("days(")?, after))
    })
}
