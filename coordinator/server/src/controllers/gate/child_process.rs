//! The child process that computes a gate's statistics under resource limits. It reads a job from
//! stdin and writes a decision record to stdout.

use std::io::{Read as _, Write as _};
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use nix::sys::resource::{Resource, setrlimit};
use runyard_evaluation::gate::{
    Against, CheckRecord, CheckSpec, ConditionKind, ConditionRecord, Correction, DecisionRecord,
    GateInput, GateSpec, Goal, IfNone, OnFail, Side, Verdict, decide,
};
use runyard_evaluation::results::{ErrorRows, Missing, ResultsOptions, parse};
use runyard_pipeline as pipeline;
use runyard_pipeline::Gate;
use runyard_types::{decode, encode};
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

/// Wall-clock timeout for the child.
const CHILD_TIMEOUT: Duration = Duration::from_secs(300);
/// Address space limit, in bytes.
const MEMORY_BYTES_MAX: u64 = 4 << 30;
/// CPU time limit, in seconds.
const CPU_SECONDS_MAX: u64 = 240;
/// Maximum input size, in bytes.
const INPUT_BYTES_MAX: u64 = 600 << 20;

/// The child's input: a gate's rule and the rows to evaluate.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct GateJob {
    pub(crate) rule: GateJobRule,
    pub(crate) id: Option<String>,
    pub(crate) error_rows: String,
    pub(crate) missing_at_most: Option<f64>,
    pub(crate) candidate: GateSideInput,
    /// `None` if there is no champion; `Err` with the reason if it could not be evaluated.
    pub(crate) champion: Option<Result<GateSideInput, String>>,
    pub(crate) seed: u64,
    pub(crate) set_uses: u32,
}

/// Result files, as pairs of name and contents.
pub(crate) type ResultFiles = Vec<(String, Vec<u8>)>;

/// The result rows of one model, either the candidate or the champion.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct GateSideInput {
    pub(crate) label: String,
    pub(crate) model: String,
    pub(crate) evaluation_key: String,
    pub(crate) files: ResultFiles,
}

/// The gate's settings from the pipeline file.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct GateJobRule {
    pub(crate) checks: Vec<GateJobCheck>,
    pub(crate) correct: String,
    pub(crate) absolute_if_none: bool,
    pub(crate) stored: bool,
}

/// One check's settings from the pipeline file.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct GateJobCheck {
    pub(crate) name: String,
    pub(crate) metric: String,
    pub(crate) stat: String,
    pub(crate) lower_is_better: bool,
    pub(crate) min: Option<f64>,
    pub(crate) max: Option<f64>,
    pub(crate) margin: Option<f64>,
    pub(crate) by: Option<String>,
    pub(crate) alpha: f64,
    pub(crate) method: Option<String>,
    pub(crate) warn: bool,
}

/// The child's output: the decision record, verdict and summary.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct GateJobResult {
    pub(crate) record: Vec<u8>,
    pub(crate) verdict: String,
    pub(crate) summary: String,
}

impl GateJobRule {
    pub(super) fn of(gate: &Gate) -> Self {
        Self {
            checks: gate
                .checks
                .iter()
                .map(|(name, check)| GateJobCheck {
                    name: name.to_string(),
                    metric: check.metric.clone(),
                    stat: check.stat.clone(),
                    lower_is_better: check.goal == pipeline::Goal::Min,
                    min: check.min,
                    max: check.max,
                    margin: check.margin,
                    by: check.by.clone(),
                    alpha: check.alpha,
                    method: check.method.clone(),
                    warn: check.on_fail == pipeline::OnFail::Warn,
                })
                .collect(),
            correct: match gate.correct {
                pipeline::Correction::Holm => "holm",
                pipeline::Correction::Bh => "bh",
                pipeline::Correction::None => "none",
            }
            .to_owned(),
            absolute_if_none: gate
                .against
                .as_ref()
                .is_none_or(|against| against.if_none == pipeline::IfNone::Absolute),
            stored: gate.against.as_ref().is_some_and(|against| against.stored_allow),
        }
    }
}

