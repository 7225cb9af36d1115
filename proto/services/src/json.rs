//! JSON encoding of messages: proto field names, enums by name, and integers as numbers.

use prost::Message;
use prost_reflect::{
    DeserializeOptions, DynamicMessage, MessageDescriptor, MethodDescriptor, SerializeOptions,
};

use crate::descriptors::{find_message, find_service};

/// An error converting a message to or from JSON.
#[derive(Debug, thiserror::Error)]
pub enum JsonError {
    /// The message type is not a Runyard type.
    #[error("unknown message type `{0}`")]
    UnknownType(String),
    /// The message's bytes do not match its type.
    #[error("failed to decode a message of type `{name}`")]
    Message {
        name: String,
        #[source]
        source: prost::DecodeError,
    },
    /// The JSON does not match the type.
    #[error("failed to parse JSON as a message of type `{name}`")]
    Json {
        name: String,
        #[source]
        source: serde_json::Error,
    },
}

fn descriptor(name: &str) -> Result<MessageDescriptor, JsonError> {
    find_message(name).ok_or_else(|| JsonError::UnknownType(name.into()))
}

/// Converts `message` to JSON. `name` is its full type name, such as `runyard.v1.Run`.
pub fn to_json(name: &str, message: &impl Message) -> Result<serde_json::Value, JsonError> {
    serialize(descriptor(name)?, &message.encode_to_vec(), serde_json::value::Serializer)
}

/// Parses a message of type `name` from JSON, rejecting unknown fields.
pub fn from_json<M: Message + Default>(name: &str, json: &str) -> Result<M, JsonError> {
    M::decode(encode(descriptor(name)?, json.as_bytes())?.as_slice())
        .map_err(|source| JsonError::Message { name: name.into(), source })
}

/// Converts the messages of a gRPC method that is chosen at run time.
#[derive(Debug, Clone)]
pub struct JsonMethod(MethodDescriptor);

impl JsonMethod {
    /// Finds a method by its path, such as `/runyard.v1.Runs/Get`.
    pub fn find(path: &str) -> Option<Self> {
        let (service, name) = path.strip_prefix('/')?.split_once('/')?;
        let service = find_service(service)?;
        let method = service.methods().find(|method| method.name() == name);
        method.map(Self)
    }

    /// Returns whether the response is a stream of messages.
    pub fn is_streaming(&self) -> bool {
        self.0.is_server_streaming()
    }

    /// Converts a request from JSON to protobuf, rejecting unknown fields.
    pub fn encode_request(&self, json: &[u8]) -> Result<Vec<u8>, JsonError> {
        encode(self.0.input(), json)
    }

    /// Converts a response from protobuf to JSON, and appends it to `json`.
    pub fn write_response(&self, message: &[u8], json: &mut Vec<u8>) -> Result<(), JsonError> {
        serialize(self.0.output(), message, &mut serde_json::Serializer::new(json))
    }
}

fn serialize<S: serde::Serializer<Error = serde_json::Error>>(
    descriptor: MessageDescriptor,
    message: &[u8],
    serializer: S,
) -> Result<S::Ok, JsonError> {
    let name = || descriptor.full_name().to_owned();
    let dynamic = DynamicMessage::decode(descriptor.clone(), message)
        .map_err(|source| JsonError::Message { name: name(), source })?;

    let options = SerializeOptions::new()
        .use_proto_field_name(true)
        .stringify_64_bit_integers(false)
        .skip_default_fields(false);
    dynamic
        .serialize_with_options(serializer, &options)
        .map_err(|source| JsonError::Json { name: name(), source })
}

fn encode(descriptor: MessageDescriptor, json: &[u8]) -> Result<Vec<u8>, JsonError> {
    let name = descriptor.full_name().to_owned();
    let mut deserializer = serde_json::Deserializer::from_slice(json);
    let options = DeserializeOptions::new().deny_unknown_fields(true);
    DynamicMessage::deserialize_with_options(descriptor, &mut deserializer, &options)
        .map(|dynamic| dynamic.encode_to_vec())
        .map_err(|source| JsonError::Json { name, source })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::v1;

    #[test]
    fn json_uses_numeric_integers_and_proto_field_names() {
        let run = v1::Run { name: "digits-1".into(), created_ms: 1 << 53, ..Default::default() };
        let json = to_json("runyard.v1.Run", &run).expect("json");
        assert_eq!(json["created_ms"], serde_json::json!(1u64 << 53));
        assert_eq!(json["name"], "digits-1");
        assert_eq!(json["ended_ms"], 0, "defaults are shown, so that readers need no schema");
        let back: v1::Run = from_json("runyard.v1.Run", &json.to_string()).expect("message");
        assert_eq!(back, run);
    }

    #[test]
    fn unknown_fields_and_types_are_refused() {
        assert!(from_json::<v1::Run>("runyard.v1.Run", r#"{"nome":"x"}"#).is_err());
        assert!(matches!(
            to_json("runyard.v1.Nothing", &v1::Run::default()),
            Err(JsonError::UnknownType(_))
        ));
    }
}
