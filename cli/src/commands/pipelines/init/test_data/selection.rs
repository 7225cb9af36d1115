//! Finds the test inside a folder that also has other splits, or a metadata file.

use runyard_errors::Result;
use runyard_examples::{ExampleReader, METADATA_NAMES, SPLIT_COLUMN};
use runyard_pipeline::{ExampleLayout, Examples};
use runyard_tables::{Splits, TableFormat};

use super::{TestSource, usage_error};

/// Gets a folder and its parts that could be the test, and returns one of those.
type Chooser<'a> = dyn FnMut(&str, &[&str]) -> Result<String> + 'a;

impl TestSource {
    /// Narrows the test data to one split, and then to its metadata file. `label` and `filter` are
    /// the flags `--label` and `--where`.
    pub(in super::super) fn select_test(
        mut self,
        (label, filter): (Option<&str>, &[String]),
        choose: &mut Chooser<'_>,
    ) -> Result<Self> {
        let Some(files) = self.listing()? else { return Ok(self) };
        let is_table = self.is_table(label)?;
        let has_label_folder = label.is_some_and(|it| self.label_folder(it).is_ok());

        let mut paths: Vec<&str> = files.iter().map(String::as_str).collect();
        // A metadata file above the splits has their labels, so `where` selects among its rows.
        let has_metadata = !has_label_folder && paths.iter().any(|it| METADATA_NAMES.contains(it));
        let of_files = Splits::of_files(&paths)
            .filter(|_| !is_table && !has_metadata)
            .filter(|splits| label.is_some() || !splits.may_be_classes(&paths));
        // Common Voice has `train.tsv` and `test.tsv` beside `clips/`.
        paths.retain(|it| is_table || TableFormat::of_path(it).is_some() && !it.contains('/'));
        let examples = Examples { from: self.from.clone(), ..Examples::default() };
        let reader = ExampleReader { examples: &examples, roots: &self.roots, output: None };
        paths.retain(|it| reader.is_table(it));
        let of_tables = Splits::of_tables(&paths)
            .filter(|_| !has_label_folder && (label.is_some() || of_files.is_none()));

        let Some(splits) = of_tables.as_ref().or(of_files.as_ref()) else {
            return if is_table || has_label_folder {
                Ok(self)
            } else {
                self.select_metadata(&files)
            };
        };
        let flagged = filter.iter().find_map(|it| it.strip_prefix(SPLIT_COLUMN)?.strip_prefix('='));
        let part = match (flagged, splits.plain_test()) {
            (Some(split), _) if of_tables.is_some() => return Ok(self.with_split(split)),
            (_, Some((_, parts))) if parts.len() == 1 => parts.concat(),
            (None, Some((split, _))) if of_tables.is_some() => {
                return Ok(self.with_split(split));
            }
            _ => choose(&self.from, &splits.held_out())?,
        };
        self.enter(&part);
        self.select_test((label, filter), choose)
    }

    fn select_metadata(mut self, files: &[String]) -> Result<Self> {
        let examples = Examples { from: self.from.clone(), ..Examples::default() };
        let reader = ExampleReader { examples: &examples, roots: &self.roots, output: None };
        if let [table] = reader.metadata_tables(files).map_err(usage_error)?.as_slice() {
            // Only the folder shows how many of its files the table lacks.
            self.read_any_splits(&ExampleLayout::default(), drop)?;
            self.enter(table);
        }
        Ok(self)
    }

    fn with_split(mut self, split: &str) -> Self {
        self.split = Some(split.to_owned());
        self
    }

    fn enter(&mut self, part: &str) {
        self.from = format!("{}/{part}", self.from);
        self.part = format!("{}/{part}", self.part);
    }

    /// Returns the part of a `folder` of labels that belongs to the selected split.
    pub(in super::super) fn selected_part(&self, folder: String) -> String {
        let inner = format!("{folder}{}", self.part);
        if self.roots.iter().any(|root| root.join(&inner).is_dir()) { inner } else { folder }
    }

    /// Says what was selected, if the user has named more.
    pub(super) fn selection_note(&self) -> Option<String> {
        let split = self.split.as_ref().map(|split| format!("the split `{split}` of "));
        (split.is_some() || !self.part.is_empty())
            .then(|| format!("the test is {}`{}`", split.unwrap_or_default(), self.from))
    }
}
