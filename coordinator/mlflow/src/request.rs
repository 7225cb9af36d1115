//! Reads the fields of a request, from the query of a `GET` or else from the JSON body.
//!
//! The rules are those of protobuf's JSON form: integers may be strings, names may be in camel case, `null` means absent, and
//! unknown fields are ignored.

use std::collections::BTreeMap;

use axum::body::Bytes;
use axum::extract::{FromRequest, FromRequestParts, Path, Query, Request};
use axum::http::request::Parts;
use axum::http::{Method, Uri};
use http_body_util::BodyExt as _;
use runyard_requests::audit::pending_record::AuditDetails;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};

use crate::error::MlflowError;

/// The fields that name the subject of an audit record.
const SUBJECT_FIELDS: [&str; 4] = ["run_id", "run_uuid", "name", "experiment_id"];

/// The extractor of a request's fields. It must be a handler's last argument.
#[derive(Debug)]
pub(crate) struct MlflowRequest(Map<String, Value>);

/// The fields of a request, or of an object within it.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RequestFields<'a>(&'a Map<String, Value>);

impl MlflowRequest {
    pub(crate) fn fields(&self) -> RequestFields<'_> {
        RequestFields(&self.0)
    }

    fn from_query(uri: &Uri) -> Result<Self, MlflowError> {
        let Query(pairs) = Query::<Vec<(String, String)>>::try_from_uri(uri)
            .map_err(|error| MlflowError::invalid(format!("the query is malformed: {error}")))?;

        let mut fields = Map::new();
        for (name, value) in pairs {
            match fields.get_mut(&name) {
                Some(Value::Array(values)) => values.push(value.into()),
                Some(first) => *first = Value::Array(vec![first.take(), value.into()]),
                None => drop(fields.insert(name, value.into())),
            }
        }
        Ok(Self(fields))
    }

    fn from_body(body: &Bytes) -> Result<Self, MlflowError> {
        let parse = |bytes: &[u8]| {
            serde_json::from_slice(bytes).map_err(|error| {
                MlflowError::invalid(format!("the request body is not valid JSON: {error}"))
            })
        };

        // Old clients encode the object twice.
        let value = match parse(body)? {
            Value::String(text) => parse(text.as_bytes())?,
            value => value,
        };
        match value {
            Value::Object(fields) => Ok(Self(fields)),
            Value::Null => Ok(Self(Map::new())),
            _ => Err(MlflowError::invalid("the request body must be a JSON object")),
        }
    }
}

impl<S: Send + Sync> FromRequest<S> for MlflowRequest {
    type Rejection = MlflowError;

    async fn from_request(request: Request, _: &S) -> Result<Self, MlflowError> {
        let (parts, body) = request.into_parts();
        // The access check has already buffered the body, within its limit.
        let body = body.collect().await.map_err(|error| MlflowError::incomplete(error.to_string()));
        let body = body?.to_bytes();
        let request = if body.is_empty() || parts.method == Method::GET {
            Self::from_query(&parts.uri)?
        } else {
            Self::from_body(&body)?
        };

        // Each call reads only some of these, so record all: an extra field must not hide the real subject.
        let identifiers =
            SUBJECT_FIELDS.iter().filter_map(|name| request.fields().get(name)?.as_str());
        let mut subject: Vec<&str> = identifiers.collect();
        subject.dedup();
        if let Some(audit) = parts.extensions.get::<AuditDetails>() {
            audit.set_subject(subject.join(" "));
        }
        Ok(request)
    }
}

/// The extractor of a route's decoded path parameters.
#[derive(Debug)]
pub(crate) struct MlflowPath<T>(pub(crate) T);

impl<S: Send + Sync, T: DeserializeOwned + Send> FromRequestParts<S> for MlflowPath<T> {
    type Rejection = MlflowError;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, MlflowError> {
        let path = Path::from_request_parts(parts, state).await;
        path.map(|Path(path)| Self(path)).map_err(|error| MlflowError::invalid(error.body_text()))
    }
}

