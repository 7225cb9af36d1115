//! Reads *group tables*: files with a metric's value on all examples, and without each group of them.
//!
//! A fault in a group table makes its metrics untestable, and leaves those of the rows usable.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::cell::{Cell, CellKind};
use super::cell_reader::CellReader;
use super::error::{ResultsError, format_first_five_ids, quote_cell, quote_cells};
use super::grouped_metric::{
    ExampleGroups, GROUP_COLUMN, GROUP_TABLE_DOCS, GroupValues, GroupedMetric,
};
use super::labels::{LabelKind, number_label};
use super::options::ResultsOptions;
use super::raw::{ColumnHint, INDEX_COLUMN, RawTable};
use super::roles::{Role, columns_named, has_id_column};
use super::rows::Column;
use super::table::Table;

/// The column of a group table that names the group which was left out.
const WITHOUT_COLUMN: &str = "without_group";
/// The fewest groups for which the interval's level was measured.
const GROUPS_MIN: usize = 10;
/// Two calls of a tool on the same examples may differ by this share, as sums on a GPU do.
const TOLERANCE: f64 = 1e-6;

/// The matrix axes of a task, with their values.
type TaskAxes = Vec<(String, String)>;
/// The name of a seed or a group, if there is one.
type Label<'a> = Option<Cow<'a, str>>;

/// The group tables among an evaluation's files.
#[derive(Debug, Default)]
pub(super) struct GroupTables {
    tables: Vec<RawTable>,
    /// The task that wrote each of the other files.
    row_file_tasks: Vec<TaskAxes>,
    seed_column: String,
}

impl GroupTables {
    /// Takes the group tables out of `files`. Fails if no rows remain.
    pub(super) fn take_from(
        files: &mut Vec<RawTable>,
        options: &ResultsOptions,
    ) -> Result<Self, ResultsError> {
        let has = |raw: &RawTable, name: &str| columns_named(raw, name).next().is_some();
        let has_groups = files.iter().any(|raw| has(raw, GROUP_COLUMN));
        let is_group_table = |raw: &mut RawTable| {
            has(raw, WITHOUT_COLUMN)
                && !has(raw, GROUP_COLUMN)
                && (has_groups || !has_id_column(raw, options))
        };
        let tables: Vec<RawTable> = files.extract_if(.., is_group_table).collect();
        let Some(first) = tables.first() else { return Ok(Self::default()) };
        let Some(first_rows) = files.first_mut() else {
            let problem = format!(
                "a group table needs a second file, with the `id` and `{GROUP_COLUMN}` of each \
                 example; {GROUP_TABLE_DOCS}"
            );
            return Err(ResultsError::Contents { file: first.file.clone(), problem });
        };

        first_rows.warnings.extend(tables.iter().flat_map(|raw| raw.warnings.clone()));
        for raw in files.iter_mut() {
            let name = columns_named(raw, GROUP_COLUMN).next().cloned();
            raw.hints.extend(name.map(|name| (name, ColumnHint::Metadata)));
        }

        let seed_key = Role::Seed.key();
        Ok(Self {
            tables,
            row_file_tasks: files.iter().map(|raw| raw.matrix_axes.clone()).collect(),
            seed_column: options.columns.get(seed_key).map_or(seed_key, String::as_str).to_owned(),
        })
    }

    /// Adds the metrics to the table that the other files gave.
    pub(super) fn add_to(&self, table: &mut Table) {
        let mut files_by_metric: BTreeMap<&String, Vec<&RawTable>> = BTreeMap::new();
        for raw in &self.tables {
            for name in raw.columns.keys().filter(|name| self.is_metric(name)) {
                files_by_metric.entry(name).or_default().push(raw);
            }
        }

        let mut groups_by_tasks = BTreeMap::new();
        for (name, files) in files_by_metric {
            let tasks: BTreeSet<&TaskAxes> = files.iter().map(|raw| &raw.matrix_axes).collect();
            let groups = groups_by_tasks
                .entry(tasks)
                .or_insert_with_key(|tasks| self.read_groups(table, tasks).map(Arc::new));
            let metric = groups.clone().and_then(|it| self.read_metric(table, name, &files, it));
            table.grouped_metrics.insert(name.clone(), metric);
        }
    }

