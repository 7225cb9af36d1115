//! Formats log records from several workers as lines that never interleave, and sanitizes them for
//! the terminal.

use std::collections::BTreeMap;

use runyard_client::RunTarget;
use runyard_output::{Printer, Sanitiser, bytes, escape_controls, time};
use runyard_proto::v1;

/// When to prefix lines with their task's name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum PrefixMode {
    /// Once a second worker has been seen.
    WhenSeveral,
    Always,
}

/// Maximum bytes buffered while waiting for a newline. A longer line is printed in parts.
const LINE_MAX: usize = 64 << 10;

/// Converts log records into the bytes to print.
#[derive(Debug)]
pub(crate) struct LogFormatter {
    prefix: PrefixMode,
    timestamps: bool,
    grep_text: Option<String>,
    sanitise: bool,
    workers: BTreeMap<String, PartialLine>,
    /// Whether unbuffered output has been printed and did not end in a newline.
    mid_line: bool,
    /// Width in columns of the longest known label. Shorter labels are padded to it.
    width: usize,
    /// Print only complete lines, because a live display below would overwrite a partial one.
    whole_lines: bool,
    /// Reset colours before each prefix. Set when the stages' own escape sequences reach the
    /// terminal.
    resets_colors: bool,
}

/// One worker's buffered, incomplete line.
#[derive(Debug, Default)]
struct PartialLine {
    sanitiser: Sanitiser,
    pending: Vec<u8>,
    at_ms: u64,
}

impl LogFormatter {
    /// Creates a formatter suited to the printer's stdout.
    pub(crate) fn new(printer: &Printer) -> Self {
        Self {
            prefix: PrefixMode::WhenSeveral,
            timestamps: false,
            grep_text: None,
            sanitise: printer.stdout_tty && !printer.keeps_escapes,
            workers: BTreeMap::new(),
            mid_line: false,
            width: 0,
            whole_lines: false,
            resets_colors: printer.stdout_tty && printer.keeps_escapes,
        }
    }

    /// Chooses the prefix mode and label width for a run or a part of it, before the first line is
    /// printed. Call it again as more of the run becomes known; the width only grows.
    pub(crate) fn fit_prefixes_to(&mut self, run: &v1::Run, part: Option<&RunTarget>) {
        let is_whole_run = part.is_none_or(|target| target.subpath.is_empty());
        let tasks = run
            .stages
            .iter()
            .flat_map(|stage| &stage.tasks)
            .filter(|task| part.is_none_or(|target| target.overlaps_task(&task.key)));

        let mut task_count = 0;
        for task in tasks {
            task_count += 1;
            let newest = task.attempts.last().map(|attempt| attempt.workers.as_slice());
            let workers = newest.unwrap_or_default();
            let labels = workers.iter().map(|worker| label(&worker.key));
            let widest = labels.chain([label(&task.key)]).map(|label| label.chars().count()).max();
            self.width = self.width.max(widest.unwrap_or(0));
            if workers.len() > 1 {
                self.prefix = PrefixMode::Always;
            }
        }

        // Count stages too: those without tasks will get some later, and so will a sweep.
        let is_sweep = |stage: &v1::Stage| {
            stage.sweep.is_some()
                && (is_whole_run || part.is_some_and(|part| part.subpath == stage.name))
        };
        if task_count > 1 || is_whole_run && run.stages.len() > 1 || run.stages.iter().any(is_sweep)
        {
            self.prefix = PrefixMode::Always;
        }
    }

    /// Sets whether each line starts with a timestamp.
    pub(crate) fn timestamps(self, timestamps: bool) -> Self {
        Self { timestamps, ..self }
    }

    /// Sets whether output is buffered until a line is complete.
    pub(crate) fn only_whole_lines(self, whole_lines: bool) -> Self {
        Self { whole_lines, ..self }
    }

    /// Prefixes every line with its worker from now on.
    pub(crate) fn always_prefix(&mut self) {
        self.prefix = PrefixMode::Always;
    }

    /// Keeps only lines that contain `grep_text`, if it is given.
    pub(crate) fn only_lines_containing(self, grep_text: Option<String>) -> Self {
        Self { grep_text, ..self }
    }

    /// Processes a record and returns the bytes that are ready to print.
    pub(crate) fn push(&mut self, record: &v1::LogRecord) -> Vec<u8> {
        let mut out = Vec::new();
        let is_new_worker = !self.workers.contains_key(&record.worker);
        if is_new_worker && self.workers.len() == 1 && !self.needs_whole_lines() {
            // Lines are prefixed from here on, so first end the first worker's partial line.
            self.end_mid_line(&mut out);
        }

        let sanitise = self.sanitise;
        let line = self.workers.entry(record.worker.clone()).or_default();
        if line.pending.is_empty() {
            line.at_ms = record.at_ms;
        }
        if sanitise {
            let text = line.sanitiser.push(&record.data);
            line.pending.extend_from_slice(text.as_bytes());
            if record.end {
                let rest = line.sanitiser.finish();
                line.pending.extend_from_slice(rest.as_bytes());
            }
        } else {
            line.pending.extend_from_slice(&record.data);
        }

        if record.cut_bytes > 0 {
            self.end_mid_line(&mut out);
            self.end_line(&record.worker, &mut out);
            let note = format!("… {} of log output dropped here …\n", bytes(record.cut_bytes));
            self.write(
                &record.worker,
                note.as_bytes(),
                record.at_ms,
                /* bypass_filter */ true,
                &mut out,
            );
        }

        self.take_lines(&record.worker, record.at_ms, &mut out);
        if record.end {
            self.end_line(&record.worker, &mut out);
        }
        out
    }

