//! Reads the token counts that servers report.

use memchr::memmem;
use serde::Deserialize as _;
use serde_json::{Deserializer, Value};

use super::responses::{final_response, is_responses_path};

/// The ends of the paths whose answers have token counts, besides that of the Responses API.
const COUNTED_PATHS: [&str; 6] =
    ["/completions", "/embeddings", "/v1/messages", "/rerank", "/reranking", "/v1/score"];

/// The numbers of tokens that a server reports for a request.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct TokenUsage {
    pub prompt: u64,
    pub completion: u64,
}

/// The token counts of one answer so far.
#[derive(Debug, Default)]
pub struct UsageReader {
    /// Anthropic's streams report the prompt at their start, and the completion at their end.
    prompt_at_start: Option<u64>,
    pub usage: Option<TokenUsage>,
}

impl UsageReader {
    /// Reads the next event of a stream.
    pub fn read_event(&mut self, event: &Value) {
        match event["type"].as_str() {
            Some("message_start") => [self.prompt_at_start, _] = reported_tokens(&event["message"]),
            Some("message_delta") => {
                let [prompt, completion] = reported_tokens(event);
                if let (Some(prompt), Some(completion)) =
                    (prompt.max(self.prompt_at_start), completion)
                {
                    self.usage = Some(TokenUsage { prompt, completion });
                }
            }
            _ => self.usage = usage(event).or(self.usage),
        }
    }

    /// Finds the counts in an answer's JSON, or in parts of it, and parses nothing else. Generated
    /// text cannot pass for them, because its quotes are escaped.
    pub fn search(&mut self, json: &[u8]) {
        let found = ["\"usage\"", "\"timings\""].into_iter().find_map(|key| {
            let counts = memmem::find_iter(json, key).filter_map(|start| {
                let rest = json[start + key.len()..].trim_ascii_start().strip_prefix(b":")?;
                let value = Value::deserialize(&mut Deserializer::from_slice(rest)).ok()?;
                usage(&Value::from_iter([(key.trim_matches('"'), value)]))
            });
            counts.last()
        });
        self.usage = found.or(self.usage);
    }
}

/// Returns whether the answer to a request for this path has token counts.
pub fn reports_tokens(path: &str) -> bool {
    let path = path.trim_end_matches('/');
    COUNTED_PATHS.iter().any(|end| path.ends_with(end)) || is_responses_path(path)
}

/// Returns the token counts in an answer, or those so far in a stream's chunk.
pub fn usage(document: &Value) -> Option<TokenUsage> {
    let answer = final_response(document).unwrap_or(document);
    // Embeddings and reranking have no completion, and the latter may have only a total.
    match (reported_tokens(answer), answer["usage"]["total_tokens"].as_u64()) {
        ([Some(prompt), completion], _) | ([None, completion @ None], Some(prompt)) => {
            Some(TokenUsage { prompt, completion: completion.unwrap_or(0) })
        }
        _ => {
            // llama.cpp sends these even if the client has not asked for `usage`.
            let count = |name: &str| document["timings"][name].as_u64();
            let prompt = count("prompt_n")?.saturating_add(count("cache_n")?);
            Some(TokenUsage { prompt, completion: count("predicted_n")? })
        }
    }
}

/// Returns the tokens of the prompt and of the completion in an answer's `usage`.
pub(crate) fn reported_tokens(answer: &Value) -> [Option<u64>; 2] {
    let count = |name: &str| answer["usage"][name].as_u64();
    let prompt = count("prompt_tokens").or_else(|| {
        // Anthropic's `input_tokens` leaves these out.
        let cached = ["cache_read_input_tokens", "cache_creation_input_tokens"].map(count);
        Some(cached.into_iter().flatten().fold(count("input_tokens")?, u64::saturating_add))
    });
    [prompt, count("completion_tokens").or_else(|| count("output_tokens"))]
}