    fn is_metric(&self, column: &str) -> bool {
        let others = [WITHOUT_COLUMN, INDEX_COLUMN, Role::Id.key(), self.seed_column.as_str()];
        !others.iter().any(|other| other.eq_ignore_ascii_case(column))
    }

    /// Reads the groups of the examples for which `tasks` wrote rows.
    fn read_groups(
        &self,
        table: &Table,
        tasks: &BTreeSet<&TaskAxes>,
    ) -> Result<ExampleGroups, String> {
        let rows = &table.rows;
        let column = table.group_column().ok_or_else(|| {
            format!("the rows have no `{GROUP_COLUMN}` column; write each example's group there")
        })?;
        let is_own_file = Vec::from_iter(self.row_file_tasks.iter().map(|it| tasks.contains(it)));
        let examples = Vec::from_iter(rows.examples().filter(|example| {
            rows.example_rows(*example).iter().any(|row_ref| is_own_file[row_ref.file as usize])
        }));

        let mut groups = ExampleGroups { by_example: vec![None; table.len()], names: Vec::new() };
        let mut numbers = BTreeMap::new();
        let mut reader = CellReader::new(column, label);
        for &example in &examples {
            let name = rows.example_value(&mut reader, example, table.id(example));
            let Some(name) = name.map_err(|error| error.to_string())? else { continue };
            groups.by_example[example] = Some(*numbers.entry(name).or_insert_with_key(|name| {
                groups.names.push(name.to_string());
                groups.names.len() as u32 - 1
            }));
        }

        check_groups(table, &examples, &groups)?;
        Ok(groups)
    }

    fn read_metric(
        &self,
        table: &Table,
        name: &str,
        files: &[&RawTable],
        groups: Arc<ExampleGroups>,
    ) -> Result<GroupedMetric, String> {
        let mut by_seed: BTreeMap<Label<'_>, BTreeMap<Label<'_>, f64>> = BTreeMap::new();
        for (raw, row) in files.iter().flat_map(|raw| (0..raw.rows).map(move |row| (*raw, row))) {
            let values = by_seed.entry(self.seed_of(raw, row)).or_default();
            let cell = raw.cell(name, row);
            if cell.is_blank() {
                continue;
            }

            let place = || format!("{} in {}, row {}", quote_cell(cell.text), raw.file, row + 1);
            let value = cell.lenient_number().filter(|value| value.is_finite());
            let value = value.ok_or_else(|| format!("{} is not a finite number", place()))?;
            let group = cell_named(raw, WITHOUT_COLUMN, row).and_then(label);
            let group = group.filter(|group| !group.eq_ignore_ascii_case("none"));
            if *values.entry(group).or_insert(value) != value {
                return Err(format!(
                    "{} is a second value for that group; values of shards cannot be combined, so \
                     compute the metric in one task, or give each test suite's its own name",
                    place()
                ));
            }
        }

        let row_seeds = if table.has_seed_column() { table.notes.seeds.len() } else { 1 };
        if by_seed.len() != row_seeds {
            return Err(format!(
                "the number of seeds is {row_seeds} in the rows and {} in the group table; write \
                 both for each seed, with a `seed` column",
                by_seed.len()
            ));
        }

        let seeds = by_seed.into_values().map(|values| group_values(values, &groups.names));
        let seeds = seeds.collect::<Result<_, _>>()?;
        Ok(GroupedMetric { groups, seeds })
    }

    fn seed_of<'a>(&self, raw: &'a RawTable, row: usize) -> Label<'a> {
        let axis = raw.matrix_axes.iter().find(|(it, _)| Role::from_key(it) == Some(Role::Seed));
        let axis = axis.map(|(_, value)| Cell::new(CellKind::Text, value));
        cell_named(raw, &self.seed_column, row).or(axis).and_then(label)
    }
}

