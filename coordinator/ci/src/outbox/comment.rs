//! Renders the pull request comment: a headline and warnings, then one section per pipeline file.
//! Everything below the first table is folded.
//!
//! Run, stage and project names cannot contain Markdown. All other text goes through [`escape`] or
//! [`code_block`].

use runyard_forge::StatusState;
use runyard_state::entity::{CheckOutcome, RepositoryRef, RunState, TaskState};
use runyard_text::{code_block, disarm_commands, join_lines, markdown_table, shorten};

use super::markup::{escape, message, name_list};
use super::run_summary::{CheckReport, GateSummary, HoldReason, RunSummary, StageSummary};
use super::{headline, status};

/// Maximum length of an invalid file's diagnostics, in characters.
const DIAGNOSTICS_CHARS_MAX: usize = 6_000;

/// How much a section shows.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Detail {
    /// The state, and one line per gate and failure.
    Verdict,
    /// Also verdict tables and diagnostics.
    Tables,
    /// Also logs and the stage table.
    Full,
}

/// Returns the first line of the repository's comments, by which they are found again.
pub(super) fn marker((project, name): &RepositoryRef) -> String {
    format!("<!-- runyard {project}/{name} -->")
}

/// Returns the comment's body. While it exceeds `chars_max`, the longest section loses detail.
pub(super) fn render(reports: &[CheckReport], chars_max: usize) -> String {
    if reports.is_empty() {
        return "No pipeline runs for the current commit.".to_owned();
    }

    let opening = headline::opening(reports);
    let mut sections: Vec<_> = reports
        .iter()
        .map(|report| (report, Detail::Full, section(report, Detail::Full)))
        .collect();

    loop {
        let parts = opening.iter().chain(sections.iter().flat_map(|(_, _, paragraphs)| paragraphs));
        // Quoted text, such as a fork's log, must not be read as a `/runyard` command.
        let body = disarm_commands(&join_and_fold(&Vec::from_iter(parts.map(String::as_str))));
        let reducible = sections.iter_mut().filter(|(_, detail, _)| *detail > Detail::Verdict);
        match reducible.max_by_key(|(_, _, text)| text.iter().map(String::len).sum::<usize>()) {
            Some((report, detail, text)) if body.chars().count() > chars_max => {
                *detail = if *detail == Detail::Full { Detail::Tables } else { Detail::Verdict };
                *text = section(report, *detail);
            }
            _ => return body,
        }
    }
}

/// Joins the parts, and folds what follows the first table.
fn join_and_fold(parts: &[&str]) -> String {
    // A log may look like a table. Elsewhere, a `|` in users' text is escaped or indented.
    let is_code = |part: &str| part.starts_with("```");
    let split = parts
        .iter()
        .flat_map(|&part| if is_code(part) { vec![part] } else { part.split("\n\n").collect() });
    let paragraphs = Vec::from_iter(split);

    let table = paragraphs.iter().position(|paragraph| paragraph.starts_with("| "));
    let (shown, folded) = paragraphs.split_at(table.map_or(paragraphs.len(), |index| index + 1));
    let [shown, folded] = [shown, folded].map(|paragraphs| paragraphs.join("\n\n"));
    if folded.is_empty() {
        return shown;
    }
    format!("{shown}\n\n<details>\n<summary>Details</summary>\n\n{folded}\n\n</details>")
}