    /// Returns the remaining buffered output at the end of the log.
    pub(crate) fn finish(&mut self) -> Vec<u8> {
        let mut out = Vec::new();
        self.flush(&mut out);
        out
    }

    /// Returns `true` if lines must be complete before they are printed.
    fn needs_whole_lines(&self) -> bool {
        self.whole_lines
            || self.prefix == PrefixMode::Always
            || self.timestamps
            || self.grep_text.is_some()
            || self.workers.len() > 1
    }

    fn flush(&mut self, out: &mut Vec<u8>) {
        let names: Vec<String> = self.workers.keys().cloned().collect();
        for name in names {
            self.end_line(&name, out);
        }
    }

    /// Ends a partial line that was printed unbuffered.
    fn end_mid_line(&mut self, out: &mut Vec<u8>) {
        if std::mem::take(&mut self.mid_line) {
            out.push(b'\n');
        }
    }

    /// Prints a worker's buffered partial line, adding a newline because other lines may follow.
    fn end_line(&mut self, worker: &str, out: &mut Vec<u8>) {
        let Some(line) = self.workers.get_mut(worker) else { return };
        let (mut rest, at_ms) = (std::mem::take(&mut line.pending), line.at_ms);
        if !rest.is_empty() {
            rest.push(b'\n');
            self.write(worker, &rest, at_ms, /* bypass_filter */ false, out);
        }
    }

    fn take_lines(&mut self, worker: &str, at_ms: u64, out: &mut Vec<u8>) {
        let needs_whole_lines = self.needs_whole_lines();
        let Some(line) = self.workers.get_mut(worker) else { return };
        if !needs_whole_lines {
            // With a single worker and no prefix, pass bytes through unbuffered.
            if let Some(last) = line.pending.last() {
                self.mid_line = *last != b'\n';
            }
            out.append(&mut line.pending);
            return;
        }

        let line_start_ms = line.at_ms;
        let end = match line.pending.iter().rposition(|b| *b == b'\n') {
            Some(end) => end + 1,
            None if line.pending.len() > LINE_MAX => line.pending.len(),
            None => return,
        };
        let rest = line.pending.split_off(end);
        let mut complete = std::mem::replace(&mut line.pending, rest);
        line.at_ms = at_ms;
        if !complete.ends_with(b"\n") {
            complete.push(b'\n');
        }

        for (index, part) in complete.split_inclusive(|b| *b == b'\n').enumerate() {
            let at_ms = if index == 0 { line_start_ms } else { at_ms };
            self.write(worker, part, at_ms, /* bypass_filter */ false, out);
        }
    }

    fn write(&self, worker: &str, line: &[u8], at_ms: u64, bypass_filter: bool, out: &mut Vec<u8>) {
        if !bypass_filter
            && let Some(grep_text) = &self.grep_text
            && !String::from_utf8_lossy(line).contains(grep_text.as_str())
        {
            return;
        }

        if self.timestamps {
            out.extend_from_slice(time(at_ms).as_bytes());
            out.push(b' ');
        }
        if self.prefix == PrefixMode::Always || self.workers.len() > 1 {
            let reset = if self.resets_colors { "\u{1b}[0m" } else { "" };
            let (label, width) = (label(worker), self.width);
            out.extend_from_slice(format!("{reset}{label:width$} │ ").as_bytes());
        }
        out.extend_from_slice(line);
    }
}

/// Returns a worker's line prefix: `train[3].2:1` for `digits-42/train[3].2:1`. Attempt 1 and rank
/// 0 are always omitted, so a label never depends on which other workers were seen.
fn label(worker: &str) -> String {
    let is_number = |text: &str| !text.is_empty() && text.bytes().all(|b| b.is_ascii_digit());
    let (head, rank) = match worker.rsplit_once(':') {
        Some((head, rank)) if is_number(rank) => (head, rank),
        _ => (worker, ""),
    };
    let (task, attempt) = match head.rsplit_once('.') {
        // A stage name may contain a dot, but a worker key always has an attempt number.
        Some((task, attempt)) if is_number(attempt) && !rank.is_empty() => (task, attempt),
        _ => (head, ""),
    };

    let mut label = match task.split_once('/') {
        Some((deployment, replica)) if deployment.contains('@') => {
            format!("{deployment}/{replica}")
        }
        Some((_, stage)) => stage.to_owned(),
        None => task.to_owned(),
    };
    if !matches!(attempt, "" | "1") {
        label.push_str(&format!(".{attempt}"));
    }
    if !matches!(rank, "" | "0") {
        label.push_str(&format!(":{rank}"));
    }
    escape_controls(&label)
}

#[cfg(test)]
mod tests;
