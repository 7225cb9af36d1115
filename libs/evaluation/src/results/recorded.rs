//! Parses the results behind a stored decision in the way that the deciding release did.

use super::error::ResultsError;
use super::files::{Results, ResultsPart, ResultsReader, parse_parts};
use super::id_rules::IdRules;
use super::options::ResultsOptions;

/// Like [`parse_parts`], for results that a decision record names by `results_digest`.
///
/// Release 0.2.0 counted a `Total` row as an example, told the ID `1.0` from `1`, and read no
/// partition columns. If only that reading has the recorded digest, it is returned, so that the
/// decision's figures can be recomputed.
pub fn parse_recorded(
    parts: &[ResultsPart<'_>],
    options: &ResultsOptions,
    results_digest: &str,
) -> Result<Results, ResultsError> {
    let is_recorded = |results: &Result<Results, ResultsError>| match results {
        Ok(Results::Rows(table)) => table.digest().to_string() == results_digest,
        Ok(Results::Flat(_)) => true,
        Err(_) => false,
    };

    let current = parse_parts(parts, options);
    if is_recorded(&current) {
        return current;
    }

    let as_written = ResultsReader::of_parts(parts, options)?.finish_with(IdRules::AsWritten);
    if is_recorded(&as_written) { as_written } else { current }
}
