//! A flat `metrics.json`: aggregate numbers without per-example rows.

use std::collections::BTreeMap;

use runyard_types::Digest;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::cell::Cell;
use super::json::cell;

/// Precomputed aggregate metrics. They support only absolute checks and have no confidence
/// intervals. Non-finite metrics are listed separately by name.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct FlatMetrics {
    /// The finite values by name.
    pub values: BTreeMap<String, f64>,
    /// Names whose value is NaN or infinite.
    pub not_finite: Vec<String>,
    /// Whatever was left out, as sentences.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

impl FlatMetrics {
    /// Returns the digest of the names and values.
    pub fn digest(&self) -> Digest {
        let mut text = String::from("runyard flat metrics 1\n");
        for (name, value) in &self.values {
            text.push_str(&format!("{}:{name}={:016x}\n", name.len(), value.to_bits()));
        }
        for name in &self.not_finite {
            text.push_str(&format!("{}:{name}\n", name.len()));
        }
        Digest::of(text.as_bytes())
    }

    /// Collects the numeric entries of a JSON object and ignores the rest. Returns `None` if there
    /// are none.
    pub(crate) fn of(object: &Map<String, Value>) -> Option<Self> {
        let mut flat = Self::default();
        for (name, value) in object {
            let (kind, text) = cell(value);
            match Cell::new(kind, &text).number() {
                Some(number) if number.is_finite() => {
                    flat.values.insert(name.clone(), number);
                }
                Some(_) if !value.is_null() => flat.not_finite.push(name.clone()),
                _ => {}
            }
        }
        (!flat.values.is_empty() || !flat.not_finite.is_empty()).then_some(flat)
    }
}
