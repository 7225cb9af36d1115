//! Stage options that control how results files are interpreted.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// The `results:` keys that affect how a file is interpreted.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct ResultsOptions {
    /// The ID column, or `row-number` for each row's position. If unset, the conventional names are tried.
    pub id: Option<String>,
    /// How error rows (rows without an answer) are treated.
    pub error_rows: ErrorRows,
    /// How a gate treats missing or NaN values.
    pub missing: Missing,
    /// The file's own column for each role, such as `y_true: gold`.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub columns: BTreeMap<String, String>,
    /// The largest share of rows that `error-rows: drop` may remove; 5% if unset.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error_rows_max: Option<f64>,
    /// Whether the times that Runyard's runner has measured are read. They make equal models' results differ.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub reads_times: bool,
}

impl ResultsOptions {
    /// Sets the policy for error rows from `zero`, `fail`, `drop`, or a limit such as `drop <= 10%`.
    pub fn set_error_rows(&mut self, text: &str) -> Result<(), OptionError> {
        // A bare 1 would allow every row to be dropped, where 1% was probably meant.
        let limit = drop_limit(text).filter(|limit| *limit < 1.0 || text.contains('%'));
        self.error_rows = if limit.is_some() { ErrorRows::Drop } else { text.parse()? };
        self.error_rows_max = limit;
        Ok(())
    }
}

/// Returns the fraction in a policy such as `drop <= 1%`, if it is from 0 to 1.
fn drop_limit(text: &str) -> Option<f64> {
    let share = text.trim().strip_prefix("drop")?.trim_start().strip_prefix("<=")?.trim();
    let (digits, scale) =
        share.strip_suffix('%').map_or((share, 1.0), |digits| (digits.trim(), 0.01));
    Some(digits.parse::<f64>().ok()? * scale).filter(|share| (0.0..=1.0).contains(share))
}

/// The policy for rows whose `error` column marks them as having no answer.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ErrorRows {
    /// Score the row as 0 in every metric: no answer counts as a wrong answer.
    #[default]
    Zero,
    /// Exclude the example from both models.
    Drop,
    /// Reject the results.
    Fail,
}

/// A gate's policy for missing or NaN values.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Missing {
    /// The metric cannot be tested.
    #[default]
    Refuse,
    /// Exclude such examples from both models, up to this fraction of all examples.
    DropUpTo(f64),
}

/// The error returned when a policy cannot be parsed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum OptionError {
    /// The `error-rows` policy is unknown.
    #[error("unknown policy in `error-rows: {0}`; expected zero, drop or fail")]
    ErrorRows(String),
    /// The `missing` policy is unknown.
    #[error("unknown policy in `missing: {0}`; expected `refuse`, or a limit such as `drop <= 1%`")]
    Missing(String),
}

impl FromStr for ErrorRows {
    type Err = OptionError;
    fn from_str(text: &str) -> Result<Self, OptionError> {
        match text.trim() {
            "zero" => Ok(Self::Zero),
            "drop" => Ok(Self::Drop),
            "fail" => Ok(Self::Fail),
            other => Err(OptionError::ErrorRows(other.to_owned())),
        }
    }
}

impl FromStr for Missing {
    type Err = OptionError;
    fn from_str(text: &str) -> Result<Self, OptionError> {
        if text.trim() == "refuse" {
            return Ok(Self::Refuse);
        }
        let share = drop_limit(text).filter(|share| *share < 1.0);
        share.map(Self::DropUpTo).ok_or_else(|| OptionError::Missing(text.to_owned()))
    }
}

impl fmt::Display for ErrorRows {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Zero => "zero",
            Self::Drop => "drop",
            Self::Fail => "fail",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_value_and_error_row_policies_are_parsed() {
        assert_eq!("drop <= 1%".parse(), Ok(Missing::DropUpTo(0.01)));
        assert_eq!("drop<=0.05".parse(), Ok(Missing::DropUpTo(0.05)));
        assert_eq!("refuse".parse(), Ok(Missing::Refuse));
        for bad in ["drop", "drop <= 200%", "drop <= -1%", "drop <= nan", "keep"] {
            assert!(bad.parse::<Missing>().is_err(), "{bad}");
        }
        assert_eq!("fail".parse(), Ok(ErrorRows::Fail));
        assert!("ignore".parse::<ErrorRows>().is_err());
        let mut options = ResultsOptions::default();
        assert_eq!(options.set_error_rows("drop <= 10%"), Ok(()));
        assert_eq!((options.error_rows, options.error_rows_max), (ErrorRows::Drop, Some(0.1)));
        assert!(options.set_error_rows("drop <= 1").is_err());
    }
}
