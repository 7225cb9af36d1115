//! Converts between the points of a search space and their positions on its axes.

use runyard_pipeline_model::{SearchPoint, TuneParameter};

use crate::axis::Axis;

/// A position on each axis; `None` for a hyperparameter that the point does not have.
pub(crate) type AxisPositions = Vec<Option<f64>>;

#[derive(Debug)]
pub(crate) struct SearchSpace<'a> {
    pub(crate) parameters: &'a [TuneParameter],
    pub(crate) axes: Vec<Axis<'a>>,
}

impl<'a> SearchSpace<'a> {
    pub(crate) fn new(parameters: &'a [TuneParameter]) -> Self {
        let axes = parameters.iter().map(|parameter| Axis::new(&parameter.distribution)).collect();
        Self { parameters, axes }
    }

    /// Builds a point from the values in `fixed`, and for the other hyperparameters from the
    /// position that `draw` returns for the axis' index. Inactive hyperparameters are left out.
    pub(crate) fn point(
        &self,
        fixed: &SearchPoint,
        mut draw: impl FnMut(usize) -> f64,
    ) -> SearchPoint {
        let mut point = SearchPoint::new();
        for (index, (parameter, axis)) in self.parameters.iter().zip(&self.axes).enumerate() {
            if parameter.is_active(&point) {
                let value = fixed.get(&parameter.name).cloned();
                let value = value.unwrap_or_else(|| axis.value(draw(index)));
                point.insert(parameter.name.clone(), value);
            }
        }
        point
    }

    pub(crate) fn positions(&self, point: &SearchPoint) -> AxisPositions {
        let position = |(parameter, axis): (&TuneParameter, &Axis<'_>)| {
            axis.position(point.get(&parameter.name)?)
        };
        self.parameters.iter().zip(&self.axes).map(position).collect()
    }
}
