//! Repeats the warnings about a gate and its evaluations in its report, because nobody sees the terminal
//! of a triggered run.

use std::collections::BTreeSet;

use runyard_evaluation::gate::Remark;
use runyard_pipeline::{Code, Gate, StageWarning};
use runyard_proto::unkept_notice;
use runyard_state::entity::{Run, Task};
use runyard_types::StageName;

/// The warnings that can make a bad model pass. Only they get a title, and so a place in a comment's
/// headline: the others would stand there in every pull request.
const HEADLINE_CODES: [Code; 5] = [
    Code::MetricDirection,
    Code::NewMetricDirection,
    Code::MetricUnit,
    Code::OldOutputFiles,
    Code::OldModelFiles,
];
/// Maximum number of warnings that are added to a report.
const WARNINGS_MAX: usize = 10;
/// Joins the warnings of an input or a result, and a problem to its remedy.
const SEPARATOR: &str = "; ";

/// Adds the warnings after `remarks`, which are about this verdict and so matter more. `tasks` are those
/// of the run.
pub(super) fn append<'a>(
    remarks: &mut Vec<Remark>,
    run: &Run,
    (name, gate): (&StageName, &Gate),
    tasks: impl Iterator<Item = &'a Task>,
) {
    let pipeline = &run.pipeline;
    let siblings = gate.evaluations().flat_map(|evaluation| pipeline.siblings_of(evaluation));
    let mut stages = BTreeSet::from_iter(siblings.map(|(_, sibling)| &sibling.name));
    stages.extend(gate.evaluations().chain([name]));

    let mut warnings = Vec::new();
    for StageWarning { stage, code, message } in &pipeline.verdict_warnings {
        if stages.contains(stage) && !pipeline.ignored_warnings.contains(code) {
            warnings.push((Code::from_name(code), format!("{code} in stage {stage}: {message}")));
        }
    }

    // Shards, seeds and baselines often have the same warning.
    let mut seen = BTreeSet::new();
    for task in tasks.filter(|task| task.stage.as_ref().is_some_and(|it| stages.contains(it))) {
        for text in task_warnings(task, remarks).filter(|text| seen.insert(text.clone())) {
            // Only this warning of a task has a code. It is not recorded if it is silenced.
            let code = text.contains(Code::OldModelFiles.as_str()).then_some(Code::OldModelFiles);
            warnings.push((code, format!("Task {}: {text}", task.key)));
        }
    }

    let title = |code: Option<Code>| code.filter(|it| HEADLINE_CODES.contains(it)).map(Code::title);
    warnings.sort_by_key(|(code, _)| title(*code).is_none());
    remarks.extend(warnings.iter().take(WARNINGS_MAX).map(|(code, text)| {
        let full_stop = if text.ends_with(['.', '?']) { "" } else { "." };
        Remark::warning(title(*code).unwrap_or_default(), format!("{text}{full_stop}"))
    }));

    if warnings.len() > WARNINGS_MAX {
        let text =
            format!("`runyard validate` and `runyard describe {}` show more warnings.", run.name);
        remarks.push(Remark::note(text));
    }
    if warnings.iter().any(|(code, _)| code.is_some()) {
        let branch = if run.policy.pull_request().is_some() { " of the base branch" } else { "" };
        remarks.push(Remark::note(format!(
            "To silence a warning, list its code under `ignore-warnings` in the pipeline file{branch}."
        )));
    }
}

/// Returns the warnings about a task's inputs and result, without the parts that `remarks` already have,
/// such as a leak, and without the notice of scratch files.
fn task_warnings(task: &Task, remarks: &[Remark]) -> impl Iterator<Item = String> {
    let of_inputs = task.inputs.iter().filter_map(|input| input.warning.clone());
    let of_result = &task.result.warning;
    let of_result = unkept_notice::remove(of_result).unwrap_or_else(|| of_result.clone());

    let is_new = move |part: &&str| {
        let part = part.to_ascii_lowercase();
        !remarks.iter().any(|remark| remark.text.to_ascii_lowercase().contains(&part))
    };
    of_inputs
        .chain([of_result])
        .map(move |text| Vec::from_iter(text.split(SEPARATOR).filter(is_new)).join(SEPARATOR))
        .filter(|text| !text.is_empty())
}

#[cfg(test)]
mod tests {
    use runyard_pipeline::StageKind;
    use runyard_state::entity::TaskResult;
    use runyard_test_state::{StateFixture, task};

    use super::*;

    /// Returns each remark that follows one about a leak, as `title|text`.
    fn added(ignored: &str, stored: &[(&str, Code)], tasks: &[(&str, &str)]) -> Vec<String> {
        let mut env = StateFixture::new();
        let text = format!(
            "version: 3\nname: t\nignore-warnings: [{ignored}]\nstages:\n  \
             eval: {{ run: x, results: rows.csv }}\n  other: {{ run: x, results: rows.csv }}\n  \
             gate: {{ gate: {{ results: eval, checks: {{ a: {{ metric: correct, min: 0.5 }} }} }} }}\n"
        );
        let stored = stored
            .iter()
            .map(|(stage, code)| StageWarning::new(&stage.parse().unwrap(), *code, "m"));
        env.submit_with(&text, |run| run.pipeline.verdict_warnings = stored.collect());
        let tasks = Vec::from_iter(tasks.iter().map(|&(key, warning)| {
            let result = TaskResult { warning: warning.to_owned(), ..TaskResult::default() };
            Task { result: result.into(), ..Task::clone(&env.state.tasks[&task(key)]) }
        }));

        let key = task("t-1/gate");
        let run = env.state.run(&key.project, key.run().unwrap()).unwrap();
        let stage = run.pipeline.stage("gate").unwrap();
        let StageKind::Gate(gate) = &stage.kind else { panic!("not a gate") };
        let mut remarks = vec![Remark::warning("leak", "It leaks; split it.")];
        append(&mut remarks, run, (&stage.name, gate), tasks.iter());
        remarks[1..].iter().map(|remark| format!("{}|{}", remark.title, remark.text)).collect()
    }

    #[test]
    fn report_has_the_warnings_of_its_own_stages_unless_they_are_silenced() {
        let stored = [
            ("eval", Code::UnknownVariable),
            ("other", Code::UnknownVariable),
            ("gate", Code::MetricDirection),
        ];
        let found = added("", &stored, &[]);
        let [direction, input, hint] = &found[..] else { panic!("{found:?}") };
        assert_eq!(direction, "unclear direction of a metric|RY0507 in stage gate: m.");
        assert_eq!(input, "|RY0503 in stage eval: m.");
        assert!(hint.contains("`ignore-warnings`"), "{hint}");

        assert_eq!(added("RY0507, RY0503", &stored, &[]), [""; 0]);
    }

    #[test]
    fn warning_of_an_evaluation_task_is_reported_once() {
        let joined = "it leaks; split it; a mount changed; new files are not kept: a. \
                      List scratch files in `.runyardscratch`";
        let tasks = [("t-1/eval", joined), ("t-1/eval", "a mount changed"), ("t-1/other", "x")];
        assert_eq!(added("", &[], &tasks), ["|Task t-1/eval: a mount changed."]);

        let found = added("", &[], &[("t-1/eval", "old file (RY0524)")]);
        assert!(found[0].starts_with(Code::OldModelFiles.title()), "{found:?}");
    }
}
