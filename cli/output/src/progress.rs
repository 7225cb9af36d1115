//! Shows progress on stderr: redrawn in place on a terminal, otherwise one line per change.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use indicatif::{MultiProgress, ProgressBar, ProgressDrawTarget, ProgressStyle};
use runyard_errors::Result;
use runyard_proto::v1;
use runyard_types::states::TaskStatus;
use tokio::time::Instant;

use crate::approval::{awaits_approval, describe_approval};
use crate::download_lines::DownloadLines;
use crate::glyph::stage_state_label;
use crate::progress_choice::ProgressChoice;
use crate::stage_summary::{
    describe_wait, further_gate_check_lines, summarize_stage, truncate_wait_line,
};
use crate::sweep_summary::{describe_first_failed_trial, milestone_key};
use crate::{Printer, Tone, escape_controls, glyph, tone};

/// How often elapsed times are redrawn.
const TICK_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum number of stages in the live display. The rest are only counted.
const STAGES_SHOWN: usize = 16;

impl ProgressChoice {
    /// Resolves `auto` to a concrete mode.
    fn resolve(self, is_terminal: bool, quiet: bool, var: impl Fn(&str) -> Option<String>) -> Self {
        match self {
            Self::Auto if quiet => Self::None,
            Self::Auto => {
                if is_terminal && !is_ci(&var) && var("TERM").as_deref() != Some("dumb") {
                    Self::Tty
                } else {
                    Self::Plain
                }
            }
            chosen => chosen,
        }
    }
}

fn is_ci(var: impl Fn(&str) -> Option<String>) -> bool {
    var("CI").is_some_and(|value| !value.is_empty() && value != "false")
}

impl Printer {
    /// Returns whether a person may be watching. Some CI services give a job a terminal.
    pub fn is_attended(&self) -> bool {
        self.stderr_tty && !is_ci(|name| std::env::var(name).ok())
    }
}

/// The progress display of a command.
#[derive(Debug, Clone)]
pub struct Progress {
    printer: Printer,
    choice: ProgressChoice,
    bars: MultiProgress,
}

impl Progress {
    /// Creates an empty progress display.
    pub fn new(printer: &Printer) -> Self {
        let choice = printer
            .progress
            .resolve(printer.stderr_tty, printer.quiet, |name| std::env::var(name).ok());
        let target = match choice {
            ProgressChoice::Tty => ProgressDrawTarget::stderr_with_hz(10),
            _ => ProgressDrawTarget::hidden(),
        };
        Self { printer: printer.clone(), choice, bars: MultiProgress::with_draw_target(target) }
    }

    /// Returns whether progress is redrawn in place.
    pub fn is_live(&self) -> bool {
        self.choice == ProgressChoice::Tty
    }

    /// Prints a line to stderr, above the live display.
    pub fn print_line(&self, text: &str) {
        match self.choice {
            ProgressChoice::None => {}
            _ => self.bars.suspend(|| self.printer.warn(text)),
        }
    }

    /// Writes data to stdout, above the live display.
    pub fn write_stdout(&self, bytes: &[u8]) -> Result<()> {
        self.bars.suspend(|| self.printer.write_stdout(bytes))
    }

    /// Adds a progress bar for a byte transfer.
    pub fn byte_bar(&self, label: &'static str) -> ByteProgress {
        let bar = self.bars.add(ProgressBar::new(0));
        bar.set_style(style(
            "{prefix} {bar:24} {decimal_bytes}/{decimal_total_bytes} {decimal_bytes_per_sec}",
        ));
        bar.set_prefix(label);
        ByteProgress { bar }
    }

    /// Creates a display of a run's stages.
    pub fn stage_bars(&self) -> StageProgressBars {
        StageProgressBars {
            progress: self.clone(),
            bars: Vec::new(),
            last_summaries: BTreeMap::new(),
            download_lines: DownloadLines::default(),
            run: v1::Run::default(),
            drawn_at: Instant::now(),
            wait_reason: None,
            run_waiting_for: String::new(),
            shown_warnings: BTreeSet::new(),
            failed_sweeps: BTreeSet::new(),
        }
    }

