//! Finds and replaces the `model` in the body of a request to OpenAI's API.

use std::ops::Range;

use bytes::BytesMut;
use http::{HeaderMap, StatusCode, header};
use runyard_capture::multipart;
use serde::Deserialize;
use serde_json::value::RawValue;

use crate::headers;
use crate::response::Refusal;

/// Longer than any name with its project and adapter. Errors repeat the name.
const MODEL_BYTES_MAX: usize = 256;

/// A body's `model`, and where it is written.
#[derive(Debug, Clone)]
pub(crate) struct ModelField {
    pub(crate) value: String,
    /// In JSON, this leaves out the quotes.
    position: Range<usize>,
}

#[derive(Deserialize)]
struct JsonRequest<'a> {
    #[serde(borrow)]
    model: &'a RawValue,
}

impl ModelField {
    /// Reads a multipart form, as for audio, or else JSON.
    pub(crate) fn find(request: &HeaderMap, body: &[u8]) -> Result<Self, Refusal> {
        let content_type = headers::text(request, header::CONTENT_TYPE).unwrap_or_default();
        let found = match multipart::boundary(content_type) {
            Some(boundary) => Self::in_form(body, boundary),
            None => Self::in_json(body),
        };
        let problem = match found {
            Ok(field) if field.value.len() <= MODEL_BYTES_MAX => return Ok(field),
            Ok(_) => "it is too long".to_owned(),
            Err(problem) => problem,
        };
        let error = format!(
            "cannot read the request's `model`: {problem}; name a model from /v1/models, or send the \
             request to /DEPLOYMENT/v1/..."
        );
        Err(Refusal::new(StatusCode::BAD_REQUEST, error))
    }

    fn in_json(body: &[u8]) -> Result<Self, String> {
        // A struct can also be read from a list.
        if !body.trim_ascii_start().starts_with(b"{") {
            return Err("the body is not a JSON object".to_owned());
        }
        let JsonRequest { model } = serde_json::from_slice(body).map_err(|it| it.to_string())?;
        let value = serde_json::from_str(model.get()).map_err(|_| "it is not a string")?;
        let quoted = position_in(body, model.get().as_bytes());
        Ok(Self { value, position: quoted.start + 1..quoted.end - 1 })
    }

    fn in_form(body: &[u8], boundary: &str) -> Result<Self, String> {
        let parts = multipart::parts(body, boundary).ok_or("the multipart form is malformed")?;
        let mut fields = parts.iter().filter(|part| part.name == "model");
        match (fields.next(), fields.next()) {
            (Some(only), None) => Ok(Self {
                value: String::from_utf8_lossy(only.content).into_owned(),
                position: position_in(body, only.content),
            }),
            (None, _) => Err("the form has no such field".to_owned()),
            (Some(_), Some(_)) => Err("the form has several".to_owned()),
        }
    }

    /// Writes `name`, which needs no escapes, in place of the value.
    pub(crate) fn replace(&mut self, body: &mut Vec<u8>, name: &str) {
        body.splice(self.position.clone(), name.bytes());
        self.position.end = self.position.start + name.len();
        name.clone_into(&mut self.value);
    }

    /// Returns the change that gives the body this `name`, unless it has it.
    pub(crate) fn renaming(&self, name: &str) -> Option<Box<Renaming>> {
        (name != self.value)
            .then(|| Box::new(Renaming { name: name.to_owned(), position: self.position.clone() }))
    }
}

/// Another `model` for one attempt, whose revision expects another name than the main one.
#[derive(Debug)]
pub(crate) struct Renaming {
    name: String,
    position: Range<usize>,
}

impl Renaming {
    pub(crate) fn new_length(&self, length: u64) -> u64 {
        (length + self.name.len() as u64).saturating_sub(self.position.len() as u64)
    }

    /// Writes the whole `body` with the new name.
    pub(crate) fn write(&self, body: &[u8], output: &mut BytesMut) {
        output.extend_from_slice(body.get(..self.position.start).unwrap_or_default());
        output.extend_from_slice(self.name.as_bytes());
        output.extend_from_slice(body.get(self.position.end..).unwrap_or_default());
    }
}

/// Returns the range of `body` that its slice `part` covers.
fn position_in(body: &[u8], part: &[u8]) -> Range<usize> {
    let start = part.as_ptr().addr() - body.as_ptr().addr();
    start..start + part.len()
}
