//! `runyard gate`: shows gate decisions, and approves or rejects candidate models.

mod diff;
mod diff_view;

use runyard_client::{Client, CommandContext, gate_exit_outcome};
use runyard_errors::{CliError, ExitOutcome, Result};
use runyard_evaluation::gate::DecisionRecord;
use runyard_output::{
    Cell, Column, Printable, RenderOptions, Table, escape_controls, escape_markdown, glyph,
    json_of, wrap_with_indent,
};
use runyard_proto::v1;
use runyard_types::states::GateStatus;
use serde_json::Value;

/// Arguments of `runyard gate`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(subcommand)]
    verb: GateCommand,
}

#[derive(Debug, clap::Subcommand)]
enum GateCommand {
    /// Show a gate's decision and figures (exit code 7: rejected, 9: inconclusive)
    Show {
        /// RUN or RUN/STAGE
        name: String,
    },
    /// List the examples that got worse and better, and the slices that lost most
    ///
    /// Downloads the results that the gate judged. Where the models differ in a column, both values
    /// are shown. For a metric of the whole set, such as F1, a score per example stands in.
    /// Of a first model, which has no champion, the worst examples come first.
    Diff(diff::Args),
    /// Same as `runyard approve`, but only for a gate
    #[command(hide = true)]
    Approve(ApproveArgs),
    /// Same as `runyard reject`, but only for a gate
    #[command(hide = true)]
    Reject(RejectArgs),
}

#[derive(Debug, clap::Args)]
struct ApproveArgs {
    /// RUN or RUN/STAGE
    name: String,
    /// Reason, recorded with the decision
    #[arg(long, value_name = "TEXT", required_unless_present = "override_reason")]
    reason: Option<String>,
    /// Pass a rejected or untestable candidate, and record this reason; needs the admin role
    #[arg(long, value_name = "TEXT", conflicts_with = "reason")]
    override_reason: Option<String>,
}

#[derive(Debug, clap::Args)]
struct RejectArgs {
    /// RUN or RUN/STAGE
    name: String,
    /// Reason, recorded with the decision
    #[arg(long, value_name = "TEXT")]
    reason: String,
}

/// Runs a `runyard gate` subcommand.
pub(crate) async fn run(args: Args, env: &CommandContext) -> Result<ExitOutcome> {
    let client = match &args.verb {
        GateCommand::Show { .. } | GateCommand::Diff(_) => env.read_only_client().await?,
        GateCommand::Approve(_) | GateCommand::Reject(_) => env.client().await?,
    };

    match args.verb {
        GateCommand::Show { name } => {
            let target = client.resolve_target(&name).await?.key();
            let gate = client.get_gate(&target).await?;
            let exit = gate_exit_outcome(&gate);
            env.printer.show(&GateOutput(gate))?;
            Ok(exit)
        }
        GateCommand::Diff(args) => diff::run(args, &client, env).await,
        GateCommand::Approve(ApproveArgs { name, override_reason: Some(reason), .. }) => {
            override_rejection(&client, env, &name, &reason).await
        }
        GateCommand::Approve(ApproveArgs { name, reason, .. }) => {
            decide(&client, env, &name, &reason.unwrap_or_default(), true).await
        }
        GateCommand::Reject(RejectArgs { name, reason }) => {
            decide(&client, env, &name, &reason, false).await
        }
    }
}

/// Approves or rejects the candidate of the gate `name`.
pub(crate) async fn decide(
    client: &Client,
    env: &CommandContext,
    name: &str,
    reason: &str,
    approve: bool,
) -> Result<ExitOutcome> {
    let reason = reason.trim();
    if reason.is_empty() {
        return Err(
            CliError::usage("a reason is required to approve or reject").help("use --reason TEXT")
        );
    }

    let target = client.resolve_target(name).await?.key();
    let request = v1::DecideGateRequest {
        project: client.project.clone(),
        target: target.clone(),
        approve,
        reason: reason.to_owned(),
    };
    let decided = client.write(|client| {
        let (mut models, request) = (client.models(), request.clone());
        async move { models.decide_gate(request).await }
    });
    report_decision(env, &target, decided.await?)
}

/// Passes the candidate that the gate `name` has rejected.
pub(crate) async fn override_rejection(
    client: &Client,
    env: &CommandContext,
    name: &str,
    reason: &str,
) -> Result<ExitOutcome> {
    let reason = reason.trim();
    if reason.is_empty() {
        return Err(CliError::usage("a reason is required to override a gate")
            .help("use --override-reason TEXT"));
    }

    let target = client.resolve_target(name).await?.key();
    let request = v1::OverrideGateRequest {
        project: client.project.clone(),
        target: target.clone(),
        reason: reason.to_owned(),
    };
    let overridden = client.write(|client| {
        let (mut models, request) = (client.models(), request.clone());
        async move { models.override_gate(request).await }
    });
    report_decision(env, &target, overridden.await?)
}

