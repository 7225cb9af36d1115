//! Prints how the code and the inputs of each compared run differ from those of the first.

use runyard_output::{
    Cell, Column, RenderOptions, Table, code_block, count, escape_controls, escape_markdown,
};
use runyard_proto::v1::{CompareRunsResponse, RunChanges};

/// Maximum number of files that are listed for one run, except with `-o wide`.
const FILES_SHOWN_MAX: usize = 20;

/// The form of a comparison that people read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Markup {
    Terminal,
    Markdown,
}

impl Markup {
    pub(super) fn table(self, table: &Table, options: &RenderOptions) -> String {
        match self {
            Self::Terminal => table.render(options),
            Self::Markdown => table.markdown(options),
        }
    }

    fn line(self, text: &str) -> String {
        match self {
            Self::Terminal => escape_controls(text) + "\n",
            Self::Markdown => escape_markdown(&escape_controls(text)) + "\n",
        }
    }
}

fn all_changes(response: &CompareRunsResponse) -> impl Iterator<Item = &RunChanges> {
    response.items.iter().filter_map(|item| item.changes.as_ref())
}

/// Returns the paragraphs and tables that name the files and inputs that differ.
pub(super) fn summaries(
    response: &CompareRunsResponse,
    markup: Markup,
    options: &RenderOptions,
) -> Vec<String> {
    let (equal, different): (Vec<_>, Vec<_>) = all_changes(response).partition(|changes| {
        changes.file_count == 0 && changes.input_count == 0 && changes.code_note.is_empty()
    });

    let mut parts = Vec::new();
    if let Some(first) = equal.first() {
        let runs: Vec<&str> = equal.iter().map(|changes| changes.run.as_str()).collect();
        let verb = if runs.len() == 1 { "has" } else { "have" };
        let text = format!("{} {verb} the code and inputs of {}.", runs.join(", "), first.base_run);
        parts.push(markup.line(&text));
    }
    for changes in different {
        parts.extend(code_summary(changes, markup, options));
        parts.extend(input_summary(changes, markup, options));
    }
    parts
}

fn code_summary(changes: &RunChanges, markup: Markup, options: &RenderOptions) -> Vec<String> {
    let RunChanges { run, base_run, code_note, .. } = changes;
    if !code_note.is_empty() {
        return vec![markup.line(&format!("The code of {run} is not compared: {code_note}."))];
    }
    if changes.file_count == 0 {
        return vec![markup.line(&format!("{run} has the code of {base_run}."))];
    }

    let shown_max = if options.wide { usize::MAX } else { FILES_SHOWN_MAX };
    let shown = &changes.files[..changes.files.len().min(shown_max)];
    let title = format!("{base_run} → {run}");
    let mut table =
        Table::new([Column::untruncated("FILE"), Column::with_csv_title(&title, &title)], "");
    for file in shown {
        table.row([Cell::new(&file.path), Cell::new(&file.change)]);
    }

    let mut parts = vec![markup.table(&table, options)];
    let omitted = u64::from(changes.file_count).saturating_sub(shown.len() as u64);
    if omitted > 0 {
        let hint = if shown.len() < changes.files.len() { "; -o wide lists more" } else { "" };
        parts.push(markup.line(&format!("And {}{hint}.", count(omitted, "more file"))));
    }
    parts
}

fn input_summary(changes: &RunChanges, markup: Markup, options: &RenderOptions) -> Vec<String> {
    let RunChanges { run, base_run, .. } = changes;
    if changes.input_count == 0 {
        return vec![markup.line(&format!("{run} has the inputs of {base_run}."))];
    }

    let run_column = |name: &str| Column::with_csv_title(name, name);
    let columns =
        [Column::new("STAGE"), Column::new("INPUT"), run_column(base_run), run_column(run)];
    let value = |text: &str| Cell::new(if text.is_empty() { "–" } else { text });
    let mut table = Table::new(columns, "");
    for input in &changes.inputs {
        let (stage, name) = (Cell::new(&input.stage), Cell::new(&input.name));
        table.row([stage, name, value(&input.before), value(&input.after)]);
    }

    let mut parts = vec![markup.table(&table, options)];
    let omitted = u64::from(changes.input_count).saturating_sub(changes.inputs.len() as u64);
    if omitted > 0 {
        parts.push(markup.line(&format!("And {}.", count(omitted, "more input"))));
    }
    parts
}

/// Returns the unified diff of each run, if it was requested.
pub(super) fn diffs(response: &CompareRunsResponse, markup: Markup) -> Vec<String> {
    let run_diff = |changes: &RunChanges| {
        let mut text = String::new();
        for file in &changes.files {
            let path = escape_controls(&file.path);
            if !file.diff_note.is_empty() {
                text += &format!("# {path}: {}\n", escape_controls(&file.diff_note));
            }
            if file.diff.is_empty() {
                continue;
            }

            let side = |run: &str, is_absent: bool| {
                if is_absent {
                    "/dev/null".to_owned()
                } else {
                    format!("{}/{path}", escape_controls(run))
                }
            };
            text += &format!("--- {}\n", side(&changes.base_run, file.change == "added"));
            text += &format!("+++ {}\n", side(&changes.run, file.change == "removed"));
            text.extend(file.diff.split_terminator('\n').map(escape_diff_line));
        }

        (!text.is_empty()).then(|| match markup {
            Markup::Terminal => text,
            Markup::Markdown => code_block("diff", &text) + "\n",
        })
    };
    all_changes(response).filter_map(run_diff).collect()
}

/// Escapes the control characters of a line, but keeps its tabs, which are part of the code.
fn escape_diff_line(line: &str) -> String {
    line.split('\t').map(escape_controls).collect::<Vec<_>>().join("\t") + "\n"
}
