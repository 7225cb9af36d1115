//! Captured traffic: the [`record`]s that gateways write, and the dataset that is made of them.
//!
//! [`write_period`] turns requests into a Parquet file, a [`Join`] gives labels or ratings to its rows,
//! and [`select_rows`] copies the labelled or well-rated rows of a range of time.
//!
//! Invariants: the crate opens no file and reads no clock; the same input gives the same bytes;
//! every file can be cast to the [`Schema`] without an error; an answer or a label whose count
//! differs from the count of rows goes to no row.

pub mod columns;
mod error;
mod file_name;
mod id_index;
mod join;
mod known_labels;
mod label_coverage;
mod labels;
pub mod multipart;
mod nested;
pub mod openai;
mod period;
mod predictions;
mod reader;
mod recent;
pub mod record;
mod repeats;
mod replacement;
mod schema;
mod selection;
mod shapes;
mod type_votes;
mod value;
mod writer;

pub use error::{CaptureError, Result};
pub use file_name::{
    RECENT_FILE, SCHEMA_FILE, TimeSpan, UPLOADS_FOLDER, file_span, upload_time_ms,
};
pub use id_index::{WantedIds, index_name, indexed_file, write_index};
pub use join::{Join, JoinReport};
pub use known_labels::KnownLabels;
pub use label_coverage::{LabelCoverage, LabelGap};
pub use labels::{Label, Labels, check_label_time};
pub use nested::nested_fields;
pub use period::{PeriodFile, write_period};
pub use predictions::{Prediction, PredictionReader, RowHasher, TableTraits};
pub use reader::{RowCounts, count_rows, read_rows};
pub use recent::{RECENT_REQUESTS_MAX, read_recent, update_recent};
pub use repeats::{Repeat, RepeatFilter, fingerprint_index};
pub use replacement::{Coverage, RemainingRows, Replacement};
pub use runyard_tables::{TableBytes, TableFile};
pub use schema::Schema;
pub use selection::{Extent, KeyExclusion, RowRange, Selection, select_rows};
pub use value::{ColumnType, Value};
