//! Borderless tables. They are fitted to a terminal's width, and printed in full otherwise.

use std::borrow::Cow;

use comfy_table::{ColumnConstraint, ContentArrangement, Width, presets};

use crate::render_options::RenderOptions;
use crate::wrap::wrap_text;
use crate::{Tone, age, bytes, csv, duration, glyph, time, time_to_minute, tone};
use crate::{escape_controls, join_lines};

/// Spaces between columns, and the indent of overflow lines below a row.
const GAP: u16 = 2;

/// A table column. `wide` columns appear only with `-o wide` and in CSV.
#[derive(Debug, Clone)]
pub struct Column {
    title: Cow<'static, str>,
    /// The heading in CSV, if it is not the title in snake_case.
    csv_title: Option<String>,
    wide: bool,
    /// Whether the column is never truncated, because a partial value would be useless.
    is_never_truncated: bool,
}

impl Column {
    /// Creates a column that is always shown.
    pub const fn new(title: &'static str) -> Self {
        Self::wide_only_if(title, false)
    }

    /// Creates a column that is never truncated, for values such as IDs and times.
    pub const fn untruncated(title: &'static str) -> Self {
        Self { title: Cow::Borrowed(title), csv_title: None, wide: false, is_never_truncated: true }
    }

    /// Creates a column that is wide-only if `is_uninformative` is true, for example when all rows have
    /// the same value.
    pub const fn wide_only_if(title: &'static str, is_uninformative: bool) -> Self {
        Self {
            title: Cow::Borrowed(title),
            csv_title: None,
            wide: is_uninformative,
            is_never_truncated: false,
        }
    }

    /// Creates a column that appears only in wide tables.
    pub const fn wide_only(title: &'static str) -> Self {
        Self::wide_only_if(title, true)
    }

    /// Creates a column whose title is untrusted text, such as a parameter's name.
    pub fn with_csv_title(title: &str, csv_title: &str) -> Self {
        Self {
            title: escape_controls(title).into(),
            csv_title: Some(escape_controls(csv_title)),
            wide: false,
            is_never_truncated: false,
        }
    }
}

/// A table cell, with a human-readable and a machine-readable form.
#[derive(Debug, Clone, Default)]
pub struct Cell {
    text: String,
    /// The value for CSV, if it differs from `text`.
    raw: Option<String>,
    tone: Option<Tone>,
    /// A short form, shown when the full text does not fit.
    brief: Option<String>,
    /// The lines that `text` joins, if they stay apart below the row.
    lines: Vec<String>,
}

impl Cell {
    /// Creates a cell from text, which may be untrusted.
    pub fn new(text: impl ToString) -> Self {
        Self { text: escape_controls(&text.to_string()), ..Self::default() }
    }

    /// Creates a cell from lines of text. The row shows them joined; if the terminal is too narrow
    /// for that, each starts its own line below the row.
    pub fn lines(text: &str) -> Self {
        let lines =
            text.lines().filter(|line| !line.trim().is_empty()).map(escape_controls).collect();
        Self { text: join_lines(text), brief: Some(String::new()), lines, ..Self::default() }
    }

    /// Creates a cell with a state and its glyph.
    pub fn state(state: &str) -> Self {
        Self {
            text: format!("{} {}", glyph(state), escape_controls(state)),
            raw: Some(state.into()),
            tone: Some(tone(state)),
            ..Self::default()
        }
    }

    /// Creates a cell with the label of a run's state. CSV keeps the state's own name.
    pub fn run_state(run: &runyard_proto::v1::Run) -> Self {
        Self { raw: Some(run.state.clone()), ..Self::state(crate::glyph::run_state_label(run)) }
    }

    /// Sets the cell's colour.
    pub fn with_tone(self, tone: Tone) -> Self {
        Self { tone: Some(tone), ..self }
    }

    /// Sets a short form. If the terminal is too narrow, the row shows `brief` and the full text
    /// appears on lines below it.
    pub fn with_short_form(self, brief: Self) -> Self {
        Self { brief: Some(brief.text), ..self }
    }

    /// Creates a state cell with details in parentheses.
    pub fn state_with_details(state: &str, details: &str) -> Self {
        let mut cell = Self::state(state);
        if !details.is_empty() {
            cell.text = format!("{} ({})", cell.text, escape_controls(details));
        }
        cell
    }

    /// Creates a cell with the age of a timestamp.
    pub fn age(options: &RenderOptions, at_ms: u64) -> Self {
        Self { text: age(options.now_ms, at_ms), raw: Some(at_ms.to_string()), ..Self::default() }
    }

    /// Creates a timestamp cell, precise to the minute, or to the millisecond in wide tables.
    pub fn time(options: &RenderOptions, at_ms: u64) -> Self {
        let text = if options.wide { time(at_ms) } else { time_to_minute(at_ms) };
        Self { text, raw: Some(at_ms.to_string()), ..Self::default() }
    }

