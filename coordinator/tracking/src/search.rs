//! MLflow's filter and order-by grammar, and the searches that use it.
//!
//! ```text
//! filter = [term {AND term}]
//! term   = field operator value | field [NOT] IN ('a', 'b') | field IS [NOT] NULL
//! field  = [kind "."] key            metrics.loss, params."batch size", tags.`a.b`, run_name
//! order  = field [ASC | DESC]
//! ```

mod entities;
mod page;
mod parser;
mod query;
mod term;

pub use entities::{DatasetSelector, ExperimentSearch, ModelOrder, ModelSearch, RunSearch};
pub use page::PageRequest;
pub use query::{SearchQuery, SearchSchema};
pub use runyard_search::{FieldValue, SearchPage};
pub use term::{FieldKind, FilterOperand, FilterOperator, FilterTerm, OrderTerm, SearchField};
