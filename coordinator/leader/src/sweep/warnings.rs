//! Describes what makes a sweep's result less certain than it looks.

use runyard_types::states::TrialStatus;

use super::summary::SweepSummary;
use super::trial::TrialSummary;

impl SweepSummary<'_> {
    /// Returns the warnings about the result, each with its remedy.
    pub fn warnings(&self) -> Vec<String> {
        let warnings = [self.tie_warning(), self.confirmation_warning()];
        warnings.into_iter().flatten().collect()
    }

    /// Returns whether trials with different values all have the same score, and so have the
    /// confirmation runs. These then confirm nothing.
    pub fn is_tied(&self) -> bool {
        let confirmations = self.best.iter().flat_map(|best| &best.confirmations);
        let mut scores = confirmations.filter_map(TrialSummary::score);
        self.common_score().is_some_and(|common| scores.all(|score| score == common))
    }

    /// Returns the score that all complete trials have, if they include different values.
    fn common_score(&self) -> Option<f64> {
        let best = &self.best.as_ref()?.trial;
        let complete = || self.trials.iter().filter(|trial| trial.score().is_some());
        // A trial is stopped because its metric differs from the others'.
        let is_common = self.count(TrialStatus::Stopped) == 0
            && complete().all(|trial| trial.score() == best.score())
            && complete().any(|trial| trial.task.label != best.task.label);
        best.score().filter(|_| is_common)
    }

    fn tie_warning(&self) -> Option<String> {
        let score = self.common_score()?;
        Some(format!(
            "all {} complete trials have the same `{}`, {score}, so the winner is arbitrary; check \
             that the script reads its hyperparameters, from `args:` or `$RUNYARD_PARAM_NAME`",
            self.count(TrialStatus::Complete),
            self.tune.metric.name
        ))
    }

    fn confirmation_warning(&self) -> Option<String> {
        let best = self.best.as_ref().filter(|best| !best.is_refuted())?;
        let failed = best.count_confirmations(TrialStatus::Failed);
        (failed > 0).then(|| {
            format!(
                "the best values failed in {failed} of {} confirmation runs, and the confirmed score \
                 leaves those out",
                best.confirmations.len()
            )
        })
    }
}
