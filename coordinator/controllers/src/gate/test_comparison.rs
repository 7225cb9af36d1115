//! Compares a gate's test with that of an earlier run, and decides whether a pull request's changes
//! to it need an operator's approval.

use std::sync::atomic::{AtomicBool, Ordering};

use runyard_blobs::BlobStore;
use runyard_evaluation::gate::{
    BaselineEvaluation, DecisionRecord, ExampleDifferences, ResultsSource, SideRecord,
    TestDifferences,
};
use runyard_evaluation::results::ResultsOptions;
use runyard_leader::release::{ChangedSource, SourceOrigin, changed_test_sources};
use runyard_requests::grpc_status::store_unavailable;
use runyard_state::entity::GateVerdict;
use runyard_types::{ProjectName, RunName, StageName};
use tonic::Status;

use super::child_process::compare_in_child;
use super::earlier_runs::LoadedRun;
use super::examples_job::{ExamplesJob, RecordedResults};
use super::job::job_header;
use super::rows::{read_store, stream_files};
use crate::context::ControllerContext;

/// What is known about a pull request's test.
#[derive(Debug, Clone, Copy, Default)]
struct Evidence {
    /// `None` if the examples could not be counted.
    examples: Option<ExampleDifferences>,
    /// Whether the earlier test had example IDs, and those or their labels differ now.
    is_set_different: bool,
    /// Whether the pull request may change a file or setting of the test.
    has_own_changes: bool,
    /// Whether one of those belongs to the test alone, and not to the training too.
    has_own_edits: bool,
    /// Whether the test's data has changed, or the base branch has changed the test.
    has_outside_cause: bool,
}

impl Evidence {
    fn is_inherited(self) -> bool {
        self.has_outside_cause && !self.has_own_edits
    }

    /// Returns whether only a file that the training uses too can have added examples.
    fn has_unexplained_additions(self) -> bool {
        self.examples.is_some_and(|examples| examples.added > 0) && !self.has_outside_cause
    }

    fn needs_approval(self) -> bool {
        let is_altered = self.examples.map_or(self.is_set_different, |examples| {
            // An unchanged evaluation that samples also scores differently.
            examples.alters_examples() || examples.rescored > 0 && self.has_own_changes
        });
        // If no source explains the change, a file that the evaluation finds at run time may.
        is_altered && !self.is_inherited()
    }
}

/// Compares the test behind `record` with that of the first of `earlier_runs` that has a verdict.
pub(super) async fn compare_test(
    ctx: &ControllerContext,
    current: &LoadedRun,
    stage: &StageName,
    record: &DecisionRecord,
    earlier_runs: &[RunName],
) -> Result<TestDifferences, Status> {
    // A newer run without a verdict still shows what has been merged.
    let mut newest = None;
    let mut judged = None;
    for name in earlier_runs {
        let Some(run) = current.load_other(ctx, name).await? else { continue };
        if run.gate(stage).is_some() {
            newest.get_or_insert_with(|| run.clone());
        }
        judged = read_record(ctx, &run, stage).await?.map(|record| (run, record));
        if judged.is_some() {
            break;
        }
    }
    let Some(((earlier, earlier_record), newest)) = judged.zip(newest) else {
        let unknown = Some("no earlier verdict of this gate is stored".to_owned());
        return Ok(TestDifferences { unknown, ..TestDifferences::default() });
    };

    let sources = changed_sources(ctx, [&earlier, current], stage).await?;
    let (own_sources, merged_sources) = if newest.run.name == earlier.run.name {
        (sources.clone(), None)
    } else {
        let own = changed_sources(ctx, [&newest, current], stage).await?;
        (own, changed_sources(ctx, [&earlier, &newest], stage).await?)
    };
    let sources = sources.unwrap_or_default();
    let examples = count_examples(ctx, &current.run.project, [&earlier_record, record]).await?;

    let is_committed = |source: &ChangedSource| source.origin == SourceOrigin::Commit;
    let is_edit = |source: &ChangedSource| is_committed(source) && !source.is_shared;

    let earlier_set = &earlier_record.candidate.set_digest;
    let evidence = Evidence {
        examples: examples.as_ref().ok().copied(),
        is_set_different: earlier_set.is_some() && *earlier_set != record.candidate.set_digest,
        has_own_changes: own_sources.as_ref().is_none_or(|own| own.iter().any(is_committed)),
        has_own_edits: own_sources.as_ref().is_none_or(|own| own.iter().any(is_edit)),
        has_outside_cause: sources.iter().any(|source| source.origin == SourceOrigin::Input)
            || merged_sources.iter().flatten().any(is_committed),
    };

    let edits = own_sources.iter().flatten().filter(|source| {
        is_edit(source) || is_committed(source) && evidence.has_unexplained_additions()
    });
    let edits = Vec::from_iter(edits.map(|source| source.description.clone()));

    // A merge queue holds only pull requests whose own status has succeeded.
    let is_reviewed = current.run.policy.pull_request().is_some_and(|pull| !pull.is_merge_queue);
    Ok(TestDifferences {
        compared_with: Some(earlier.run.name.to_string()),
        sources: sources.into_iter().map(|source| source.description).collect(),
        edits: if is_reviewed { edits } else { Vec::new() },
        examples: evidence.examples,
        unknown: examples.err(),
        is_inherited: is_reviewed && evidence.is_inherited(),
        needs_approval: is_reviewed && evidence.needs_approval(),
    })
}

