//! Reads the test examples that an evaluation's `examples:` names, for `init` and for the stage alike.
//!
//! [`ExampleReader`] gives each example its values, label and files. An [`ExamplesJob`] writes them into
//! a folder, beside the Python runner in `python/`, which calls the user's functions and writes the
//! results.
//!
//! Invariant: every row or file is an example, or an error or a note says why not.

mod answer;
mod embedded;
mod error;
mod example;
mod folder;
mod job;
mod left_out;
mod metadata;
mod read;
mod reader;
mod table;
mod typing;
mod yolo;

pub use answer::AnswerKind;
pub use error::ExamplesError;
pub use example::{Example, Value};
pub use folder::is_media;
pub use job::{EXAMPLES_VARIABLE, ExamplesJob, JobFolders, runner_digest};
pub use metadata::METADATA_NAMES;
pub use reader::ExampleReader;
pub use runyard_checks::SPLIT_COLUMN;
pub use table::chat::{LAST_MESSAGE, ends_with_answer};
pub use table::column_list;
