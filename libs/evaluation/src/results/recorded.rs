//! Parses the results behind a stored decision in the way that the deciding release did.

use super::error::ResultsError;
use super::files::{Results, ResultsPart, ResultsReader, parse_parts};
use super::id_rules::IdRules;
use super::options::ResultsOptions;

/// Like [`parse_parts`], for results that a decision record names by `results_digest`.
///
/// Release 0.2.0 counted a `Total` row as an example, told the ID `1.0` from `1`, and read no
/// partition columns. Up to 0.3.0, the files of promptfoo and Inspect were read like any other, and
/// in 0.4.0 promptfoo's `results.json` still was. Up to 0.5.0, a single `proba_` column gave no metric.
/// If only such a reading has the recorded digest, it is returned, so that `gate diff` shows the
/// examples that the decision counted.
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

    let earlier_readers = [
        (ResultsReader::without_lone_probability(options), IdRules::Current),
        (ResultsReader::without_tool_conversion(options), IdRules::Current),
        (ResultsReader::without_tool_conversion(options), IdRules::AsWritten),
    ];
    let mut earlier_readings = earlier_readers
        .into_iter()
        .map(|(reader, id_rules)| reader.with_parts(parts)?.finish_with(id_rules));
    earlier_readings.find(is_recorded).unwrap_or(current)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_decision_that_took_failed_assertions_for_errors_keeps_that_reading() {
        let rows = b"id,testIdx,promptIdx,success,failureReason,error\n1,0,0,0,1,why\n";
        let files = [("r.csv", rows.as_slice())];
        let parts = [ResultsPart { files: &files, axes: &[] }];
        let options = ResultsOptions::default();

        let reader = ResultsReader::without_tool_conversion(&options).with_parts(&parts);
        let Ok(Results::Rows(old)) = reader.and_then(ResultsReader::finish) else { panic!("rows") };
        let recorded = parse_recorded(&parts, &options, &old.digest().to_string());
        assert!(matches!(recorded, Ok(Results::Rows(table)) if table.notes.error_rows == 1));
    }

    #[test]
    fn a_decision_that_ignored_a_single_probability_keeps_that_reading() {
        let files = [("r.csv", b"id,y_true,y_pred,proba_a\n1,a,a,0.9\n2,b,a,0.6\n".as_slice())];
        let parts = [ResultsPart { files: &files, axes: &[] }];
        let options = ResultsOptions::default();

        let reader = ResultsReader::without_lone_probability(&options).with_parts(&parts);
        let old = reader.and_then(ResultsReader::finish).expect("results");
        let Results::Rows(table) = &old else { panic!("rows") };
        assert_ne!(parse_parts(&parts, &options).expect("results"), old);
        assert_eq!(parse_recorded(&parts, &options, &table.digest().to_string()).ok(), Some(old));
    }
}