/// Prints what a person's decision has led to. After an override, the gate may still wait.
fn report_decision(env: &CommandContext, target: &str, gate: v1::GateView) -> Result<ExitOutcome> {
    env.printer.note(&format!(
        "{}: {}",
        escape_controls(&gate.task),
        escape_controls(&gate.decision)
    ));
    if !gate.not_promoted.is_empty() {
        env.printer.warn(&format!("not promoted: {}", escape_controls(&gate.not_promoted)));
    }
    if gate.overridden.is_some() && !gate.no_promote.is_empty() {
        env.printer.warn(&format!(
            "not promoted: {}; a run that releases this change is judged again, and only a \
             pull request's merge with the same verdict keeps the override",
            escape_controls(&gate.no_promote)
        ));
    }
    let exit = if gate.overridden.is_some() && gate.decision == GateStatus::Waiting {
        env.printer
            .warn(&format!("the rejection is overridden, but {}", escape_controls(&gate.reason)));
        gate_exit_outcome(&gate)
    } else {
        ExitOutcome::OK
    };

    if env.printer.is_structured_format() {
        env.printer.show(&GateOutput(gate))?;
    }
    env.printer.suggest_command(&format!("runyard gate show {target}"));
    Ok(exit)
}

/// Says who overrode a gate's rejection, and why. The text is not escaped.
pub(super) fn describe_override(overridden: &v1::GateOverride) -> String {
    format!("rejection overridden by {}: {}", overridden.principal, overridden.reason)
}

/// Returns the escaped line that says how to override the gate's rejection, if that is possible.
pub(crate) fn override_advice(gate: &v1::GateView) -> Option<String> {
    let command = escape_controls(&gate.override_command);
    (!command.is_empty())
        .then(|| format!("an admin can override the rejection for this run: `{command}`"))
}

/// Printable view of a gate's decision.
///
/// The `verdict` is the result of the checks, and the `decision` is what became of the candidate.
/// `no_promote` says why the run may not promote, and `not_promoted` why the alias stayed although
/// the gate passed. Each is empty if it does not apply.
#[derive(Debug)]
pub(crate) struct GateOutput(pub(crate) v1::GateView);

impl GateOutput {
    /// Returns why the gate's run may not promote at all, unless the candidate was turned down anyway.
    fn skipped_promotion(&self) -> Option<&str> {
        let is_candidate = match GateStatus::parse(&self.0.decision) {
            Some(GateStatus::Passed | GateStatus::Approved | GateStatus::Waiting) => true,
            Some(GateStatus::Promoted | GateStatus::Rejected | GateStatus::Refused) | None => false,
        };
        Some(self.0.no_promote.as_str()).filter(|cause| is_candidate && !cause.is_empty())
    }

    /// Returns what the release policy said about the candidate, as labels and unescaped texts.
    fn policy_notes(&self) -> impl Iterator<Item = (&'static str, &str)> {
        let objections = self.0.objections.iter().map(|message| ("objection", message.as_str()));
        let notes = objections.chain([
            ("not promoted", self.0.not_promoted.as_str()),
            ("experiment", self.0.experiment.as_str()),
        ]);
        notes.filter(|(_, text)| !text.is_empty())
    }
}

impl Printable for GateOutput {
    fn json(&self) -> Result<Value> {
        json_of("GateView", &self.0)
    }

    fn names(&self) -> Vec<String> {
        vec![self.0.task.clone()]
    }

    fn table(&self, _options: &RenderOptions) -> Table {
        let columns = [
            Column::new("GATE"),
            Column::new("VERDICT"),
            Column::new("DECISION"),
            Column::new("APPROVER"),
            Column::new("REASON"),
            Column::wide_only("RECORD"),
        ];

        let mut table = Table::new(columns, "");
        let state_cell = |state: &str| match state {
            "" => Cell::new(""),
            state => Cell::state(state),
        };
        table.row([
            Cell::new(&self.0.task),
            state_cell(&self.0.verdict),
            state_cell(&self.0.decision),
            Cell::new(&self.0.approver),
            Cell::lines(&self.0.reason),
            Cell::new(&self.0.record),
        ]);
        table
    }

