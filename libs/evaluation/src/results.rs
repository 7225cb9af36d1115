//! Parses evaluation results files into a table with one row per example, keyed by ID.

mod aggregate;
mod amounts;
mod attributes;
mod categories;
mod cell;
mod cell_reader;
mod classes;
mod columns;
mod decimals;
mod derive;
mod description;
mod digest;
mod error;
mod example_orders;
mod files;
mod flat;
mod formats;
mod group_table;
mod grouped_metric;
mod grouping;
mod groups;
mod id_order;
mod id_rules;
mod join;
mod json;
mod labels;
mod lists;
mod lm_eval;
mod lookup;
mod merge;
mod narrow;
mod options;
mod predictions;
mod promptfoo;
mod raw;
mod recorded;
mod roles;
mod row_numbers;
mod rows;
mod runner;
mod scores;
mod seed_column;
mod sketch;
mod slices;
mod subset;
mod summary_rows;
mod table;
mod texts;
mod win_rate;

pub(crate) use categories::Categories;
pub(crate) use cell::parse_non_finite;
pub(crate) use derive::differing_column_warning;
pub(crate) use description::{ASSUMED_DISCORDANCE, POWER, SIGNIFICANCE_LEVEL};
pub use description::{ColumnDescription, Description, PairDescription, SetMetricDescription};
pub use error::ResultsError;
pub(crate) use error::{
    format_first_five_ids, format_first_ids, quote_cell, quote_cells, replace_control_chars,
    without_cell_values,
};
pub(crate) use files::MetricData;
pub use files::{Results, ResultsPart, ResultsReader, parse, parse_parts};
pub use flat::FlatMetrics;
pub(crate) use grouped_metric::{GROUP_COLUMN, GROUP_TABLE_DOCS, GroupValues, GroupedMetric};
pub(crate) use grouping::apparent_group_count;
pub(crate) use json::parse_lenient_json;
pub(crate) use labels::class_index;
pub(crate) use narrow::TableUsage;
pub use options::{ErrorRows, Missing, OptionError, ResultsOptions};
#[cfg(test)]
pub(crate) use predictions::Labels;
pub(crate) use predictions::Predictions;
pub use recorded::parse_recorded;
pub use runner::{COLUMN_DIGESTS_FILE, EXAMPLE_COLUMN_PREFIX, only_added_columns};
pub(crate) use seed_column::{ABSENT_PERCENT_MAX, COLUMN_SEEDS_MAX, SeedSplit};
pub use table::{Metric, Origin, Table, TableNotes};
