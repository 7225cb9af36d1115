//! Formats the diagnosis of a hung attempt: its summary and the stack traces of its ranks.

use runyard_output::{escape_controls, wrap_text};
use runyard_proto::v1;
use runyard_types::states::HangState;

/// Returns the summary and the grouped stacks, with sentences wrapped at `width`.
pub(super) fn describe(hang: &v1::Hang, width: usize) -> String {
    let paragraph = |text: &str| -> String {
        wrap_text(&escape_controls(text), width)
            .into_iter()
            .map(|line| format!("  {line}\n"))
            .collect()
    };
    let verb = match HangState::parse(&hang.state) {
        Some(HangState::Ongoing) => "hangs",
        Some(HangState::Resumed) => "hung, and then continued",
        Some(HangState::Ended) | None => "hung",
    };

    let mut out =
        format!("\n{} {verb}\n{}", escape_controls(&hang.attempt), paragraph(&hang.summary));
    for group in &hang.stacks {
        out.push_str(&format!("  {}:\n", escape_controls(&group.ranks)));
        out.extend(group.frames.iter().map(|frame| format!("  │ {}\n", escape_controls(frame))));
    }
    if !hang.note.is_empty() {
        out.push_str(&paragraph(&hang.note));
    }
    out
}
