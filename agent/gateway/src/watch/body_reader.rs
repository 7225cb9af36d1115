//! Reads a response's body as it passes: splits it into JSON documents for the watched fields and
//! the token counts, and finds error events in streams.

use http::{HeaderMap, header};
use runyard_capture::openai::{StreamAssembler, final_response};
use runyard_capture::record::SkipReason;
use serde_json::Value;

use super::fields::FieldReader;
use super::observation::Observation;
use crate::decoder::Decoder;
use crate::headers;
use crate::tokens::TokenMeter;

/// The longest body, or line of a stream, that is read.
const DOCUMENT_MAX: usize = 256 * 1024;
/// How much of each end of a longer one is kept. Servers put the token counts before or after the data.
const EDGE_BYTES: usize = 4 * 1024;
const TOO_LARGE: &str = "larger than 256 KiB";
/// Parts of the content types that hold one JSON document per line.
const STREAM_TYPES: [&str; 3] = ["text/event-stream", "ndjson", "jsonl"];
/// The start of the type of each event of the Responses API.
const RESPONSE_EVENT: &[u8] = b"\"response.";
const RESPONSE_KEY: &[u8] = b"\"response\"";
const ERROR_KEY: &[u8] = b"\"error\"";

#[derive(Debug, Default)]
pub(crate) struct BodyReader {
    decoder: Option<Decoder>,
    fields: Option<FieldReader>,
    assembler: Option<StreamAssembler>,
    pub(crate) tokens: Option<TokenMeter>,
    is_stream: bool,
    /// The body so far, or in a stream the current line.
    document: Vec<u8>,
    /// The current document is too large, so only its two ends are kept.
    is_skipping: bool,
    /// The rest of the body cannot be read.
    has_stopped: bool,
    has_error_event: bool,
    has_final_event: bool,
}

impl BodyReader {
    /// Returns a reader if a 2xx response is a stream or a completion, or its fields are sampled.
    pub(crate) fn if_needed(
        headers: &HeaderMap,
        observation: Option<&mut Observation>,
        tokens: Option<TokenMeter>,
    ) -> Option<Box<Self>> {
        let fields = observation.and_then(|it| it.sample.as_mut()?.field_reader.take());
        let content_type = headers::text(headers, header::CONTENT_TYPE).unwrap_or_default();
        let is_stream = content_type != "application/json"
            && STREAM_TYPES.iter().any(|stream| content_type.contains(stream));
        if !is_stream && fields.is_none() && tokens.is_none() {
            return None;
        }

        let mut reader = Box::new(Self { fields, tokens, is_stream, ..Self::default() });
        let length = headers::text(headers, header::CONTENT_LENGTH).and_then(|it| it.parse().ok());
        reader.is_skipping = !is_stream && length.is_some_and(|it: usize| it > DOCUMENT_MAX);
        let coding = headers.get(header::CONTENT_ENCODING).map_or(&[][..], |it| it.as_bytes());
        match Decoder::for_coding(coding) {
            _ if content_type.starts_with("application/grpc") => reader.stop("gRPC"),
            Ok(decoder) => reader.decoder = decoder,
            Err(cause) => reader.stop(cause),
        }
        Some(reader)
    }

    /// Returns a reader that also assembles the answer, if a 2xx response is a stream.
    pub(crate) fn assembling(headers: &HeaderMap) -> Option<Box<Self>> {
        let mut reader =
            Self::if_needed(headers, /* observation */ None, /* tokens */ None)?;
        reader.assembler = Some(StreamAssembler::default());
        Some(reader)
    }

    /// Returns the JSON of the assembled answer. Call it after [`Self::finish`].
    pub(crate) fn take_answer(&mut self) -> Result<String, SkipReason> {
        self.assembler.take().ok_or(SkipReason::NotJson)?.finish()
    }

    /// Returns about how much memory the current line and the assembled answer take.
    pub(crate) fn memory_bytes(&self) -> usize {
        self.document.capacity() + self.assembler.as_ref().map_or(0, StreamAssembler::bytes)
    }

