//! Partitions a history by the object that each call affects.

use std::collections::BTreeMap;
use std::time::Instant;

use super::alias::{AliasCall, AliasModel, AliasResponse};
use super::numbers::{AssignRunNumber, RunNumberModel};
use super::run::{RunCall, RunModel, RunResponse, show};
use crate::check::{CheckLimits, Verdict, check_until};
use crate::history::{Call, CallOutcome, CallResponse, History, HistoryEvent};
use crate::model::Operation;

/// The operations on one object. Their IDs are indexes into the history.
#[derive(Debug)]
pub(crate) struct ObjectHistory {
    pub(crate) name: String,
    pub(crate) operations: ObjectOperations,
}

#[derive(Debug)]
pub(crate) enum ObjectOperations {
    Alias(Vec<Operation<AliasCall, AliasResponse>>),
    Run(Vec<Operation<RunCall, RunResponse>>),
    Numbers(Vec<Operation<AssignRunNumber, ()>>),
}

impl ObjectHistory {
    pub(crate) fn check(&self, limits: CheckLimits, deadline: Instant) -> Verdict<String> {
        match &self.operations {
            ObjectOperations::Alias(operations) => {
                check_until(&AliasModel, operations, limits, deadline)
                    .map(|state| state.to_string())
            }
            ObjectOperations::Run(operations) => {
                check_until(&RunModel, operations, limits, deadline).map(show)
            }
            ObjectOperations::Numbers(operations) => {
                check_until(&RunNumberModel, operations, limits, deadline)
                    .map(|last| format!("run {last} was the last"))
            }
        }
    }
}

/// Partitions a history into aliases, runs, and each pipeline's run numbers.
pub(crate) fn objects(history: &History) -> Vec<ObjectHistory> {
    let names = RunNameIndex::of(history);
    let mut aliases: BTreeMap<&str, Vec<_>> = BTreeMap::new();
    let mut runs: BTreeMap<RunIdentity<'_>, Vec<_>> = BTreeMap::new();
    let mut requests = BTreeMap::new();
    for (id, event) in history.events.iter().enumerate() {
        let is_read = matches!(event.call, Call::ReadAlias { .. } | Call::ReadRun { .. });
        let says_nothing = match event.end {
            CallOutcome::Answered { .. } => false,
            CallOutcome::Unknown { .. } => is_read,
            CallOutcome::Failed { .. } => true,
        };
        if says_nothing {
            continue;
        }
        match &event.call {
            Call::SetAlias { alias, .. }
            | Call::CompareAndSet { alias, .. }
            | Call::ReadAlias { alias } => {
                aliases.entry(alias).or_default().push(on_alias(id, event));
            }
            Call::Submit { key, request } => {
                let fresh = requests.len() as u32;
                let request = *requests.entry(request).or_insert(fresh);
                let call = RunCall::Submit { request };
                runs.entry(RunIdentity::Key(key))
                    .or_default()
                    .push(on_run(id, event, call, &names));
            }
            Call::Cancel { run } => {
                let operation = on_run(id, event, RunCall::Cancel, &names);
                runs.entry(names.owner(run)).or_default().push(operation);
            }
            Call::ReadRun { run } => {
                let operation = on_run(id, event, RunCall::Read, &names);
                runs.entry(names.owner(run)).or_default().push(operation);
            }
        }
    }
    let numbers = numbers(&runs, &names).into_iter().map(|(pipeline, operations)| ObjectHistory {
        name: format!("numbers of {pipeline}"),
        operations: ObjectOperations::Numbers(operations),
    });
    let numbers: Vec<_> = numbers.collect();
    let aliases = aliases.into_iter().map(|(alias, operations)| ObjectHistory {
        name: format!("alias {alias}"),
        operations: ObjectOperations::Alias(operations),
    });
    let runs = runs.into_iter().map(|(owner, operations)| ObjectHistory {
        name: names.describe(owner),
        operations: ObjectOperations::Run(operations),
    });
    aliases.chain(runs).chain(numbers).collect()
}

/// Maps between idempotency keys and run names. The first response that pairs them is trusted; a
/// contradicting response cannot be linearized.
#[derive(Debug, Default)]
struct RunNameIndex<'a> {
    by_key: BTreeMap<&'a str, &'a str>,
    by_run: BTreeMap<&'a str, &'a str>,
}

