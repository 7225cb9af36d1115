//! Notices that an evaluation's rows of a captured dataset are from the time of a model's training rows.
//!
//! Two selections share no file even if they share rows, so their times are compared instead.

use std::collections::BTreeSet;

use runyard_leader::resolve::model_version;
use runyard_pipeline::{Input, Risk, Source, Stage, StageKind, StageRole};
use runyard_state::entity::{Ancestor, ModelVersion, Selection};
use runyard_types::{DatasetName, Name, StageName, TimestampMs};

use super::comparison::{Leak, LeakKind};
use super::file_roles::is_held_out;
use super::inputs::RunInputs;
use super::outcomes::SharedOutcomes;

/// The times of the rows that were read from a captured dataset.
#[derive(Debug, Clone)]
struct Period {
    dataset: DatasetName,
    oldest: TimestampMs,
    newest: TimestampMs,
    /// `None` if they are a whole version.
    selection: Option<Selection>,
    /// Whether `skip-last` ended them, possibly between the rows of one request.
    is_cut: bool,
    label: String,
}

impl Period {
    fn overlaps(&self, other: &Self) -> bool {
        let precedes = |a: &Self, b: &Self| a.newest < b.oldest || a.is_cut && a.newest == b.oldest;
        // The comparison of files covers two whole versions.
        self.dataset == other.dataset
            && (self.selection.is_some() || other.selection.is_some())
            && (self.label == other.label || !precedes(self, other) && !precedes(other, self))
    }
}