    /// Reads the next part of the body.
    pub(crate) fn read(&mut self, data: &[u8]) {
        if self.has_stopped {
            return;
        }
        match self.decoder.as_mut().map(|decoder| decoder.decode(data)) {
            None => self.read_decoded(data),
            Some(Ok(decoded)) => self.read_decoded(&decoded),
            Some(Err(cause)) => self.stop(cause),
        }
    }

    /// Reads the last document, and gives the fields to the observation.
    pub(crate) fn finish(&mut self, observation: Option<&mut Observation>) {
        self.end_document();
        if let Some(sample) = observation.and_then(|it| it.sample.as_mut()) {
            sample.fields = self.fields.take();
        }
    }

    /// Returns whether a stream has had `event: error`, `response.failed`, or a document with an `error` member.
    pub(crate) fn has_error_event(&self) -> bool {
        self.has_error_event
    }

    /// Returns whether a stream has had its last event, such as `data: [DONE]`, after which a client may disconnect.
    pub(crate) fn has_final_event(&self) -> bool {
        self.has_final_event
    }

    fn read_decoded(&mut self, data: &[u8]) {
        if !self.is_stream {
            self.append(data);
            self.has_stopped = self.is_skipping && self.tokens.is_none();
            return;
        }
        for part in data.split_inclusive(|byte| *byte == b'\n') {
            self.append(part);
            if part.ends_with(b"\n") {
                self.end_document();
            }
        }
    }

    fn append(&mut self, data: &[u8]) {
        if !self.is_skipping && self.document.len() + data.len() <= DOCUMENT_MAX {
            return self.document.extend_from_slice(data);
        }
        self.is_skipping = true;
        self.mark_unreadable(TOO_LARGE);

        let missing = EDGE_BYTES.saturating_sub(self.document.len());
        let (start, rest) = data.split_at(missing.min(data.len()));
        let end = &rest[rest.len().saturating_sub(EDGE_BYTES)..];
        self.document.extend_from_slice(start);
        let excess = (self.document.len() + end.len()).saturating_sub(2 * EDGE_BYTES);
        if excess > 0 {
            self.document.drain(EDGE_BYTES..EDGE_BYTES + excess);
        }
        self.document.extend_from_slice(end);
        self.document.shrink_to(2 * EDGE_BYTES);
    }

    fn end_document(&mut self) {
        if let Some(tokens) = &mut self.tokens
            && (self.is_skipping || !self.is_stream)
        {
            tokens.reader.search(&self.document);
        }
        if std::mem::take(&mut self.is_skipping) {
            return self.document.clear();
        }

        let line = &self.document[..];
        let text = line.strip_prefix(b"data:").unwrap_or(line).trim_ascii();
        if self.is_stream {
            if let Some(event) = line.strip_prefix(b"event:") {
                self.has_error_event |= event.trim_ascii() == b"error";
                self.has_final_event |= event.trim_ascii() == b"message_stop";
            }
            self.has_final_event |= text == b"[DONE]";
            if let Some(tokens) = &mut self.tokens {
                tokens.read_event(text);
            }
        }
        if let Some(assembler) = self.assembler.as_mut().filter(|_| text.starts_with(b"{")) {
            assembler.push(text);
        }

        let has = |part: &[u8]| text.windows(part.len()).any(|window| window == part);
        let may_be_error = self.is_stream && has(ERROR_KEY);
        let may_be_final = self.is_stream && has(RESPONSE_EVENT) && has(RESPONSE_KEY);
        if (may_be_error || may_be_final || self.fields.is_some())
            && let Ok(document) = serde_json::from_slice::<Value>(text)
        {
            self.has_error_event |= may_be_error && document.get("error").is_some_and(is_set);
            if may_be_final && let Some(response) = final_response(&document) {
                self.has_final_event = true;
                self.has_error_event |= response["status"] == "failed";
            }
            if let Some(fields) = &mut self.fields {
                fields.read(&document);
            }
        }

        self.document.clear();
    }

