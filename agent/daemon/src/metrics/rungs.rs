//! Picks a trial's values at the rungs from its metrics. A rung is a step at which a sweep compares
//! its trials, to stop the worse ones early.

use runyard_evaluation::metrics::Line;
use runyard_proto::agent::{RungRule, RungValues};

/// Tracks the value of one metric at each rung: its first point at or past the rung's step.
#[derive(Debug)]
pub(super) struct RungTracker {
    steps: Vec<u64>,
    reached: RungValues,
    /// The number of points so far, which is the step of a point that has none.
    points: u64,
    is_resumed: bool,
}

impl RungTracker {
    pub(super) fn new(rule: &RungRule) -> Self {
        let reached = RungValues { metric: rule.metric.clone(), ..RungValues::default() };
        Self { steps: rule.steps.clone(), reached, points: 0, is_resumed: rule.is_resumed }
    }

    pub(super) fn add_line(&mut self, line: &Line) {
        let point = line.values.iter().find(|(name, _)| *name == self.reached.metric);
        let Some((_, value)) = point else { return };
        // The points before the checkpoint are unknown, so the count would name too early a rung.
        if self.is_resumed && line.step.is_none() {
            return;
        }

        self.points += 1;
        let step = line.step.map_or(self.points, |step| u64::try_from(step).unwrap_or(0));
        // A point counts only for the last rung that it reaches. Otherwise a trial that reports
        // rarely, or has resumed, would be judged several times by one value.
        if let Some(rung) = self.steps.iter().filter(|rung| **rung <= step).max() {
            self.reached.values.entry(*rung).or_insert(*value);
        }
    }

    /// Returns the values at the rungs, once the trial has reached one.
    pub(super) fn reached_values(&self) -> Option<&RungValues> {
        Some(&self.reached).filter(|reached| !reached.values.is_empty())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reached(points: &[(Option<i64>, &str, f64)]) -> Vec<(u64, f64)> {
        reached_by(false, points)
    }

    fn reached_by(is_resumed: bool, points: &[(Option<i64>, &str, f64)]) -> Vec<(u64, f64)> {
        let rule = RungRule { metric: "loss".into(), steps: vec![1, 3, 9], is_resumed };
        let mut rungs = RungTracker::new(&rule);
        for (step, name, value) in points {
            let values = vec![((*name).to_owned(), *value)];
            rungs.add_line(&Line { step: *step, values, ..Line::default() });
        }
        rungs
            .reached_values()
            .map(|reached| reached.values.clone().into_iter().collect())
            .unwrap_or_default()
    }

    #[test]
    fn rung_takes_the_first_point_at_or_past_its_step() {
        let loss = |step, value| (Some(step), "loss", value);
        assert_eq!(reached(&[loss(-1, 9.0), loss(0, 8.0), (Some(1), "accuracy", 0.1)]), []);
        let repeated = [loss(1, 0.9), loss(2, 0.8), loss(4, 0.6), loss(3, 0.7), loss(1, 0.5)];
        assert_eq!(reached(&repeated), [(1, 0.9), (3, 0.6)]);
        assert_eq!(reached(&[loss(100, 0.2), loss(200, 0.1)]), [(9, 0.2)], "one point, one rung");
    }

    #[test]
    fn points_without_a_step_count_from_one() {
        let points =
            [(None, "loss", 0.9), (None, "lr", 1.0), (None, "loss", 0.8), (None, "loss", 0.7)];
        assert_eq!(reached(&points), [(1, 0.9), (3, 0.7)]);
    }

    #[test]
    fn resumed_attempt_reaches_rungs_only_by_steps() {
        assert_eq!(reached_by(true, &[(None, "loss", 0.3), (Some(9), "loss", 0.2)]), [(9, 0.2)]);
    }
}
