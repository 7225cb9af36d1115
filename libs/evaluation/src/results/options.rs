//! Stage options that control how results files are interpreted.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// The `results:` keys that affect how a file is interpreted.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct ResultsOptions {
    /// The ID column. If unset, the conventional names are tried.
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
        let refused = || OptionError::Missing(text.to_owned());
        let text = text.trim();
        if text == "refuse" {
            return Ok(Self::Refuse);
        }
        let share = text.strip_prefix("drop").map(str::trim_start).ok_or_else(refused)?;
        let share = share.strip_prefix("<=").map(str::trim).ok_or_else(refused)?;
        let (digits, scale) =
            share.strip_suffix('%').map_or((share, 1.0), |digits| (digits.trim(), 0.01));
        let share = digits.parse::<f64>().map_err(|_| refused())? * scale;
        if (0.0..1.0).contains(&share) { Ok(Self::DropUpTo(share)) } else { Err(refused()) }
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
    }
}
