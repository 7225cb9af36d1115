//! The first lines of a pull request's comment: whether to merge, why, and what merging will do.
//!
//! The advice follows the commit status, except that a warning turns a success into "check".

use runyard_evaluation::gate::{Remark, Standing};
use runyard_forge::StatusState;
use runyard_pipeline::OverlapCheck;
use runyard_state::entity::{CheckOutcome, GateDecision, GateVerdict, RunState};
use runyard_types::FrozenText;

use super::markup::{escape, message, name_list, sentence};
use super::pull_remarks::NEW_CHAMPION;
use super::run_summary::{CheckReport, GateSummary, HoldReason, RunSummary};
use super::status;

/// Maximum number of warnings that the first line names.
const CAVEATS_MAX: usize = 3;
/// Maximum number of sentences on what merging will do, for each pipeline.
const FORECAST_SENTENCES_MAX: usize = 10;
const UNTESTED_SERVER: &str = "the server changed and was not started";

/// What a reviewer should do, from the least to the most serious.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Advice {
    Merge,
    Check,
    Outdated,
    Wait,
    Stop,
}

/// The headline of one check.
struct Headline {
    advice: Advice,
    /// A few words of plain text.
    cause: String,
    /// The evidence or the next step, as one paragraph of Markdown.
    detail: String,
}

/// Returns the paragraphs with which the comment starts: the headline of the most serious check,
/// what merging will do, and then the notices that the headline's two lines do not hold.
pub(super) fn opening(reports: &[CheckReport]) -> Vec<String> {
    let headlines = reports.iter().map(|report| (report, headline(report)));
    // Among equals, `max_by_key` returns the last.
    let Some((report, Headline { advice, cause, detail })) =
        headlines.rev().max_by_key(|(report, headline)| {
            (headline.advice, report.run.as_ref().map(|run| !run.gates.is_empty()))
        })
    else {
        return Vec::new();
    };

    let warnings = Vec::from_iter(report.run.iter().flat_map(RunSummary::warning_remarks));
    let titles = warnings.iter().map(|warning| warning.title.as_str());
    let change: Option<&str> = report.run.as_ref().and_then(change_title);
    let mut runs = reports.iter().filter_map(|report| report.run.as_ref());
    let has_untested_server = runs.any(|run| run.forecast.has_untested_server);
    let advice = if has_untested_server { advice.max(Advice::Check) } else { advice };
    let mut caveats = Vec::from_iter(has_untested_server.then_some(UNTESTED_SERVER));
    for title in change.into_iter().chain(titles) {
        if title != cause && !caveats.contains(&title) && caveats.len() < CAVEATS_MAX {
            caveats.push(title);
        }
    }
    let caveats =
        if caveats.is_empty() { String::new() } else { format!(" ({})", caveats.join("; ")) };
    let first_line = format!("## {}: {}", advice.words(), escape(&format!("{cause}{caveats}")));

    // The champion's scores and a warning come before the figures, which they may explain.
    let name = |report: &CheckReport| {
        (reports.len() > 1).then(|| format!("{}:", escape(&report.check.status_name)))
    };
    let mut gates = report.run.iter().flat_map(|run| &run.gates);
    let scores =
        gates.find_map(|gate| gate.champion_objection().or(gate.champion_scores.as_deref()));
    let warning = warnings.first().map(|warning| message(&warning.text));
    let parts = name(report).into_iter().chain(scores.map(sentence)).chain(warning).chain([detail]);
    let second_line = Vec::from_iter(parts).join(" ");

    let forecasts = reports.iter().filter_map(|report| {
        let sentences = &report.run.as_ref()?.forecast.sentences;
        let shown = sentences.iter().take(FORECAST_SENTENCES_MAX).map(|text| sentence(text));
        let parts = Vec::from_iter(name(report).into_iter().chain(shown));
        (!sentences.is_empty()).then(|| parts.join(" "))
    });

    let notices = reports.iter().flat_map(notices).filter(|text| !second_line.contains(text));
    let notices = Vec::from_iter(notices.map(|text| format!("> ⚠️ {text}")));
    [first_line, second_line].into_iter().chain(forecasts).chain(notices).collect()
}

impl Advice {
    fn words(self) -> &'static str {
        match self {
            Self::Merge => "✅ Ready to merge",
            Self::Check => "⚠️ Check before merging",
            Self::Outdated => "⏳ Outdated",
            Self::Wait => "⏳ Do not merge yet",
            Self::Stop => "❌ Do not merge",
        }
    }
}

impl Headline {
    fn new(advice: Advice, cause: impl Into<String>, detail: String) -> Self {
        Self { advice, cause: cause.into(), detail }
    }
}

