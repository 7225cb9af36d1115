//! Decides what each column of a table of predictions means.

use std::collections::BTreeSet;

use runyard_tables::find_column;
use runyard_types::CaptureSettings;

use crate::columns;
use crate::schema::Schema;

/// The columns that belong to the answer without `capture.columns`, besides `proba_CLASS`.
const ANSWER_COLUMNS: [&str; 4] = [columns::PREDICTION, "y_pred", "y_score", "probability"];
const MODEL_VERSION: &str = "model_version";

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum ColumnMeaning {
    RequestId,
    Time,
    ModelVersion,
    Key,
    Feature,
    Answer,
}

/// Returns each column's meaning, and the name of its field.
pub(super) fn read_header(
    names: &[String],
    settings: &CaptureSettings,
    schema: &Schema,
) -> Result<Vec<(ColumnMeaning, String)>, String> {
    let names = known_spellings(names, settings, schema)?;
    let meanings = names.iter().map(|name| meaning_of(name, settings));
    let meanings = meanings.collect::<Result<Vec<_>, _>>()?;

    let has = |wanted: ColumnMeaning| meanings.iter().any(|(meaning, _)| *meaning == wanted);
    if !has(ColumnMeaning::Answer) {
        return Err("the table has no column `prediction` or `y_score`; add one, or name yours \
                    with `capture: { columns: { y_pred: COLUMN } }`"
            .to_owned());
    }
    if !has(ColumnMeaning::RequestId) && !has(ColumnMeaning::Key) {
        return Err("no label could find these rows; add the column `request_id`, or the one \
                    that `capture.key` names"
            .to_owned());
    }
    Ok(meanings)
}

/// Spells each name as the settings or the dataset do. A name that either has exactly stays, so a
/// stored feature `Time` never becomes the time.
fn known_spellings(
    names: &[String],
    settings: &CaptureSettings,
    schema: &Schema,
) -> Result<Vec<String>, String> {
    let configured = settings.key.iter().chain(settings.columns.values()).map(String::as_str);
    let fixed = [columns::REQUEST_ID, columns::TIME, columns::LABEL, MODEL_VERSION];
    let special = Vec::from_iter(configured.chain(fixed).chain(ANSWER_COLUMNS));
    let stored = schema.columns().filter_map(|(name, _)| columns::request_field(name));
    // `drop` comes first, so that no field escapes it under the name of a stored column.
    let features = Vec::from_iter(settings.drop.iter().map(String::as_str).chain(stored));
    let known = BTreeSet::from_iter(special.iter().chain(&features).copied());

    let mut names = names.to_vec();
    if !names.iter().any(|name| name.contains(char::is_lowercase)) {
        for name in names.iter_mut().filter(|name| name.starts_with("PROBA_")) {
            *name = name.replacen("PROBA_", "proba_", 1);
        }
    }
    for wanted in special.iter().chain(&features) {
        match find_column(&names, wanted) {
            Ok(Some(found)) if !known.contains(names[found].as_str()) => {
                names[found] = (*wanted).to_owned();
            }
            Err(problem) if special.contains(wanted) => return Err(problem),
            _ => {}
        }
    }
    Ok(names)
}

fn meaning_of(name: &str, settings: &CaptureSettings) -> Result<(ColumnMeaning, String), String> {
    let is_answer = settings.columns.values().any(|field| field == name)
        || ANSWER_COLUMNS.contains(&name)
        || name.starts_with("proba_");
    if let Some(field) = columns::answer_field(name).or(is_answer.then_some(name)) {
        return Ok((ColumnMeaning::Answer, field.to_owned()));
    }

    let field = columns::request_field(name).unwrap_or(name);
    let meaning = match name {
        columns::REQUEST_ID => ColumnMeaning::RequestId,
        columns::TIME => ColumnMeaning::Time,
        MODEL_VERSION => ColumnMeaning::ModelVersion,
        columns::LABEL => {
            return Err("the column `label` may be the prediction or the outcome; rename it to \
                        `prediction`, or send it with `runyard deploy labels` instead"
                .to_owned());
        }
        _ if settings.key.as_deref() == Some(field) => ColumnMeaning::Key,
        _ => ColumnMeaning::Feature,
    };
    Ok((meaning, field.to_owned()))
}
