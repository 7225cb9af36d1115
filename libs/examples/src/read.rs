//! Chooses the reader for the layout of the test data.

use runyard_checks::DataFile;
use runyard_pipeline::ExampleLayout;

use crate::error::ExamplesError;
use crate::example::Example;
use crate::reader::ExampleReader;
use crate::{folder, metadata, table};

impl ExampleReader<'_> {
    /// Calls `visit` for each example, and returns notes on what was left out or read in an unusual way.
    /// Examples that the user's script reads are not visited.
    ///
    /// # Errors
    /// Fails if the data cannot be read, has no example, lacks a file or a label, or `visit` fails.
    pub fn read(
        &self,
        mut visit: impl FnMut(Example) -> Result<(), ExamplesError>,
    ) -> Result<Vec<String>, ExamplesError> {
        let from = &self.examples.from;
        let mut is_empty = true;
        let mut visit = |example| {
            is_empty = false;
            visit(example)
        };
        let notes = match &self.examples.layout {
            ExampleLayout::Rows(columns) => table::read(self, columns, &mut visit)?,
            ExampleLayout::Files { label_folder } => {
                folder::read(self, label_folder.as_deref(), &mut visit)?
            }
            ExampleLayout::Script { .. } => return self.require(from).map(|_| Vec::new()),
        };

        if is_empty {
            let problem = [&[format!("`{from}` has no examples")], &notes[..]].concat().join("; ");
            let remedy = "name a table with one row for each example, or a folder with one file for each; \
                          your script can read any other data (`--read-by-script`)";
            return Err(ExamplesError::new(problem, remedy));
        }
        Ok(notes)
    }

    /// Lists the files below `folder` that can be examples or labels.
    ///
    /// # Errors
    /// Fails if it is no folder, or cannot be read.
    pub fn list_files(&self, folder: &str) -> Result<Vec<String>, ExamplesError> {
        folder::list(self, folder)
    }

    /// Returns whether the file `name` below `from` is a table, judging by its name and its start.
    pub fn is_table(&self, name: &str) -> bool {
        let path = self.find(&format!("{}/{name}", self.examples.from));
        path.is_some_and(|path| table::files::is_table(&DataFile { name: name.to_owned(), path }))
    }

    /// Returns the tables among the `files` of `from` that list its examples, such as `metadata.csv`.
    ///
    /// # Errors
    /// Fails if one cannot be read, or lists a file that is missing.
    pub fn metadata_tables(&self, files: &[String]) -> Result<Vec<String>, ExamplesError> {
        Ok(metadata::read(self, files)?.tables)
    }
}
