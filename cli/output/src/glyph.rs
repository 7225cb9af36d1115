//! Maps state names to glyphs and colours. The name is always printed next to them.

mod state_tones;

use runyard_proto::v1;
use runyard_types::states::{ReasonKind, TaskStatus};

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

/// Returns a run's state as people read it: `waiting` if only a person can go on, and `rejected` or
/// `superseded` if that is why it ended.
pub fn run_state_label(run: &v1::Run) -> &str {
    match run.outcome.as_str() {
        _ if run.awaits_person => WAITING,
        "" => &run.state,
        outcome => outcome,
    }
}

/// Returns a stage's state as people read it: nothing runs in a gate that waits for a person.
pub(crate) fn stage_state_label(stage: &v1::Stage) -> &str {
    if crate::approval::is_waiting_gate(stage) { WAITING } else { &stage.state }
}

/// Returns a task's state as people read it, as for a stage.
pub fn task_state_label(task: &v1::Task) -> &str {
    if task.reason_kind == ReasonKind::AwaitsApprover { WAITING } else { &task.state }
}

const WAITING: &str = TaskStatus::Waiting.as_str();

/// Returns why a run ended, as people read it.
pub fn run_reason_label(run: &v1::Run) -> String {
    if !run.reason_label.is_empty() {
        return run.reason_label.clone();
    }
    run.describe_rejection().unwrap_or_else(|| run.reason.clone())
}