    fn stop(&mut self, cause: &'static str) {
        (self.has_stopped, self.decoder, self.document) = (true, None, Vec::new());
        self.mark_unreadable(cause);
    }

    fn mark_unreadable(&mut self, cause: &'static str) {
        if let Some(fields) = &mut self.fields {
            fields.unreadable = Some(cause);
        }
        if let Some(assembler) = &mut self.assembler {
            assembler.fail(if cause == TOO_LARGE {
                SkipReason::Oversized
            } else {
                SkipReason::NotJson
            });
        }
    }
}

/// Returns whether the value of an `error` member reports an error. Some servers always send it.
fn is_set(error: &Value) -> bool {
    !error.is_null() && error.as_bool() != Some(false) && error.as_str() != Some("")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn last_event_of_the_responses_api_ends_or_fails_the_stream() {
        for (status, expected) in [
            ("in_progress", (false, false)),
            ("completed", (true, false)),
            ("failed", (true, true)),
        ] {
            let event =
                format!(r#"{{"type":"response.{status}","response":{{"status":"{status}"}}}}"#);
            let mut reader = BodyReader { is_stream: true, ..BodyReader::default() };
            reader.read(format!("data: {event}\n").as_bytes());
            assert_eq!((reader.has_final_event(), reader.has_error_event()), expected);
        }
    }

    #[test]
    fn tokens_are_found_at_either_end_of_a_large_answer() {
        let usage = r#""usage":{"prompt_tokens":7}"#;
        let data = format!(r#""data":[{}1]"#, "0.5,".repeat(DOCUMENT_MAX));
        for body in [format!("{{{usage},{data}}}"), format!("{{{data},{usage}}}")] {
            for (size, is_stream) in [(1_000, false), (9_000, true), (usize::MAX, false)] {
                let tokens = Some(TokenMeter::default());
                let mut reader = BodyReader { tokens, is_stream, ..BodyReader::default() };
                body.as_bytes().chunks(size).for_each(|chunk| reader.read(chunk));
                assert_eq!(reader.document.len(), 2 * EDGE_BYTES);
                reader.finish(None);
                assert_eq!(reader.tokens.expect("a meter").counts().prompt_tokens, 7);
            }
        }
    }

    #[test]
    fn answer_with_a_large_length_is_not_copied() {
        let body =
            format!(r#"{{"data":[{}1],"usage":{{"prompt_tokens":7}}}}"#, "1,".repeat(DOCUMENT_MAX));
        let headers = HeaderMap::from_iter([(header::CONTENT_LENGTH, body.len().into())]);
        let reader = BodyReader::if_needed(&headers, None, Some(TokenMeter::default()));
        let mut reader = reader.expect("a reader");
        for chunk in body.as_bytes().chunks(5_000) {
            reader.read(chunk);
            assert!(reader.document.len() <= 2 * EDGE_BYTES);
        }
        reader.finish(None);
        assert_eq!(reader.tokens.expect("a meter").counts().prompt_tokens, 7);
    }

    #[test]
    fn error_events_are_found_however_the_stream_is_split() {
        let after_long_line = format!("data: {}\n\nevent: error\n", "x".repeat(DOCUMENT_MAX));
        for (body, has_error) in [
            ("data: {\"error\": {\"code\": 500}}\r\n\r\ndata: [DONE]\n\n", true),
            ("event:error\r\ndata: failed\n\n", true),
            ("{\"a\":1}\n{\"error\":\"out of memory\"}", true),
            (after_long_line.as_str(), true),
            ("data: {\"error\":null}\n\ndata: {\"error\":false}\n\n{\"error\":\"\"}\n", false),
            (
                "data: {\"token\":\"error\",\"a\":{\"error\":1}}\n\nevent: errors\n[\"error\"]",
                false,
            ),
        ] {
            for size in [3, usize::MAX] {
                let mut reader = BodyReader { is_stream: true, ..BodyReader::default() };
                body.as_bytes().chunks(size).for_each(|chunk| reader.read(chunk));
                reader.finish(None);
                assert_eq!(reader.has_error_event(), has_error, "{body:.80}");
            }
        }
    }
}
