//! Maps state names to glyphs and colours. The name is always printed next to them.

mod state_tones;

use runyard_proto::v1;
use runyard_types::states::RunOutcome;

pub use self::state_tones::tone;

/// The visual category of a state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Tone {
    Good,
    Bad,
    Active,
    Waiting,
    /// Works, but needs attention.
    Warning,
    /// Kept out of use on purpose, such as a cordoned node or a paused repository.
    Held,
    Muted,
}

impl Tone {
    /// Returns the glyph that precedes a state or a message.
    pub const fn glyph(self) -> &'static str {
        match self {
            Self::Good => "✓",
            Self::Bad => "✗",
            Self::Active => "●",
            Self::Waiting => "◌",
            Self::Warning => "!",
            Self::Held => "⏸",
            Self::Muted => "–",
        }
    }

    /// Returns the colour for table cells.
    pub const fn color(self) -> comfy_table::Color {
        use comfy_table::Color;
        match self {
            Self::Good => Color::Green,
            Self::Bad => Color::Red,
            Self::Active => Color::Cyan,
            Self::Waiting | Self::Warning | Self::Held => Color::Yellow,
            Self::Muted => Color::DarkGrey,
        }
    }

    /// Returns the style for text outside a table.
    pub const fn style(self) -> anstyle::Style {
        use anstyle::{AnsiColor, Style};
        let color = match self {
            Self::Good => AnsiColor::Green,
            Self::Bad => AnsiColor::Red,
            Self::Active => AnsiColor::Cyan,
            Self::Waiting | Self::Warning | Self::Held => AnsiColor::Yellow,
            Self::Muted => AnsiColor::BrightBlack,
        };
        Style::new().fg_color(Some(anstyle::Color::Ansi(color)))
    }
}

/// Returns the glyph for a state.
pub fn glyph(state: &str) -> &'static str {
    tone(state).glyph()
}

/// Returns a run's state as people read it: `rejected` or `superseded` if that is why it ended.
pub fn run_state_label(run: &v1::Run) -> &str {
    if run.outcome.is_empty() { &run.state } else { &run.outcome }
}

/// Returns why a run ended, as people read it. The stored reason of a rejected run reads like a crash.
pub fn run_reason_label(run: &v1::Run) -> String {
    let names =
        run.reason.strip_suffix(" did not succeed").filter(|_| run.outcome == RunOutcome::Rejected);
    let Some(names) = names else { return run.reason.clone() };

    let describe = |name: &str| match run.stages.iter().find(|stage| stage.name == name) {
        Some(stage) if stage.kind != "gate" => format!("{name} was not approved"),
        _ => format!("{name} did not accept the model"),
    };
    Vec::from_iter(names.split(", ").map(describe)).join("; ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejection_does_not_read_like_a_crash() {
        let stage =
            |name: &str| v1::Stage { name: name.into(), kind: name.into(), ..Default::default() };
        let label = |outcome: &str| {
            run_reason_label(&v1::Run {
                outcome: outcome.into(),
                reason: "deploy, gate did not succeed".into(),
                stages: vec![stage("deploy"), stage("gate")],
                ..Default::default()
            })
        };
        assert_eq!(label("rejected"), "deploy was not approved; gate did not accept the model");
        assert_eq!(label(""), "deploy, gate did not succeed");
    }
}
