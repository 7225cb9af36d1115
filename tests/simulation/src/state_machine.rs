//! Adapts the real state to the consensus state machine interface.

use std::sync::{Arc, Mutex, PoisonError};

use runyard_consensus::{CannotApply, RestoreError, SnapshotSerializer, StateMachine};
use runyard_state::{ApplyResult, Command, Entry, STATE_VERSION, State};
use runyard_types::{DurationMs, decode, encode};

use crate::command_coverage::variant_name;
use crate::secrets;
use crate::world::trace;

/// A log entry as applied by one peer.
#[derive(Debug, Clone)]
pub(crate) struct AppliedEntry {
    pub(crate) index: u64,
    pub(crate) commands: Vec<AppliedCommand>,
    /// The state after the entry.
    pub(crate) state: State,
}

/// One command of an entry, with its result and the states around it.
#[derive(Debug, Clone)]
pub(crate) struct AppliedCommand {
    pub(crate) command: Command,
    pub(crate) result: ApplyResult,
    pub(crate) before: State,
    pub(crate) after: State,
}

impl AppliedEntry {
    pub(crate) fn accepted(&self) -> impl Iterator<Item = &AppliedCommand> {
        self.commands.iter().filter(|applied| applied.result.outcome.is_ok())
    }

    /// Prints the entry's errors and events to the trace.
    pub(crate) fn tell(&self, now: u64) {
        for applied in &self.commands {
            let (index, name) = (self.index, variant_name(applied.change()));
            if let Err(refusal) = &applied.result.outcome {
                trace(now, &format_args!("entry {index} {name} refused: {refusal}"));
            }
            for event in &applied.result.events {
                trace(now, &format_args!("entry {index} {name}: {:?}", event.kind));
            }
        }
    }
}

impl AppliedCommand {
    /// Returns the command without its idempotency key.
    pub(crate) fn change(&self) -> &Command {
        match &self.command {
            Command::Once(once) => &once.command,
            change => change,
        }
    }
}

/// The entries applied since the last call to `take`.
#[derive(Debug, Clone, Default)]
pub(crate) struct ApplyJournal(Arc<Mutex<Vec<AppliedEntry>>>);

impl ApplyJournal {
    pub(crate) fn take(&self) -> Vec<AppliedEntry> {
        std::mem::take(&mut *self.0.lock().unwrap_or_else(PoisonError::into_inner))
    }

    fn add(&self, record: AppliedEntry) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).push(record);
    }
}

/// Applies entries to the real state.
#[derive(Debug)]
pub(crate) struct SimStateMachine {
    pub(crate) state: State,
    pub(crate) index: u64,
    pub(crate) journal: ApplyJournal,
    /// The newest state version that the binary supports.
    knows: u32,
    /// The admitted entry that is applied next.
    next: Option<Entry>,
}

impl SimStateMachine {
    pub(crate) fn new(journal: ApplyJournal, knows: u32) -> Self {
        Self { state: first_state(), index: 0, journal, knows, next: None }
    }
}

/// Returns a cluster's initial state, with limits low enough to be reached within minutes.
pub(crate) fn first_state() -> State {
    let mut state = State::default();
    state.limits.events = 600;
    state.limits.events_kept = 100;
    // Shorter than the maximum key age, so that retention must depend on the key's own timestamp.
    state.limits.idempotency_key_ttl = DurationMs(60_000);
    state.limits.idempotency_key_age_max = DurationMs(600_000);
    state
}

/// Encodes the state after entry `index` as a snapshot.
pub(crate) fn serialise(index: u64, state: &State) -> Vec<u8> {
    let bytes = encode(&(index, state));
    secrets::assert_hidden("a snapshot", &bytes);
    bytes
}

impl StateMachine for SimStateMachine {
    type Reply = Vec<ApplyResult>;

    fn admit(&mut self, _index: u64, data: &[u8]) -> Result<(), CannotApply> {
        let unreadable = |error: &dyn std::error::Error| CannotApply(error.to_string());
        let entry: Entry = decode("a log entry", data).map_err(|error| unreadable(&error))?;
        let needed = entry.min_version.max(self.state.version);
        if needed > self.knows {
            return Err(CannotApply(format!("it needs state version {needed}")));
        }
        self.next = Some(entry);
        Ok(())
    }

    fn apply(&mut self, index: u64, _data: &[u8]) -> Vec<ApplyResult> {
        crate::planted::run_as(self.knows == STATE_VERSION);
        self.index = index;
        let Some(entry) = self.next.take() else { return Vec::new() };
        let mut at = entry.at;
        let apply = |command: Command| {
            let before = self.state.clone();
            let result = self.state.apply(index, at, command.clone());
            // The entry's time delta applies once, with its first command.
            at.delta = DurationMs::ZERO;
            AppliedCommand { command, result, before, after: self.state.clone() }
        };
        let commands = Vec::from_iter(entry.commands.into_iter().map(apply));

        let results = commands.iter().map(|applied| applied.result.clone()).collect();
        self.journal.add(AppliedEntry { index, commands, state: self.state.clone() });
        results
    }

    fn snapshot(&self) -> SnapshotSerializer {
        let (state, index) = (self.state.clone(), self.index);
        Box::new(move || serialise(index, &state))
    }

    fn restore(&mut self, bytes: &[u8]) -> Result<(), RestoreError> {
        let form: (u64, State) =
            decode("a snapshot", bytes).map_err(|error| RestoreError(error.to_string()))?;
        if form.1.version > self.knows {
            return Err(RestoreError(format!("the state has version {}", form.1.version)));
        }
        (self.index, self.state) = form;
        Ok(())
    }
}