fn headline(report: &CheckReport) -> Headline {
    let status = status::render(report);
    let described =
        |advice, cause: &str| Headline::new(advice, cause, sentence(&status.description));
    let run = match (&report.check.outcome, &report.run) {
        (CheckOutcome::Skipped(_), _) => return described(Advice::Merge, "nothing to run"),
        (CheckOutcome::Waiting(_), _) => return described(Advice::Wait, "no run has started"),
        (CheckOutcome::Failed(reason), _) if FrozenText::MergeConflict.is_in(reason) => {
            return described(Advice::Stop, "merge conflict");
        }
        (CheckOutcome::Failed(_), _) => return described(Advice::Stop, "cannot run"),
        (CheckOutcome::Run { .. }, None) => return described(Advice::Stop, "no result"),
        (CheckOutcome::Run { .. }, Some(run)) => run,
    };

    match run.state {
        _ if run.is_outdated() => {
            // The warning that precedes the figures has the remedy.
            let gate = run.gates.iter().find(|gate| gate.has_rejected()).or(run.gates.first());
            Headline::new(Advice::Outdated, NEW_CHAMPION, gate.map(evidence).unwrap_or_default())
        }
        RunState::Cancelled => described(Advice::Stop, "cancelled"),
        RunState::Failed | RunState::Error => {
            failure_headline(run).unwrap_or_else(|| described(Advice::Stop, "the run failed"))
        }
        RunState::Queued | RunState::Running => unfinished_headline(report, run),
        RunState::Succeeded => match unapproved_change_headline(report, run) {
            Some(headline) => headline,
            None => success_headline(run, status.state == StatusState::Success),
        },
    }
}

fn failure_headline(run: &RunSummary) -> Option<Headline> {
    let Some(gate) = run.gates.iter().find(|gate| gate.has_rejected()) else {
        let task = run.failures.first()?;
        if task.is_overlap_check && OverlapCheck::is_limit_exceeded(&task.reason) {
            let cause = "test rows are in the training data";
            return Some(Headline::new(Advice::Stop, cause, sentence(&task.reason)));
        }
        let detail = sentence(&format!("Stage {} {}", task.name, task.describe_ending()));
        return Some(Headline::new(Advice::Stop, format!("{} failed", task.name), detail));
    };

    // With a warning, the change may not be to blame for the figures.
    let is_fair = run.warning_remarks().next().is_none();
    let worse = Standing::Worse.phrase_against(gate.baseline_role);
    let cause = match (gate.outcome.decision, gate.outcome.verdict, gate.standing) {
        (GateDecision::Refused, ..) => "an approver refused the model",
        (_, GateVerdict::CannotTest, _) => "the gate cannot test the model",
        (_, _, Some(Standing::Worse)) if is_fair => &worse,
        (_, GateVerdict::Inconclusive, _) => "inconclusive",
        (_, GateVerdict::Pass | GateVerdict::Fail, _) => "model rejected",
    };
    Some(Headline::new(Advice::Stop, cause, evidence(gate)))
}

fn unfinished_headline(report: &CheckReport, run: &RunSummary) -> Headline {
    let approval = |command: String| {
        Headline::new(Advice::Wait, "waiting for approval", format!("It waits for `{command}`."))
    };
    match (&run.hold, unapproved_change_headline(report, run), run.waiting_gate()) {
        (Some(HoldReason::Approval), ..) => approval(run.approve_command()),
        (Some(HoldReason::StageApproval(stage)), ..) => approval(run.approve_stage_command(stage)),
        (_, _, Some(gate)) if gate.champion_objection().is_some() => {
            waiting_gate_headline(run, gate)
        }
        (_, Some(headline), _) => headline,
        (_, None, Some(gate)) => waiting_gate_headline(run, gate),
        // The comment is not edited for every step, so this does not tell queued from running.
        (_, None, None) => {
            let detail = format!("Run {} has not finished.", run.name);
            Headline::new(Advice::Wait, "no verdict yet", detail)
        }
    }
}

fn waiting_gate_headline(run: &RunSummary, gate: &GateSummary) -> Headline {
    let cause = match gate.standing {
        Some(Standing::Worse) => format!(
            "{}; {}",
            Standing::Worse.phrase_against(gate.baseline_role),
            gate.waiting_cause()
        ),
        _ => gate.waiting_cause().to_owned(),
    };
    let command = run.approve_gate_command(gate);
    let detail = format!("{} An approver can accept the model with `{command}`.", evidence(gate));
    Headline::new(Advice::Wait, cause, detail)
}

fn unapproved_change_headline(report: &CheckReport, run: &RunSummary) -> Option<Headline> {
    let title = change_title(run).filter(|_| report.gate_approver().is_none())?;
    Some(Headline::new(Advice::Wait, title, change_notice(report)?))
}

