//! Terminal output of the command line: tables, JSON, YAML, CSV, Markdown and progress.
//!
//! All output goes through a [`Printer`]: data to stdout in the format that the user chose,
//! everything else to stderr. A type becomes printable by implementing [`Printable`].

mod approval;
mod color;
mod csv;
mod download_lines;
mod error;
mod glyph;
mod items;
mod printer;
mod progress;
mod progress_choice;
mod render_options;
mod screen;
mod stage_summary;
mod sweep_summary;
mod table;
mod template;
mod units;
mod view;
mod wrap;
mod yaml;

pub use approval::{describe_approval, stages_awaiting_approval};
pub use color::{ColorChoice, enabled as color_enabled};
pub use error::report;
pub use glyph::{Tone, glyph, run_reason_label, run_state_label, task_state_label, tone};
pub use items::StreamingList;
pub use printer::{Printer, PrinterOptions, now_ms};
pub use progress::{ByteProgress, Progress};
pub use progress_choice::ProgressChoice;
pub use render_options::RenderOptions;
pub use runyard_text::{
    Sanitiser, TailScreen, code_block, escape_controls, escape_markdown, join_lines, shorten,
};
pub use screen::Screen;
pub use stage_summary::{describe_wait, final_stage_summary, stage_start_and_end_ms};
pub use sweep_summary::{best_trial_facts, describe_sweep_progress};
pub use table::{Cell, Column, Table};
pub use units::{
    age, bytes, count, cpus, duration, energy, format_money, gpu_amount, number, percent, time,
    time_to_minute,
};
pub use view::{FormatParser, OutputFormat, Printable, json_of};
pub use wrap::{wrap_text, wrap_with_indent};
