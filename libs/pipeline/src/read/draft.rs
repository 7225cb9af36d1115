//! The output of the first pass: draft stages with the source spans that the second pass needs.

use std::collections::BTreeMap;
use std::ops::Range;

use runyard_types::{Name, PipelineName, StageName};

use crate::model::{
    CheckLimit, Concurrency, Experiments, Notify, OverlapMatch, Param, SecretName, Stage, Triggers,
};

/// A parsed file whose references have not been resolved yet.
#[derive(Debug, Default)]
pub(crate) struct PipelineDraft {
    pub(crate) name: Option<PipelineName>,
    pub(crate) params: BTreeMap<Name, (Param, Range<usize>)>,
    /// The names of all declared parameters, including those whose declarations were invalid.
    pub(crate) param_names: Vec<(Name, Range<usize>)>,
    /// The secrets declared at the top level of the file.
    pub(crate) secrets: BTreeMap<SecretName, Range<usize>>,
    /// The stages, in file order.
    pub(crate) stages: Vec<StageDraft>,
    pub(crate) triggers: Triggers,
    /// The `concurrency:` block, with the span of its `group`.
    pub(crate) concurrency: Option<(Concurrency, Range<usize>)>,
    pub(crate) experiments: Experiments,
    pub(crate) notify: Vec<Notify>,
    /// The secrets that `notify:` uses, each with the span of its first mention.
    pub(crate) notify_secrets: BTreeMap<SecretName, Range<usize>>,
}

/// A parsed stage whose references have not been resolved yet.
#[derive(Debug)]
pub(crate) struct StageDraft {
    pub(crate) stage: Stage,
    /// The span of the stage's key.
    pub(crate) span: Range<usize>,
    pub(crate) links: Vec<StageLink>,
    pub(crate) overlap: Vec<OverlapDraft>,
    /// The value of `seeds:`.
    pub(crate) seeds: Option<u32>,
    /// The deploy stage under `server:`.
    pub(crate) server: Option<StageName>,
    /// The inputs whose versions or files are chosen, each with a parameter that chooses it.
    pub(crate) chosen_inputs: Vec<(Name, Name)>,
    pub(crate) spans: BTreeMap<StagePart, Range<usize>>,
}

impl StageDraft {
    /// Returns a stage that has no settings yet.
    pub(super) fn new(
        name: StageName,
        span: Range<usize>,
        spans: BTreeMap<StagePart, Range<usize>>,
    ) -> Self {
        Self {
            stage: super::stage::empty_stage(name),
            span,
            links: Vec::new(),
            overlap: Vec::new(),
            seeds: None,
            server: None,
            chosen_inputs: Vec::new(),
            spans,
        }
    }
}

/// An `overlap:` whose inputs have not been looked up yet.
#[derive(Debug)]
pub(crate) struct OverlapDraft {
    pub(crate) train: OverlapSideDraft,
    pub(crate) test: OverlapSideDraft,
    pub(crate) columns: Vec<String>,
    pub(crate) max: CheckLimit,
    pub(crate) matching: OverlapMatch,
}

/// The `train` or `test` of an `overlap:`.
#[derive(Debug)]
pub(crate) struct OverlapSideDraft {
    /// The input's name, as written.
    pub(crate) reference: String,
    pub(crate) span: Range<usize>,
    pub(crate) files: Vec<String>,
}

/// Identifies a part of a stage whose span the second pass needs.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum StagePart {
    Condition,
    Run,
    Args,
    /// A key of `args.if-false`.
    IfFalse(Name),
    Matrix,
    Tune,
    Seeds,
    Server,
    /// A part of the inline server.
    OfServer(Box<StagePart>),
    ModelDir,
    Hyperparameter(Name),
    /// An item of `test.inputs`.
    TestInput(Name),
    /// An item of `test.files`.
    TestFile(String),
    /// An item of `test.params`.
    TestParam(Name),
    GateResults,
    /// A gate's `against:`, the model or the evaluation that it compares with.
    Against,
    /// The value of a key under `against:` whose default depends on the other stages.
    AgainstKey(&'static str),
    Promote,
    /// Present if the stage or `defaults:` has `cache`.
    Cache,
    /// The value of a key of the named check.
    CheckKey(Name, &'static str),
    /// The `margin` of a gate's anchor, which is a fixed older model version.
    AnchorMargin,
    Launch,
    Checkpoint,
    /// The name under `deploy:`.
    Deployment,
    Input(Name),
    Output(Name),
    Axis(Name),
    Env(String),
    Secret(SecretName),
}

/// A reference to another stage.
#[derive(Debug, Clone)]
pub(crate) struct StageLink {
    /// The stage that is referred to.
    pub(crate) to: StageName,
    /// The output of that stage, if the reference names one.
    pub(crate) output: Option<Name>,
    /// What the reference selects, if it treats the stage as a sweep.
    pub(crate) trial_reference: Option<TrialReference>,
    pub(crate) span: Range<usize>,
    pub(crate) kind: LinkKind,
}

/// What a reference takes from a sweep's trials.
#[derive(Debug, Clone)]
pub(crate) enum TrialReference {
    BestOutput,
    BestParam(String),
    /// The best trial's value of the tuned metric.
    BestValue,
    /// This many of the best trials.
    Top(u32),
}

/// The construct in which one stage refers to another.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LinkKind {
    Needs,
    Input,
    Results,
    Promote,
    Expression,
}

impl LinkKind {
    /// Returns the verb that describes this kind of dependency in messages.
    pub(crate) fn verb(self) -> &'static str {
        match self {
            Self::Needs => "needs",
            Self::Input => "uses an output of",
            Self::Results => "checks the results of",
            Self::Promote => "promotes an output of",
            Self::Expression => "has an expression that refers to",
        }
    }
}

impl StageDraft {
    /// Returns whether the stage has `tune:`, even an invalid one.
    pub(crate) fn is_sweep(&self) -> bool {
        self.spans.contains_key(&StagePart::Tune)
    }

    /// Returns whether the stage declares an output, even an invalid one.
    pub(crate) fn declares_output(&self, name: &Name) -> bool {
        self.spans.contains_key(&StagePart::Output(name.clone()))
    }

    /// Returns the name and span of each hyperparameter, including invalid ones.
    pub(crate) fn hyperparameters(&self) -> impl Iterator<Item = (&Name, &Range<usize>)> {
        self.spans.iter().filter_map(|(part, span)| match part {
            StagePart::Hyperparameter(name) => Some((name, span)),
            _ => None,
        })
    }

    /// Returns the span of a part, falling back to the span of the stage.
    pub(crate) fn span_of(&self, part: &StagePart) -> Range<usize> {
        self.spans.get(part).unwrap_or(&self.span).clone()
    }

    /// Returns the span of the value of a check's key.
    pub(crate) fn check_key_span(&self, check: &Name, key: &'static str) -> Range<usize> {
        self.span_of(&StagePart::CheckKey(check.clone(), key))
    }
}
