//! Hyperparameter search spaces and their validation.

use std::collections::BTreeMap;
use std::fmt;

use runyard_types::Name;

/// One value of a hyperparameter.
#[derive(Debug, Clone, PartialEq)]
pub enum HyperparamValue {
    Bool(bool),
    Int(i64),
    Float(f64),
    Text(String),
}

impl fmt::Display for HyperparamValue {
    /// Formats the value as a stage receives it in its environment. Floats round-trip exactly.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Bool(value) => write!(f, "{value}"),
            Self::Int(value) => write!(f, "{value}"),
            Self::Float(value) => write!(f, "{value:?}"),
            Self::Text(value) => f.write_str(value),
        }
    }
}

/// How values are distributed over a float range.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Scale {
    /// Uniform: intervals of equal width are equally likely.
    Linear,
    /// Log-uniform: intervals of equal ratio are equally likely. Both bounds must be positive.
    Log,
}

/// The possible values of one hyperparameter.
#[derive(Debug, Clone, PartialEq)]
pub enum Dimension {
    /// One of the listed values.
    Choice(Vec<HyperparamValue>),
    /// An integer from `min` to `max`, inclusive.
    Int { min: i64, max: i64 },
    /// A float from `min` up to `max`.
    Float { min: f64, max: f64, scale: Scale },
}

/// A chosen value for each hyperparameter.
pub type SearchPoint = BTreeMap<Name, HyperparamValue>;

/// Why a search space is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SearchSpaceError {
    /// The space has no hyperparameters.
    #[error("the search space has no hyperparameters")]
    Empty,
    /// A choice has no values.
    #[error("`{0}` has no values to choose from")]
    NoValues(Name),
    /// A range is empty or its bounds are reversed.
    #[error("`{name}` ranges from {min} to {max}; the minimum must be less than the maximum")]
    Range { name: Name, min: String, max: String },
    /// A range bound or a choice is NaN or infinite.
    #[error("`{0}` has a value that is not finite")]
    NotFinite(Name),
    /// A logarithmic range has a lower bound that is not positive.
    #[error("`{name}` is logarithmic, so its range must start above zero, not at {min}")]
    LogOfZero { name: Name, min: String },
}

/// A validated search space, with its hyperparameters in name order.
#[derive(Debug, Clone, PartialEq)]
pub struct SearchSpace(BTreeMap<Name, Dimension>);

impl SearchSpace {
    /// Creates a search space, validating every dimension.
    pub fn new(dimensions: BTreeMap<Name, Dimension>) -> Result<Self, SearchSpaceError> {
        if dimensions.is_empty() {
            return Err(SearchSpaceError::Empty);
        }
        for (name, dimension) in &dimensions {
            check(name, dimension)?;
        }
        Ok(Self(dimensions))
    }

    /// Iterates over the hyperparameters in name order.
    pub fn dimensions(&self) -> impl Iterator<Item = (&Name, &Dimension)> {
        self.0.iter()
    }
}

fn check(name: &Name, dimension: &Dimension) -> Result<(), SearchSpaceError> {
    let range = |min: &dyn fmt::Display, max: &dyn fmt::Display| SearchSpaceError::Range {
        name: name.clone(),
        min: min.to_string(),
        max: max.to_string(),
    };
    match dimension {
        Dimension::Choice(values) if values.is_empty() => {
            Err(SearchSpaceError::NoValues(name.clone()))
        }
        Dimension::Choice(values) => {
            let finite = |value: &HyperparamValue| !matches!(value, HyperparamValue::Float(x) if !x.is_finite());
            if values.iter().all(finite) {
                Ok(())
            } else {
                Err(SearchSpaceError::NotFinite(name.clone()))
            }
        }
        // `min == max` is allowed and fixes the hyperparameter to one value.
        Dimension::Int { min, max } if min > max => Err(range(min, max)),
        Dimension::Int { .. } => Ok(()),
        Dimension::Float { min, max, .. } if !min.is_finite() || !max.is_finite() => {
            Err(SearchSpaceError::NotFinite(name.clone()))
        }
        Dimension::Float { min, max, .. } if min >= max => Err(range(min, max)),
        Dimension::Float { min, scale: Scale::Log, .. } if *min <= 0.0 => {
            Err(SearchSpaceError::LogOfZero { name: name.clone(), min: min.to_string() })
        }
        Dimension::Float { .. } => Ok(()),
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    pub(crate) fn name(text: &str) -> Name {
        Name::new(text).expect("a name")
    }

    pub(crate) fn space(dimensions: &[(&str, Dimension)]) -> Result<SearchSpace, SearchSpaceError> {
        SearchSpace::new(dimensions.iter().map(|(n, d)| (name(n), d.clone())).collect())
    }

    #[test]
    fn invalid_search_space_is_rejected_naming_the_hyperparameter() {
        let float = |min, max, scale| Dimension::Float { min, max, scale };
        assert_eq!(space(&[]), Err(SearchSpaceError::Empty));
        for (dimension, part) in [
            (Dimension::Choice(vec![]), "no values"),
            (Dimension::Choice(vec![HyperparamValue::Float(f64::NAN)]), "not finite"),
            (Dimension::Int { min: 2, max: 1 }, "from 2 to 1"),
            (float(1.0, 1.0, Scale::Linear), "from 1 to 1"),
            (float(0.0, f64::INFINITY, Scale::Linear), "not finite"),
            (float(0.0, 1.0, Scale::Log), "above zero, not at 0"),
        ] {
            let text = space(&[("lr", dimension)]).expect_err(part).to_string();
            assert!(text.contains("`lr`") && text.contains(part), "{text}");
        }
    }

    #[test]
    fn floats_read_back_as_the_same_number() {
        for x in [0.1, 1e-5, 1.0, 1e300, -0.0, 1.0 / 3.0] {
            let text = HyperparamValue::Float(x).to_string();
            assert_eq!(text.parse::<f64>().map(f64::to_bits), Ok(x.to_bits()), "{text}");
        }
    }
}
