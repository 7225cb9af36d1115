//! The answers and events of the Responses API.

use serde_json::{Map, Value};

use super::is_empty;

/// Returns the whole answer that a stream's last event holds, or `None` for another event.
pub fn final_response(event: &Value) -> Option<&Value> {
    let ending = event["type"].as_str()?.strip_prefix("response.")?;
    let is_final = matches!(ending, "completed" | "incomplete" | "failed");
    event.get("response").filter(|_| is_final)
}

/// Returns whether a request continues a conversation that the server stores, or leaves its answer there.
pub fn uses_server_state(path: &str, body: &str) -> bool {
    is_responses_path(path)
        && serde_json::from_str::<Value>(body).is_ok_and(|request| {
            request["background"] == true
                || !is_empty(&request["previous_response_id"])
                || !is_empty(&request["conversation"])
        })
}

/// Returns whether a request's path is that of the Responses API.
pub fn is_responses_path(path: &str) -> bool {
    // A path such as `/survey/responses` is another API's.
    let path = path.trim_end_matches('/');
    path == "/responses" || path.ends_with("/v1/responses")
}

/// Returns the generated fields under the names that a chat has for them.
pub(super) fn content(answer: &Value) -> Map<String, Value> {
    let (mut text, mut reasoning, mut refusal) = (String::new(), String::new(), String::new());
    let mut calls = Vec::new();
    for item in items(&answer["output"]) {
        // `drop` may have removed the `type`.
        let target = if item["type"] == "message" || item["role"] == "assistant" {
            &mut text
        } else if item["type"] == "reasoning" {
            &mut reasoning
        } else {
            calls.push(item.clone());
            continue;
        };

        target.extend(item["content"].as_str());
        for part in items(&item["content"]).chain(items(&item["summary"])) {
            target.extend(part["text"].as_str());
            refusal.extend(part["refusal"].as_str());
        }
    }

    let ending = answer["incomplete_details"]["reason"].as_str().or(answer["status"].as_str());
    let fields = [
        ("content", Value::String(text)),
        ("reasoning_content", Value::String(reasoning)),
        ("refusal", Value::String(refusal)),
        ("tool_calls", Value::Array(calls)),
        ("finish_reason", Value::from(ending)),
    ];
    let fields = fields.into_iter().filter(|(_, value)| !is_empty(value));
    fields.map(|(name, value)| (name.to_owned(), value)).collect()
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}