/// `is_final` is false if the status of the succeeded run is pending, as when the base has newer gates.
fn success_headline(run: &RunSummary, is_final: bool) -> Headline {
    let gate = run.gates.iter().min_by_key(|gate| match gate.standing {
        _ if exception(gate).is_some() => -1,
        Some(Standing::Worse) => 0,
        Some(Standing::WorseWithinMargin) => 1,
        Some(Standing::Better) => 2,
        Some(Standing::NoClearDifference | Standing::Equal) => 3,
        None => 4,
    });
    let detail = gate.map_or_else(|| format!("Run {} succeeded.", run.name), evidence);

    let caution = if is_final { Advice::Check } else { Advice::Wait };
    if let Some(cause) = gate.and_then(exception).filter(|_| is_final) {
        return Headline::new(caution, cause, detail);
    }

    if let Some((gate, base)) = run.inherited_verdict()
        && is_final
    {
        // The gate's own warnings are about the base's model.
        let mut others = run.gates.iter().filter(|it| it.outcome.inherited_from().is_none());
        let has_warning = others.any(|it| it.remarks.iter().any(Remark::is_warning));
        let detail = format!(
            "The gate does not pass the model, but {base} of the base branch has the same model. \
             The stages after the gate did not run. {}",
            evidence(gate)
        );
        let advice = if has_warning { Advice::Check } else { Advice::Merge };
        return Headline::new(advice, format!("the same model as {base}"), detail);
    }

    let phrase = gate.and_then(|gate| Some(gate.standing?.phrase_against(gate.baseline_role)));
    let phrase = phrase.as_deref().unwrap_or("the model passes its checks");
    let (advice, cause) = match (run.warning_remarks().next(), gate) {
        (Some(warning), _) => (caution, warning.title.as_str()),
        _ if !is_final => (caution, "the status is pending"),
        (None, None) => (Advice::Merge, "all stages succeeded"),
        (None, Some(gate)) => match (gate.standing, gate.outcome.verdict) {
            (Some(Standing::Worse), _) => (caution, phrase),
            (_, GateVerdict::Pass) => (Advice::Merge, phrase),
            _ if gate.outcome.approver.is_some() => {
                (Advice::Merge, "an approver accepted the model")
            }
            _ => (Advice::Merge, "inconclusive, which the gate allows"),
        },
    };
    Headline::new(advice, cause, detail)
}

/// Says why a gate that a person let through does not show that the model is good.
fn exception(gate: &GateSummary) -> Option<&'static str> {
    if gate.outcome.overridden.is_some() {
        return Some("an admin overrode the gate's rejection");
    }
    if gate.outcome.verdict == GateVerdict::Pass
        && gate.outcome.precedent.is_some()
        && gate.outcome.approver.is_some()
    {
        return Some("approved in an earlier run");
    }
    gate.champion_objection().map(|_| match gate.unopened_model {
        Some(_) => "approved, but the model may not have been used",
        None if gate.question.is_some() => "approved despite a doubt about the comparison",
        None => "approved, but not shown to match the champion's release",
    })
}

/// Returns the figures of the check that decided a gate, and what limits their meaning.
fn evidence(gate: &GateSummary) -> String {
    // The objections, if there are any, take the summary's first line.
    let mut lines = gate.outcome.summary.lines();
    let figures = lines.nth(usize::from(!gate.outcome.objections.is_empty())).unwrap_or_default();
    // The remedy follows as a sentence of its own, where a long cause cannot cut it off.
    let without_remedy = gate.remarks.iter().find_map(|remark| figures.strip_suffix(&remark.text));
    let figures = without_remedy.unwrap_or(figures);
    let limits = gate.remarks.iter().filter(|remark| {
        matches!(remark.title.as_str(), Remark::ONE_SEED | Remark::CORRELATION | Remark::REMEDY)
    });

    let limits = limits.map(|remark| message(&remark.text));
    Vec::from_iter([sentence(figures)].into_iter().chain(limits)).join(" ")
}

fn change_title(run: &RunSummary) -> Option<&'static str> {
    match (run.changed_gates.is_empty(), run.changed_tests.is_empty()) {
        (true, true) => None,
        (false, true) => Some("the gates changed"),
        (true, false) => Some("the test changed"),
        (false, false) => Some("the gates and the test changed"),
    }
}

/// Says how the pull request changes its gates and their tests, and who must accept that.
fn change_notice(report: &CheckReport) -> Option<String> {
    let run = report.run.as_ref().filter(|run| run.changes_judging())?;
    let gates = (!run.changed_gates.is_empty()).then(|| {
        let (gates, file) = (name_list(&run.changed_gates), escape(&report.check.file));
        format!(
            "{gates} in {file}, or the `seeds`, `overlap`, `results`, `if` or `needs` before it"
        )
    });
    let tests = (!run.changed_tests.is_empty()).then(|| name_list(&run.changed_tests));

    let consequence = match report.gate_approver() {
        Some(approver) => format!("The change was approved by {}.", escape(approver)),
        None => format!(
            "The status cannot succeed until an operator has reviewed the change and run `{}`.",
            run.approve_command()
        ),
    };
    let changes = Vec::from_iter(tests.into_iter().chain(gates)).join("; ");
    Some(format!("**This pull request changes how it is judged**: {changes}. {consequence}"))
}

/// Returns a check's warnings, other than those in the reports of its gates.
fn notices(report: &CheckReport) -> Vec<String> {
    let remarks = report.run.iter().flat_map(|run| &run.remarks);
    let warnings = remarks.filter(|remark| remark.is_warning());
    let warnings = warnings.map(|Remark { text, .. }| message(text));
    change_notice(report).into_iter().chain(warnings).collect()
}
