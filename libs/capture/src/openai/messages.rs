//! The answers and events of Anthropic's Messages API.

use std::collections::BTreeMap;

use serde_json::{Map, Value};

use super::is_empty;

/// A streamed message so far.
#[derive(Debug, Default)]
pub(super) struct StreamedMessage {
    fields: Map<String, Value>,
    usage: Map<String, Value>,
    blocks: BTreeMap<u64, Map<String, Value>>,
}

impl StreamedMessage {
    /// Adds an event, and returns about how many bytes it adds, or `None` if it is unreadable.
    pub(super) fn add(&mut self, event: &Value) -> Option<usize> {
        match event["type"].as_str()? {
            "message_start" => self.update(&event["message"], &event["message"]["usage"])?,
            "message_delta" => self.update(&event["delta"], &event["usage"])?,
            "content_block_start" => {
                let block = event["content_block"].as_object()?.clone();
                self.blocks.insert(event["index"].as_u64()?, block);
            }
            "content_block_delta" => return self.continue_block(event),
            _ => return Some(0),
        }
        Some(event.to_string().len())
    }

    fn update(&mut self, fields: &Value, usage: &Value) -> Option<()> {
        self.fields.extend(fields.as_object()?.clone());
        let counts = usage.as_object().cloned().into_iter().flatten();
        self.usage.extend(counts.filter(|(_, count)| !count.is_null()));
        Some(())
    }

    fn continue_block(&mut self, event: &Value) -> Option<usize> {
        let block = self.blocks.get_mut(&event["index"].as_u64()?)?;
        let mut bytes = 0;
        for name in ["text", "thinking", "signature", "partial_json"] {
            let Some(part) = event["delta"][name].as_str() else { continue };
            match block.entry(name).or_insert(Value::Null) {
                Value::String(text) => text.push_str(part),
                unset => *unset = part.into(),
            }
            bytes += part.len();
        }
        Some(bytes)
    }

    /// Returns the message as an unstreamed request gets it.
    pub(super) fn finish(mut self) -> Value {
        let blocks = self.blocks.into_values().map(|mut block| {
            // An input that was cut off is left out, because `drop` could not see its fields.
            if let Some(Value::String(json)) = block.remove("partial_json")
                && let Ok(input) = serde_json::from_str::<Value>(&json)
            {
                block.insert("input".into(), input);
            }
            Value::Object(block)
        });
        self.fields.insert("content".into(), blocks.collect());
        self.fields.insert("usage".into(), Value::Object(self.usage));
        Value::Object(self.fields)
    }
}

/// Returns whether an answer is from the Messages API. `drop` may have removed its `content`.
pub(super) fn is_message(answer: &Value) -> bool {
    answer["type"] == "message" && answer["stop_reason"].is_string()
}

/// Returns the generated fields under the names that a chat has for them.
pub(super) fn content(answer: &Value) -> Map<String, Value> {
    let blocks = || answer["content"].as_array().into_iter().flatten();
    let text = |name: &str| Value::String(blocks().filter_map(|it| it[name].as_str()).collect());
    let calls = blocks().filter(|block| block["type"] == "tool_use");
    let fields = [
        ("content", text("text")),
        ("reasoning_content", text("thinking")),
        ("tool_calls", Value::Array(calls.cloned().collect())),
        ("finish_reason", answer["stop_reason"].clone()),
    ];
    let fields = fields.into_iter().filter(|(_, value)| !is_empty(value));
    fields.map(|(name, value)| (name.to_owned(), value)).collect()
}
