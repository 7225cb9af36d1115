use serde_json::json;

use super::*;
use crate::record::{BODY_BYTES_MAX, SkipReason};

fn delta(delta: Value) -> Value {
    json!({ "id": "a", "choices": [{ "index": 0, "delta": delta, "finish_reason": null }] })
}

fn assemble(chunks: impl IntoIterator<Item = Value>) -> Result<Value, SkipReason> {
    let mut assembler = StreamAssembler::default();
    for chunk in chunks {
        assembler.push(chunk.to_string().as_bytes());
        assert!(assembler.bytes() <= BODY_BYTES_MAX);
    }
    assembler.finish().map(|text| serde_json::from_str(&text).expect("JSON"))
}

#[test]
fn stream_has_the_content_of_the_unstreamed_answer() {
    let call = |index: u64, function: Value| {
        delta(json!({ "tool_calls": [{ "index": index, "id": "x", "function": function }] }))
    };
    let chunks = [
        delta(json!({ "role": "assistant", "content": "" })),
        delta(json!({ "content": "Can" })),
        delta(json!({ "content": "berra", "tool_calls": [] })),
        call(0, json!({ "name": "map", "arguments": "{\"zoom\"" })),
        call(1, json!({ "name": "time", "arguments": "{}" })),
        call(0, json!({ "name": null, "arguments": ": 2}" })),
        json!({ "choices": [{ "delta": {}, "finish_reason": "tool_calls" }] }),
        json!({ "choices": [], "usage": { "prompt_tokens": 7, "completion_tokens": 5 } }),
    ];
    assert_eq!(chunks.iter().position(has_output), Some(1));

    let calls = json!([
        { "id": "y", "function": { "name": "map", "arguments": "{\"zoom\":2}" } },
        { "id": "z", "function": { "name": "time", "arguments": "{}" } },
    ]);
    let message = json!({ "content": "Canberra", "refusal": null, "tool_calls": calls });
    let whole = json!({ "choices": [{ "message": message, "finish_reason": "tool_calls" }] });

    let streamed = assemble(chunks).expect("an answer");
    assert_eq!(comparable(&streamed), Some(comparable(&whole).expect("a completion")));
    assert_eq!(usage(&streamed), Some(TokenUsage { prompt: 7, completion: 5 }));
    assert_eq!(streamed["id"], "a");
}

#[test]
fn choices_of_a_text_completion_stay_apart() {
    let chunk = |(index, text)| json!({ "choices": [{ "index": index, "text": text }] });
    let answer = assemble([(1, "b"), (0, "a"), (1, "c")].map(chunk)).expect("an answer");

    assert_eq!(comparable(&answer), Some(json!([{ "text": "a" }, { "text": "bc" }])));
    assert_eq!(usage(&answer), None);
}

#[test]
fn llama_cpp_timings_count_the_cached_prompt() {
    let chunk = json!({ "timings": { "cache_n": 236, "prompt_n": 1, "predicted_n": 35 } });
    assert_eq!(usage(&chunk), Some(TokenUsage { prompt: 237, completion: 35 }));
}

#[test]
fn oversized_or_unreadable_stream_gives_no_partial_answer() {
    let text = |text: &str| delta(json!({ "content": text }));
    for (chunk, reason) in [
        (text(&"a".repeat(BODY_BYTES_MAX)), SkipReason::Oversized),
        (json!({ "choices": vec![json!({ "delta": {} }); 1_000] }), SkipReason::Oversized),
        (delta(json!({ "content": [1] })), SkipReason::NotJson),
    ] {
        assert_eq!(assemble([text("a"), chunk, text("b")]), Err(reason));
    }
}

#[test]
fn other_answers_are_not_completions() {
    for answer in [json!(7), json!({ "token": "a" }), json!({ "choices": ["a"] })] {
        assert_eq!(content(&answer), None);
        assert_eq!(assemble([answer]), Err(SkipReason::NotJson));
    }
    assert_eq!(content(&json!({ "choices": [{ "text": "a", "p": 0.5 }] })), None);
}