    /// Clears the live display.
    pub fn clear(&self) {
        // A terminal that cannot be written to needs no clearing.
        let _ = self.bars.clear();
    }
}

fn style(template: &str) -> ProgressStyle {
    ProgressStyle::with_template(template).expect("progress templates are valid constants")
}

/// A progress bar that counts bytes.
#[derive(Debug, Clone)]
pub struct ByteProgress {
    bar: ProgressBar,
}

impl ByteProgress {
    /// Sets the completed and total byte counts.
    pub fn set(&self, done: u64, total: u64) {
        self.bar.set_length(total);
        self.bar.set_position(done);
    }

    /// Removes the bar.
    pub fn finish(&self) {
        self.bar.finish_and_clear();
    }
}

/// Shows the progress of a run's stages.
#[derive(Debug)]
pub struct StageProgressBars {
    progress: Progress,
    bars: Vec<ProgressBar>,
    /// The summary last shown for each stage, or for a sweep its coarser `milestone_key`.
    last_summaries: BTreeMap<String, String>,
    download_lines: DownloadLines,
    /// The run's latest state, retained so that elapsed times can be redrawn.
    run: v1::Run,
    /// When the display was last drawn.
    drawn_at: Instant,
    /// The waiting stage, its state, and the reason it waits.
    wait_reason: Option<(String, String, String)>,
    /// What the whole run was last shown to be waiting for.
    run_waiting_for: String,
    /// The warnings and approval notes that have been shown, as pairs of stage name and text.
    shown_warnings: BTreeSet<(String, String)>,
    /// The sweeps whose first failed trial has been shown.
    failed_sweeps: BTreeSet<String>,
}

impl StageProgressBars {
    /// Awaits `future`, and meanwhile redraws the elapsed times, or prints the lines that are due.
    ///
    /// # Cancel safety
    /// As cancel-safe as `future`.
    pub async fn redraw_until<T>(&mut self, future: impl Future<Output = T>) -> T {
        let mut future = std::pin::pin!(future);
        loop {
            // Measure from the last draw, or frequent updates would postpone the tick forever.
            let next_tick = self.drawn_at + TICK_INTERVAL;
            tokio::select! {
                output = &mut future => return output,
                // Sleeping is cancel-safe.
                () = tokio::time::sleep_until(next_tick) => match self.progress.is_live() {
                    true => self.draw(),
                    false => self.print_due_lines(),
                },
            }
        }
    }

    /// Shows why the run is waiting, unless the reason is unchanged.
    pub fn show_wait_reason(&mut self, response: &v1::WhyResponse) {
        let (stage, reason) = describe_wait(response);
        let is_waiting = response.state == TaskStatus::Waiting;
        let state = if is_waiting { TaskStatus::Waiting } else { TaskStatus::Queued };
        let new_reason = Some((stage, state.as_str().to_owned(), reason));
        if self.wait_reason == new_reason {
            return;
        }

        self.wait_reason = new_reason;
        match (self.progress.choice, &self.wait_reason) {
            (ProgressChoice::Tty, _) => self.draw(),
            (ProgressChoice::Plain, Some((stage, _, reason))) => {
                self.progress.print_line(&format!("{} {stage}: {reason}", Tone::Waiting.glyph()));
            }
            _ => {}
        }
    }

