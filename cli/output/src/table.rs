//! Tables without borders: fitted to a terminal, whole elsewhere.

use comfy_table::{ColumnConstraint, ContentArrangement, Width, presets};

use crate::look::RenderOptions;
use crate::sanitise::plain;
use crate::wrap::wrapped;
use crate::{Tone, age, bytes, csv, duration, glyph, minute, time, tone};

/// What is left free between two columns, and before what stands below a row.
const GAP: u16 = 2;

/// A column's heading; `wide` ones appear with `-o wide` and in CSV.
#[derive(Debug, Clone, Copy)]
pub struct Column {
    title: &'static str,
    wide: bool,
    /// It is never cut: half of it says nothing.
    whole: bool,
}

impl Column {
    /// A column that is always shown.
    pub const fn new(title: &'static str) -> Self {
        Self { title, wide: false, whole: false }
    }
    /// One that is shown in full however narrow the terminal is, as ids and times.
    pub const fn whole(title: &'static str) -> Self {
        Self { title, wide: false, whole: true }
    }
    /// One for wide tables only where it `says_nothing`, as when it is the same in all rows.
    pub const fn wide_if(title: &'static str, says_nothing: bool) -> Self {
        Self { title, wide: says_nothing, whole: false }
    }
    /// A column for wide tables.
    pub const fn wide(title: &'static str) -> Self {
        Self { title, wide: true, whole: false }
    }
}

/// One value: as people read it, and as programs do.
#[derive(Debug, Clone, Default)]
pub struct Cell {
    text: String,
    /// For CSV, where it differs.
    raw: Option<String>,
    tone: Option<Tone>,
    /// What stands in the row where that has no room for all of it.
    brief: Option<String>,
}

impl Cell {
    /// Text of whatever origin.
    pub fn new(text: impl ToString) -> Self {
        Self { text: plain(&text.to_string()), ..Self::default() }
    }
    /// A state word with its glyph.
    pub fn state(state: &str) -> Self {
        Self {
            text: format!("{} {}", glyph(state), plain(state)),
            raw: Some(state.into()),
            tone: Some(tone(state)),
            brief: None,
        }
    }
    /// The same in a colour that means something, too.
    pub fn toned(self, tone: Tone) -> Self {
        Self { tone: Some(tone), ..self }
    }
    /// On a terminal that is too narrow, only `brief` stands in the row, and the whole in lines of its own below it.
    pub fn or_below(self, brief: Self) -> Self {
        Self { brief: Some(brief.text), ..self }
    }
    /// A state word with more words behind it.
    pub fn state_and(state: &str, more: &str) -> Self {
        let mut cell = Self::state(state);
        if !more.is_empty() {
            cell.text = format!("{} ({})", cell.text, plain(more));
        }
        cell
    }
    /// How long ago an instant was.
    pub fn age(look: &RenderOptions, at_ms: u64) -> Self {
        Self { text: age(look.now_ms, at_ms), raw: Some(at_ms.to_string()), ..Self::default() }
    }
    /// An instant: to the minute, in wide tables to the millisecond.
    pub fn time(look: &RenderOptions, at_ms: u64) -> Self {
        let text = if look.wide { time(at_ms) } else { minute(at_ms) };
        Self { text, raw: Some(at_ms.to_string()), ..Self::default() }
    }
    /// How long something took, or takes so far; nothing of what has not begun.
    pub fn duration(look: &RenderOptions, start_ms: u64, end_ms: u64) -> Self {
        let end = if end_ms == 0 { look.now_ms } else { end_ms };
        let raw = match start_ms {
            0 => String::new(),
            start => end.saturating_sub(start).to_string(),
        };
        Self { text: duration(look.now_ms, start_ms, end_ms), raw: Some(raw), ..Self::default() }
    }
    /// A number of bytes.
    pub fn bytes(count: u64) -> Self {
        Self { text: bytes(count), raw: Some(count.to_string()), ..Self::default() }
    }
    /// A text whose CSV form differs.
    pub fn with_raw(text: impl ToString, raw: impl ToString) -> Self {
        Self { raw: Some(raw.to_string()), ..Self::new(text) }
    }
    fn csv(&self) -> &str {
        self.raw.as_deref().unwrap_or(&self.text)
    }
    /// What stands in the row.
    fn shown(&self, is_brief: bool) -> &str {
        self.brief.as_deref().filter(|_| is_brief).unwrap_or(&self.text)
    }
}

