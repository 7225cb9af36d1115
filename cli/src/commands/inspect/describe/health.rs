//! Shows a deployment's state together with its health.

use runyard_output::{Cell, Tone, tone};
use runyard_types::states::DeploymentHealth;

/// Returns the tone and the words for a state. A deployment that is unhealthy or has an alarm gets no tick.
pub(crate) fn state_with_health(state: &str, health: &str) -> (Tone, String) {
    match DeploymentHealth::parse(health) {
        None if health.is_empty() => (tone(state), state.to_owned()),
        Some(DeploymentHealth::Healthy) => (tone(state), state.to_owned()),
        Some(DeploymentHealth::Down | DeploymentHealth::Failing) => {
            (tone(health), health.to_owned())
        }
        Some(DeploymentHealth::Asleep | DeploymentHealth::Waiting) => match state {
            "serving" => (tone(health), health.to_owned()),
            _ => (tone(state), format!("{state}, {health}")),
        },
        Some(DeploymentHealth::Degraded) | None => (Tone::Warning, format!("{state}, {health}")),
    }
}

/// Returns a cell with the state, the health and any details. CSV keeps the state's own name.
pub(crate) fn state_cell(state: &str, health: &str, details: &str) -> Cell {
    let (tone, label) = state_with_health(state, health);
    let details = if details.is_empty() { String::new() } else { format!(" ({details})") };
    Cell::with_csv(format!("{} {label}{details}", tone.glyph()), state).with_tone(tone)
}