    /// Creates a cell with a duration, or the time elapsed so far if `end_ms` is 0. It has no value
    /// if `start_ms` is 0.
    pub fn duration(options: &RenderOptions, start_ms: u64, end_ms: u64) -> Self {
        let end = if end_ms == 0 { options.now_ms } else { end_ms };
        let raw = match start_ms {
            0 => String::new(),
            start => end.saturating_sub(start).to_string(),
        };
        Self { text: duration(options.now_ms, start_ms, end_ms), raw: Some(raw), ..Self::default() }
    }

    /// Creates a cell with a size in bytes.
    pub fn bytes(count: u64) -> Self {
        Self { text: bytes(count), raw: Some(count.to_string()), ..Self::default() }
    }

    /// Creates a cell with a different value for CSV.
    pub fn with_csv(text: impl ToString, raw: impl ToString) -> Self {
        Self { raw: Some(raw.to_string()), ..Self::new(text) }
    }

    fn csv(&self) -> &str {
        self.raw.as_deref().unwrap_or(&self.text)
    }

    /// Returns the text shown in the row.
    fn row_text(&self, is_brief: bool) -> &str {
        match &self.brief {
            Some(brief) if is_brief => brief,
            _ => &self.text,
        }
    }
}

/// A table of columns and rows.
#[derive(Debug, Clone)]
pub struct Table {
    columns: Vec<Column>,
    rows: Vec<Vec<Cell>>,
    /// The message printed to stderr instead of an empty table.
    empty_message: String,
}

impl Table {
    /// Creates a table. `empty_message` is the message to print if it has no rows.
    pub fn new(columns: impl Into<Vec<Column>>, empty_message: impl Into<String>) -> Self {
        Self { columns: columns.into(), rows: Vec::new(), empty_message: empty_message.into() }
    }

    /// Adds a row, which must have one cell per column.
    pub fn row(&mut self, cells: impl Into<Vec<Cell>>) {
        let cells = cells.into();
        debug_assert_eq!(cells.len(), self.columns.len(), "a row must have one cell per column");
        self.rows.push(cells);
    }

    /// Appends a column with one text for each row, unless all of them are empty.
    pub fn add_column_if_used(&mut self, title: &'static str, texts: Vec<String>) {
        if texts.iter().any(|text| !text.is_empty()) {
            self.columns.push(Column::new(title));
            self.rows.iter_mut().zip(texts).for_each(|(row, text)| row.push(Cell::new(text)));
        }
    }

    /// Inserts a column before the others, with one of `cells` for each row.
    pub fn with_first_column(
        mut self,
        column: Column,
        mut cells: impl Iterator<Item = Cell>,
    ) -> Self {
        self.columns.insert(0, column);
        for row in &mut self.rows {
            row.insert(0, cells.next().unwrap_or_default());
        }
        self
    }