fn section(report: &CheckReport, detail: Detail) -> Vec<String> {
    let check = &report.check;
    let icon = match status::render(report).state {
        StatusState::Pending | StatusState::Running => "⏳",
        StatusState::Success => "✅",
        StatusState::Failure => "❌",
        StatusState::Error | StatusState::Cancelled => "⚠️",
    };

    let commit: String = check.commit.chars().take(12).collect();
    let mut facts = vec![format!("commit {}", escape(&commit)), escape(&check.file)];
    let (state, body) = match (&check.outcome, &report.run) {
        (CheckOutcome::Skipped(reason), _) => {
            ("skipped".to_owned(), no_run_paragraphs(reason, detail))
        }
        (CheckOutcome::Waiting(reason), _) => {
            ("waiting".to_owned(), no_run_paragraphs(reason, detail))
        }
        (CheckOutcome::Failed(reason), _) => {
            ("cannot run".to_owned(), no_run_paragraphs(reason, detail))
        }
        (CheckOutcome::Run { run, .. }, None) => {
            ("no result".to_owned(), vec![format!("Run {run} was deleted.")])
        }
        (CheckOutcome::Run { .. }, Some(run)) => {
            facts.insert(0, format!("[{}]({})", run.name, run.link));
            facts.extend(gpu_hours(run.device_ms));
            (describe_state(report, run), run_paragraphs(run, &check.commit, detail))
        }
    };

    let heading = format!("### {icon} {}: {state}", escape(&check.status_name));
    let length_note =
        (detail < Detail::Full).then(|| "Details are left out for length.".to_owned());
    [heading, facts.join(" · ")].into_iter().chain(body).chain(length_note).collect()
}

/// Explains why no run started. A reason of several lines holds a file's diagnostics.
fn no_run_paragraphs(reason: &str, detail: Detail) -> Vec<String> {
    let reason = reason.trim_end();
    if reason.contains('\n') && detail > Detail::Verdict {
        return vec![code_block("text", &shorten(reason, DIAGNOSTICS_CHARS_MAX))];
    }
    vec![format!("Reason: {}", escape(reason.lines().next().unwrap_or_default()))]
}

fn describe_state(report: &CheckReport, run: &RunSummary) -> String {
    if matches!(run.hold, Some(HoldReason::Approval | HoldReason::StageApproval(_))) {
        return "waiting for approval".to_owned();
    }
    if let Some(gate) = run.waiting_gate() {
        return format!("{}, waiting for an approver", gate.waiting_cause());
    }

    let are_gates_unapproved = run.changes_judging() && report.gate_approver().is_none();
    let state = match run.state {
        RunState::Succeeded if are_gates_unapproved => "succeeded, waiting for approval",
        RunState::Failed if run.gates.iter().any(GateSummary::has_rejected) => "model rejected",
        state => state.as_str(),
    };
    state.to_owned()
}

fn run_paragraphs(run: &RunSummary, commit: &str, detail: Detail) -> Vec<String> {
    let notes = run.remarks.iter().filter(|remark| !remark.is_warning());
    let mut paragraphs = Vec::from_iter(notes.map(|note| message(&note.text)));
    paragraphs.extend(run.hold.as_ref().map(|hold| match hold {
        HoldReason::Approval => format!(
            "This commit comes from a fork. To run it after a review, use `{}`, or comment \
             `/runyard run {}` if you have write access.",
            run.approve_command(),
            escape(commit)
        ),
        HoldReason::StageApproval(stage) => {
            format!("A stage is waiting for `{}`.", run.approve_stage_command(stage))
        }
        HoldReason::Behind(earlier) => format!("It starts after {earlier} has finished."),
    }));
    paragraphs
        .extend(run.cancel_reason.as_ref().map(|reason| format!("It was {}", escape(reason))));

    for StageSummary { name, sweep, .. } in &run.stages {
        if let Some(winner) = sweep.as_ref().and_then(|sweep| sweep.winner.as_ref()) {
            let (stage, command) = (escape(name.as_str()), run.show_sweep_command(name));
            paragraphs.push(format!("Sweep {stage}: {}. See `{command}`.", escape(winner)));
        }
    }

    // These precede the first table, so that they are not folded.
    paragraphs.extend(run.has_withheld_details.then(|| {
        format!(
            "This repository is public, so logs and examples are only on [the run's page]({}).",
            run.link
        )
    }));
    if detail > Detail::Verdict {
        paragraphs.extend(summary_links(run));
    }

    for gate in &run.gates {
        let has_table = detail >= Detail::Tables && !gate.markdown.is_empty();
        // The table has the verdict, but not the gate's name, objections or an approver's decision.
        let involves_approver =
            gate.outcome.approver.is_some() || !gate.outcome.objections.is_empty();
        if !has_table || run.gates.len() > 1 || involves_approver {
            paragraphs.push(format!("Stage {}", escape(&join_lines(&status::describe_gate(gate)))));
        }
        // The report starts with a heading, which goes one level below the section's.
        paragraphs.extend(has_table.then(|| format!("#{}", gate.markdown.trim())));
        let not_promoted = gate.outcome.not_promoted.as_deref();
        paragraphs.extend(not_promoted.map(|reason| format!("Not promoted: {}.", escape(reason))));
    }
    paragraphs.extend(run.waiting_gate().map(|gate| {
        format!("An approver can accept the model with `{}`.", run.approve_gate_command(gate))
    }));

    for task in &run.failures {
        let shows_log = detail == Detail::Full && !task.log.is_empty();
        // A built-in stage ends its log with its reason.
        let ending = if shows_log && task.is_overlap_check && task.log.contains(&task.reason) {
            "failed:".to_owned()
        } else {
            escape(&task.describe_ending())
        };
        paragraphs.push(format!("**{}** {ending}", escape(&task.name)));
        if shows_log {
            paragraphs.push(code_block("text", &task.log));
        }
    }

    // The comment is not edited as stages progress, so it lists them only once there is a result.
    if run.state.is_final() || !run.gates.is_empty() {
        paragraphs.extend((detail == Detail::Full).then(|| stage_table(&run.stages)));
        paragraphs.extend(run.skipped_releases.as_ref().map(|(releases, reason)| {
            format!("Skipped because {}: {}.", escape(reason), name_list(releases))
        }));
    }

    if detail > Detail::Verdict {
        paragraphs
            .extend(run.warnings.iter().map(|warning| format!("Warning: {}", escape(warning))));
    }
    if !run.withheld_secrets.is_empty() {
        paragraphs
            .push(format!("Secrets withheld from this run: {}", name_list(&run.withheld_secrets)));
    }
    paragraphs
}