/// Runs the statistics in a child process with its own resource limits, because the rows are
/// untrusted user data.
pub(super) async fn ask(program: &Path, job: Box<GateJob>) -> Result<GateJobResult, String> {
    let mut child = tokio::process::Command::new(program)
        .arg("__gate")
        .env_clear()
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .map_err(|error| format!("failed to start the gate process: {error}"))?;
    let (stdin, stdout) = (child.stdin.take(), child.stdout.take());
    let (Some(mut stdin), Some(mut stdout)) = (stdin, stdout) else {
        return Err("the gate process has no stdin or stdout pipe".to_owned());
    };
    let input = encode(&job);
    // Free the rows now; the child may run for minutes.
    drop(job);
    let talk = async {
        let write = async move {
            let written = stdin.write_all(&input).await;
            drop((stdin, input));
            written
        };
        let mut output = Vec::new();
        let (written, read) = tokio::join!(write, stdout.read_to_end(&mut output));
        written.and(read.map(drop)).map(|()| output)
    };
    let output = tokio::time::timeout(CHILD_TIMEOUT, talk)
        .await
        .map_err(|_| {
            format!("timed out after {} s computing the gate's statistics", CHILD_TIMEOUT.as_secs())
        })?
        .map_err(|error| format!("failed to communicate with the gate process: {error}"));
    let ended = child
        .wait_with_output()
        .await
        .map_err(|error| format!("failed to wait for the gate process: {error}"))?;
    let output = output?;
    if !ended.status.success() {
        let stderr = String::from_utf8_lossy(&ended.stderr);
        return Err(format!("the gate process exited with {}: {}", ended.status, stderr.trim()));
    }
    decode::<Result<GateJobResult, String>>("a gate's answer", &output)
        .map_err(|error| error.to_string())?
}

/// Entry point of the gate's child process. Returns the exit code.
pub fn gate_child_main() -> i32 {
    // Continue even if a limit cannot be set: the parent still enforces its timeout.
    let _ = setrlimit(Resource::RLIMIT_AS, MEMORY_BYTES_MAX, MEMORY_BYTES_MAX);
    let _ = setrlimit(Resource::RLIMIT_CPU, CPU_SECONDS_MAX, CPU_SECONDS_MAX);
    let _ = setrlimit(Resource::RLIMIT_CORE, 0, 0);
    let mut input = Vec::new();
    if std::io::stdin().take(INPUT_BYTES_MAX).read_to_end(&mut input).is_err() {
        return 74;
    }
    let answer = decode::<GateJob>("a gate's job", &input)
        .map_err(|error| error.to_string())
        .and_then(|job| judge(&job));
    match std::io::stdout().write_all(&encode(&answer)) {
        Ok(()) => 0,
        Err(_) => 74,
    }
}

fn judge(job: &GateJob) -> Result<GateJobResult, String> {
    let spec = spec(&job.rule)?;
    let options = ResultsOptions {
        id: job.id.clone(),
        error_rows: match job.error_rows.as_str() {
            "drop" => ErrorRows::Drop,
            "fail" => ErrorRows::Fail,
            _ => ErrorRows::Zero,
        },
        missing: job.missing_at_most.map_or(Missing::Refuse, Missing::DropUpTo),
        ..ResultsOptions::default()
    };
    let candidate = side(&job.candidate, &options);
    let champion = match &job.champion {
        None => Against::Nothing,
        Some(Err(reason)) => Against::Broken(reason.clone()),
        Some(Ok(champion)) => Against::Model(side(champion, &options)),
    };
    let input = GateInput {
        spec: &spec,
        candidate: &candidate,
        champion: &champion,
        anchor: &Against::Nothing,
        seed: job.seed,
        set_uses: job.set_uses,
    };
    let record = decide(&input).map_err(|error| error.to_string())?;
    Ok(GateJobResult {
        verdict: record.verdict.to_string(),
        summary: summary(&record),
        record: record.to_bytes(),
    })
}

fn side(job: &GateSideInput, options: &ResultsOptions) -> Side {
    let files: Vec<(&str, &[u8])> =
        job.files.iter().map(|(name, bytes)| (name.as_str(), bytes.as_slice())).collect();
    Side {
        label: job.label.clone(),
        model: job.model.clone(),
        evaluation_key: job.evaluation_key.clone(),
        results: parse(&files, options).map_err(|error| error.to_string()),
    }
}

fn spec(rule: &GateJobRule) -> Result<GateSpec, String> {
    let checks = rule
        .checks
        .iter()
        .map(|check| {
            Ok(CheckSpec {
                name: check.name.clone(),
                metric: check.metric.clone(),
                stat: check
                    .stat
                    .parse()
                    .map_err(|error| format!("check {}: {error}", check.name))?,
                goal: if check.lower_is_better { Goal::Min } else { Goal::Max },
                min: check.min,
                max: check.max,
                margin: check.margin,
                by: check.by.clone(),
                alpha: Some(check.alpha),
                method: check
                    .method
                    .as_ref()
                    .map(|method| method.parse())
                    .transpose()
                    .map_err(|error| format!("check {}: {error}", check.name))?,
                on_fail: if check.warn { OnFail::Warn } else { OnFail::Reject },
            })
        })
        .collect::<Result<Vec<_>, String>>()?;
    Ok(GateSpec {
        checks,
        correct: match rule.correct.as_str() {
            "bh" => Correction::Bh,
            "none" => Correction::None,
            _ => Correction::Holm,
        },
        if_none: if rule.absolute_if_none { IfNone::Absolute } else { IfNone::CannotTest },
        stored: rule.stored,
        ..GateSpec::default()
    })
}

