//! Makes two revisions' OpenAI completions comparable.

use runyard_capture::openai;
use runyard_capture::record::DropFields;
use runyard_leader::replay::{AnswerPair, ReplayTally};
use runyard_tables::Json;
use serde_json::{Map, Value};

/// Fixes the seed or temperature of a sampled completion, whose answer would otherwise change even
/// if the revision has not. Returns `None` for other requests.
pub(super) fn repeatable_request(path: &str, body: &str) -> Option<String> {
    if !openai::is_completion_path(path) {
        return None;
    }

    let request: Map<String, Value> = serde_json::from_str(body).ok()?;
    let is_repeatable = request.get("temperature").and_then(Value::as_f64) == Some(0.0)
        || request.get("seed").is_some_and(Value::is_u64);
    if is_repeatable {
        return None;
    }

    // The Responses API has no `seed`.
    let (name, value) =
        if openai::is_responses_path(path) { ("temperature", 0) } else { ("seed", 1) };
    // The values stay as they are written, because the order of a schema's keys is part of the prompt.
    let others = Json::parse(body.trim())?.entries().filter(|(key, _)| key != name);
    let members = others.map(|(key, value)| format!("{}:{},", Value::from(key), value.text()));
    Some(format!(r#"{{{}"{name}":{value}}}"#, String::from_iter(members)))
}

/// Reduces two completions to their content, without IDs, times and token counts.
pub(super) fn keep_only_content(answers: &mut AnswerPair, drop: &DropFields) {
    let bodies = [&answers.old, &answers.new]
        .map(|answer| serde_json::from_slice::<Value>(&answer.body).unwrap_or_default());
    let [Some(old), Some(new)] = bodies.each_ref().map(openai::comparable) else { return };

    // Without their text, all completions would be equal. Non-JSON answers are compared, but not quoted.
    let is_text_dropped =
        bodies.iter().flat_map(openai::text_fields).any(|name| drop.matches(name));
    let prefix = if is_text_dropped { "unquoted " } else { "" };
    answers.old.body = format!("{prefix}{old}").into();
    answers.new.body = format!("{prefix}{new}").into();
}

/// Returns a note if `max-changed` stops a rollout, and any of the requests' `paths` is for completions.
pub(super) fn prompt_cache_note<'a>(
    tally: &ReplayTally,
    paths: impl IntoIterator<Item = &'a str>,
) -> Option<String> {
    (tally.has_too_many_changes() && paths.into_iter().any(openai::is_completion_path)).then(|| {
        "a server's prompt cache can also change completions, despite a fixed seed, so turn it off if \
         the revisions should answer alike".to_owned()
    })
}

#[cfg(test)]
mod tests {
    use runyard_proto::agent::ReplayAnswer;

    use super::*;

    #[test]
    fn dropped_text_is_compared_but_not_quoted() {
        let answer = |id: u32, text: &str| {
            let body =
                serde_json::json!({ "id": id, "choices": [{ "message": { "content": text } }] });
            ReplayAnswer { status: 200, body: body.to_string().into(), ..Default::default() }
        };

        for (dropped, quoted) in [("email", "\"b\""), ("message", ""), ("content", "")] {
            let mut tally = ReplayTally::default();
            for text in ["a", "b"] {
                let mut answers = AnswerPair { old: answer(1, "a"), new: answer(2, text) };
                keep_only_content(&mut answers, &DropFields::new([dropped]));
                tally.add("r", "/", &answers, false);
            }
            assert_eq!(tally.counts().changed, 1);
            assert_eq!(tally.into_details().fields[0].examples[0].new_value, quoted);
        }
    }

    #[test]
    fn dropped_text_of_the_responses_api_is_not_quoted() {
        let body =
            r#"{"object":"response","output":[{"type":"message","content":[{"text":"a"}]}]}"#;
        let answer = || ReplayAnswer { body: body.to_owned().into(), ..Default::default() };
        for (dropped, is_quoted) in [("email", true), ("text", false), ("output", false)] {
            let mut answers = AnswerPair { old: answer(), new: answer() };
            keep_only_content(&mut answers, &DropFields::new([dropped]));
            assert_eq!(answers.new.body.starts_with(b"{"), is_quoted);
        }
    }

    #[test]
    fn prompt_cache_is_named_only_if_too_many_completions_changed() {
        let answer = |body: &'static str| ReplayAnswer {
            status: 200,
            body: body.into(),
            ..Default::default()
        };
        let chat = "/v1/chat/completions";
        for (limit, path, is_named) in
            [(0, chat, true), (1_000, chat, false), (0, "/predict", false)]
        {
            let mut tally = ReplayTally::new(Some(limit));
            tally.add("r", path, &AnswerPair { old: answer("1"), new: answer("2") }, false);
            assert_eq!(prompt_cache_note(&tally, [path]).is_some(), is_named);
        }
    }

    #[test]
    fn a_sampled_response_gets_temperature_zero_instead() {
        for body in [r#"{"s":{"z":1,"a":2}}"#, r#"{"temperature":0.7,"s":{"z":1,"a":2}}"#] {
            let request = repeatable_request("/v1/responses", body);
            assert_eq!(request.as_deref(), Some(r#"{"s":{"z":1,"a":2},"temperature":0}"#));
        }
    }

    #[test]
    fn only_a_sampled_completion_gets_a_seed() {
        let chat = |body| repeatable_request("/v1/chat/completions", body);
        assert_eq!(chat("{} ").as_deref(), Some(r#"{"seed":1}"#));
        assert_eq!(chat(r#"{"z":1,"a":2}"#).as_deref(), Some(r#"{"z":1,"a":2,"seed":1}"#));
        for body in [r#"{"seed":7}"#, r#"{"temperature":0}"#, "[]"] {
            assert_eq!(chat(body), None);
        }
        assert_eq!(repeatable_request("/predict", "{}"), None);
    }
}
