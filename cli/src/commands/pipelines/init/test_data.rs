//! Finds the data of `--test-data`, and reads it as the evaluation will.

mod file_columns;
mod selection;
mod source;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use runyard_blobs::files::{ScanLimits, scan_code};
use runyard_errors::{CliError, Result};
use runyard_examples::{
    Example, ExampleReader, ExamplesError, LAST_MESSAGE, SPLIT_COLUMN, Value, ends_with_answer,
};
use runyard_init::{LabelCounts, TestData};
use runyard_output::{count, escape_controls};
use runyard_pipeline::{ExampleColumns, ExampleId, ExampleLayout, Examples};
use runyard_tables::TableFormat;

pub(super) use self::source::TestSource;

/// How many values of each column are tried as paths.
const SAMPLED_VALUES: usize = 50;

/// What a table holds, before any column has a meaning.
pub(super) struct TableSurvey {
    columns: Vec<String>,
    /// The first texts of each column.
    samples: BTreeMap<String, Vec<String>>,
    /// The columns whose first value is a chat with its answer.
    chats: BTreeSet<String>,
}

impl TableSurvey {
    /// Lists the columns for a message.
    pub(super) fn column_list(&self) -> String {
        let names: Vec<&str> = self.columns.iter().map(String::as_str).collect();
        escape_controls(&runyard_examples::column_list(&names))
    }
}

/// What the user has said about a table's columns.
#[derive(Clone)]
pub(super) struct ColumnChoices<'a> {
    pub(super) label: Option<&'a str>,
    pub(super) id: Option<&'a str>,
    pub(super) cluster: Option<&'a str>,
    /// Each is `COLUMN=FOLDER`.
    pub(super) files: &'a [String],
    /// Each is `COLUMN=VALUE`.
    pub(super) filter: &'a [String],
    /// What identified the examples in the pipeline file that `init` replaces.
    pub(super) earlier_id: Option<ExampleId>,
}

fn is_split_column(name: &str) -> bool {
    ["fold", "kfold", "partition", "set", "split", "subset"]
        .iter()
        .any(|it| name.eq_ignore_ascii_case(it))
}

fn usage_error(ExamplesError { problem, remedy, .. }: ExamplesError) -> CliError {
    CliError::usage(escape_controls(&problem)).help(escape_controls(&remedy))
}

/// Splits the `text` of a `flag` at its first `=`.
fn assignment<'a>(flag: &str, text: &'a str, example: &str) -> Result<(&'a str, &'a str)> {
    text.split_once('=').ok_or_else(|| {
        CliError::usage(escape_controls(&format!("`{flag} {text}` has no `=`")))
            .help(format!("write it as in `{flag} {example}`"))
    })
}

impl TestSource {
    fn read(
        &self,
        layout: &ExampleLayout,
        metric: Option<&str>,
        visit: impl FnMut(Example),
    ) -> Result<Vec<String>> {
        self.try_read(layout, metric, visit).map_err(usage_error)
    }

    /// Reads the data although a table lists several splits, of which one is selected later.
    fn read_any_splits(&self, layout: &ExampleLayout, visit: impl FnMut(Example)) -> Result<()> {
        match self.try_read(layout, None, visit) {
            Err(error) if !error.needs_split => Err(usage_error(error)),
            _ => Ok(()),
        }
    }

    fn try_read(
        &self,
        layout: &ExampleLayout,
        metric: Option<&str>,
        mut visit: impl FnMut(Example),
    ) -> std::result::Result<Vec<String>, ExamplesError> {
        let (from, layout, metric) = (self.from.clone(), layout.clone(), metric.map(str::to_owned));
        let examples = Examples { from, layout, metric, in_flight: 1 };
        let reader = ExampleReader { examples: &examples, roots: &self.roots, output: None };
        reader.read(|example| {
            visit(example);
            Ok(())
        })
    }

    /// Returns the files below `from`, or `None` if it is a file itself.
    fn listing(&self) -> Result<Option<Vec<String>>> {
        let examples = Examples::default();
        let reader = ExampleReader { examples: &examples, roots: &self.roots, output: None };
        if reader.find(&self.from).is_some_and(|path| path.is_file()) {
            return Ok(None);
        }
        reader.list_files(&self.from).map(Some).map_err(usage_error)
    }

    /// Returns whether each example is a row, and not a file. Text tables in subfolders may be the
    /// examples of classes, unless the user names a column.
    pub(super) fn is_table(&self, label: Option<&str>) -> Result<bool> {
        let Some(files) = self.listing()?.filter(|_| self.split.is_none()) else { return Ok(true) };
        let formats: Option<Vec<_>> = files.iter().map(|it| TableFormat::of_path(it)).collect();
        let Some(formats) = formats.filter(|it| !it.is_empty()) else { return Ok(false) };

        let is_columnar = |format| matches!(format, &TableFormat::Parquet | &TableFormat::Arrow);
        Ok(match label {
            Some(label) => self.label_folder(label).is_err(),
            None => formats.iter().any(is_columnar) || !self.has_subfolders()?,
        })
    }

