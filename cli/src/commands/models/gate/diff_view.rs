//! Prints the examples and slices in which two models differ. A slice is all examples with the same
//! value in one column.

use std::collections::BTreeMap;

use runyard_errors::Result;
use runyard_evaluation::gate::{CheckSpec, Diff, DiffReport, ExampleChange, SliceChange};
use runyard_evaluation::results::{EXAMPLE_COLUMN_PREFIX, Table as Rows};
use runyard_output::{
    Cell, Column, Printable, RenderOptions, Table, escape_controls, escape_markdown, shorten,
    wrap_with_indent,
};
use serde_json::Value;

/// Maximum length of a column's value in a table that is not wide.
const VALUE_CHARS_MAX: usize = 60;
const CSV_TITLES: [&str; 4] = ["id", "change", "baseline", "candidate"];

/// Printable view of a diff. Pairs hold the baseline model first, then the candidate.
pub(super) struct DiffView<'a> {
    pub(super) task: &'a str,
    /// The baseline's role: `champion`, or `anchor` for the gate's fixed reference version.
    pub(super) role: &'static str,
    pub(super) labels: [&'a str; 2],
    pub(super) tables: [&'a Rows; 2],
    pub(super) check: &'a CheckSpec,
    pub(super) diff: Diff<'a>,
    /// Maximum length of each list.
    pub(super) limit: usize,
    /// All slices in which the candidate is worse, the largest loss first.
    pub(super) slices: Vec<SliceChange>,
    pub(super) columns: Vec<String>,
    /// The columns that Markdown shows beside an example. Markdown is often posted to a forge.
    pub(super) markdown_columns: Vec<String>,
    /// The columns whose slices Markdown shows.
    pub(super) markdown_slice_columns: Vec<String>,
}

impl DiffView<'_> {
    fn id(&self, change: &ExampleChange) -> &str {
        let [_, candidate] = self.tables;
        candidate.id(change.example)
    }

    /// Returns both models' cells of an example in the given columns.
    fn cells(&self, change: &ExampleChange, columns: &[String]) -> [BTreeMap<String, String>; 2] {
        self.tables.map(|table| {
            let mut cells = table.cells(change.example);
            cells.retain(|column, _| columns.contains(column));
            cells
        })
    }

    /// Describes an example's columns, one per line, with both values where the models differ.
    fn describe(&self, change: &ExampleChange, columns: &[String], is_wide: bool) -> String {
        let [before, after] = self.cells(change, columns);
        let abbreviate = |text: &str| match text {
            "" => "–".to_owned(),
            text => {
                escape_controls(&shorten(text, if is_wide { usize::MAX } else { VALUE_CHARS_MAX }))
            }
        };
        let line = |column: &String| {
            let values =
                [&before, &after].map(|cells| cells.get(column).map_or("", String::as_str));
            let text = match values {
                ["", ""] => return None,
                [before, after] if before == after => abbreviate(after),
                // Released results lack the columns that the test data has gained.
                ["", after] if column.starts_with(EXAMPLE_COLUMN_PREFIX) => abbreviate(after),
                [before, after] => format!("{} → {}", abbreviate(before), abbreviate(after)),
            };
            Some(format!("{}: {text}", escape_controls(column)))
        };

        let non_score_columns = columns.iter().filter(|column| *column != self.diff.score());
        non_score_columns.filter_map(line).collect::<Vec<_>>().join("\n")
    }

    fn baseline_column(&self) -> Column {
        Column::untruncated(match self.role {
            "anchor" => "ANCHOR",
            "baseline" => "BASELINE",
            _ => "CHAMPION",
        })
    }

    fn slice_table(&self, columns: &[String]) -> Table {
        let titles = [
            Column::new("LOST MOST"),
            Column::new("EXAMPLES"),
            self.baseline_column(),
            Column::untruncated("CANDIDATE"),
            Column::untruncated("DIFFERENCE"),
        ];

        let mut table = Table::new(titles, "");
        let is_proportion = self.diff.is_share();
        for slice in
            self.slices.iter().filter(|slice| columns.contains(&slice.column)).take(self.limit)
        {
            let name = format!("{} = {}", slice.column, shorten(&slice.value, VALUE_CHARS_MAX));
            let [before, after, difference] = slice.figures(is_proportion);
            table.row([name, slice.examples.to_string(), before, after, difference].map(Cell::new));
        }
        table
    }

    /// Returns the tables of the worse examples, the better ones and the slices, unless empty.
    fn sections(
        &self,
        columns: &[String],
        slice_columns: &[String],
        options: &RenderOptions,
    ) -> Vec<Table> {
        let example_table = |(change, list): (&str, Vec<ExampleChange>)| {
            let lines: Vec<_> =
                list.iter().map(|example| self.describe(example, columns, options.wide)).collect();
            let titles = [
                Column::untruncated(match change {
                    "worse" => "GOT WORSE",
                    "better" => "GOT BETTER",
                    _ => "WORST",
                }),
                if self.diff.has_baseline() {
                    self.baseline_column()
                } else {
                    Column::wide_only("")
                },
                Column::untruncated("CANDIDATE"),
                Column::wide_only_if("COLUMNS", lines.iter().all(String::is_empty)),
            ];
            let mut table = Table::new(titles, "");
            for (example, lines) in list.iter().zip(lines) {
                let [before, after] = example.figures().map(Cell::new);
                let before = if self.diff.has_baseline() { before } else { Cell::default() };
                table.row([Cell::new(self.id(example)), before, after, Cell::lines(&lines)]);
            }
            table
        };

        let tables = self.diff.lists(self.limit).into_iter().map(example_table);
        let tables = tables.chain([self.slice_table(slice_columns)]);
        tables.filter(|table| !table.is_empty()).collect()
    }

    /// Returns the check's metric if it has no value per example, like F1, so that another score is shown.
    fn replaced_metric(&self) -> Option<String> {
        self.diff.is_stand_in().then(|| self.check.metric.clone())
    }

    /// Returns a line that names the models and the check, and a line with the counts.
    fn header(&self) -> [String; 2] {
        let ([baseline, candidate], diff) = (self.labels, &self.diff);
        let (role, check, counts) = (self.role, &self.check.name, diff.counts());
        let (models, mut sentence, longest) = if diff.has_baseline() {
            let replaced = self.replaced_metric();
            let sentence = counts.sentence(diff.score(), diff.goal(), replaced.as_slice());
            (format!("against the {role} {baseline}"), sentence, counts.worse.max(counts.better))
        } else {
            let sentence = format!("The examples with the worst {} come first", diff.score());
            (format!("had no {role}"), sentence, counts.same)
        };
        if self.check.is_goal_assumed {
            sentence.push_str(", assuming that higher is better (see --goal)");
        }
        if longest > self.limit as u64 {
            sentence.push_str(&format!("; the lists stop at {} (-n 0 shows all)", self.limit));
        }
        [format!("{candidate} {models}, check {check}"), sentence]
    }
}

