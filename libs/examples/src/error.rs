//! Why test data cannot be read.

use runyard_tables::Splits;

/// A problem with the test data. Both texts may quote the data, so callers escape them.
#[derive(Debug, thiserror::Error)]
#[error("{problem}; {remedy}")]
pub struct ExamplesError {
    pub problem: String,
    pub remedy: String,
    /// The subfolders do not make two classes, which is also so in a shard of them.
    pub(crate) lacks_classes: bool,
    /// A table lists several splits, of which `where` can select one.
    pub needs_split: bool,
    /// The one that is plainly the test, if the paths of the table's files tell them apart.
    pub test_split: Option<&'static str>,
}

impl ExamplesError {
    pub(crate) fn new(problem: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self {
            problem: problem.into(),
            remedy: remedy.into(),
            lacks_classes: false,
            needs_split: false,
            test_split: None,
        }
    }

    pub(crate) fn several_splits(from: &str, splits: &Splits<'_>, other_remedy: &str) -> Self {
        let test = match splits.plain_test() {
            Some((_, parts)) if parts.len() == 1 => format!("`{from}/{}`", parts.concat()),
            _ => "the test's file or folder".to_owned(),
        };
        Self::new(
            format!("`{from}` has several splits, so some examples may be training data"),
            format!("name only {test}{other_remedy}"),
        )
    }

    pub(crate) fn table_of_splits(table: &str, by_path: Option<&Splits<'_>>) -> Self {
        let test_split = by_path.and_then(Splits::plain_test).map(|(split, _)| split);
        let split = test_split.unwrap_or("NAME");
        let error = Self::new(
            format!("`{table}` lists several splits, so some examples may be training data"),
            format!(
                "test that table with `where: {{ split: {split} }}`, which `init --where split={split}` writes"
            ),
        );
        Self { needs_split: true, test_split, ..error }
    }

    pub(crate) fn without_classes(problem: String, remedy: &str) -> Self {
        Self { lacks_classes: true, ..Self::new(problem, remedy) }
    }
}

impl From<std::io::Error> for ExamplesError {
    fn from(error: std::io::Error) -> Self {
        Self::new(error.to_string(), "check the file's permissions and the disk's free space")
    }
}
