//! Decodes a W&B file's records. A *row* is what the script logged for one step, or assigned to the
//! run's summary.
//!
//! The messages are the parts of W&B's `wandb_internal.proto` that are read.

use std::collections::BTreeSet;

use bytes::Bytes;
use prost::{DecodeError, Message};
use runyard_evaluation::metrics::NAME_BYTES_MAX;
use serde_json::Value;

#[derive(Clone, PartialEq, Message)]
pub(super) struct WandbRecord {
    #[prost(message, optional, tag = "2")]
    pub(super) history: Option<History>,
    #[prost(message, optional, tag = "3")]
    pub(super) summary: Option<History>,
    #[prost(message, optional, tag = "5")]
    pub(super) config: Option<History>,
    #[prost(message, optional, tag = "17")]
    pub(super) run: Option<RunInfo>,
    #[prost(message, optional, tag = "18")]
    pub(super) exit: Option<RunExit>,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct RunInfo {
    #[prost(message, optional, tag = "4")]
    pub(super) config: Option<History>,
    #[prost(string, tag = "8")]
    pub(super) display_name: String,
    #[prost(message, optional, tag = "17")]
    pub(super) start_time: Option<Timestamp>,
}

#[derive(Clone, Copy, PartialEq, Message)]
pub(super) struct Timestamp {
    #[prost(int64, tag = "1")]
    pub(super) seconds: i64,
    #[prost(int32, tag = "2")]
    pub(super) nanos: i32,
}

/// The items of a row, or of an update of the summary or the config.
#[derive(Clone, PartialEq, Message)]
pub(super) struct History {
    /// Encoded [`HistoryItem`]s. They are decoded one at a time, to limit memory.
    #[prost(bytes = "bytes", repeated, tag = "1")]
    pub(super) items: Vec<Bytes>,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct HistoryItem {
    #[prost(string, tag = "1")]
    pub(super) key: String,
    /// The path to the value in nested dictionaries. It is used if `key` is empty.
    #[prost(string, repeated, tag = "2")]
    pub(super) nested_key: Vec<String>,
    #[prost(string, tag = "16")]
    pub(super) value_json: String,
}

#[derive(Clone, Copy, PartialEq, Message)]
pub(super) struct RunExit {
    #[prost(int32, tag = "1")]
    exit_code: i32,
}

/// The numbers of a row.
#[derive(Debug, Default, PartialEq)]
pub(super) struct WandbRow {
    pub(super) step: i64,
    /// Unix seconds; 0 if the row has no time.
    pub(super) wall_time: f64,
    pub(super) values: Vec<(String, f64)>,
}

impl WandbRecord {
    /// Returns whether the record ends its run as successful.
    pub(super) fn finishes_run(&self) -> bool {
        self.exit.is_some_and(|exit| exit.exit_code == 0)
    }