/// Links to the stages' summaries. Their text stays in the cluster, because the forge may be public.
fn summary_links(run: &RunSummary) -> Option<String> {
    let stages = run.stages.iter().filter(|stage| stage.has_summary);
    let links = Vec::from_iter(stages.map(|StageSummary { name, .. }| {
        format!("[{}]({}?stage={name})", escape(name.as_str()), run.link)
    }));
    (!links.is_empty()).then(|| format!("Read the summary of {}.", links.join(", ")))
}

fn stage_table(stages: &[StageSummary]) -> String {
    let rows = stages.iter().map(|StageSummary { name, progress, cached, sweep, .. }| {
        let total = sweep.as_ref().map_or_else(|| progress.total(), |sweep| sweep.tasks);
        let counts = [
            (progress.failed, TaskState::Failed),
            (progress.error, TaskState::Error),
            (progress.succeeded, TaskState::Succeeded),
            (progress.active, TaskState::Active),
            (progress.waiting + progress.queued, TaskState::Waiting),
            (progress.cancelled, TaskState::Cancelled),
            (progress.skipped, TaskState::Skipped),
        ];
        let results = counts.iter().filter(|(count, _)| *count > 0).map(|(count, state)| {
            if total == 1 {
                state.as_str().to_owned()
            } else {
                format!("{count} {}", state.as_str())
            }
        });

        let result = match sweep {
            Some(_) => progress.state().as_str().to_owned(),
            None => results.collect::<Vec<_>>().join(", "),
        };
        let cached = match (cached, total) {
            (0, _) => "–".to_owned(),
            (_, 1) => "yes".to_owned(),
            _ => format!("{cached} of {total}"),
        };
        [name.as_str().to_owned(), result, cached]
    });
    markdown_table(&["Stage", "Result", "From the cache"], rows).trim_end().to_owned()
}

fn gpu_hours(device_ms: u64) -> Option<String> {
    let hours = device_ms as f64 / 3_600_000.0;
    match device_ms {
        0 => None,
        _ if hours < 0.01 => Some("under 0.01 GPU-hours".to_owned()),
        _ => Some(format!("{hours:.2} GPU-hours")),
    }
}
