//! Lists the cells of a gate's changed examples that name an image or audio file.

use runyard_evaluation::gate::ResultsSource;
use runyard_evaluation::results::{EXAMPLE_COLUMN_PREFIX, Table};
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// The formats that are served inline, and TIFF for download. SVG is left out, as it can hold scripts.
const EXTENSIONS: &str = "png jpg jpeg gif webp bmp tif tiff wav mp3 flac ogg opus m4a";
/// The column in which Runyard's runner names a file that the server returned, of any format.
const ANSWER_FILE_COLUMN: &str = "answer_file";
/// Maximum number of such cells per example and model.
const CELLS_MAX: usize = 16;

/// What the child process of a gate's diff returns.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct DiffAnswer {
    pub(super) report: Value,
    pub(super) cells: Vec<TaskCells>,
}

/// The cells that one task of an evaluation wrote. The tasks of a matrix may use the same paths.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct TaskCells {
    /// `baseline` or `candidate`.
    pub(super) side: String,
    pub(super) results: ResultsSource,
    pub(super) cells: Vec<MediaCell>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct MediaCell {
    /// The example's index among the report's items.
    pub(super) item: usize,
    pub(super) column: String,
    pub(super) path: String,
}

/// Returns one model's cells for `examples`, including their IDs.
pub(super) fn media_cells(
    side: &str,
    table: &Table,
    sources: &[ResultsSource],
    examples: &[usize],
) -> Vec<TaskCells> {
    let mut tasks = Vec::from_iter(sources.iter().map(|results| TaskCells {
        side: side.to_owned(),
        results: results.clone(),
        cells: Vec::new(),
    }));

    let id_column = table.notes().id_column.as_str();
    for (item, &example) in examples.iter().enumerate() {
        let mut cells = Vec::from_iter(table.cells_with_files(example));
        let is_examples_file =
            |column: &str, text| column.starts_with(EXAMPLE_COLUMN_PREFIX) && is_media_name(text);
        if cells.iter().any(|(column, text, _)| is_examples_file(column, text)) {
            // The runner's ID and `source` would show that file again.
            cells.retain(|(column, ..)| *column != "source");
        } else if let Some(&(_, _, file)) = cells.first() {
            cells.insert(0, (id_column, table.id(example), file));
        }
        let cells = cells.into_iter().filter(|(column, text, _)| {
            is_media_name(text) || *column == ANSWER_FILE_COLUMN && !text.is_empty()
        });
        for (column, path, file) in cells.take(CELLS_MAX) {
            let writers = tasks.iter_mut().filter(|task| file.starts_with(&task.results.prefix));
            if let Some(task) = writers.max_by_key(|task| task.results.prefix.len()) {
                task.cells.push(MediaCell { item, column: column.into(), path: path.into() });
            }
        }
    }
    tasks.retain(|task| !task.cells.is_empty());
    tasks
}

fn is_media_name(text: &str) -> bool {
    text.rsplit_once('.').is_some_and(|(_, extension)| {
        EXTENSIONS.split(' ').any(|known| known.eq_ignore_ascii_case(extension))
    })
}

#[cfg(test)]
mod tests {
    use runyard_evaluation::results::{Results, ResultsOptions, parse};

    use super::*;

    #[test]
    fn each_cell_belongs_to_the_shard_that_wrote_it() {
        let files: [(&str, &[u8]); 2] = [
            ("n=1/rows.csv", b"id,iou,mask,plot\na,1,0.PNG,0.svg\n"),
            ("n=10/rows.csv", b"id,iou,mask,plot\nb.wav,0,0.PNG,0.html\n"),
        ];
        let Ok(Results::Rows(table)) = parse(&files, &ResultsOptions::default()) else {
            panic!("the files have rows");
        };
        let sources = ["n=1/", "n=2/", "n=10/"]
            .map(|prefix| ResultsSource { prefix: prefix.into(), ..Default::default() });

        let mut found = Vec::new();
        for TaskCells { results, cells, .. } in media_cells("baseline", &table, &sources, &[1, 0]) {
            for MediaCell { item, column, path } in cells {
                found.push(format!("{item} {column} {}{path}", results.prefix));
            }
        }
        assert_eq!(found, ["1 mask n=1/0.PNG", "0 id n=10/b.wav", "0 mask n=10/0.PNG"]);
    }

    #[test]
    fn bmp_and_tiff_files_are_listed() {
        assert!(["a.BMP", "a.tif", "a.tiff"].into_iter().all(is_media_name));
    }

    #[test]
    fn examples_file_is_listed_once_and_an_answer_has_any_format() {
        let rows = b"id,iou,source,example.path,answer_file\na.png,1,d/a.png,d/a.png,out/a.npy\n";
        let Ok(Results::Rows(table)) = parse(&[("r.csv", rows)], &ResultsOptions::default()) else {
            panic!("the file has rows");
        };
        let tasks = media_cells("candidate", &table, &[ResultsSource::default()], &[0]);
        let columns: Vec<&str> = tasks[0].cells.iter().map(|cell| cell.column.as_str()).collect();
        assert_eq!(columns, ["answer_file", "example.path"]);
    }
}