/// Rows under headings.
#[derive(Debug, Clone)]
pub struct Table {
    columns: Vec<Column>,
    rows: Vec<Vec<Cell>>,
    /// Said on stderr in place of a table without rows.
    empty: String,
}

impl Table {
    /// A table; `empty` is what to say when it has no rows.
    pub fn new(columns: impl Into<Vec<Column>>, empty: impl Into<String>) -> Self {
        Self { columns: columns.into(), rows: Vec::new(), empty: empty.into() }
    }
    /// Adds a row; it has a cell for each column.
    pub fn row(&mut self, cells: impl Into<Vec<Cell>>) {
        let cells = cells.into();
        debug_assert_eq!(cells.len(), self.columns.len(), "a cell for each column");
        self.rows.push(cells);
    }
    /// What to say when there are no rows.
    pub(crate) fn empty_note(&self) -> Option<&str> {
        self.rows.is_empty().then_some(&self.empty)
    }

    fn visible<'a, T>(
        &'a self,
        look: &'a RenderOptions,
        cells: &'a [T],
    ) -> impl Iterator<Item = &'a T> {
        self.columns
            .iter()
            .zip(cells)
            .filter(|(column, _)| look.wide || !column.wide)
            .map(|(_, cell)| cell)
    }

    /// Of each column the room of its longest cell, whole and brief.
    fn longest(&self, look: &RenderOptions) -> Vec<(u16, u16)> {
        let mut longest = vec![(0, 0); self.visible(look, &self.columns).count()];
        for cells in &self.rows {
            for ((whole, brief), cell) in longest.iter_mut().zip(self.visible(look, cells)) {
                *whole = length(cell.shown(false)).max(*whole);
                *brief = length(cell.shown(true)).max(*brief);
            }
        }
        longest
    }

    /// The columns that are brief, so that all fit into the terminal: no more than it takes, and those first by which the most is
    /// won.
    fn brief(&self, look: &RenderOptions, longest: &[(u16, u16)]) -> Vec<bool> {
        let mut is_brief = vec![false; longest.len()];
        let Some(room) = look.width else { return is_brief };
        let headings = self.visible(look, &self.columns).map(|column| length(column.title));
        let widths: Vec<(u16, u16)> = headings
            .zip(longest)
            .map(|(heading, (whole, brief))| (heading.max(*whole), heading.max(*brief)))
            .collect();
        let won = |at: &usize| widths[*at].0.saturating_sub(widths[*at].1);
        let mut taken: usize =
            widths.iter().map(|(whole, _)| usize::from(*whole) + usize::from(GAP)).sum();
        let mut order: Vec<usize> = (0..widths.len()).collect();
        order.sort_by_key(|at| std::cmp::Reverse(won(at)));
        for at in order {
            if taken <= usize::from(room) {
                break;
            }
            is_brief[at] = true;
            taken -= usize::from(won(&at));
        }
        is_brief
    }

    /// Of each column the room that it gets in any case: for its heading, where no cell is longer, and for all of it where a part
    /// says nothing.
    fn least(
        &self,
        look: &RenderOptions,
        longest: &[(u16, u16)],
        is_brief: &[bool],
    ) -> Vec<Option<u16>> {
        let columns = self.visible(look, &self.columns).zip(longest).zip(is_brief);
        columns
            .map(|((column, (whole, brief)), is_brief)| {
                let longest = if *is_brief { *brief } else { *whole };
                let heading = length(column.title);
                (column.whole || longest <= heading).then_some(heading.max(longest))
            })
            .collect()
    }

    /// The table for a terminal or a pipe.
    pub fn render(&self, look: &RenderOptions) -> String {
        if self.rows.is_empty() {
            return String::new();
        }
        let mut table = comfy_table::Table::new();
        table.load_style(presets::NOTHING).set_truncation_indicator("…").force_no_tty();
        if look.color {
            table.enforce_styling();
        }
        match look.width {
            Some(width) => {
                table.set_content_arrangement(ContentArrangement::Dynamic).set_width(width)
            }
            None => table.set_content_arrangement(ContentArrangement::Disabled),
        };
        let headings = self.visible(look, &self.columns).map(|c| comfy_table::Cell::new(c.title));
        table.set_header(headings.collect::<Vec<_>>());
        let longest = self.longest(look);
        let is_brief = self.brief(look, &longest);
        for cells in &self.rows {
            let mut row = comfy_table::Row::new();
            row.max_height(1);
            for (cell, is_brief) in self.visible(look, cells).zip(&is_brief) {
                let styled = comfy_table::Cell::new(cell.shown(*is_brief));
                row.add_cell(match cell.tone {
                    Some(tone) if look.color => styled.fg(tone.color()),
                    _ => styled,
                });
            }
            table.add_row(row);
        }
        for (column, least) in table.column_iter_mut().zip(self.least(look, &longest, &is_brief)) {
            column.set_padding((0, GAP));
            if let Some(width) = least.filter(|_| look.width.is_some()) {
                column.set_constraint(ColumnConstraint::LowerBoundary(Width::Fixed(
                    width.saturating_add(GAP),
                )));
            }
        }
        let text = table.to_string();
        // Each row is one line; the headings may take more.
        let headings = text.lines().count().saturating_sub(self.rows.len());
        let below = self.rows.iter().map(|cells| self.below(look, cells, &is_brief));
        let below = std::iter::repeat_n(String::new(), headings).chain(below);
        let lines = text.lines().zip(below);
        lines.map(|(line, below)| format!("{}\n{below}", line.trim_end())).collect()
    }

    /// What the row of these cells has no room for.
    fn below(&self, look: &RenderOptions, cells: &[Cell], is_brief: &[bool]) -> String {
        let room = usize::from(look.width.unwrap_or(u16::MAX).saturating_sub(GAP));
        let cut = self.visible(look, cells).zip(is_brief).filter(|(cell, is_brief)| {
            **is_brief && cell.brief.as_ref().is_some_and(|brief| *brief != cell.text)
        });
        let lines = cut.flat_map(|(cell, _)| wrapped(&cell.text, room));
        lines.map(|line| format!("  {line}\n")).collect()
    }

    /// All columns as CSV, with machine-readable values and headings in snake_case.
    pub fn csv(&self) -> String {
        let titles: Vec<String> = self
            .columns
            .iter()
            .map(|column| column.title.to_ascii_lowercase().replace([' ', '-'], "_"))
            .collect();
        let mut out = csv::line(titles.iter().map(String::as_str));
        for row in &self.rows {
            out.push_str(&csv::line(row.iter().map(Cell::csv)));
        }
        out
    }

    /// The table in Markdown.
    pub fn markdown(&self, look: &RenderOptions) -> String {
        let titles = self.visible(look, &self.columns).map(|c| c.title.to_owned());
        let rows = self
            .rows
            .iter()
            .map(|row| self.visible(look, row).map(|cell| cell.text.clone()).collect::<Vec<_>>());
        crate::markdown::table(&titles.collect::<Vec<_>>(), rows)
    }
}

fn length(text: &str) -> u16 {
    u16::try_from(text.chars().count()).unwrap_or(u16::MAX)
}
