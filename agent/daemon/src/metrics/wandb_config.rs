//! Turns the config of a W&B run into parameters of its task.

use std::collections::BTreeMap;

use prost::Message as _;
use runyard_evaluation::metrics::is_valid_name;
use serde_json::Value;

use super::notes::{MergeFault, MergeWarnings};
use super::wandb_rows::{History, HistoryItem};

/// A larger dictionary, such as a model's `id2label`, is one parameter.
const MEMBERS_MAX: usize = 64;
const VALUE_CHARS_MAX: usize = 200;
/// Maximum total length of names and values.
const PARAMS_BYTES_MAX: usize = 16 << 10;
/// The length of the shortest secret.
const SECRET_BYTES_MIN: usize = 8;

/// Removes each value that could contain a secret. Scripts often pass all their arguments as the
/// config, and the agent keeps no secrets to compare with.
pub(super) fn omit_long_texts(params: &mut BTreeMap<String, String>, notes: &mut MergeWarnings) {
    let count = params.len();
    params.retain(|_, value| value.len() < SECRET_BYTES_MIN || value.parse::<f64>().is_ok());
    if params.len() < count {
        notes.add(MergeFault::OmittedParams, || {
            "longer texts in `wandb.config` are left out because the stage has secrets; to compare \
             runs by one, declare it in `params`"
                .to_owned()
        });
    }
}

/// Adds an update of the config to `params`. Nested names are joined with dots.
pub(super) fn add_config(
    update: History,
    params: &mut BTreeMap<String, String>,
    notes: &mut MergeWarnings,
) {
    for item in update.items.into_iter().flat_map(HistoryItem::decode) {
        let HistoryItem { key, nested_key, value_json } = item;
        let name = if key.is_empty() { nested_key.join(".") } else { key };
        // JSON has no `NaN`.
        let value = serde_json::from_str(&value_json).unwrap_or(Value::String(value_json));
        if !name.starts_with("_wandb") && add_param(name, value, params).is_none() {
            return notes.add(MergeFault::TooManyParams, || {
                let limit = PARAMS_BYTES_MAX >> 10;
                format!("only the first {limit} KiB of `wandb.config` are the task's parameters")
            });
        }
    }
}

/// Returns `None` if `params` is full.
fn add_param(name: String, value: Value, params: &mut BTreeMap<String, String>) -> Option<()> {
    let text = match value {
        _ if !is_valid_name(&name) => return Some(()),
        Value::Object(members) if members.len() <= MEMBERS_MAX => {
            let add = |(key, member)| add_param(format!("{name}.{key}"), member, params);
            return members.into_iter().try_for_each(add);
        }
        Value::String(text) => text,
        other => other.to_string(),
    };

    params.insert(name.clone(), runyard_text::shorten(&text, VALUE_CHARS_MAX));
    let bytes: usize = params.iter().map(|(name, value)| name.len() + value.len()).sum();
    if bytes > PARAMS_BYTES_MAX {
        params.remove(&name);
        return None;
    }
    Some(())
}