    /// Returns the record's row, if it is one.
    pub(super) fn into_row(self) -> Result<Option<WandbRow>, DecodeError> {
        let is_summary = self.summary.is_some();
        let Some(history) = self.history.or(self.summary) else { return Ok(None) };
        let mut values = Vec::new();
        // Images, tables and histograms are dictionaries with a `_type`. Their sizes are no metrics.
        let mut media_prefixes = BTreeSet::new();
        for item in history.items {
            let HistoryItem { key, nested_key, value_json } = HistoryItem::decode(item)?;
            // W&B copies each logged row into the summary. The script's own top-level names are in `key`.
            if is_summary && (nested_key.len() == 1 || key == "_step") {
                return Ok(None);
            }
            let name = if key.is_empty() { nested_key.join(".") } else { key };
            match name.strip_suffix("._type") {
                Some(prefix) => drop(media_prefixes.insert(prefix.to_owned())),
                None => add_numbers(name, &value_json, &mut values),
            }
        }

        let find = |is_key: fn(&str) -> bool| {
            let found = values.iter().filter(|(name, _)| is_key(name)).map(|(_, value)| *value);
            found.filter(|value| value.is_finite()).reduce(f64::max)
        };
        let step = find(is_global_step).or_else(|| find(|name| name == "_step"));
        let wall_time = find(|name| name == "_timestamp").unwrap_or(0.0);

        values.retain(|(name, _)| {
            let mut dots = name.match_indices('.').take_while(|(at, _)| *at <= NAME_BYTES_MAX);
            let is_media = dots.any(|(at, _)| media_prefixes.contains(&name[..at]));
            !is_media && !name.starts_with('_') && !is_global_step(name)
        });
        Ok(Some(WandbRow { step: step.map_or(0, |step| step as i64), wall_time, values }))
    }
}

/// Trainer, Lightning and `sync_tensorboard` log the training step under such a name, and leave
/// `_step` to count the rows. The same point has this step in TensorBoard and MLflow.
fn is_global_step(name: &str) -> bool {
    name.rsplit('/').next() == Some("global_step")
}

/// Adds the number in `json`, or the numbers in its dictionaries.
fn add_numbers(name: String, json: &str, values: &mut Vec<(String, f64)>) {
    // This also reads `NaN` and `Infinity`, which a JSON parser refuses.
    if let Ok(number) = json.parse() {
        values.push((name, number));
    } else if json.starts_with(['{', 't', 'f'])
        && let Ok(value) = serde_json::from_str(json)
    {
        add_nested_numbers(name, value, values);
    }
}

fn add_nested_numbers(name: String, value: Value, values: &mut Vec<(String, f64)>) {
    match value {
        Value::Number(number) => values.extend(number.as_f64().map(|number| (name, number))),
        Value::Bool(flag) => values.push((name, u8::from(flag).into())),
        // Each member would repeat an overlong name.
        Value::Object(members) if name.len() < NAME_BYTES_MAX && !members.contains_key("_type") => {
            for (key, member) in members {
                add_nested_numbers(format!("{name}.{key}"), member, values);
            }
        }
        Value::Object(_) | Value::Array(_) | Value::String(_) | Value::Null => {}
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::super::fixtures::wandb_row;
    use super::*;

    fn row(items: &[(&str, &str)]) -> (i64, Vec<String>) {
        let record = WandbRecord::decode(&wandb_row(items)[..]).expect("a record");
        let row = record.into_row().expect("items").expect("a row");
        (row.step, row.values.iter().map(|(name, value)| format!("{name}={value}")).collect())
    }

    #[test]
    fn only_numbers_outside_media_are_metrics() {
        let (step, values) = row(&[
            ("a", "NaN"),
            ("b", "-Infinity"),
            ("val.top.1", "1e-3"),
            ("flag", "true"),
            ("group", r#"{"x": 2, "plot": {"_type": "image-file", "width": 8}}"#),
            ("image.width", "8"),
            ("image._type", r#""image-file""#),
            ("text", r#""5""#),
            ("list", "[1]"),
            ("none", "null"),
            ("_runtime", "0.4"),
            ("_step", "7"),
        ]);
        assert_eq!(step, 7);
        assert_eq!(values, ["a=NaN", "b=-inf", "val.top.1=0.001", "flag=1", "group.x=2"]);
    }

    #[test]
    fn training_step_replaces_the_row_counter() {
        for key in ["global_step", "train/global_step", "trainer/global_step"] {
            let expected = (400, vec!["loss=0.5".to_owned()]);
            assert_eq!(row(&[("_step", "3"), (key, "400"), ("loss", "0.5")]), expected);
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(39), ..ProptestConfig::default() })]

        #[test]
        fn arbitrary_item_never_panics(bytes in proptest::collection::vec(any::<u8>(), 0..60), key in ".{0,9}", json in ".{0,9}") {
            let history = Some(History { items: vec![bytes.into()] });
            let _ = WandbRecord { history, ..Default::default() }.into_row();
            row(&[(key.as_str(), json.as_str())]);
        }
    }
}
