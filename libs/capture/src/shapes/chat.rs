//! The further columns of a chat or a text completion.

use runyard_tables::Json;

use super::Fields;
use crate::value::Value;
use crate::{columns, openai};

/// Returns whether a request's field holds the turns of a chat.
pub(super) fn is_messages(name: &str, value: Json<'_>) -> bool {
    let has_role = |turn: Json<'_>| turn.entries().any(|(name, _)| name == "role");
    name == "messages" && value.items().next().is_some_and(has_role)
}

/// Returns a completion's content and token counts. Of several choices, none gets columns, because
/// a rating does not say which one it is for.
pub(super) fn answer_fields(answer: &str) -> Option<Fields> {
    let markers = ["\"choices\"", "\"response\"", "\"stop_reason\""];
    let answer = Some(answer).filter(|text| markers.iter().any(|it| text.contains(it)))?;
    let answer: serde_json::Value = serde_json::from_str(answer).ok()?;
    let choices = openai::content(&answer)?;

    let content = choices.iter().filter(|_| choices.len() == 1).flatten();
    let content = content.map(|(name, value)| (name.as_str(), value));
    // `openai::usage` would substitute a value for a count that `drop` has removed.
    let counts = openai::reported_tokens(&answer).map(serde_json::Value::from);
    let counts = ["prompt_tokens", "completion_tokens"].into_iter().zip(&counts);

    let fields =
        content.chain(counts).filter(|(_, value)| !value.is_null()).map(|(name, value)| {
            let text = value.to_string();
            Some((columns::of_answer_field(name), Value::of_json(Json::parse(&text)?)))
        });
    fields.collect()
}
