//! Loads the YAML, JSON and TOML files of DVC into one tree type, within limits of size and depth.

use std::fmt;
use std::path::Path;

use serde::de::{self, Deserialize, Deserializer, MapAccess, SeqAccess, Visitor};

use crate::repository::read_bytes;

/// Maximum nesting depth of maps and lists.
const DEPTH_MAX: usize = 24;
/// Maximum number of values, and of parser events that aliases repeat.
const NODES_MAX: usize = 50_000;

/// A value of a DVC file. Maps keep their order.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) enum DvcValue {
    #[default]
    Null,
    Bool(bool),
    Int(i64),
    Float(f64),
    Text(String),
    List(Vec<DvcValue>),
    Map(Vec<(String, DvcValue)>),
}

/// Loads the file at `path` in the repository. The error names the file and the cause.
pub(crate) fn load(root: &Path, path: &str) -> Result<DvcValue, String> {
    parse(root, path).map_err(|cause| format!("cannot read {path}: {cause}"))
}

fn parse(root: &Path, path: &str) -> Result<DvcValue, String> {
    if path.ends_with(".py") {
        return Err("parameters in Python files are not supported".into());
    }

    let text =
        runyard_text::decode_text(&read_bytes(root, path)?).map_err(|error| error.to_string())?;
    if text.contains('\0') {
        return Err("it is not UTF-8 text; save it as UTF-8".into());
    }
    let text = text.as_str();

    if path.ends_with(".toml") {
        return toml::from_str(text).map_err(|error| error.message().to_owned());
    }
    let options = serde_saphyr::options! {
        budget: serde_saphyr::budget! {
            max_depth: DEPTH_MAX,
            max_nodes: NODES_MAX,
            max_total_scalar_bytes: 4 << 20,
        },
        alias_limits: serde_saphyr::alias_limits! { max_total_replayed_events: NODES_MAX },
        // DVC reads YAML 1.2, in which `y` and `on` are strings.
        strict_booleans: true,
        non_finite_float_policy: serde_saphyr::NonFiniteFloatPolicy::PassThrough,
        with_snippet: false,
    };
    serde_saphyr::from_str_with_options(text, options).map_err(|error| error.to_string())
}

impl DvcValue {
    /// Returns a map's value for `key`, or a list's element at that index.
    pub(super) fn get(&self, key: &str) -> Option<&Self> {
        match self {
            Self::Map(entries) => {
                entries.iter().find(|(name, _)| name == key).map(|(_, value)| value)
            }
            Self::List(items) => items.get(key.parse::<usize>().ok()?),
            _ => None,
        }
    }

    /// Like `get`, but a missing value is `Null`.
    pub(crate) fn field(&self, key: &str) -> &Self {
        self.get(key).unwrap_or(&Self::Null)
    }

    /// Returns a map's entries; `Null` has none. `label` names the value in the error.
    pub(crate) fn as_map(&self, label: &str) -> Result<&[(String, Self)], String> {
        match self {
            Self::Null => Ok(&[]),
            Self::Map(entries) => Ok(entries),
            _ => Err(format!("{label} must be a map")),
        }
    }

    /// Returns a list's elements; `Null` has none. `label` names the value in the error.
    pub(crate) fn as_list(&self, label: &str) -> Result<&[Self], String> {
        match self {
            Self::Null => Ok(&[]),
            Self::List(items) => Ok(items),
            _ => Err(format!("{label} must be a list")),
        }
    }

    /// Returns the number of values plus the bytes of their text.
    pub(super) fn size(&self) -> usize {
        1 + match self {
            Self::Text(text) => text.len(),
            Self::List(items) => items.iter().map(Self::size).sum(),
            Self::Map(entries) => entries.iter().map(|(key, value)| key.len() + value.size()).sum(),
            _ => 0,
        }
    }

    /// Formats a boolean, number or string as DVC does in a command.
    pub(crate) fn scalar(&self) -> Option<String> {
        Some(match self {
            Self::Bool(value) => value.to_string(),
            Self::Int(value) => value.to_string(),
            Self::Float(value) => python_float(*value),
            Self::Text(text) => text.clone(),
            Self::Null | Self::List(_) | Self::Map(_) => return None,
        })
    }

    /// Like `scalar`, but `Null` becomes the text `None`, as Python prints it.
    pub(super) fn python_text(&self) -> Option<String> {
        if *self == Self::Null { Some("None".into()) } else { self.scalar() }
    }
}

/// Formats a float as Python does, because it may become part of a path: `1e-05`, not `1e-5`.
fn python_float(value: f64) -> String {
    let text = format!("{value:?}").to_ascii_lowercase();
    match text
        .split_once('e')
        .and_then(|(digits, power)| Some((digits, power.parse::<i32>().ok()?)))
    {
        Some((digits, power)) => format!("{digits}e{power:+03}"),
        None => text,
    }
}

impl<'de> Deserialize<'de> for DvcValue {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(DvcValueVisitor)
    }
}

struct DvcValueVisitor;

impl<'de> Visitor<'de> for DvcValueVisitor {
    type Value = DvcValue;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("a scalar, a list or a map")
    }
    fn visit_unit<E>(self) -> Result<DvcValue, E> {
        Ok(DvcValue::Null)
    }
    fn visit_none<E>(self) -> Result<DvcValue, E> {
        Ok(DvcValue::Null)
    }
    fn visit_bool<E>(self, value: bool) -> Result<DvcValue, E> {
        Ok(DvcValue::Bool(value))
    }
    fn visit_i64<E>(self, value: i64) -> Result<DvcValue, E> {
        Ok(DvcValue::Int(value))
    }
    fn visit_u64<E>(self, value: u64) -> Result<DvcValue, E> {
        Ok(i64::try_from(value).map_or_else(|_| DvcValue::Text(value.to_string()), DvcValue::Int))
    }
    fn visit_f64<E>(self, value: f64) -> Result<DvcValue, E> {
        Ok(DvcValue::Float(value))
    }
    fn visit_str<E>(self, value: &str) -> Result<DvcValue, E> {
        Ok(DvcValue::Text(value.to_owned()))
    }
    fn visit_seq<A: SeqAccess<'de>>(self, mut access: A) -> Result<DvcValue, A::Error> {
        let mut items = Vec::new();
        while let Some(item) = access.next_element()? {
            items.push(item);
        }
        Ok(DvcValue::List(items))
    }
    fn visit_map<A: MapAccess<'de>>(self, mut access: A) -> Result<DvcValue, A::Error> {
        let mut entries = Vec::new();
        while let Some((key, value)) = access.next_entry::<DvcValue, DvcValue>()? {
            let not_scalar = || <A::Error as de::Error>::custom("a key is a list or a map");
            entries.push((key.python_text().ok_or_else(not_scalar)?, value));
        }
        Ok(DvcValue::Map(entries))
    }
}
