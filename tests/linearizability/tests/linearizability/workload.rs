//! Generates histories of any length, valid by construction, by simulating clients and a service.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};

use runyard_linearizability::runyard::RunState;
use runyard_linearizability::{Call, CallOutcome, CallResponse, History, HistoryEvent};

use crate::dice::Dice;

const MS: u64 = 1_000_000;
const VERSIONS: u64 = 5;
/// Length of the leaderless period in the middle of a history.
const OUTAGE_NS: u64 = 1_500 * MS;

/// Parameters of the clients' workload.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Workload {
    pub(crate) seed: u64,
    pub(crate) seconds: u64,
    pub(crate) clients: u32,
    pub(crate) calls_per_second: u64,
    pub(crate) aliases: u64,
    /// Whether the service reports revisions. Without them, a linearization is harder to find.
    pub(crate) tells_revisions: bool,
}

/// A scheduled event: a call starts, takes effect, or returns.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Step {
    Call(u32),
    Effect(usize),
    Answer(usize),
}

/// A sequential implementation of the service.
#[derive(Debug, Default)]
struct Service {
    index: u64,
    aliases: BTreeMap<String, (u64, u64)>,
    runs: BTreeMap<String, (String, RunState)>,
    keys: BTreeMap<String, String>,
}

impl Service {
    fn ask(&mut self, call: &Call, dice: &mut Dice) -> CallResponse {
        self.index += 1 + dice.below(3);
        let revision = Some(self.index);
        match call {
            Call::SetAlias { alias, version: Some(version) } => {
                self.aliases.insert(alias.clone(), (*version, self.index));
                CallResponse::Moved { revision }
            }
            Call::SetAlias { alias, version: None } => match self.aliases.remove(alias) {
                Some(_) => CallResponse::Moved { revision },
                None => CallResponse::NotFound,
            },
            Call::CompareAndSet { alias, expected_revision, version } => {
                if self.aliases.get(alias).map_or(0, |(_, at)| *at) != *expected_revision {
                    return CallResponse::Conflict;
                }
                self.aliases.insert(alias.clone(), (version.unwrap_or(1), self.index));
                CallResponse::Moved { revision }
            }
            Call::ReadAlias { alias } => match self.aliases.get(alias) {
                Some((version, at)) => {
                    CallResponse::Alias { version: Some(*version), revision: Some(*at) }
                }
                None => CallResponse::Alias { version: None, revision: None },
            },
            Call::Submit { key, .. } => {
                let next = format!("digits-{}", self.runs.len() + 1);
                let run = self.keys.entry(key.clone()).or_insert(next).clone();
                self.runs.entry(run.clone()).or_insert((key.clone(), RunState::Queued));
                CallResponse::Submitted { run }
            }
            Call::Cancel { run } => match self.runs.get_mut(run) {
                None => CallResponse::NotFound,
                Some((_, state @ (RunState::Queued | RunState::Running))) => {
                    *state = RunState::Cancelled;
                    CallResponse::Cancelled
                }
                Some(_) => CallResponse::Ended,
            },
            Call::ReadRun { run } => match self.runs.get_mut(run) {
                None => CallResponse::NotFound,
                Some((key, state)) => {
                    if dice.percent(30) {
                        *state = match *state {
                            RunState::Queued => RunState::Running,
                            RunState::Running => RunState::Succeeded,
                            other => other,
                        };
                    }
                    CallResponse::Run { key: key.clone(), state: *state }
                }
            },
        }
    }
}

/// Run names and alias revisions that any client has seen.
#[derive(Debug, Default)]
struct Known {
    runs: Vec<String>,
    revisions: BTreeMap<String, u64>,
}

impl Workload {
    fn call(&self, known: &Known, number: usize, dice: &mut Dice) -> Call {
        let alias = format!("digits@alias-{}", dice.below(self.aliases));
        let version = Some(1 + dice.below(VERSIONS));
        let run = known.runs.len().checked_sub(1 + dice.below(8) as usize);
        match (dice.below(100), run.map(|at| known.runs[at].clone())) {
            (0..25, _) => Call::SetAlias { alias, version },
            (25..40, _) if self.tells_revisions => {
                let expected_revision = known.revisions.get(&alias).copied().unwrap_or(0);
                Call::CompareAndSet { alias, expected_revision, version }
            }
            (40..60, _) => Call::ReadAlias { alias },
            (60..70, Some(run)) => Call::Cancel { run },
            (70..85, Some(run)) => Call::ReadRun { run },
            _ => Call::Submit { key: format!("key-{number}"), request: "digits".into() },
        }
    }

    /// Runs the workload and returns its history.
    pub(crate) fn play(&self) -> History {
        let mut dice = Dice(self.seed);
        let (mut service, mut known) = (Service::default(), Known::default());
        let (mut events, mut answers) = (Vec::<HistoryEvent>::new(), BTreeMap::new());
        let pause = 2 * u64::from(self.clients) * 1_000 * MS / self.calls_per_second;
        let (end, outage) = (self.seconds * 1_000 * MS, self.seconds * 500 * MS);
        let mut agenda: BinaryHeap<Reverse<(u64, Step)>> = (0..self.clients)
            .map(|client| Reverse((dice.below(pause), Step::Call(client))))
            .collect();
        while let Some(Reverse((now, step))) = agenda.pop() {
            match step {
                Step::Call(_) if now >= end => {}
                Step::Call(client) => {
                    let (number, call) = (events.len(), self.call(&known, events.len(), &mut dice));
                    let is_out = (outage..outage + OUTAGE_NS).contains(&now);
                    let is_lost = dice.percent(if is_out { 40 } else { 0 });
                    let begin = if is_out { outage + OUTAGE_NS } else { now };
                    let effect = begin + 1 + dice.below(5 * MS);
                    let answer = effect + 1 + dice.below(5 * MS);
                    let end = CallOutcome::Unknown { why: "the connection was lost".into() };
                    events.push(HistoryEvent { client, call, called_at_ns: now, end });
                    if !is_lost {
                        agenda.push(Reverse((effect, Step::Effect(number))));
                        agenda.push(Reverse((answer, Step::Answer(number))));
                    } else if dice.percent(50) {
                        // The call takes effect long after its client gave up.
                        let late = effect + dice.below(1_000 * MS);
                        agenda.push(Reverse((late, Step::Effect(number))));
                    }
                    let next = if is_lost { now + 500 * MS } else { answer };
                    agenda.push(Reverse((next + dice.below(pause), Step::Call(client))));
                }
                Step::Effect(number) => {
                    let answer = service.ask(&events[number].call, &mut dice);
                    answers.insert(number, answer);
                }
                Step::Answer(number) => {
                    let Some(mut answer) = answers.remove(&number) else { continue };
                    match (&events[number].call, &mut answer) {
                        (_, CallResponse::Submitted { run }) => known.runs.push(run.clone()),
                        (
                            Call::ReadAlias { alias } | Call::SetAlias { alias, .. },
                            CallResponse::Alias { revision, .. } | CallResponse::Moved { revision },
                        ) => {
                            known.revisions.insert(alias.clone(), revision.unwrap_or(0));
                            *revision = revision.filter(|_| self.tells_revisions);
                        }
                        _ => {}
                    }
                    events[number].end = CallOutcome::Answered { at_ns: now, answer };
                }
            }
        }
        History { events }
    }
}