impl Table {
    /// Fails if the rows have groups but no group table. The mean of a column with the metric's name
    /// must not pass for the tool's figure.
    pub(crate) fn check_group_table(&self) -> Result<(), String> {
        if self.group_column().is_none() || !self.grouped_metrics.is_empty() {
            return Ok(());
        }
        Err(format!(
            "the rows have `{GROUP_COLUMN}`, but no file has `{WITHOUT_COLUMN}` and a metric; list the \
             group table under `results` ({GROUP_TABLE_DOCS}), or remove that column"
        ))
    }

    fn group_column(&self) -> Option<&Column> {
        self.rows.columns.iter().find(|column| column.name.eq_ignore_ascii_case(GROUP_COLUMN))
    }
}

fn cell_named<'a>(raw: &'a RawTable, name: &str, row: usize) -> Option<Cell<'a>> {
    columns_named(raw, name).next().map(|column| raw.cell(column, row))
}

/// Reads `3.0` as `3`, which is how pandas writes a column that also has a `None`.
fn label(cell: Cell<'_>) -> Label<'_> {
    LabelKind::Numbers.has_label(cell).then(|| number_label(cell))
}

/// Checks that the groups divide all of `examples` into enough independent parts.
fn check_groups(table: &Table, examples: &[usize], groups: &ExampleGroups) -> Result<(), String> {
    let reject = |problem: &str, remedy: &str, is_faulty: &mut dyn FnMut(usize) -> bool| {
        let faulty = examples.iter().filter(|example| is_faulty(**example));
        let ids = Vec::from_iter(faulty.map(|example| table.id(*example)));
        if ids.is_empty() {
            return Ok(());
        }
        Err(format!("{} examples {problem} ({}); {remedy}", ids.len(), format_first_five_ids(&ids)))
    };

    reject(
        "have error rows, which the gate can neither score nor drop in a group table",
        "pass them to the metric as empty answers, and leave their `error` empty",
        &mut |example| table.has_error_row[example],
    )?;
    reject(&format!("have no `{GROUP_COLUMN}`"), "give every example one", &mut |example| {
        groups.by_example[example].is_none()
    })?;
    if let Some(clusters) = &table.clusters {
        let mut by_cluster = BTreeMap::new();
        reject(
            "are in another group than the rest of their cluster",
            "form the groups from a hash of `cluster_id`",
            &mut |example| {
                let group = groups.by_example[example];
                *by_cluster.entry(clusters[example]).or_insert(group) != group
            },
        )?;
    }

    match groups.names.len() {
        GROUPS_MIN.. => Ok(()),
        count => Err(format!(
            "an interval needs {GROUPS_MIN} groups, and the examples form {count}; use about 20, or \
             with few clusters, make each one a group"
        )),
    }
}

/// Puts one seed's values in the order of `groups`.
fn group_values<'a>(
    mut values: BTreeMap<Label<'a>, f64>,
    groups: &'a [String],
) -> Result<GroupValues, String> {
    let whole = values.remove(&None).ok_or_else(|| {
        format!("it has no value on all examples; add a row whose `{WITHOUT_COLUMN}` is `none`")
    })?;

    let (mut without, mut missing) = (Vec::new(), Vec::new());
    for group in groups {
        match values.remove(&Some(Cow::Borrowed(group.as_str()))) {
            Some(value) => without.push(value),
            None => missing.push(group),
        }
    }
    if !missing.is_empty() {
        let missing = quote_cells(missing);
        return Err(format!("it has no value without some groups ({missing}); add a row for each"));
    }

    // A hash may leave a group empty, and leaving that one out changes nothing.
    values.retain(|_, value| (*value - whole).abs() > TOLERANCE * whole.abs());
    if !values.is_empty() {
        return Err(format!(
            "it changes without groups that have no examples ({}); write a row for every example \
             that the metric covers",
            quote_cells(values.keys().flatten())
        ));
    }
    Ok(GroupValues { whole, without })
}
