//! Makes the last message of a chat its label.

use std::borrow::Cow;

use runyard_tables::{CellKind, Json};

use super::rows::RawCell;
use crate::error::ExamplesError;

/// Follows the name of a chat's column in `label`, as in `messages[-1]`.
pub const LAST_MESSAGE: &str = "[-1]";

/// Returns whether a cell is a list of messages, in which the assistant answers last.
pub fn ends_with_answer(text: &str) -> bool {
    let last = Json::parse_list(text).filter(|it| it.len() > 1).and_then(|mut it| it.pop());
    last.is_some_and(is_answer)
}

/// Returns whether a message is the assistant's, in OpenAI's form or in ShareGPT's.
fn is_answer(message: Json<'_>) -> bool {
    let role = message.at(&["role"]).or_else(|| message.at(&["from"]));
    role.is_some_and(|it| matches!(&*it.string(), "assistant" | "gpt" | "model" | "function_call"))
}

/// If `label` names a last message, moves that from its chat into a cell named `label`.
pub(super) fn split_label<'a>(
    cells: &'a [RawCell],
    label: Option<&str>,
) -> Result<Cow<'a, [RawCell]>, ExamplesError> {
    let column = label.and_then(|it| it.strip_suffix(LAST_MESSAGE));
    let index = cells.iter().position(|cell| Some(cell.column.as_str()) == column);
    let (Some(label), Some(index)) = (label, index) else { return Ok(Cow::Borrowed(cells)) };

    let chat = &cells[index];
    let mut messages = Json::parse_list(chat.text.trim()).unwrap_or_default();
    let Some(last) =
        messages.pop().filter(|it| !messages.is_empty() && (!it.is_object() || is_answer(*it)))
    else {
        let problem =
            format!("`{}` is not a list of messages that ends with an answer", chat.column);
        return Err(ExamplesError::new(problem, "add the assistant's answer, or remove the row"));
    };
    let calls_tools = last.at(&["tool_calls"]).is_some_and(|it| it.items().next().is_some());
    let answer = match last.at(&["content"]).or_else(|| last.at(&["value"])) {
        Some(content) if !calls_tools => content,
        _ => last,
    };
    let kind =
        if answer.is_list() || answer.is_object() { CellKind::Nested } else { CellKind::Text };

    let earlier: Vec<&str> = messages.into_iter().map(Json::text).collect();
    let mut split = cells.to_vec();
    (split[index].kind, split[index].text) = (CellKind::Nested, format!("[{}]", earlier.join(",")));
    split.push(RawCell {
        column: label.to_owned(),
        kind,
        text: answer.string().into_owned(),
        ..chat.clone()
    });
    Ok(Cow::Owned(split))
}