impl RunInputs<'_> {
    /// Returns a leak for the model that `evaluation` tests, and one for each model that its gates
    /// compare that one with, if their training rows overlap the test's in time, or share its outcomes.
    pub(super) fn period_leaks(self, evaluation: &Stage) -> Vec<Leak> {
        let needs_gap = !evaluation.allowed.contains(&Risk::NoGap);
        let (models, data): (Vec<_>, Vec<_>) = (evaluation.inputs.iter())
            .partition(|(name, _)| self.is_tested_model(evaluation, name.as_str()));
        let training_stages = self.stages_behind(models.iter().map(|(_, input)| *input));

        let mut tests = Vec::new();
        for &(name, input) in &data {
            let direct = self.input_period(evaluation, input);
            // A stage that serves both sides has the test's rows only under a name that says so.
            let upstream = self.periods_of(&self.stages_behind([input]), |stage, name| {
                !training_stages.contains(stage) || is_held_out(name)
            });
            tests.extend(direct.into_iter().chain(upstream).map(|period| (name.as_str(), period)));
        }
        if tests.is_empty() {
            let split =
                |(name, input): &(&Name, &Input)| self.split_leak(name, input, &training_stages);
            return Vec::from_iter(needs_gap.then(|| data.iter().find_map(split)).flatten());
        }

        let mut candidate = self.periods_of(&training_stages, |_, name| !is_held_out(name));
        let own_periods = candidate.len();
        let stages = self.run.pipeline.stages.iter();
        let trainers = stages.filter(|stage| training_stages.contains(&stage.name));
        let tested = models.iter().map(|(name, _)| (evaluation, *name));
        let bases = trainers.flat_map(|stage| stage.inputs.keys().map(move |name| (stage, name)));
        for (stage, name) in tested.chain(bases) {
            if let Some(Ancestor::Model { name, version }) =
                self.state.input_origin(self.run, stage, name)
                && let Some(model) = self.state.model(&self.run.project, &name)
                && let Some(version) = model.version(version)
            {
                candidate.extend(self.training_periods(version));
            }
        }

        // No change of the file moves the rows on which an earlier model was trained.
        let (selected, inherited) = candidate.split_at(own_periods);
        let mut own = first_leak("the model", &tests, &candidate);
        if own.is_none() && needs_gap {
            own = self.outcome_leak(&tests, selected, SharedOutcomes::describe).or_else(|| {
                let leak =
                    self.outcome_leak(&tests, inherited, |it| it.describe_champion("the model"))?;
                Some(Leak { kind: LeakKind::SharedOutcomes, ..leak })
            });
        }
        let is_candidate_clean = own.is_none();

        let mut leaks = Vec::from_iter(own);
        for (champion, training) in self.baseline_periods(evaluation) {
            let mut leak = first_leak(&champion, &tests, &training);
            // If the candidate shares outcomes, every champion does too, and that adds nothing.
            if leak.is_none() && is_candidate_clean && needs_gap {
                leak = self.outcome_leak(&tests, &training, |it| {
                    format!(
                        "{}; until then, roll it back, or override a verdict that it wins",
                        it.describe_champion(&champion)
                    )
                });
            }
            leaks.extend(leak.map(|leak| Leak { kind: LeakKind::Champion, ..leak }));
        }
        leaks
    }

    /// Returns the shared outcomes of the selections that the stages behind both the model and the test's
    /// `input` read. Their names do not say which is the test, so the newest stands for it.
    fn split_leak(
        self,
        name: &Name,
        input: &Input,
        training_stages: &BTreeSet<StageName>,
    ) -> Option<Leak> {
        let shared_stages = &self.stages_behind([input]) & training_stages;
        let mut training = self.periods_of(&shared_stages, |_, _| true);
        let test = training.iter().max_by_key(|period| period.oldest)?.clone();
        training.retain(|period| !period.overlaps(&test));
        self.outcome_leak(&[(name.as_str(), test)], &training, |it| it.describe())
    }

    fn outcome_leak<'p>(
        self,
        tests: &'p [(&str, Period)],
        training: &'p [Period],
        describe: impl Fn(&SharedOutcomes<'p>) -> String,
    ) -> Option<Leak> {
        let (project, file) = (&self.run.project, &self.run.pipeline);
        tests.iter().find_map(|(input, test)| {
            let settings = self.state.capture_settings(project, file, &test.dataset)?;
            let shared = training.iter().filter_map(|trained| {
                SharedOutcomes::of(trained.selection.as_ref()?, test.selection.as_ref()?, settings)
            });
            let closest = shared.min_by_key(|shared| shared.distance_ms)?;
            Some(Leak {
                test_input: (*input).to_owned(),
                training_source: closest.training.to_string(),
                kind: LeakKind::MissingGap,
                message: describe(&closest),
            })
        })
    }

    /// Returns the name and the training periods of each champion that the evaluation's gates have.
    fn baseline_periods(self, evaluation: &Stage) -> Vec<(String, Vec<Period>)> {
        let champions = self.run.pipeline.stages.iter().filter_map(|stage| {
            let StageKind::Gate(gate) = &stage.kind else { return None };
            Some(&gate.against.as_ref().filter(|_| gate.results == evaluation.name)?.model)
        });

        let periods = BTreeSet::from_iter(champions).into_iter().filter_map(|champion| {
            let version = model_version(self.state, &self.run.project, champion).ok()?;
            let name = format!("the champion {}@{}", champion.name, version.number);
            Some((name, self.training_periods(version)))
        });
        periods.collect()
    }

    /// Returns the stages whose results go into `inputs`.
    fn stages_behind<'i>(self, inputs: impl IntoIterator<Item = &'i Input>) -> BTreeSet<StageName> {
        let producers = inputs.into_iter().filter_map(|input| input.source.stage());
        let producers = BTreeSet::from_iter(producers.cloned());
        &self.run.pipeline.lenders(&producers) | &producers
    }

    /// Returns the periods of the inputs of `stages` that `counts` accepts by stage and name.
    fn periods_of(
        self,
        stages: &BTreeSet<StageName>,
        counts: impl Fn(&StageName, &str) -> bool,
    ) -> Vec<Period> {
        let mut periods = Vec::new();
        for stage in self.run.pipeline.stages.iter().filter(|stage| stages.contains(&stage.name)) {
            let inputs = stage.inputs.iter().filter(|(name, _)| counts(&stage.name, name.as_str()));
            periods.extend(inputs.filter_map(|(_, input)| self.input_period(stage, input)));

            let Some(reused) = self.run.policy.reused_stage(&stage.name) else { continue };
            let commands = reused.definitions.iter().filter(|it| it.role() != StageRole::BuiltIn);
            let inputs = commands
                .flat_map(|it| &it.inputs)
                .filter(|(name, _)| counts(&stage.name, name.as_str()));
            let selectors = Vec::from_iter(inputs.filter_map(|(_, input)| input.rows));
            let selections = reused.made_from.iter().filter(
                |it| matches!(it, Ancestor::Selection(it) if selectors.contains(&it.selector)),
            );
            periods.extend(selections.filter_map(|it| self.period(it)));
        }
        periods
    }

    fn input_period(self, stage: &Stage, input: &Input) -> Option<Period> {
        let Source::Dataset(dataset) = &input.source else { return None };
        let data = if input.rows.is_some() {
            Ancestor::Selection(Box::new(self.state.selection(self.run, stage, input)?))
        } else if input.include.is_empty() {
            let version = self.run.pin_for(&stage.name, &input.source)?.number;
            Ancestor::Dataset { name: dataset.name.clone(), version }
        } else {
            return None;
        };
        self.period(&data)
    }

    /// Returns the periods from which a registered model was made, also through other versions.
    fn training_periods(self, version: &ModelVersion) -> Vec<Period> {
        let ancestors = self.state.all_ancestors(&self.run.project, &version.made_from);
        let selections = Vec::from_iter(ancestors.iter().filter_map(|ancestor| match ancestor {
            Ancestor::Selection(selection) => Some(&**selection),
            _ => None,
        }));
        let selection_count = |name: &DatasetName, version: u64| {
            selections.iter().filter(|it| it.dataset == *name && it.version == version).count()
        };
        let judged_on = self.state.judged_on(version).unwrap_or_default();

        let training = ancestors.iter().filter(|ancestor| match ancestor {
            Ancestor::Dataset { name, version } => selection_count(name, *version) == 0,
            // A stage that prepared both sides has also put the test's rows into the lineage.
            Ancestor::Selection(selection) => {
                !judged_on.contains(ancestor)
                    || selection_count(&selection.dataset, selection.version) == 1
            }
            _ => false,
        });
        training.filter_map(|ancestor| self.period(ancestor)).collect()
    }

    fn period(self, data: &Ancestor) -> Option<Period> {
        let (dataset, oldest, newest, selection) = match data {
            Ancestor::Selection(it) => (&it.dataset, it.rows.oldest, it.rows.newest, Some(&**it)),
            Ancestor::Dataset { name, version } => {
                let dataset = self.state.dataset(&self.run.project, name)?;
                let rows = dataset.version(*version)?.captured?.current;
                (name, rows.oldest?, rows.newest?, None)
            }
            _ => return None,
        };

        Some(Period {
            dataset: dataset.clone(),
            oldest,
            newest,
            selection: selection.cloned(),
            is_cut: selection.is_some_and(|it| it.selector.skip_last.is_some()),
            label: data.to_string(),
        })
    }
}

