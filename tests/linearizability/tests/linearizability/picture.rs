//! Parses histories drawn as text. `histories/README.md` describes the notation.

use runyard_linearizability::runyard::RunState;
use runyard_linearizability::{Call, CallOutcome, CallResponse, History, HistoryEvent};

/// The alias used in all pictures.
const ALIAS: &str = "digits@champion";

/// A non-linearizable history and its closest valid variant.
pub(crate) struct Case {
    pub(crate) title: String,
    pub(crate) bad: Picture,
    pub(crate) good: Picture,
}

pub(crate) struct Picture {
    pub(crate) history: History,
    /// Index of the operation that cannot be linearized.
    pub(crate) culprit: Option<usize>,
}

pub(crate) fn cases(text: &str) -> Vec<Case> {
    let parts = text.split("# ").skip(1);
    let case = |part: &str| {
        let (title, pictures) = part.split_once('\n').expect("a title has its line");
        let (bad, good) = pictures.split_once("but\n").expect("a bad one has a relative");
        Case { title: title.into(), bad: Picture::parse(bad), good: Picture::parse(good) }
    };
    parts.map(case).collect()
}

impl Picture {
    pub(crate) fn parse(text: &str) -> Self {
        let mut drawn = Vec::new();
        for (client, row) in text.lines().enumerate() {
            for (from, _) in row.match_indices('[') {
                let rest = &row[from + 1..];
                let length = rest.find([']', '?', '~']).unwrap_or_else(|| panic!("no end: {row}"));
                let (words, end) = (&rest[..length], &rest[length..]);
                let (call, answer) = operation(&words.split_whitespace().collect::<Vec<_>>());
                let at_ns = (from + 1 + length) as u64;
                let end_of_call = match &end[..1] {
                    "?" => CallOutcome::Unknown { why: String::new() },
                    "~" => CallOutcome::Failed { why: String::new() },
                    _ => CallOutcome::Answered { at_ns, answer: answer.expect("it was answered") },
                };
                let event = HistoryEvent {
                    client: client as u32,
                    call,
                    called_at_ns: from as u64,
                    end: end_of_call,
                };
                drawn.push((event, end[1..].starts_with('!')));
            }
        }
        drawn.sort_by_key(|(event, _)| event.called_at_ns);
        let culprit = drawn.iter().position(|(_, is_culprit)| *is_culprit);
        let events = drawn.into_iter().map(|(event, _)| event).collect();
        Self { history: History { events }, culprit }
    }
}

fn operation(words: &[&str]) -> (Call, Option<CallResponse>) {
    let number = |text: &str| text.parse().unwrap_or_else(|_| panic!("no number: {words:?}"));
    let revision = |text: &str| number(text.strip_prefix('@').expect("a revision"));
    let moved = |rest: &[&str]| match rest {
        [] => CallResponse::Moved { revision: None },
        ["no"] => CallResponse::Conflict,
        ["none"] => CallResponse::NotFound,
        [at] => CallResponse::Moved { revision: Some(revision(at)) },
        _ => panic!("too much: {words:?}"),
    };
    let (alias, name) = (ALIAS.to_owned(), |text: &str| text.to_owned());
    match words {
        ["set", version, rest @ ..] => {
            (Call::SetAlias { alias, version: Some(number(version)) }, Some(moved(rest)))
        }
        ["remove", rest @ ..] => (Call::SetAlias { alias, version: None }, Some(moved(rest))),
        ["cas", expected, version, rest @ ..] => {
            let (expected_revision, version) = (revision(expected), Some(number(version)));
            (Call::CompareAndSet { alias, expected_revision, version }, Some(moved(rest)))
        }
        ["read", "none"] => {
            (Call::ReadAlias { alias }, Some(CallResponse::Alias { version: None, revision: None }))
        }
        ["read", version, rest @ ..] => {
            let revision = rest.first().map(|at| revision(at));
            let answer = CallResponse::Alias { version: Some(number(version)), revision };
            (Call::ReadAlias { alias }, Some(answer))
        }
        ["submit", key, rest @ ..] => {
            let (key, request) = key.split_once('/').unwrap_or((key, "digits"));
            let answer = rest.first().map(|word| match *word {
                "no" => CallResponse::Conflict,
                run => CallResponse::Submitted { run: name(run) },
            });
            (Call::Submit { key: name(key), request: name(request) }, answer)
        }
        ["cancel", run, rest @ ..] => {
            let answer = match rest {
                [] => CallResponse::Cancelled,
                ["ended"] => CallResponse::Ended,
                ["none"] => CallResponse::NotFound,
                _ => panic!("too much: {words:?}"),
            };
            (Call::Cancel { run: name(run) }, Some(answer))
        }
        ["see", run, "none"] => (Call::ReadRun { run: name(run) }, Some(CallResponse::NotFound)),
        ["see", run, key, state] => {
            let answer = CallResponse::Run { key: name(key), state: state_of(state) };
            (Call::ReadRun { run: name(run) }, Some(answer))
        }
        _ => panic!("no operation: {words:?}"),
    }
}

fn state_of(word: &str) -> RunState {
    let all = [
        RunState::Queued,
        RunState::Running,
        RunState::Stopping,
        RunState::Succeeded,
        RunState::Failed,
        RunState::Error,
        RunState::Cancelled,
    ];
    all.into_iter().find(|state| state.to_string() == word).expect("a state")
}