impl Printable for DiffView<'_> {
    fn json(&self) -> Result<Value> {
        let Self { task, role, labels, check, diff, limit, .. } = *self;
        let (columns, slices) = (self.columns.as_slice(), self.slices.as_slice());
        Ok(DiffReport { task, role, labels, check, diff, columns, slices, limit }.to_json())
    }

    fn names(&self) -> Vec<String> {
        let first_list = self.diff.lists(self.limit).into_iter().take(1).flat_map(|(_, list)| list);
        first_list.map(|example| self.id(&example).to_owned()).collect()
    }

    /// Returns the CSV: the scores, then the candidate's value of each column. Where a listed example
    /// has another value in the baseline's results, `baseline.NAME` follows.
    fn table(&self, _options: &RenderOptions) -> Table {
        let mut rows = Vec::new();
        for (change, list) in self.diff.lists(self.limit) {
            rows.extend(list.into_iter().map(|it| (change, it, self.cells(&it, &self.columns))));
        }

        let mut titles = CSV_TITLES.map(str::to_owned).to_vec();
        // Each field is a model's position in a pair, and a column.
        let mut fields = Vec::new();
        for name in self.columns.iter().filter(|name| *name != self.diff.score()) {
            let prefix = if CSV_TITLES.contains(&name.as_str()) { "candidate." } else { "" };
            titles.push(format!("{prefix}{name}"));
            fields.push((1_usize, name));
            let differs = rows.iter().any(|(_, _, [before, after])| {
                before.contains_key(name) && before.get(name) != after.get(name)
            });
            if differs {
                titles.push(format!("baseline.{name}"));
                fields.push((0, name));
            }
        }

        let columns = titles.iter().map(|title| Column::with_csv_title(title, title));
        let mut table = Table::new(columns.collect::<Vec<_>>(), "");
        for (change, example, cells) in &rows {
            let mut row = vec![text_cell(self.id(example)), Cell::new(change)];
            let scores = [example.baseline, example.candidate];
            row.extend(scores.map(|score| score.map(Cell::new).unwrap_or_default()));
            let values = fields.iter().map(|&(model, name)| cells[model].get(name));
            row.extend(values.map(|value| text_cell(value.map_or("", String::as_str))));
            table.row(row);
        }
        table
    }

    fn text(&self, options: &RenderOptions) -> Option<String> {
        let header = self
            .header()
            .map(|line| wrap_with_indent(&escape_controls(&line), options.width))
            .concat();
        let tables = self.sections(&self.columns, &self.columns, options);
        let parts = std::iter::once(header).chain(tables.iter().map(|table| table.render(options)));
        Some(parts.collect::<Vec<_>>().join("\n"))
    }

    fn markdown(&self, options: &RenderOptions) -> Option<String> {
        let header = self.header().map(|line| format!("{}\n", escape_markdown(&line)));
        let tables = self.sections(&self.markdown_columns, &self.markdown_slice_columns, options);
        let parts = header.into_iter().chain(tables.iter().map(|table| table.markdown(options)));
        Some(parts.collect::<Vec<_>>().join("\n"))
    }
}

/// Returns a CSV cell that keeps its line breaks and tabs, unless it has other control characters.
fn text_cell(text: &str) -> Cell {
    let has_controls = text.contains(|c: char| c.is_control() && !c.is_ascii_whitespace());
    if has_controls { Cell::new(text) } else { Cell::with_csv("", text) }
}