    /// Shows a run's current state.
    pub fn update(&mut self, run: &v1::Run) {
        if self.run_waiting_for != run.waiting_for {
            self.run_waiting_for.clone_from(&run.waiting_for);
            if !self.run_waiting_for.is_empty() {
                let (name, awaited) =
                    (escape_controls(&run.name), escape_controls(&run.waiting_for));
                self.progress.print_line(&format!(
                    "{} {name} is waiting for {awaited}",
                    Tone::Waiting.glyph()
                ));
            }
        }

        self.warn_of_tasks(run);
        self.note_awaited_approvals(run);
        self.note_failed_trials(run);
        self.warn_of_sweeps(run);

        match self.progress.choice {
            ProgressChoice::Tty => {
                self.run = run.clone();
                self.draw();
            }
            ProgressChoice::Plain => {
                self.run = run.clone();
                self.print_changes(run);
            }
            ProgressChoice::Auto | ProgressChoice::None => {}
        }
    }

    /// Prints each warning of a task once per stage, even if progress is not shown: the
    /// user can still act on it, for example before work without checkpoints is lost.
    fn warn_of_tasks(&mut self, run: &v1::Run) {
        for stage in &run.stages {
            // A short or cached task warns and ends between two updates.
            for task in &stage.tasks {
                let warning = &task.warning;
                if !warning.is_empty()
                    && self.shown_warnings.insert((stage.name.clone(), warning.clone()))
                {
                    let line = format!(
                        "warning: {}: {}",
                        escape_controls(&task.key),
                        escape_controls(warning)
                    );
                    self.progress.bars.suspend(|| self.progress.printer.warn(&line));
                }
            }
        }
    }

    /// Prints once how to approve each waiting stage, even if progress is not shown: the run would
    /// otherwise seem to hang.
    fn note_awaited_approvals(&mut self, run: &v1::Run) {
        for stage in run.stages.iter().filter(|stage| awaits_approval(stage)) {
            if let Some(text) = describe_approval(run, stage)
                && self.shown_warnings.insert((stage.name.clone(), text.clone()))
            {
                let line = format!("{} {}", Tone::Waiting.glyph(), escape_controls(&text));
                self.progress.bars.suspend(|| self.progress.printer.warn(&line));
            }
        }
    }

    /// Prints the warnings of each sweep that has succeeded. Until then, they may come and go.
    fn warn_of_sweeps(&mut self, run: &v1::Run) {
        for stage in run.stages.iter().filter(|stage| stage.state == TaskStatus::Succeeded) {
            for warning in stage.sweep.iter().flat_map(|sweep| &sweep.warnings) {
                if self.shown_warnings.insert((stage.name.clone(), warning.clone())) {
                    let line = escape_controls(&format!("warning: {}: {warning}", stage.name));
                    self.progress.bars.suspend(|| self.progress.printer.warn(&line));
                }
            }
        }
    }

    /// Prints the first failed trial of each sweep. Later ones are only counted.
    fn note_failed_trials(&mut self, run: &v1::Run) {
        for stage in run.stages.iter().filter(|stage| stage.sweep.is_some()) {
            if let Some(line) = describe_first_failed_trial(stage)
                && self.failed_sweeps.insert(stage.name.clone())
            {
                self.progress.print_line(&format!(
                    "{} {}",
                    Tone::Warning.glyph(),
                    escape_controls(&line)
                ));
            }
        }
    }

    fn draw(&mut self) {
        self.drawn_at = Instant::now();
        let run = &self.run;
        let now = crate::printer::now_ms();

        let name_width = run.stages.iter().map(|stage| stage.name.len()).max().unwrap_or(0);
        while self.bars.len() < run.stages.len().min(STAGES_SHOWN + 1) {
            let bar = self.progress.bars.add(ProgressBar::new_spinner());
            // Truncate to the terminal's width, because a wrapped line would not be erased.
            bar.set_style(style("{wide_msg}"));
            self.bars.push(bar);
        }

        let use_color = self.progress.printer.stderr_color;
        // The width left after the glyph, the name and the spaces.
        let summary_width = self
            .progress
            .printer
            .stderr_width
            .map(|columns| usize::from(columns).saturating_sub(name_width + 4));

        for (stage, bar) in run.stages.iter().take(STAGES_SHOWN).zip(&self.bars) {
            let wait_reason = self.wait_reason.as_ref();
            let wait_reason =
                wait_reason.filter(|(name, state, _)| *name == stage.name && *state == stage.state);
            let summary = match wait_reason {
                Some((_, _, reason)) => {
                    truncate_wait_line(reason, summary_width.unwrap_or(usize::MAX))
                }
                None => summarize_stage(stage, now),
            };
            let state = stage_state_label(stage);
            let style = if use_color { tone(state).style() } else { anstyle::Style::new() };
            bar.set_message(format!(
                "{style}{}{style:#} {:name_width$}  {}",
                glyph(state),
                escape_controls(&stage.name),
                summary
            ));
        }

        if run.stages.len() > STAGES_SHOWN {
            self.bars[STAGES_SHOWN]
                .set_message(format!("  and {} more", run.stages.len() - STAGES_SHOWN));
        }
    }