#[test]
fn responses_api_is_read_without_its_ids() {
    let output = json!([
        { "type": "reasoning", "id": "rs_1", "summary": [{ "text": "Hm" }], "encrypted_content": "x" },
        { "type": "message", "id": "msg_1", "content": [{ "text": "Can" }, { "text": "berra" }] },
        { "type": "function_call", "id": "fc_1", "call_id": "call_1", "arguments": "{\"zoom\": 2}" },
    ]);
    let whole = json!({
        "object": "response", "id": "resp_1", "created_at": 1, "output": output,
        "status": "incomplete", "incomplete_details": { "reason": "max_output_tokens" },
        "usage": { "input_tokens": 7, "output_tokens": 5 },
    });
    let expected = json!({
        "content": "Canberra", "reasoning_content": "Hm", "finish_reason": "max_output_tokens",
        "tool_calls": [{ "type": "function_call", "arguments": { "zoom": 2 } }],
    });
    assert_eq!(comparable(&whole), Some(expected));

    let events = [
        json!({ "type": "response.created", "response": { "object": "response", "output": [] } }),
        json!({ "type": "response.output_text.delta", "delta": "Can" }),
        json!({ "type": "response.incomplete", "response": whole }),
    ];
    assert_eq!(events.iter().position(has_output), Some(1));
    assert_eq!(usage(&events[2]), Some(TokenUsage { prompt: 7, completion: 5 }));
    assert_eq!(assemble(events.iter().take(2).cloned()), Err(SkipReason::NotJson));
    assert_eq!(assemble(events), Ok(whole));
}

#[test]
fn stored_conversations_and_background_requests_use_server_state() {
    for body in
        [r#"{"previous_response_id":"a"}"#, r#"{"conversation":"a"}"#, r#"{"background":true}"#]
    {
        assert!(
            uses_server_state("/v1/responses", body)
                && !uses_server_state("/survey/responses", body)
        );
    }
    assert!(!uses_server_state("/v1/responses", r#"{"conversation":null,"background":false}"#));
}

#[test]
fn streamed_message_is_assembled_and_counted_only_at_its_end() {
    let start = |index: u64, block: Value| json!({ "type": "content_block_start", "index": index, "content_block": block });
    let part = |index: u64, delta: Value| json!({ "type": "content_block_delta", "index": index, "delta": delta });
    let counts = json!({ "input_tokens": 1, "cache_read_input_tokens": 33, "output_tokens": 0 });
    let events = [
        json!({ "type": "message_start", "message": { "type": "message", "usage": counts } }),
        start(0, json!({ "type": "text", "text": "" })),
        part(0, json!({ "type": "text_delta", "text": "Can" })),
        json!({ "type": "ping" }),
        part(0, json!({ "type": "text_delta", "text": "berra" })),
        start(1, json!({ "type": "tool_use", "id": "x", "name": "map" })),
        part(1, json!({ "type": "input_json_delta", "partial_json": "{\"zoom\"" })),
        part(1, json!({ "type": "input_json_delta", "partial_json": ": 2}" })),
        json!({ "type": "message_delta", "delta": { "stop_reason": "tool_use" }, "usage": { "output_tokens": 5 } }),
    ];
    let mut reader = UsageReader::default();
    for event in &events {
        assert_eq!(reader.usage, None);
        reader.read_event(event);
    }

    let answer = assemble(events).expect("an answer");
    assert_eq!([reader.usage, usage(&answer)], [Some(TokenUsage { prompt: 34, completion: 5 }); 2]);
    let call = json!({ "type": "tool_use", "name": "map", "input": { "zoom": 2 } });
    let expected =
        json!({ "content": "Canberra", "tool_calls": [call], "finish_reason": "tool_use" });
    assert_eq!(comparable(&answer), Some(expected));
}

#[test]
fn search_finds_only_reported_counts() {
    for (json, expected) in [
        (r#"{"usage" : {"total_tokens": 7}, "results": [{"usage": {}}, "#, Some((7, 0))),
        (r#"1]}],"timings":{"cache_n":6,"prompt_n":1,"predicted_n":2}}"#, Some((7, 2))),
        (r#"{"text":"\"usage\":{\"prompt_tokens\":7}","tokens":["usage"],"usage":null}"#, None),
        (r#"{"usage":{"prompt_tokens":7"#, None),
    ] {
        let mut reader = UsageReader::default();
        reader.search(json.as_bytes());
        assert_eq!(reader.usage.map(|it| (it.prompt, it.completion)), expected, "{json}");
    }
}
