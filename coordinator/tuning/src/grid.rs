//! Grid search, which enumerates every combination of hyperparameter values in order.

use runyard_types::Name;

use crate::{Dimension, HyperparamValue, SearchPoint, SearchSpace};

/// Maximum number of grid points, which is the limit on tasks per stage.
pub const POINTS_MAX: u64 = 4_096;

/// Why a search space cannot be enumerated as a grid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum GridError {
    /// A float range is continuous and cannot be enumerated.
    #[error(
        "`{0}` is a float range, which a grid cannot enumerate; list its values, or use random sampling"
    )]
    Continuous(Name),
    /// There are more than `POINTS_MAX` combinations.
    #[error(
        "the grid has more than {POINTS_MAX} points; list fewer values, or use random sampling"
    )]
    TooLarge,
}

/// Enumerates all combinations in a search space. The last hyperparameter in name order varies
/// fastest, like the last digit of a number.
#[derive(Debug, Clone, PartialEq)]
pub struct GridSampler {
    axes: Vec<(Name, Vec<HyperparamValue>)>,
    len: u64,
}

impl GridSampler {
    /// Builds the grid for `space`.
    pub fn new(space: &SearchSpace) -> Result<Self, GridError> {
        let mut axes = Vec::new();
        let mut len = 1_u64;
        for (name, dimension) in space.dimensions() {
            let count = match dimension {
                Dimension::Choice(values) => values.len() as u64,
                Dimension::Int { min, max } => max.abs_diff(*min).saturating_add(1),
                Dimension::Float { .. } => return Err(GridError::Continuous(name.clone())),
            };
            // Check the size before listing the values, because a range may have 2^64 of them.
            len = len.saturating_mul(count);
            if len > POINTS_MAX {
                return Err(GridError::TooLarge);
            }
            let values = match dimension {
                Dimension::Choice(values) => values.clone(),
                Dimension::Int { min, max } => (*min..=*max).map(HyperparamValue::Int).collect(),
                Dimension::Float { .. } => Vec::new(),
            };
            axes.push((name.clone(), values));
        }
        Ok(Self { axes, len })
    }

    /// Returns the number of points, which is at least one.
    #[expect(clippy::len_without_is_empty, reason = "a grid is never empty")]
    pub fn len(&self) -> u64 {
        self.len
    }

    /// Returns the point at the zero-based index `number`, or `None` if it is out of range.
    pub fn point(&self, number: u64) -> Option<SearchPoint> {
        if number >= self.len {
            return None;
        }
        let mut rest = number;
        let mut point = SearchPoint::new();
        for (name, values) in self.axes.iter().rev() {
            let count = values.len() as u64;
            let value = values.get(usize::try_from(rest % count).ok()?)?;
            point.insert(name.clone(), value.clone());
            rest /= count;
        }
        Some(point)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::Scale;
    use crate::space::tests::space;

    fn text(value: &str) -> HyperparamValue {
        HyperparamValue::Text(value.into())
    }

    #[test]
    fn a_grid_lists_each_combination_once_and_in_order() {
        let space = space(&[
            ("depth", Dimension::Int { min: 2, max: 4 }),
            ("solver", Dimension::Choice(vec![text("a"), text("b")])),
        ]);
        let grid = GridSampler::new(&space.expect("valid")).expect("finite");
        assert_eq!(grid.len(), 6);
        let shown: Vec<String> = (0..7)
            .filter_map(|number| grid.point(number))
            .map(|point| {
                point.values().map(HyperparamValue::to_string).collect::<Vec<_>>().join(" ")
            })
            .collect();
        assert_eq!(shown, ["2 a", "2 b", "3 a", "3 b", "4 a", "4 b"]);
        assert_eq!(shown.iter().collect::<BTreeSet<_>>().len(), 6);
    }

    #[test]
    fn continuous_and_oversized_grids_are_rejected() {
        let float = Dimension::Float { min: 0.0, max: 1.0, scale: Scale::Linear };
        let continuous = GridSampler::new(&space(&[("lr", float)]).expect("valid"));
        assert!(continuous.expect_err("endless").to_string().contains("`lr`"));
        let wide = |max| Dimension::Int { min: 1, max };
        let at_limit = space(&[("a", wide(64)), ("b", wide(64))]).expect("valid");
        assert_eq!(GridSampler::new(&at_limit).expect("fits").len(), POINTS_MAX);
        let over = space(&[("a", wide(64)), ("b", wide(65))]).expect("valid");
        assert_eq!(GridSampler::new(&over), Err(GridError::TooLarge));
        let all = Dimension::Int { min: i64::MIN, max: i64::MAX };
        let huge = space(&[("a", all.clone()), ("b", all)]).expect("valid");
        assert_eq!(GridSampler::new(&huge), Err(GridError::TooLarge));
    }
}