    fn print_changes(&mut self, run: &v1::Run) {
        for stage in &run.stages {
            // Omit the elapsed time, so that only real changes print a line.
            let summary = summarize_stage(stage, 0);
            let change_key = match &stage.sweep {
                Some(sweep) => milestone_key(stage, sweep),
                None if stage.has_shards => {
                    let ended = stage.tasks.iter().filter(|task| task.ended_ms > 0).count();
                    format!("{} {}", stage.state, ended * 10 / stage.tasks.len().max(1))
                }
                None => summary.clone(),
            };
            if self.last_summaries.get(&stage.name) == Some(&change_key) {
                continue;
            }

            let is_first = !self.last_summaries.contains_key(&stage.name);
            if !(is_first && TaskStatus::parse(&stage.state).is_some_and(TaskStatus::is_pending)) {
                let (glyph, name) = (glyph(stage_state_label(stage)), escape_controls(&stage.name));
                self.progress.print_line(&format!("{glyph} {name}: {summary}"));
                further_gate_check_lines(stage).for_each(|line| self.progress.print_line(&line));
            }
            self.last_summaries.insert(stage.name.clone(), change_key);
        }
        self.print_due_lines();
    }

    fn print_due_lines(&mut self) {
        self.drawn_at = Instant::now();
        for stage in &self.run.stages {
            if let Some(line) = self.download_lines.due_line(stage, Instant::now()) {
                self.progress.print_line(&line);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::PrinterOptions;

    #[tokio::test]
    async fn progress_redraws_a_tick_after_its_last_draw() {
        let printer = Printer::new(PrinterOptions {
            progress: ProgressChoice::Tty,
            ..PrinterOptions::default()
        });
        let mut stages = Progress::new(&printer).stage_bars();
        let stage =
            v1::Stage { name: "train".into(), state: "running".into(), ..Default::default() };
        stages.update(&v1::Run { stages: vec![stage], ..Default::default() });

        // No wait lasts a whole tick, so the tick must count from the last draw.
        let overdue = Instant::now() - TICK_INTERVAL;
        stages.drawn_at = overdue;
        let give_up = Instant::now() + runyard_testkit::scaled_timeout(Duration::from_secs(20));
        while stages.drawn_at == overdue {
            assert!(Instant::now() < give_up, "it is never redrawn");
            stages.redraw_until(tokio::task::yield_now()).await;
        }
    }

    #[test]
    fn auto_is_live_only_on_a_terminal_outside_ci() {
        use ProgressChoice::{self as P, Auto, Plain, Tty};
        let none = |_: &str| None;
        let ci = |name: &str| (name == "CI").then(|| "true".to_owned());
        assert_eq!(Auto.resolve(true, false, none), Tty);
        assert_eq!(Auto.resolve(false, false, none), Plain);
        assert_eq!(Auto.resolve(true, false, ci), Plain);
        assert_eq!(Auto.resolve(true, true, none), P::None);
        assert_eq!(Tty.resolve(false, true, ci), Tty, "a choice is a choice");
    }
}