    pub(super) fn has_subfolders(&self) -> Result<bool> {
        Ok(self.listing()?.is_some_and(|files| files.iter().any(|file| file.contains('/'))))
    }

    fn split_filter(&self) -> BTreeMap<String, String> {
        self.split.iter().map(|split| (SPLIT_COLUMN.to_owned(), split.clone())).collect()
    }

    pub(super) fn survey(&self) -> Result<TableSurvey> {
        let (id, files, filter) =
            (ExampleId::Hash(Vec::new()), BTreeMap::new(), self.split_filter());
        let layout =
            ExampleLayout::Rows(ExampleColumns { id, label: None, cluster: None, files, filter });
        let mut survey =
            TableSurvey { columns: Vec::new(), samples: BTreeMap::new(), chats: BTreeSet::new() };
        self.read_any_splits(&layout, |example| {
            for (name, value) in example.values {
                if !survey.samples.contains_key(&name) {
                    survey.columns.push(name.clone());
                    if matches!(&value, Value::Json(text) if ends_with_answer(text)) {
                        survey.chats.insert(name.clone());
                    }
                }
                let samples = survey.samples.entry(name).or_default();
                if let (Value::Text(text), ..SAMPLED_VALUES) = (value, samples.len()) {
                    samples.push(text);
                }
            }
        })?;
        Ok(survey)
    }

    /// Gives the columns their meanings. Unless the user names an ID, it is the first column of paths
    /// that has no repeats, or else a hash of the columns that the table has today.
    pub(super) fn table_layout(
        &self,
        survey: &TableSurvey,
        choices: &ColumnChoices<'_>,
    ) -> Result<ExampleLayout> {
        let chat = choices.label.filter(|name| survey.chats.contains(*name));
        let answer = chat.map(|name| format!("{name}{LAST_MESSAGE}"));
        let choices =
            &ColumnChoices { label: answer.as_deref().or(choices.label), ..choices.clone() };
        let files = file_columns::find(self, &survey.samples, choices.files)?;
        let filter = choices.filter.iter().map(|flag| assignment("--where", flag, "split=test"));
        let mut filter: BTreeMap<String, String> = filter
            .map(|pair| pair.map(|(column, value)| (column.into(), value.into())))
            .collect::<Result<_>>()?;
        filter.extend(self.split_filter());
        if !files.is_empty() {
            let id = ExampleId::Hash(Vec::new());
            let all = ExampleColumns {
                id,
                label: None,
                cluster: None,
                files: files.clone(),
                filter: filter.clone(),
            };
            let refusal = self.try_read(&ExampleLayout::Rows(all), None, drop).err();
            if let Some(split) = refusal.and_then(|it| it.test_split) {
                filter.insert(SPLIT_COLUMN.to_owned(), split.to_owned());
            }
        }
        let layout = |id| {
            let [label, cluster] = [choices.label, choices.cluster].map(|it| it.map(str::to_owned));
            ExampleLayout::Rows(ExampleColumns {
                id,
                label,
                cluster,
                files: files.clone(),
                filter: filter.clone(),
            })
        };
        if let Some(column) = choices.id {
            return Ok(layout(ExampleId::Column(column.to_owned())));
        }

        let features = survey.columns.iter().filter(|name| Some(name.as_str()) != choices.label);
        let path_column = features.clone().find(|name| files.contains_key(*name));
        let candidates = choices.earlier_id.clone().into_iter();
        let mut candidates =
            candidates.chain(path_column.cloned().map(ExampleId::Column)).map(layout);
        if let Some(layout) = candidates.find(|layout| self.read(layout, None, drop).is_ok()) {
            return Ok(layout);
        }
        match features.cloned().collect::<Vec<_>>() {
            columns if columns.is_empty() => {
                let problem = format!("`{}` has no column besides the label", self.from);
                Err(CliError::usage(escape_controls(&problem)).help("add the model's inputs"))
            }
            columns => Ok(layout(ExampleId::Hash(columns))),
        }
    }

