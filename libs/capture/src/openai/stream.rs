//! Assembles the chunks of a streamed completion into the answer that an unstreamed request gets.

use std::collections::BTreeMap;

use serde_json::{Map, Value, json};

use super::messages::StreamedMessage;
use super::{TokenUsage, final_response, outputs, usage};
use crate::record::{BODY_BYTES_MAX, SkipReason};

/// The memory that is counted for a choice or a tool call, besides its texts.
const ENTRY_BYTES: usize = 1024;

type Texts = BTreeMap<&'static str, String>;

/// An answer so far. It keeps at most [`BODY_BYTES_MAX`] of text, and no chunk.
#[derive(Debug, Default)]
pub struct StreamAssembler {
    head: Texts,
    created: Option<u64>,
    choices: BTreeMap<u64, Choice>,
    usage: Option<TokenUsage>,
    /// The JSON of an answer of the Responses API, which arrives whole in the last event.
    response: Option<String>,
    message: Option<StreamedMessage>,
    size: AnswerSize,
    failure: Option<SkipReason>,
}

#[derive(Debug, Default)]
struct Choice {
    is_chat: bool,
    outputs: Texts,
    ending: Texts,
    function_call: Texts,
    tool_calls: BTreeMap<u64, ToolCall>,
}

#[derive(Debug, Default)]
struct ToolCall {
    head: Texts,
    function: Texts,
}

/// Tracks an answer's size in bytes. All additions go through it.
#[derive(Debug, Default)]
struct AnswerSize(usize);

impl StreamAssembler {
    /// Adds the JSON of an event. After an unreadable one there is no answer, as it would have a gap.
    pub fn push(&mut self, chunk: &[u8]) {
        if self.failure.is_some() {
            return;
        }

        let added = serde_json::from_slice::<Value>(chunk).ok().and_then(|it| self.add_chunk(&it));
        if self.size.0 > BODY_BYTES_MAX {
            self.fail(SkipReason::Oversized);
        } else if added.is_none() {
            self.fail(SkipReason::NotJson);
        }
    }

    /// Discards the answer, and frees its memory.
    pub fn fail(&mut self, reason: SkipReason) {
        *self = Self { failure: self.failure.or(Some(reason)), ..Self::default() };
    }

    /// Returns about how much memory the answer takes.
    pub fn bytes(&self) -> usize {
        self.size.0
    }

    /// Returns the answer as JSON.
    ///
    /// # Errors
    /// Fails with `Oversized`, or with `NotJson` if the stream was not a readable completion.
    pub fn finish(self) -> Result<String, SkipReason> {
        if let Some(message) = self.message {
            return Ok(message.finish().to_string());
        }
        if self.choices.is_empty() {
            return self.response.ok_or(self.failure.unwrap_or(SkipReason::NotJson));
        }

        let is_chat = self.choices.values().any(|choice| choice.is_chat);
        let mut answer = object(self.head);
        answer["object"] = json!(if is_chat { "chat.completion" } else { "text_completion" });
        answer["created"] = self.created.into();
        answer["choices"] = self.choices.into_iter().map(|(index, it)| it.finish(index)).collect();
        if let Some(TokenUsage { prompt, completion }) = self.usage {
            answer["usage"] = json!({ "prompt_tokens": prompt, "completion_tokens": completion });
        }
        Ok(answer.to_string())
    }

    fn add_chunk(&mut self, chunk: &Value) -> Option<()> {
        if let Some(response) = final_response(chunk) {
            self.size.0 += self.response.insert(response.to_string()).len();
            return Some(());
        }
        if self.message.is_some() || chunk["type"] == "message_start" {
            self.size.0 += self.message.get_or_insert_default().add(chunk)?;
            return Some(());
        }

        self.size.keep_first(&mut self.head, chunk, &["id", "model", "system_fingerprint"]);
        self.created = self.created.or(chunk["created"].as_u64());
        self.usage = usage(chunk).or(self.usage);

        for (position, part) in (0..).zip(chunk["choices"].as_array().into_iter().flatten()) {
            let index = part["index"].as_u64().unwrap_or(position);
            self.size.entry(&mut self.choices, index)?.add(part, &mut self.size)?;
        }
        Some(())
    }
}

impl Choice {
    fn add(&mut self, part: &Value, size: &mut AnswerSize) -> Option<()> {
        let delta = part.get("delta");
        delta.or(part.get("text")).or(part.get("finish_reason"))?;
        self.is_chat |= delta.is_some();
        size.keep_first(&mut self.ending, part, &["finish_reason"]);

        for (name, value) in outputs(delta.unwrap_or(part)) {
            match name {
                "tool_calls" => {
                    value.as_array()?.iter().try_for_each(|call| self.add_tool_call(call, size))?;
                }
                "function_call" => size.add_function(&mut self.function_call, value)?,
                _ => size.append(&mut self.outputs, name, value.as_str()?),
            }
        }
        Some(())
    }

    fn add_tool_call(&mut self, part: &Value, size: &mut AnswerSize) -> Option<()> {
        // Without an index, a part with a name starts the next call.
        let is_continued = part["function"]["name"].as_str().is_none_or(str::is_empty);
        let position = (self.tool_calls.len() as u64).saturating_sub(is_continued.into());

        let call = size.entry(&mut self.tool_calls, part["index"].as_u64().unwrap_or(position))?;
        size.keep_first(&mut call.head, part, &["id", "type"]);
        size.add_function(&mut call.function, &part["function"])
    }

    fn finish(self, index: u64) -> Value {
        let mut output = object(self.outputs);
        if !self.function_call.is_empty() {
            output["function_call"] = object(self.function_call);
        }
        if !self.tool_calls.is_empty() {
            let calls = self.tool_calls.into_values().map(|ToolCall { head, function }| {
                let mut call = object(head);
                call["function"] = object(function);
                call
            });
            output["tool_calls"] = calls.collect();
        }

        if self.is_chat {
            output["role"] = "assistant".into();
            output = json!({ "message": output });
        }
        output["index"] = index.into();
        output["finish_reason"] = self.ending.into_values().next().into();
        output
    }
}

impl AnswerSize {
    /// Returns `None` once the answer is too large, because one chunk can name many entries.
    fn entry<'a, T: Default>(
        &mut self,
        entries: &'a mut BTreeMap<u64, T>,
        index: u64,
    ) -> Option<&'a mut T> {
        let entry = entries.entry(index).or_insert_with(|| {
            self.0 += ENTRY_BYTES;
            T::default()
        });
        (self.0 <= BODY_BYTES_MAX).then_some(entry)
    }

    fn append(&mut self, texts: &mut Texts, name: &'static str, text: &str) {
        self.0 += text.len();
        texts.entry(name).or_default().push_str(text);
    }

    /// Takes fields that chunks repeat rather than continue.
    fn keep_first(&mut self, texts: &mut Texts, part: &Value, names: &[&'static str]) {
        for &name in names {
            if let Some(text) = part[name].as_str()
                && texts.get(name).is_none_or(String::is_empty)
            {
                self.append(texts, name, text);
            }
        }
    }

    /// Continues the name and the arguments, as OpenAI's clients do.
    fn add_function(&mut self, function: &mut Texts, part: &Value) -> Option<()> {
        for name in ["name", "arguments"] {
            if !part[name].is_null() {
                self.append(function, name, part[name].as_str()?);
            }
        }
        Some(())
    }
}

fn object(texts: Texts) -> Value {
    let fields = texts.into_iter().map(|(name, text)| (name.to_owned(), Value::String(text)));
    Value::Object(Map::from_iter(fields))
}
