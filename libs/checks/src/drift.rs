//! Summarizes columns in bounded memory, and tests whether two summaries differ by more than a
//! tolerance. Pure: the same values in the same order give the same result on every machine.
//!
//! Every pair in this module is `[reference, current]`. docs/design/data.md describes the method.

mod bins;
mod bounds;
mod categories;
mod category_changes;
mod column_changes;
mod column_distribution;
mod comparison;
mod histogram;
mod number_changes;
mod repetition;
mod requests;
mod role;
mod table_distribution;

pub use bins::Bin;
pub use column_changes::ColumnComparison;
pub use column_distribution::ColumnDistribution;
pub(crate) use comparison::{ComparisonOptions, compare_all_columns};
pub use comparison::{TableComparison, compare_tables};
pub use requests::{COMPARED_REQUESTS_MAX, compare_requests};
pub use role::ColumnRole;
pub use table_distribution::TableDistribution;
