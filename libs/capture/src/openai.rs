//! Reads OpenAI's chat completions, text completions and Responses API, and Anthropic's messages, for capture,
//! replay and the gateway's counts.
//!
//! A [`StreamAssembler`] gives a stream the form of an unstreamed answer, so the other functions, and
//! `capture.drop`, treat both alike.

mod messages;
mod responses;
mod stream;
#[cfg(test)]
mod tests;
mod tokens;

use serde_json::{Map, Value};

pub use self::responses::{final_response, is_responses_path, uses_server_state};
pub use self::stream::StreamAssembler;
pub(crate) use self::tokens::reported_tokens;
pub use self::tokens::{TokenUsage, UsageReader, reports_tokens, usage};

/// The fields that hold what a model has generated. vLLM and llama.cpp add those for reasoning.
const OUTPUT_FIELDS: [&str; 7] =
    ["content", "text", "reasoning", "reasoning_content", "refusal", "function_call", "tool_calls"];

/// Returns whether a request's path asks for a completion, in any of OpenAI's three APIs.
pub fn is_completion_path(path: &str) -> bool {
    path.trim_end_matches('/').ends_with("/completions") || is_responses_path(path)
}

/// Returns whether a stream's chunk has a generated token. The first often has only the role.
pub fn has_output(chunk: &Value) -> bool {
    let mut choices = chunk["choices"].as_array().into_iter().flatten();
    !is_empty(&chunk["delta"])
        || choices.any(|choice| outputs(choice.get("delta").unwrap_or(choice)).next().is_some())
}

/// Returns each choice's generated fields and its `finish_reason`, or `None` for another API's answer.
pub fn content(answer: &Value) -> Option<Vec<Map<String, Value>>> {
    if is_response(answer) {
        return Some(vec![responses::content(answer)]);
    }
    if messages::is_message(answer) {
        return Some(vec![messages::content(answer)]);
    }

    let choices = answer["choices"].as_array().filter(|choices| !choices.is_empty())?;
    choices.iter().map(choice_content).collect()
}

/// Returns the [`content`] in a form that is equal if two answers say the same: tool calls have no
/// IDs, and their arguments are parsed. It is a list only for several choices.
pub fn comparable(answer: &Value) -> Option<Value> {
    let mut choices = content(answer)?;
    let calls = choices.iter_mut().filter_map(|it| it.get_mut("tool_calls")?.as_array_mut());
    for call in calls.flatten().filter_map(Value::as_object_mut) {
        call.retain(|name, value| name != "id" && !name.ends_with("_id") && !value.is_null());
        let arguments = match call.get_mut("function") {
            Some(function) => function.get_mut("arguments"),
            None => call.get_mut("arguments"),
        };
        if let Some(arguments) = arguments
            && let Some(Ok(parsed)) = arguments.as_str().map(serde_json::from_str::<Value>)
        {
            *arguments = parsed;
        }
    }
    if choices.len() == 1 { choices.pop().map(Value::Object) } else { Some(choices.into()) }
}

/// Returns the names of the fields within which an answer has its text.
pub fn text_fields(answer: &Value) -> &'static [&'static str] {
    if is_response(answer) {
        &["output", "content", "summary", "text"]
    } else if messages::is_message(answer) {
        &["content", "text"]
    } else if answer["choices"][0]["message"].is_object() {
        &["choices", "message", "content"]
    } else {
        &["choices", "text"]
    }
}

/// Returns whether an answer is from the Responses API. `drop` may have removed its `output`.
fn is_response(answer: &Value) -> bool {
    answer["object"] == "response"
        && (answer["output"].is_array() || answer["usage"]["output_tokens"].is_u64())
}

fn choice_content(choice: &Value) -> Option<Map<String, Value>> {
    let message = choice.get("message").filter(|message| message.is_object());
    let finish_reason = choice.get("finish_reason");
    // `choices` with only a `text` may come from another API, such as a quiz's.
    message.or(finish_reason)?;

    let ending = finish_reason.filter(|it| !is_empty(it)).map(|it| ("finish_reason", it));
    let fields = outputs(message.unwrap_or(choice)).chain(ending);
    Some(fields.map(|(name, value)| (name.to_owned(), value.clone())).collect())
}

fn outputs(message: &Value) -> impl Iterator<Item = (&'static str, &Value)> {
    let fields = OUTPUT_FIELDS.into_iter().map(move |name| (name, &message[name]));
    fields.filter(|(_, value)| !is_empty(value))
}

/// Servers differ in whether they leave out an unused field, or send it as null or empty.
fn is_empty(value: &Value) -> bool {
    value.is_null() || value.as_str() == Some("") || value.as_array().is_some_and(Vec::is_empty)
}
