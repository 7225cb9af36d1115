//! Reads the token counts that servers report.

use std::sync::LazyLock;

use memchr::memmem::Finder;
use serde::Deserialize;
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

/// An answer's `usage`, or its `timings`, which llama.cpp sends even if the client has not asked for `usage`.
#[derive(Deserialize)]
struct ReportedCounts {
    prompt_tokens: Option<u64>,
    input_tokens: Option<u64>,
    cache_read_input_tokens: Option<u64>,
    cache_creation_input_tokens: Option<u64>,
    completion_tokens: Option<u64>,
    output_tokens: Option<u64>,
    total_tokens: Option<u64>,
    prompt_n: Option<u64>,
    cache_n: Option<u64>,
    predicted_n: Option<u64>,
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
        static USAGE: LazyLock<Finder<'static>> = LazyLock::new(|| Finder::new("\"usage\""));
        let find = |key: &Finder<'_>| {
            let counts = key.find_iter(json).filter_map(|start| {
                let rest =
                    json[start + key.needle().len()..].trim_ascii_start().strip_prefix(b":")?;
                ReportedCounts::deserialize(&mut Deserializer::from_slice(rest)).ok()?.usage()
            });
            counts.last()
        };
        self.usage = find(&USAGE).or_else(|| find(&Finder::new("\"timings\""))).or(self.usage);
    }
}

impl ReportedCounts {
    fn at(document: &Value, key: &str) -> Option<Self> {
        Self::deserialize(document.get(key).filter(|value| value.is_object())?).ok()
    }

    fn prompt_and_completion(&self) -> [Option<u64>; 2] {
        // Anthropic's `input_tokens` leaves these out.
        let cached = [self.cache_read_input_tokens, self.cache_creation_input_tokens].into_iter();
        let input = self.input_tokens.map(|it| cached.flatten().fold(it, u64::saturating_add));
        [self.prompt_tokens.or(input), self.completion_tokens.or(self.output_tokens)]
    }

    fn usage(&self) -> Option<TokenUsage> {
        // Embeddings and reranking have no completion, and the latter may have only a total.
        let (prompt, completion) = match (self.prompt_and_completion(), self.total_tokens) {
            ([Some(prompt), completion], _) => (prompt, completion.unwrap_or(0)),
            ([None, None], Some(total)) => (total, 0),
            _ => (self.prompt_n?.saturating_add(self.cache_n?), self.predicted_n?),
        };
        Some(TokenUsage { prompt, completion })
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
    let usage_at = |object: &Value, key: &str| ReportedCounts::at(object, key)?.usage();
    usage_at(answer, "usage").or_else(|| usage_at(document, "timings"))
}

/// Returns the tokens of the prompt and of the completion in an answer's `usage`.
pub(crate) fn reported_tokens(answer: &Value) -> [Option<u64>; 2] {
    ReportedCounts::at(answer, "usage").map_or([None; 2], |counts| counts.prompt_and_completion())
}