/// Returns the record of a run's gate, unless it is gone or the gate could not read its results.
async fn read_record(
    ctx: &ControllerContext,
    run: &LoadedRun,
    stage: &StageName,
) -> Result<Option<DecisionRecord>, Status> {
    let Some(outcome) = run.verdict(stage) else { return Ok(None) };
    let (project, digest, verdict) = (run.run.project.clone(), outcome.record, outcome.verdict);

    let read = move |store: &BlobStore| {
        DecisionRecord::from_bytes(&store.get_blob(&project, &digest).ok()?).ok()
    };
    let record = read_store(&ctx.store, read).await?;
    let is_untested = verdict == GateVerdict::CannotTest;
    Ok(record.filter(|record| record.candidate.examples.is_some() || !is_untested))
}

async fn changed_sources(
    ctx: &ControllerContext,
    runs: [&LoadedRun; 2],
    stage: &StageName,
) -> Result<Option<Vec<ChangedSource>>, Status> {
    let ([before, now], stage) = (runs.map(LoadedRun::clone), stage.clone());
    let read = move |store: &BlobStore| {
        let sides =
            [(before.in_state(), before.gate(&stage)?), (now.in_state(), now.gate(&stage)?)];
        changed_test_sources(store, sides)
    };
    read_store(&ctx.store, read).await
}

/// One model's results in a record.
type RecordedSide<'a> = (&'a SideRecord, Option<(&'a ResultsOptions, &'a [ResultsSource])>);

/// Returns the results in `record` that come from its own test: the candidate's first.
fn sides_of(record: &DecisionRecord) -> Vec<RecordedSide<'_>> {
    let (candidate, sources) = (&record.candidate, record.sources.as_ref());
    let champion = record.champion.iter().filter(|champion| {
        (is_champion_as_released(record) || champion.evaluation_key == candidate.evaluation_key)
            && champion.set_digest == candidate.set_digest
    });

    let mut sides = vec![(candidate, sources.map(|it| (&it.options, &it.candidate[..])))];
    sides.extend(champion.map(|side| (side, sources.map(|it| (&it.options, &it.champion[..])))));
    sides
}

fn is_champion_as_released(record: &DecisionRecord) -> bool {
    record.spec.champion_evaluation == BaselineEvaluation::AsReleased
}

/// Prefers the results of one model under both tests, which also show changes to the scoring.
fn sides_to_compare<'a>(
    earlier: &'a DecisionRecord,
    current: &'a DecisionRecord,
) -> (RecordedSide<'a>, RecordedSide<'a>) {
    let [old_sides, mut new_sides] = [earlier, current].map(sides_of);
    // The candidate may have the same weights and still be another model, such as by its prompt.
    if is_champion_as_released(current) && new_sides.len() > 1 {
        new_sides.remove(0);
    }

    let pairs = old_sides.iter().flat_map(|old| new_sides.iter().map(move |new| (*old, *new)));
    let same_model = pairs
        .filter(|((old, _), (new, _))| old.model == new.model)
        .min_by_key(|((old, _), (new, _))| old.evaluation_key != new.evaluation_key);
    same_model.unwrap_or((old_sides[0], new_sides[0]))
}