/// Returns a one-line explanation of the verdict, for lists and events.
///
/// One failed condition is enough to explain a failure. A pass needs all conditions, so it shows
/// the most informative ones: the comparison with the champion, then an absolute bound.
fn summary(record: &DecisionRecord) -> String {
    let decisive: Vec<(&CheckRecord, &ConditionRecord)> = record
        .checks
        .iter()
        .filter(|check| check.on_fail == OnFail::Reject)
        .flat_map(|check| check.conditions.iter().map(move |condition| (check, condition)))
        .filter(|(_, condition)| condition.verdict == record.verdict)
        .collect();
    let first = |compared: bool| {
        let is_compared = |kind: ConditionKind| {
            matches!(kind, ConditionKind::Margin | ConditionKind::AnchorMargin)
        };
        decisive.iter().find(|(_, condition)| is_compared(condition.kind) == compared)
    };
    let told = match record.verdict {
        Verdict::Pass => [first(true), first(false)],
        Verdict::Fail | Verdict::Inconclusive | Verdict::CannotTest => [decisive.first(), None],
    };
    let told = told.into_iter().flatten().map(|(check, condition)| {
        // With `by`, the figures cover only one slice of the examples, so name it.
        let slice =
            condition.slice.as_ref().map_or_else(String::new, |slice| format!(" [{slice}]"));
        format!("{}{slice}: {}", check.name, condition.reason)
    });
    let told: Vec<String> = told.collect();
    match (told.is_empty(), record.reasons.first()) {
        (true, Some(reason)) => reason.clone(),
        _ => told.join("; "),
    }
}

#[cfg(test)]
mod tests {
    use runyard_evaluation::gate::MethodName;

    use super::*;

    /// Returns the rows of a model that gets every `nth` of 899 examples wrong.
    fn side(label: &str, nth: usize) -> GateSideInput {
        let row = |i: usize| {
            let predicted = if i.is_multiple_of(nth) { 99 } else { i % 10 };
            let half = if i.is_multiple_of(2) { "even" } else { "odd" };
            format!("e{i:04},{},{predicted},{half}\n", i % 10)
        };
        let rows: String = (0..899).map(row).collect();
        GateSideInput {
            label: label.into(),
            model: label.into(),
            evaluation_key: "eval".into(),
            files: vec![("rows.csv".into(), format!("id,y_true,y_pred,half\n{rows}").into_bytes())],
        }
    }

    /// Returns the verdict and summary of a gate that warns below 99%, and requires 80% and at most
    /// two points less than the champion.
    fn told(
        candidate: GateSideInput,
        champion: Option<GateSideInput>,
        by: Option<&str>,
    ) -> (String, String) {
        let check = |name: &str, min, margin, warn| GateJobCheck {
            name: name.into(),
            metric: "correct".into(),
            stat: "mean".into(),
            lower_is_better: false,
            min: Some(min),
            max: None,
            margin,
            by: by.map(str::to_owned),
            alpha: 0.05,
            method: None,
            warn,
        };
        let rule = GateJobRule {
            checks: vec![
                check("hope", 0.99, None, true),
                check("accuracy", 0.80, Some(0.02), false),
            ],
            correct: "none".into(),
            absolute_if_none: true,
            stored: false,
        };
        let job = GateJob {
            rule,
            id: None,
            error_rows: "zero".into(),
            missing_at_most: None,
            candidate,
            champion: champion.map(Ok),
            seed: 7,
            set_uses: 0,
        };
        let answer = judge(&job).expect("a valid rule");
        (answer.verdict, answer.summary)
    }

    #[test]
    fn gate_summary_lists_all_checks_on_pass_and_deciding_check_on_failure() {
        let (verdict, alone) = told(side("digits-1", 20), None, None);
        assert_eq!(verdict, "pass", "{alone}");
        assert!(alone.starts_with("accuracy: the value is 94.99 % ("), "{alone}");
        assert!(alone.ends_with("): at least 80.00 %"), "{alone}");

        let (verdict, better) = told(side("digits-2", 60), Some(side("digits@1", 20)), None);
        assert_eq!(verdict, "pass", "{better}");
        assert!(better.starts_with("accuracy: the difference is +3.34 pt ("), "{better}");
        let both = "by the margin of 2.00 pt; accuracy: the value is 98.33 % (";
        assert!(better.contains(both) && better.ends_with("): at least 80.00 %"), "{better}");

        let (verdict, worse) = told(side("digits-3", 7), Some(side("digits@2", 60)), None);
        assert_eq!(verdict, "fail", "{worse}");
        assert!(worse.starts_with("accuracy: the difference is -12.68 pt ("), "{worse}");

        let (verdict, half) = told(side("digits-4", 4), None, Some("half"));
        assert_eq!(verdict, "fail", "{half}");
        assert!(half.starts_with("accuracy [even]: the value is 50.00 % ("), "{half}");
    }

    #[test]
    fn gate_evaluator_supports_every_pipeline_method() {
        for method in runyard_pipeline::METHODS {
            assert!(method.parse::<MethodName>().is_ok(), "{method}");
        }
    }
}