impl<'a> RequestFields<'a> {
    fn get(self, name: &str) -> Option<&'a Value> {
        let in_camel_case = || {
            let letters = || name.bytes().filter(|byte| *byte != b'_');
            let is_same = |key: &str| key.bytes().map(|b| b.to_ascii_lowercase()).eq(letters());
            self.0.iter().find(|(key, _)| is_same(key)).map(|(_, value)| value)
        };
        self.0.get(name).or_else(in_camel_case).filter(|value| !value.is_null())
    }

    /// Returns a required, non-empty string.
    pub(crate) fn text(self, name: &str) -> Result<&'a str, MlflowError> {
        self.non_empty_text(name)?.ok_or_else(|| missing_field_error(name))
    }

    /// Returns a string, or `None` if it is absent or empty.
    pub(crate) fn non_empty_text(self, name: &str) -> Result<Option<&'a str>, MlflowError> {
        Ok(self.text_if_present(name)?.filter(|text| !text.is_empty()))
    }

    /// Returns an owned string, or `None` if it is absent or empty.
    pub(crate) fn optional_string(self, name: &str) -> Result<Option<String>, MlflowError> {
        Ok(self.non_empty_text(name)?.map(str::to_owned))
    }

    /// Returns `run_id`, which old clients call `run_uuid`.
    pub(crate) fn run_id(self) -> Result<&'a str, MlflowError> {
        let legacy_id = self.non_empty_text("run_uuid")?;
        self.non_empty_text("run_id")?.or(legacy_id).ok_or_else(|| missing_field_error("run_id"))
    }

    /// Returns a string, which may be empty, or `None` if it is absent.
    pub(crate) fn text_if_present(self, name: &str) -> Result<Option<&'a str>, MlflowError> {
        self.read(name, "a string", Value::as_str)
    }

    pub(crate) fn integer(self, name: &str) -> Result<Option<i64>, MlflowError> {
        self.read(name, "a 64-bit integer", |value| match value {
            Value::String(text) => text.parse().ok(),
            value => value.as_i64().or_else(|| {
                let is_exact = |real: &f64| real.fract() == 0.0 && real.abs() < 2_f64.powi(53);
                value.as_f64().filter(is_exact).map(|real| real as i64)
            }),
        })
    }

    /// Returns a number. `NaN`, `Infinity` and `-Infinity` arrive as strings.
    pub(crate) fn number(self, name: &str) -> Result<Option<f64>, MlflowError> {
        self.read(name, "a number", |value| match value {
            Value::String(text) => text.parse().ok(),
            value => value.as_f64(),
        })
    }

    pub(crate) fn flag(self, name: &str) -> Result<Option<bool>, MlflowError> {
        self.read(name, "true or false", |value| match value {
            Value::String(text) => text.to_ascii_lowercase().parse().ok(),
            value => value.as_bool(),
        })
    }

    /// Returns the value of an enum, which the request gives by name or by number. `variants` has the names in the order of
    /// their numbers, which start at 1.
    pub(crate) fn variant<T: Copy>(
        self,
        name: &str,
        variants: &[(&str, T)],
    ) -> Result<Option<T>, MlflowError> {
        let Some(value) = self.get(name) else { return Ok(None) };
        let by_name = variants.iter().find(|(word, _)| value.as_str() == Some(word));
        let by_number = || {
            let number = usize::try_from(self.integer(name).ok()??).ok()?;
            variants.get(number.checked_sub(1)?)
        };

        by_name.or_else(by_number).map(|(_, variant)| Some(*variant)).ok_or_else(|| {
            let words: Vec<&str> = variants.iter().map(|(word, _)| *word).collect();
            wrong_type(name, &format!("one of {}", words.join(", ")))
        })
    }

    /// Returns a list of strings, which is empty if the field is absent.
    pub(crate) fn texts(self, name: &str) -> Result<Vec<&'a str>, MlflowError> {
        let texts = self.read(name, "a list of strings", |value| match value {
            // A query does not distinguish a list of one from its item.
            Value::String(text) => Some(vec![text.as_str()]),
            value => value.as_array()?.iter().map(Value::as_str).collect(),
        });
        Ok(texts?.unwrap_or_default())
    }

    /// Returns a list of owned strings, which is empty if the field is absent.
    pub(crate) fn strings(self, name: &str) -> Result<Vec<String>, MlflowError> {
        Ok(self.texts(name)?.into_iter().map(str::to_owned).collect())
    }

    /// Returns a required object.
    pub(crate) fn object(self, name: &str) -> Result<Self, MlflowError> {
        let object = self.read(name, "an object", |value| value.as_object().map(Self))?;
        object.ok_or_else(|| missing_field_error(name))
    }

    /// Returns a list of objects, which is empty if the field is absent.
    pub(crate) fn objects(self, name: &str) -> Result<Vec<Self>, MlflowError> {
        let objects = self.read(name, "a list of objects", |value| {
            value.as_array()?.iter().map(|item| item.as_object().map(Self)).collect()
        });
        Ok(objects?.unwrap_or_default())
    }

    /// Returns the fields `key` and `value`. The value may be empty.
    pub(crate) fn key_value(self) -> Result<(String, String), MlflowError> {
        let value = self.text_if_present("value")?.unwrap_or_default();
        Ok((self.text("key")?.to_owned(), value.to_owned()))
    }

    /// Returns a list of `{key, value}` objects, in order.
    pub(crate) fn key_values(self, name: &str) -> Result<Vec<(String, String)>, MlflowError> {
        self.objects(name)?.into_iter().map(Self::key_value).collect()
    }

    /// Returns a list of `{key, value}` objects as a map. The last value of a key counts.
    pub(crate) fn tags(self, name: &str) -> Result<BTreeMap<String, String>, MlflowError> {
        Ok(self.key_values(name)?.into_iter().collect())
    }

    /// Returns `max_results`, which must be between 1 and `max`.
    pub(crate) fn max_results(self, default: usize, max: usize) -> Result<usize, MlflowError> {
        let Some(requested) = self.integer("max_results")? else { return Ok(default) };
        let allowed =
            usize::try_from(requested).ok().filter(|requested| (1..=max).contains(requested));
        allowed.ok_or_else(|| wrong_type("max_results", &format!("between 1 and {max}")))
    }

    /// Returns the offset in `page_token`, which is a decimal number, or 0 for the first page.
    pub(crate) fn page_offset(self) -> Result<usize, MlflowError> {
        let Some(token) = self.non_empty_text("page_token")? else { return Ok(0) };
        let offset = token.parse::<u32>().map(|offset| offset as usize);
        offset.map_err(|_| wrong_type("page_token", "the `next_page_token` of an earlier response"))
    }

    fn read<T>(
        self,
        name: &str,
        expected: &str,
        convert: impl FnOnce(&'a Value) -> Option<T>,
    ) -> Result<Option<T>, MlflowError> {
        let read = |value| convert(value).ok_or_else(|| wrong_type(name, expected));
        self.get(name).map(read).transpose()
    }
}