/// Counts how the examples of two records differ. The inner error says why that is impossible.
async fn count_examples(
    ctx: &ControllerContext,
    project: &ProjectName,
    [earlier, current]: [&DecisionRecord; 2],
) -> Result<Result<ExampleDifferences, String>, Status> {
    let Some(before) = earlier.candidate.examples else {
        return Ok(Err("the earlier results have no example IDs".to_owned()));
    };

    let ((old, old_sources), (new, new_sources)) = sides_to_compare(earlier, current);
    let same = ExampleDifferences { before, ..ExampleDifferences::default() };
    if old.results_digest == new.results_digest {
        return Ok(Ok(same));
    }
    // Without the files, the digests still show whether the IDs and labels are the same.
    let is_same_set = old.set_digest == new.set_digest;
    let without_files = |reason: String| if is_same_set { Ok(same) } else { Err(reason) };

    let owned = |side: &SideRecord, sources: Option<(&ResultsOptions, &[ResultsSource])>| {
        sources.map(|(options, sources)| (side.model.clone(), options.clone(), sources.to_vec()))
    };
    let sides = [owned(old, old_sources), owned(new, new_sources)];
    let (spec, owned_project) = (current.spec.clone(), project.clone());
    let list = move |store: &BlobStore| {
        let [earlier, current] = sides.map(|side| {
            let (model, options, sources) = side?;
            RecordedResults::list(store, &owned_project, &model, (&options, &sources))
        });
        Some(ExamplesJob { spec, earlier: earlier?, current: current? })
    };
    let Some(job) = read_store(&ctx.store, list).await? else {
        return Ok(without_files(format!(
            "their IDs or labels differ, but the earlier results ({before} examples) are no longer \
             stored"
        )));
    };

    let awaits_store = AtomicBool::new(false);
    let header = job_header(&job, job.files().count());
    let contents = job.files().filter_map(|file| file.content).collect();
    let input = stream_files(&ctx.store, project, header, contents, &awaits_store);
    match compare_in_child(&ctx.identity.executable, input).await {
        Err(_) if awaits_store.load(Ordering::Relaxed) => Err(store_unavailable()),
        counted => Ok(counted.or_else(without_files)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn counted(change: impl FnOnce(&mut ExampleDifferences)) -> Evidence {
        let mut examples = ExampleDifferences { before: 10, ..ExampleDifferences::default() };
        change(&mut examples);
        Evidence { examples: Some(examples), is_set_different: true, ..Evidence::default() }
    }

    fn own(evidence: Evidence) -> Evidence {
        Evidence { has_own_changes: true, has_own_edits: true, ..evidence }
    }

    #[test]
    fn dropped_examples_need_approval_unless_the_base_or_its_data_explains_them() {
        let dropped = counted(|examples| examples.dropped = 1);
        assert!(own(dropped).needs_approval());
        assert!(dropped.needs_approval(), "no source explains it");

        let with_new_data = Evidence { has_outside_cause: true, ..dropped };
        assert!(!with_new_data.needs_approval() && own(with_new_data).needs_approval());
        let changes_shared_module = Evidence { has_own_changes: true, ..with_new_data };
        assert!(!changes_shared_module.needs_approval());
    }

    #[test]
    fn added_examples_need_no_approval_but_a_review_of_shared_files() {
        let added = counted(|examples| examples.added = 5);
        assert!(!own(added).needs_approval() && added.has_unexplained_additions());
        assert!(!Evidence { has_outside_cause: true, ..added }.has_unexplained_additions());
    }

    #[test]
    fn other_scores_need_approval_only_if_the_pull_request_edits_the_test() {
        let rescored = counted(|examples| examples.rescored = 1);
        assert!(own(rescored).needs_approval() && !rescored.needs_approval());
    }

    #[test]
    fn different_set_needs_approval_when_the_earlier_results_are_gone() {
        let uncounted = own(Evidence::default());
        assert!(Evidence { is_set_different: true, ..uncounted }.needs_approval());
        assert!(!uncounted.needs_approval());
    }
}