    /// Returns whether the table has no rows.
    pub fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }

    /// Returns the message to print if the table has no rows.
    pub(crate) fn empty_note(&self) -> Option<&str> {
        self.rows.is_empty().then_some(&self.empty_message)
    }

    fn visible<'a, T>(
        &'a self,
        options: &'a RenderOptions,
        cells: &'a [T],
    ) -> impl Iterator<Item = &'a T> {
        self.columns
            .iter()
            .zip(cells)
            .filter(|(column, _)| options.wide || !column.wide)
            .map(|(_, cell)| cell)
    }

    /// Returns each visible column's longest cell width, in full and in brief form.
    fn longest_cells(&self, options: &RenderOptions) -> Vec<(u16, u16)> {
        let mut longest = vec![(0, 0); self.visible(options, &self.columns).count()];
        for cells in &self.rows {
            for ((full, brief), cell) in longest.iter_mut().zip(self.visible(options, cells)) {
                *full = text_width(cell.row_text(false)).max(*full);
                *brief = text_width(cell.row_text(true)).max(*brief);
            }
        }
        longest
    }

    /// Chooses which columns use their brief form so that the table fits the terminal. Shortens as
    /// few as possible, largest saving first.
    fn choose_brief_columns(&self, options: &RenderOptions, longest: &[(u16, u16)]) -> Vec<bool> {
        let mut is_brief = vec![false; longest.len()];
        let Some(available_width) = options.width else { return is_brief };

        let headings = self.visible(options, &self.columns).map(|column| text_width(&column.title));
        let widths: Vec<(u16, u16)> = headings
            .zip(longest)
            .map(|(heading, (full, brief))| (heading.max(*full), heading.max(*brief)))
            .collect();
        let saving = |index: &usize| {
            let (full, brief) = widths[*index];
            full.saturating_sub(brief)
        };
        let mut table_width: usize =
            widths.iter().map(|(full, _)| usize::from(*full) + usize::from(GAP)).sum();

        let mut order: Vec<usize> = (0..widths.len()).collect();
        order.sort_by_key(|index| std::cmp::Reverse(saving(index)));
        for index in order {
            if table_width <= usize::from(available_width) {
                break;
            }
            is_brief[index] = true;
            table_width -= usize::from(saving(&index));
        }
        is_brief
    }

    /// Returns each column's minimum width, if it has one. A column keeps its full width if it is
    /// never truncated or no cell is longer than its heading.
    fn min_widths(
        &self,
        options: &RenderOptions,
        longest: &[(u16, u16)],
        is_brief: &[bool],
    ) -> Vec<Option<u16>> {
        let columns = self.visible(options, &self.columns).zip(longest).zip(is_brief);
        columns
            .map(|((column, (full, brief)), is_brief)| {
                let longest = if *is_brief { *brief } else { *full };
                let heading = text_width(&column.title);
                (column.is_never_truncated || longest <= heading).then_some(heading.max(longest))
            })
            .collect()
    }

    /// Renders the table for a terminal or a pipe.
    pub fn render(&self, options: &RenderOptions) -> String {
        if self.rows.is_empty() {
            return String::new();
        }

        let mut table = comfy_table::Table::new();
        table.load_style(presets::NOTHING).set_truncation_indicator("…").force_no_tty();
        if options.color {
            table.enforce_styling();
        }
        match options.width {
            Some(width) => {
                table.set_content_arrangement(ContentArrangement::Dynamic).set_width(width)
            }
            None => table.set_content_arrangement(ContentArrangement::Disabled),
        };
        let headings = self
            .visible(options, &self.columns)
            .map(|column| comfy_table::Cell::new(&column.title));
        table.set_header(headings.collect::<Vec<_>>());

        let longest = self.longest_cells(options);
        let is_brief = self.choose_brief_columns(options, &longest);
        for cells in &self.rows {
            let mut row = comfy_table::Row::new();
            row.max_height(1);
            for (cell, is_brief) in self.visible(options, cells).zip(&is_brief) {
                let styled = comfy_table::Cell::new(cell.row_text(*is_brief));
                row.add_cell(match cell.tone {
                    Some(tone) if options.color => styled.fg(tone.color()),
                    _ => styled,
                });
            }
            table.add_row(row);
        }

        let min_widths = self.min_widths(options, &longest, &is_brief);
        for (column, min_width) in table.column_iter_mut().zip(min_widths) {
            column.set_padding((0, GAP));
            if options.width.is_some()
                && let Some(width) = min_width
            {
                column.set_constraint(ColumnConstraint::LowerBoundary(Width::Fixed(
                    width.saturating_add(GAP),
                )));
            }
        }

        let text = table.to_string();
        // Each row is one line, but the headings may wrap.
        let heading_lines = text.lines().count().saturating_sub(self.rows.len());
        let overflows =
            self.rows.iter().map(|cells| self.overflow_lines(options, cells, &is_brief));
        let overflows = std::iter::repeat_n(String::new(), heading_lines).chain(overflows);
        let lines = text.lines().zip(overflows);
        lines.map(|(line, overflow)| format!("{}\n{overflow}", line.trim_end())).collect()
    }

    /// Returns the overflow lines for the cells that a row shows in brief form.
    fn overflow_lines(&self, options: &RenderOptions, cells: &[Cell], is_brief: &[bool]) -> String {
        let available_width = usize::from(options.width.unwrap_or(u16::MAX).saturating_sub(GAP));
        let shortened_cells =
            self.visible(options, cells).zip(is_brief).filter(|(cell, is_brief)| {
                **is_brief && cell.brief.as_ref().is_some_and(|brief| *brief != cell.text)
            });
        let lines = shortened_cells.flat_map(|(cell, _)| match cell.lines.as_slice() {
            [] => std::slice::from_ref(&cell.text),
            lines => lines,
        });
        let lines = lines.flat_map(|line| wrap_text(line, available_width));
        lines.map(|line| format!("  {line}\n")).collect()
    }

    /// Renders all columns as CSV, with machine-readable values and snake_case headings.
    pub fn csv(&self) -> String {
        let titles: Vec<String> = self
            .columns
            .iter()
            .map(|column| match &column.csv_title {
                Some(title) => title.clone(),
                None => column.title.to_ascii_lowercase().replace([' ', '-'], "_"),
            })
            .collect();

        let mut out = csv::line(titles.iter().map(String::as_str));
        for row in &self.rows {
            out.push_str(&csv::line(row.iter().map(Cell::csv)));
        }
        out
    }

    /// Renders the table as Markdown.
    pub fn markdown(&self, options: &RenderOptions) -> String {
        let titles = self.visible(options, &self.columns).map(|column| &*column.title);
        let rows = self.rows.iter().map(|row| {
            self.visible(options, row).map(|cell| cell.text.clone()).collect::<Vec<_>>()
        });
        runyard_text::markdown_table(&titles.collect::<Vec<_>>(), rows)
    }
}

fn text_width(text: &str) -> u16 {
    u16::try_from(text.chars().count()).unwrap_or(u16::MAX)
}