/// Returns the error for an absent field that is required.
pub(crate) fn missing_field_error(name: &str) -> MlflowError {
    MlflowError::invalid(format!("missing value for the required parameter `{name}`"))
}

fn wrong_type(name: &str, expected: &str) -> MlflowError {
    MlflowError::invalid(format!("invalid value for the parameter `{name}`: it must be {expected}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn body(text: &'static str) -> MlflowRequest {
        MlflowRequest::from_body(&Bytes::from_static(text.as_bytes())).expect("an object")
    }

    #[test]
    fn fields_follow_protobuf_json() {
        let request = body(
            r#"{"step": "9007199254740993", "maxResults": 7.0, "value": "-Infinity", "name": null,
                "status": 2, "exact": 0.30000000000000004}"#,
        );
        let fields = request.fields();
        assert_eq!(fields.integer("step"), Ok(Some(9_007_199_254_740_993)));
        assert_eq!(fields.max_results(1, 10), Ok(7));
        assert!(fields.max_results(1, 6).is_err());
        assert_eq!(fields.number("value"), Ok(Some(f64::NEG_INFINITY)));
        assert_eq!(fields.number("exact"), Ok(Some(0.1 + 0.2)));
        assert_eq!(fields.text("name"), Err(missing_field_error("name")));
        assert_eq!(fields.variant("status", &[("A", 'a'), ("B", 'b')]), Ok(Some('b')));
        assert!(fields.variant("status", &[("A", 'a')]).is_err());
        assert!(fields.integer("exact").is_err() && fields.text("status").is_err());
        assert_eq!(body(r#""{\"key\": \"twice\"}""#).fields().text("key"), Ok("twice"));
    }

    #[test]
    fn repeated_query_parameters_form_a_list() {
        let uri = "/?order_by=a+DESC&order_by=b&order_by=c&ids=1&all=True".parse().expect("a URI");
        let request = MlflowRequest::from_query(&uri).expect("a query");
        assert_eq!(request.fields().texts("order_by"), Ok(vec!["a DESC", "b", "c"]));
        assert_eq!(request.fields().texts("ids"), Ok(vec!["1"]));
        assert_eq!(request.fields().flag("all"), Ok(Some(true)));
    }
}