fn first_leak(model: &str, tests: &[(&str, Period)], training: &[Period]) -> Option<Leak> {
    tests.iter().find_map(|(input, test)| {
        let trained = training.iter().find(|trained| trained.overlaps(test))?;
        let message = format!(
            "{model} is tested on rows from the time of its training data: input `{input}` has {}, \
             and it was trained on {}; test on newer rows, and keep them out of the training with \
             `skip-last`",
            test.label, trained.label
        );
        Some(Leak {
            test_input: (*input).to_owned(),
            training_source: trained.label.clone(),
            kind: LeakKind::Certain,
            message,
        })
    })
}

#[cfg(test)]
mod tests {
    use super::super::outcomes::tests::selection;
    use super::*;

    fn period(oldest: u64, newest: u64) -> Period {
        Period {
            dataset: "traffic".parse().expect("a name"),
            oldest: TimestampMs(oldest),
            newest: TimestampMs(newest),
            selection: Some(selection(Default::default(), oldest, newest)),
            is_cut: false,
            label: format!("{oldest}..{newest}"),
        }
    }

    #[test]
    fn periods_overlap_unless_one_ends_or_was_cut_before_the_other() {
        let test = period(10, 20);
        let cut = |oldest, newest| Period { is_cut: true, ..period(oldest, newest) };
        for training in [period(0, 9), period(21, 30), cut(0, 10)] {
            assert!(!training.overlaps(&test), "{training:?}");
        }
        for training in [period(0, 10), period(12, 13), period(0, 30), cut(0, 11)] {
            assert!(training.overlaps(&test), "{training:?}");
        }

        assert!(cut(5, 5).overlaps(&cut(5, 5)), "one selection on both sides");
        let elsewhere = Period { dataset: "other".parse().expect("a name"), ..period(0, 30) };
        assert!(!elsewhere.overlaps(&test));
    }
}
