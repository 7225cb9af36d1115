//! Decides which columns of a table hold the labels, and what they are joined by.

use runyard_tables::{find_column, first_five, fold_name, shorten};

const REQUEST_ID: &str = "request_id";
/// Columns of a captured file, whose `time` is that of the request and not of the label.
const CAPTURED_COLUMNS: [&str; 3] = [REQUEST_ID, "label_time", "latency_ms"];

/// The flags that say how a table is read.
#[derive(Debug, Clone, Default, clap::Args)]
pub(super) struct ColumnFlags {
    /// Column with the labels [default: label]
    #[arg(long, value_name = "COLUMN")]
    pub(super) label_column: Option<String>,
    /// Join by the request IDs in this column [default: request_id]
    #[arg(long, value_name = "COLUMN", conflicts_with_all = ["key_column", "time_column"])]
    pub(super) id_column: Option<String>,
    /// Column with each label's position in its request's batch, from 0 [default: row]
    #[arg(long, value_name = "COLUMN", conflicts_with_all = ["key_column", "time_column"])]
    pub(super) row_column: Option<String>,
    /// Join by the values of the capture's key in this column [default: the key's name]
    #[arg(long, value_name = "COLUMN")]
    pub(super) key_column: Option<String>,
    /// With a key: each row takes the earliest label at or after its own time [default: time]
    #[arg(long, value_name = "COLUMN")]
    pub(super) time_column: Option<String>,
    /// With a key: ignore the column `time`, and give each label to all rows of its key
    #[arg(long, conflicts_with = "time_column")]
    pub(super) no_time: bool,
    /// The table has all labels of the keys or rows that it names: withdraw their others. An empty
    /// label only names one
    #[arg(long)]
    pub(super) replace: bool,
}

/// The numbers of the columns that are read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct LabelColumns {
    pub(super) is_by_key: bool,
    /// The request IDs, or the values of the key.
    pub(super) id: usize,
    pub(super) label: usize,
    pub(super) row: Option<usize>,
    pub(super) time: Option<usize>,
}

/// Finds columns by their names.
#[derive(Debug)]
pub(super) struct ColumnChooser {
    pub(super) flags: ColumnFlags,
    /// The capture's `key`, if it has one.
    pub(super) key: Option<String>,
}

impl ColumnChooser {
    fn label_name(&self) -> &str {
        self.flags.label_column.as_deref().unwrap_or("label")
    }

    fn id_name(&self) -> &str {
        self.flags.id_column.as_deref().unwrap_or(REQUEST_ID)
    }

    fn key_name(&self) -> Option<&str> {
        self.flags.key_column.as_deref().or(self.key.as_deref())
    }

    fn row_name(&self) -> &str {
        self.flags.row_column.as_deref().unwrap_or("row")
    }

    fn time_name(&self) -> &str {
        self.flags.time_column.as_deref().unwrap_or("time")
    }

    pub(super) fn may_be_label(&self, name: &str) -> bool {
        fold_name(name) == fold_name(self.label_name())
    }

    pub(super) fn may_be_id(&self, name: &str) -> bool {
        [self.id_name()]
            .into_iter()
            .chain(self.key_name())
            .any(|id| fold_name(id) == fold_name(name))
    }

    /// Returns whether [`Self::choose`] can choose a column with this name.
    pub(super) fn may_be_chosen(&self, name: &str) -> bool {
        self.may_be_label(name)
            || self.may_be_id(name)
            || [self.row_name(), self.time_name()]
                .iter()
                .any(|other| fold_name(other) == fold_name(name))
    }

    /// Returns the column with the labels, if there is one among `names`.
    pub(super) fn find_label(&self, names: &[String]) -> Result<Option<usize>, String> {
        find_column(names, self.label_name())
    }

    /// Chooses among the columns `names`. Request IDs come before the key, because they are exact.
    pub(super) fn choose(&self, names: &[String]) -> Result<LabelColumns, String> {
        let flags = &self.flags;
        let label = require(names, self.label_name(), "--label-column")?;

        let is_by_key = flags.key_column.is_some()
            || (flags.id_column.is_none()
                && flags.row_column.is_none()
                && find_column(names, REQUEST_ID)?.is_none());
        if !is_by_key {
            if flags.time_column.is_some() {
                return Err(format!(
                    "it has the column `{REQUEST_ID}`, and `--time-column` applies only to a key; \
                     remove that flag, or add `--key-column`"
                ));
            }
            let id = require(names, self.id_name(), "--id-column")?;
            let row = match &flags.row_column {
                Some(name) => Some(require(names, name, "--row-column")?),
                None => find_column(names, self.row_name())?,
            };
            return Ok(LabelColumns { is_by_key, id, label, row, time: None });
        }

        let id = match self.key_name() {
            None => return Err(missing_column(names, &format!("`{REQUEST_ID}`"), "--id-column")),
            Some(name) if flags.key_column.is_some() => require(names, name, "--key-column")?,
            Some(name) => find_column(names, name)?.ok_or_else(|| {
                let wanted = format!("`{REQUEST_ID}` or `{name}`");
                missing_column(names, &wanted, "--id-column` or `--key-column")
            })?,
        };
        Ok(LabelColumns { is_by_key, id, label, row: None, time: self.choose_time(names)? })
    }

    fn choose_time(&self, names: &[String]) -> Result<Option<usize>, String> {
        if let Some(name) = &self.flags.time_column {
            return require(names, name, "--time-column").map(Some);
        }
        if self.flags.no_time {
            return Ok(None);
        }

        let time = find_column(names, self.time_name())?;
        if time.is_some() && names.iter().any(|name| CAPTURED_COLUMNS.contains(&name.as_str())) {
            return Err(format!(
                "it looks like captured rows, whose `time` is that of the request and not of the \
                 label; join by `{REQUEST_ID}`, or pass `--time-column COLUMN` or `--no-time`"
            ));
        }
        Ok(time)
    }
}

fn require(names: &[String], wanted: &str, flag: &str) -> Result<usize, String> {
    find_column(names, wanted)?.ok_or_else(|| missing_column(names, &format!("`{wanted}`"), flag))
}

fn missing_column(names: &[String], wanted: &str, flag: &str) -> String {
    // A title above the header fills only its first cell.
    let may_be_title = names.iter().skip(1).any(String::is_empty);
    let title_hint = if may_be_title { ", or remove the lines above the header" } else { "" };

    let names = first_five(names, |name| format!("`{}`", shorten(name)));
    format!("it has no column {wanted}, only {names}; name the column with `{flag}`{title_hint}")
}
