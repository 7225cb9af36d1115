//! Lists what a gate left out or read in a way that the user may not expect.

use super::input::{Against, GateInput, Side};
use super::selection::{Scores, select};
use crate::results::{Results, Table};

/// Returns the notes on every model's results.
pub(super) fn notes(input: &GateInput<'_>) -> Vec<String> {
    let mut sides = vec![("candidate", input.candidate)];
    for (role, against) in [("champion", input.champion), ("anchor", input.anchor)] {
        if let Against::Model(side) = against {
            sides.push((role, side));
        }
    }
    // A note that holds for several models appears once.
    let mut notes: Vec<(String, Vec<&str>)> = Vec::new();
    for (role, side) in sides {
        for text in of_side(input, side, role) {
            match notes.iter_mut().find(|(known, _)| *known == text) {
                Some((_, roles)) if roles.contains(&role) => {}
                Some((_, roles)) => roles.push(role),
                None => notes.push((text, vec![role])),
            }
        }
    }
    notes.into_iter().map(|(text, roles)| format!("{}: {text}", roles.join(", "))).collect()
}

fn of_side(input: &GateInput<'_>, side: &Side, role: &'static str) -> Vec<String> {
    let table = match &side.results {
        Ok(Results::Rows(table)) => table,
        Ok(Results::Flat(flat)) => return flat.warnings.clone(),
        Err(_) => return Vec::new(),
    };
    let mut notes = table.notes().warnings.clone();
    for check in &input.spec.checks {
        if let Ok(scores) = Scores::of(table, &check.metric, role) {
            notes.extend(left_out(table, &scores, &check.metric));
        }
    }
    notes
}

/// Says which examples a check of this metric does not count, and why.
fn left_out(table: &Table, scores: &Scores<'_>, metric: &str) -> Vec<String> {
    let all: Vec<usize> = (0..table.len()).collect();
    let counts = |e: usize| scores.is_asked(e) && !table.dropped[e];
    let unasked = select(&all, |e| !scores.is_asked(e) && !table.dropped[e]);
    let groups = [
        ("`error-rows: drop` leaves them out".to_owned(), select(&all, |e| table.dropped[e])),
        (format!("no value for `{metric}`"), select(&all, |e| counts(e) && scores.is_missing(e))),
        (format!("not counted for `{metric}`, which {} lacks", table.files_of(&unasked)), unasked),
    ];
    let groups = groups.into_iter().filter(|(_, examples)| !examples.is_empty());
    let note = |(why, examples): (String, Vec<usize>)| {
        format!("{} of {} examples ({}): {why}", examples.len(), all.len(), scores.ids(&examples))
    };
    groups.map(note).collect()
}
