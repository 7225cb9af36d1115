//! Lists what a gate left out or read in a way that the user may not expect.

use super::comparability::table_of;
use super::input::{GateInput, Side};
use super::selection::{Scores, Source};
use super::siblings::{Recipe, Seeds};
use super::spec::{CheckSpec, GateSpec, Stat};
use crate::results::{ErrorRows, Results, Table, format_first_five_ids};

/// Returns the notes on each side's results: those of the candidate, the champion and the anchor (a
/// fixed older version).
pub(super) fn notes(input: &GateInput<'_>, seeds: &Seeds<'_>) -> Vec<String> {
    // A note that holds for several models appears once.
    let mut notes: Vec<(String, Vec<&str>)> = Vec::new();
    for recipe in distinct_recipes(seeds) {
        let role = recipe.role;
        let sides = std::iter::once(recipe.first).chain(recipe.siblings.iter().copied());
        let on_results = sides.flat_map(|side| side_notes(input, side, role));
        for text in recipe.note_on_copies().into_iter().chain(on_results) {
            match notes.iter_mut().find(|(existing, _)| *existing == text) {
                Some((_, roles)) if roles.contains(&role) => {}
                Some((_, roles)) => roles.push(role),
                None => notes.push((text, vec![role])),
            }
        }
    }

    let notes = notes.into_iter().map(|(text, roles)| format!("{}: {text}", roles.join(", ")));
    notes.chain(retries_note(seeds)).collect()
}

/// Returns the sides, without an anchor that is the champion.
fn distinct_recipes<'a>(seeds: &'a Seeds<'_>) -> impl Iterator<Item = &'a Recipe<'a>> {
    let champion = seeds.champion.as_ref();
    let anchor = seeds.anchors().filter(move |it| champion.is_none_or(|c| c.first != it.first));
    std::iter::once(&seeds.candidate).chain(champion).chain(anchor)
}

/// Counts each side's requests that failed at first, which a server under too much load causes.
fn retries_note(seeds: &Seeds<'_>) -> Option<String> {
    let count = |recipe: &Recipe<'_>| -> usize {
        let sides = std::iter::once(recipe.first).chain(recipe.siblings.iter().copied());
        sides.filter_map(|side| table_of(side).ok()).map(|it| it.notes().retried_rows).sum()
    };
    distinct_recipes(seeds).find(|recipe| count(recipe) > 0)?;

    let counts: Vec<String> =
        distinct_recipes(seeds).map(|it| format!("{} {}", it.role, count(it))).collect();
    Some(format!(
        "retried requests: {}; `in-flight` under `examples:` sets the load",
        counts.join(", ")
    ))
}

fn side_notes(input: &GateInput<'_>, side: &Side, role: &'static str) -> Vec<String> {
    let table = match &side.results {
        Ok(Results::Rows(table)) => table,
        Ok(Results::Flat(flat)) => return flat.warnings.clone(),
        Err(_) => return Vec::new(),
    };

    let mut notes = table.notes().warnings.clone();
    // A check that needs `correct` gives this as its reason, and no other is affected.
    notes.retain(|note| Some(note.as_str()) != table.no_correct_reason());
    let examples_with_errors: Vec<usize> =
        (0..table.len()).filter(|example| table.is_hurt_by_errors(*example)).collect();
    let effect = match (role, table.error_row_policy) {
        ("candidate", ErrorRows::Drop) => "`error-rows: drop` leaves them out",
        ("candidate", _) => "their error rows score 0",
        _ => "they have error rows, and are left out of the comparison",
    };
    notes.extend(note_on_examples(input.spec, table, &examples_with_errors, effect));

    for check in &input.spec.checks {
        if let Ok(scores) = Scores::of(table, &check.metric, role) {
            notes.extend(left_out_notes(input.spec, table, &scores, &check.metric));
            if !matches!(scores.source, Source::Grouped(_)) {
                notes.extend(mean_error_rate_note(table, check));
            }
            notes.extend(table.no_spread_note(&check.metric));
        }
    }
    notes
}

/// Says that a mean of word or character error rates is not the rate that papers and jiwer report.
fn mean_error_rate_note(table: &Table, check: &CheckSpec) -> Option<String> {
    let name = &check.metric;
    let unit = match name.to_ascii_lowercase().rsplit(['_', '-', '/', '.']).next()? {
        "wer" => "words",
        "cer" => "characters",
        _ => return None,
    };
    (check.stat == Stat::Mean && table.weights.is_none()).then(|| {
        format!(
            "the mean of `{name}` weighs short and long examples alike; for the rate of the corpus, \
             write both counts and check `sum(errors) / sum({unit})`"
        )
    })
}

/// Says which examples a check of this metric does not count, and why.
fn left_out_notes(
    spec: &GateSpec,
    table: &Table,
    scores: &Scores<'_>,
    metric: &str,
) -> Vec<String> {
    let (mut uncovered, mut missing) = (Vec::new(), Vec::new());
    for example in (0..table.len()).filter(|example| !table.dropped[*example]) {
        if !scores.has_metric_for(example) {
            uncovered.push(example);
        } else if scores.is_missing(example) {
            missing.push(example);
        }
    }

    let uncovered_text =
        format!("not counted for `{metric}`, which {} lacks", table.files_of(&uncovered));
    let notes = [
        note_on_examples(spec, table, &missing, &format!("no value for `{metric}`")),
        note_on_examples(spec, table, &uncovered, &uncovered_text),
    ];
    notes.into_iter().flatten().collect()
}

fn note_on_examples(
    spec: &GateSpec,
    table: &Table,
    examples: &[usize],
    text: &str,
) -> Option<String> {
    let ids = format_first_five_ids(examples.iter().map(|example| table.id(*example)));
    let ids = if spec.is_holdout { String::new() } else { format!(" ({ids})") };
    (!examples.is_empty())
        .then(|| format!("{} of {} examples: {text}{ids}", examples.len(), table.len()))
}