/// Identifies a run by its key, or by its name if no client saw the key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum RunIdentity<'a> {
    Key(&'a str),
    Name(&'a str),
}

impl<'a> RunNameIndex<'a> {
    fn of(history: &'a History) -> Self {
        let mut told: Vec<(u64, &str, &str)> = Vec::new();
        for event in &history.events {
            let CallOutcome::Answered { at_ns, answer } = &event.end else { continue };
            match (&event.call, answer) {
                (Call::Submit { key, .. }, CallResponse::Submitted { run })
                | (Call::ReadRun { run }, CallResponse::Run { key, .. }) => {
                    told.push((*at_ns, key, run))
                }
                _ => {}
            }
        }
        told.sort_unstable();
        let mut names = Self::default();
        for (_, key, run) in told {
            if !names.by_key.contains_key(key) && !names.by_run.contains_key(run) {
                names.by_key.insert(key, run);
                names.by_run.insert(run, key);
            }
        }
        names
    }

    fn owner(&self, run: &'a str) -> RunIdentity<'a> {
        self.by_run.get(run).map_or(RunIdentity::Name(run), |key| RunIdentity::Key(key))
    }

    fn agree(&self, key: &str, run: &str) -> bool {
        self.by_key.get(key) == Some(&run) && self.by_run.get(run) == Some(&key)
    }

    fn describe(&self, owner: RunIdentity<'_>) -> String {
        match owner {
            RunIdentity::Name(run) => format!("run {run}"),
            RunIdentity::Key(key) => match self.by_key.get(key) {
                Some(run) => format!("run {run} of key {key}"),
                None => format!("run of key {key}"),
            },
        }
    }
}

fn on_alias(id: usize, event: &HistoryEvent) -> Operation<AliasCall, AliasResponse> {
    let call = match &event.call {
        Call::SetAlias { version, .. } => AliasCall::Set(*version),
        Call::CompareAndSet { expected_revision, version, .. } => {
            AliasCall::CompareAndSet { expected: *expected_revision, version: *version }
        }
        Call::ReadAlias { .. }
        | Call::Submit { .. }
        | Call::Cancel { .. }
        | Call::ReadRun { .. } => AliasCall::Read,
    };
    operation(id, event, call, |answer| match answer {
        CallResponse::Moved { revision } => AliasResponse::Moved { revision: *revision },
        CallResponse::Conflict => AliasResponse::Conflict,
        CallResponse::NotFound => AliasResponse::NotFound,
        CallResponse::Alias { version, revision } => {
            AliasResponse::Is { version: *version, revision: *revision }
        }
        CallResponse::Submitted { .. }
        | CallResponse::Cancelled
        | CallResponse::Ended
        | CallResponse::Run { .. } => AliasResponse::Odd,
    })
}

fn on_run(
    id: usize,
    event: &HistoryEvent,
    call: RunCall,
    names: &RunNameIndex<'_>,
) -> Operation<RunCall, RunResponse> {
    operation(id, event, call, |answer| match (&event.call, answer) {
        (Call::Submit { key, .. }, CallResponse::Submitted { run }) if names.agree(key, run) => {
            RunResponse::Submitted
        }
        (Call::ReadRun { run }, CallResponse::Run { key, state }) if names.agree(key, run) => {
            RunResponse::Is(*state)
        }
        (Call::Submit { .. }, CallResponse::Conflict) => RunResponse::Conflict,
        (Call::Cancel { .. }, CallResponse::Cancelled) => RunResponse::Cancelled,
        (Call::Cancel { .. }, CallResponse::Ended) => RunResponse::Ended,
        (Call::Cancel { .. } | Call::ReadRun { .. }, CallResponse::NotFound) => {
            RunResponse::NotFound
        }
        _ => RunResponse::Odd,
    })
}

fn operation<C, A>(
    id: usize,
    event: &HistoryEvent,
    call: C,
    translate: impl FnOnce(&CallResponse) -> A,
) -> Operation<C, A> {
    let answer = match &event.end {
        CallOutcome::Answered { at_ns, answer } => Some((*at_ns, translate(answer))),
        CallOutcome::Unknown { .. } | CallOutcome::Failed { .. } => None,
    };
    Operation { id, call, called_at: event.called_at_ns, answer }
}

/// Derives the creation of each pipeline's runs as operations. A run is created after the first
/// submission with its key starts, and before any client observes it.
fn numbers<'a>(
    runs: &BTreeMap<RunIdentity<'a>, Vec<Operation<RunCall, RunResponse>>>,
    names: &RunNameIndex<'a>,
) -> BTreeMap<&'a str, Vec<Operation<AssignRunNumber, ()>>> {
    let mut numbers: BTreeMap<&str, Vec<_>> = BTreeMap::new();
    for (owner, operations) in runs {
        let RunIdentity::Key(key) = owner else { continue };
        let run = names.by_key.get(key).filter(|run| names.agree(key, run));
        let Some((pipeline, number)) = run.and_then(|run| run.rsplit_once('-')) else { continue };
        let Ok(number) = number.parse() else { continue };
        let submitted = operations
            .iter()
            .filter(|operation| matches!(operation.call, RunCall::Submit { .. }))
            .min_by_key(|operation| operation.called_at);
        let told = operations.iter().filter_map(|operation| match operation.answer {
            None | Some((_, RunResponse::NotFound | RunResponse::Odd)) => None,
            Some((at, _)) => Some(at),
        });
        let (Some(submitted), Some(told)) = (submitted, told.min()) else { continue };
        numbers.entry(pipeline).or_default().push(Operation {
            id: submitted.id,
            call: AssignRunNumber(number),
            called_at: submitted.called_at,
            // A run observed before it was submitted is caught by the check of the run's own
            // object.
            answer: Some((told.max(submitted.called_at), ())),
        });
    }
    numbers
}