    fn text(&self, options: &RenderOptions) -> Option<String> {
        let gate = &self.0;
        let decision = if gate.decision.is_empty() { "undecided" } else { gate.decision.as_str() };
        let mut out = format!(
            "{} {}: {}",
            glyph(decision),
            escape_controls(&gate.task),
            escape_controls(decision)
        );
        if !gate.approver.is_empty() {
            out.push_str(&format!(" by {}", escape_controls(&gate.approver)));
        }

        // Avoid repeating the reason: the report of a rejecting gate already starts with it.
        // An override's reason has a line of its own.
        let is_repeated = gate.text.contains(&gate.reason)
            || gate.overridden.as_ref().is_some_and(|overridden| overridden.reason == gate.reason);
        let reason = if is_repeated { "" } else { &gate.reason };
        // Without an approver, the reason is the gate's summary of its checks, one per line.
        let is_summary = gate.approver.is_empty() && !gate.verdict.is_empty();
        if !reason.is_empty() && !is_summary {
            out.push_str(&format!(" ({})", escape_controls(reason)));
        }
        out = wrap_with_indent(&out, options.width);
        if is_summary {
            for line in reason.lines() {
                out.push_str(&wrap_with_indent(
                    &format!("  {}", escape_controls(line)),
                    options.width,
                ));
            }
        }

        if let Some(line) = gate.overridden.as_ref().map(describe_override) {
            out.push_str(&wrap_with_indent(&escape_controls(&line), options.width));
        }
        if let Some(cause) = self.skipped_promotion().filter(|cause| !gate.reason.contains(cause)) {
            out.push_str(&wrap_with_indent(
                &format!("promotion skipped: {}", escape_controls(cause)),
                options.width,
            ));
        }
        for (label, text) in self.policy_notes().filter(|(_, text)| !gate.reason.contains(text)) {
            out.push_str(&wrap_with_indent(
                &format!("{label}: {}", escape_controls(text)),
                options.width,
            ));
        }
        if !gate.text.is_empty() {
            out.push('\n');
            gate.text.lines().for_each(|line| {
                out.push_str(&wrap_with_indent(&escape_controls(line), options.width))
            });
        }
        if options.wide
            && let Ok(record) = DecisionRecord::from_bytes(gate.record_json.as_bytes())
        {
            out.extend(record.method_lines().iter().map(|line| escape_controls(line) + "\n"));
        }
        out.extend(override_advice(gate).map(|advice| format!("\n{advice}\n")));
        Some(out)
    }

    fn markdown(&self, _options: &RenderOptions) -> Option<String> {
        let skipped = self.skipped_promotion().map(escape_markdown);
        let skipped =
            skipped.map(|cause| format!("\nPromotion skipped: {cause}\n")).unwrap_or_default();
        let note = |(label, text)| format!("\n**{label}**: {}\n", escape_markdown(text));
        let mut notes: String = self.policy_notes().map(note).collect();
        let overridden = self.0.overridden.as_ref().map(describe_override);
        notes.extend(overridden.map(|line| format!("\n{}\n", escape_markdown(&line))));

        (!self.0.markdown.is_empty())
            .then(|| format!("{}\n{skipped}{notes}", self.0.markdown.trim_end()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn objections_and_an_unmoved_alias_are_shown_once() {
        let options = RenderOptions { now_ms: 1, wide: false, width: None, color: false };
        for reason in ["", "it was rolled back; the alias stays"] {
            let gate = GateOutput(v1::GateView {
                reason: reason.into(),
                markdown: "pass".into(),
                objections: vec!["it was rolled back".into()],
                not_promoted: "the alias stays".into(),
                ..Default::default()
            });

            for output in [gate.text(&options), gate.markdown(&options)]
                .map(|rendered| rendered.expect("output"))
            {
                assert_eq!(output.matches("it was rolled back").count(), 1, "{output}");
                assert_eq!(output.matches("the alias stays").count(), 1, "{output}");
            }
        }
    }

    #[test]
    fn summary_has_one_line_per_check() {
        let shown = GateOutput(v1::GateView {
            task: "churn-7/gate".into(),
            verdict: "fail".into(),
            decision: "rejected".into(),
            reason: "f1 fails: 0.4\nlatency passes: 9".into(),
            ..Default::default()
        });
        let options = |width| RenderOptions { now_ms: 1, wide: false, width, color: false };
        let lines = "\n  f1 fails: 0.4\n  latency passes: 9\n";
        assert_eq!(shown.text(&options(None)), Some(format!("✗ churn-7/gate: rejected{lines}")));
        let table = |width| shown.table(&options(width)).render(&options(width));
        assert!(table(None).ends_with("  f1 fails: 0.4; latency passes: 9\n"), "{}", table(None));
        assert!(table(Some(70)).ends_with(lines), "{}", table(Some(70)));
    }

    #[test]
    fn a_gate_fits_a_terminal_and_says_its_reason_once() {
        let reason = "accuracy: lower than the champion by more than the margin";
        let gate = v1::GateView {
            task: "churn-7/gate".into(),
            decision: "rejected".into(),
            reason: reason.into(),
            text: format!("gate: fail\n  {reason}\n"),
            ..Default::default()
        };
        let options = |width| RenderOptions { now_ms: 1, wide: false, width, color: false };
        let shown = GateOutput(gate);
        assert_eq!(
            shown.text(&options(None)).expect("text"),
            format!("✗ churn-7/gate: rejected\n\ngate: fail\n  {reason}\n")
        );
        let narrow = shown.text(&options(Some(39))).expect("text");
        let broken = "  accuracy: lower than the champion\n    by more than the margin\n";
        assert!(narrow.ends_with(broken), "{narrow}");
    }
}