    /// Offers an ID column if the IDs are hashes. It names one that is called an ID and has no repeats.
    fn id_note(&self, survey: &TableSurvey, columns: &ExampleColumns) -> Option<String> {
        let ExampleId::Hash(_) = columns.id else { return None };
        let is_id = |name: &&String| {
            let by_column =
                ExampleColumns { id: ExampleId::Column((*name).clone()), ..columns.clone() };
            name.to_lowercase().rsplit(['_', '-', ' ']).next() == Some("id")
                && self.read(&ExampleLayout::Rows(by_column), None, drop).is_ok()
        };
        let remedy = match survey.columns.iter().find(is_id) {
            Some(name) => {
                format!("`--id` can take them from the column `{}`", escape_controls(name))
            }
            None => "if a column identifies each row, name it with `--id COLUMN`".to_owned(),
        };
        Some(format!(
            "the examples' IDs are hashes of today's columns, so renaming or removing one changes them all; {remedy}"
        ))
    }

    /// Fails if the rows come from several splits or folds, because the model was probably trained on some.
    pub(super) fn require_one_split(&self, layout: &ExampleLayout) -> Result<()> {
        let ExampleLayout::Rows(columns) = layout else { return Ok(()) };
        if columns.filter.keys().any(|name| is_split_column(name)) {
            return Ok(());
        }

        let mut splits = BTreeMap::<String, BTreeSet<String>>::new();
        let is_split = |name: &str| is_split_column(name) && columns.label.as_deref() != Some(name);
        self.read(layout, None, |example| {
            for (column, value) in example.values.iter().filter(|(name, _)| is_split(name)) {
                if let Value::Text(text) | Value::Json(text) = value {
                    splits.entry(column.clone()).or_default().insert(text.clone());
                }
            }
        })?;
        let Some((column, _)) = splits.iter().find(|(_, values)| values.len() > 1) else {
            return Ok(());
        };
        Err(CliError::usage(escape_controls(&format!(
            "the column `{column}` of `{}` has several values, so some rows may be training data",
            self.from
        )))
        .help(format!(
            "select the test's rows with `--where {column}=VALUE`, or pass --all-rows if training uses none"
        )))
    }

    /// Counts the examples of each label.
    pub(super) fn labels(&self, layout: &ExampleLayout) -> Result<LabelCounts> {
        let mut labels = LabelCounts::new();
        self.read(layout, None, |example| {
            if let Some(label) = example.label_text {
                *labels.entry(label).or_default() += 1;
            }
        })?;
        Ok(labels)
    }

    /// Reads the examples as the stage will, and describes them for the pipeline in `root`. The
    /// script also reads `further_paths`.
    pub(super) fn describe(
        &self,
        root: &Path,
        (layout, metric): (ExampleLayout, &str),
        survey: Option<&TableSurvey>,
        further_paths: &[String],
    ) -> Result<TestData> {
        let mut example_count = 0;
        let mut named_files = BTreeMap::<String, BTreeSet<String>>::new();
        let mut notes = self.read(&layout, Some(metric), |example| {
            example_count += 1;
            let files = example.files().filter(|(_, it)| !it.starts_with(Examples::OUTPUT_PATH));
            for (column, path) in files {
                named_files.entry(column.to_owned()).or_default().insert(path.to_owned());
            }
        })?;
        notes.extend(self.selection_note());
        if example_count > 0 {
            notes.insert(0, format!("the test has {}", count(example_count, "example")));
        }

        let mut data =
            TestData { dataset: self.dataset.clone(), notes, ..TestData::at(&self.from) };
        data.examples.layout = layout;
        if let (Some(survey), ExampleLayout::Rows(columns)) = (survey, &data.examples.layout) {
            data.gaps.extend(file_columns::gaps(&survey.samples, &columns.files));
            data.notes.extend(self.id_note(survey, columns));
        }

        let mut paths: BTreeSet<String> = further_paths.iter().cloned().collect();
        if self.dataset.is_none() {
            paths.extend(data.examples.paths().map(str::to_owned));
            paths.extend(named_files.values().flat_map(file_columns::enclosing_paths));
        }
        let is_inner =
            |path: &String| paths.iter().any(|it| it != path && Path::new(path).starts_with(it));
        data.paths = paths.iter().filter(|path| !is_inner(path)).cloned().collect();

        // Git may ignore only some files of a folder, as with `*.jpg`.
        let snapshot =
            scan_code(root, ScanLimits::default()).map(|it| it.files).unwrap_or_default();
        let snapshot: BTreeSet<&str> = snapshot.iter().map(|file| file.path.as_str()).collect();
        for path in &data.paths {
            let is_below = |file: &str| Path::new(file).starts_with(path);
            let mut needed = named_files.values().flatten().filter(|file| is_below(file));
            if !snapshot.iter().any(|file| is_below(file))
                || needed.any(|it| !snapshot.contains(&**it))
            {
                data.ignored_paths.insert(path.clone());
            }
        }
        Ok(data)
    }
}
