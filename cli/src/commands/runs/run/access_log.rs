//! Shortens the access log that a server adds to its evaluation's output. `runyard logs` has all of it.

use std::collections::BTreeMap;

use runyard_proto::v1;
use runyard_text::server_request_status;

/// How many successful requests are shown of each evaluation, and how many others.
const SUCCESSES_SHOWN_MAX: u64 = 3;
const FAILURES_SHOWN_MAX: u64 = 20;
/// A longer line is no entry of an access log, and is passed on without waiting for its end.
const LINE_BYTES_MAX: usize = 4 << 10;

/// Leaves out all but the first lines for requests. All other output stays.
#[derive(Debug)]
pub(super) struct AccessLogFilter {
    /// The keys of the run's stages that are no evaluation, each without a task's index.
    other_stages: Vec<String>,
    workers: BTreeMap<String, WorkerLog>,
}

#[derive(Debug, Default)]
struct WorkerLog {
    incomplete_line: Vec<u8>,
    successes: u64,
    failures: u64,
}

impl AccessLogFilter {
    /// Stages that are added later evaluate a baseline, so they are filtered too.
    pub(super) fn new(run: &v1::Run) -> Self {
        let others = run.stages.iter().filter(|stage| stage.kind != "evaluation");
        let other_stages = others.map(|stage| format!("{}/{}", run.name, stage.name)).collect();
        Self { other_stages, workers: BTreeMap::new() }
    }

    pub(super) fn filter(&mut self, record: &mut v1::LogRecord) {
        let attempt = record.worker.rsplit_once(':').map_or(record.worker.as_str(), |it| it.0);
        let task = attempt.rsplit_once('.').map_or(attempt, |(task, _)| task);
        if self.other_stages.iter().any(|stage| task.split('[').next() == Some(stage)) {
            return;
        }

        let log = self.workers.entry(record.worker.clone()).or_default();
        let data = [std::mem::take(&mut log.incomplete_line), record.data.to_vec()].concat();
        let mut shown = Vec::new();
        for line in data.split_inclusive(|byte| *byte == b'\n') {
            let is_whole = line.ends_with(b"\n");
            if !is_whole && !record.end && line.len() <= LINE_BYTES_MAX {
                log.incomplete_line = line.to_vec();
                continue;
            }
            let status =
                if is_whole { server_request_status(&String::from_utf8_lossy(line)) } else { None };
            let is_shown = match status {
                None => true,
                Some(200..300) => {
                    log.successes += 1;
                    log.successes <= SUCCESSES_SHOWN_MAX
                }
                Some(_) => {
                    log.failures += 1;
                    log.failures <= FAILURES_SHOWN_MAX
                }
            };
            if is_shown {
                shown.extend_from_slice(line);
            }
        }

        for (hidden, noun) in [
            (log.successes.saturating_sub(SUCCESSES_SHOWN_MAX), "more successful request"),
            (log.failures.saturating_sub(FAILURES_SHOWN_MAX), "more failed request"),
        ] {
            if record.end && hidden > 0 {
                shown.extend(shown.last().is_some_and(|byte| *byte != b'\n').then_some(b'\n'));
                let hidden = runyard_output::count(hidden, noun);
                shown.extend(format!("… {hidden}; `runyard logs {task}` shows them\n").bytes());
            }
        }
        record.data = shown.into();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_later_requests_of_an_evaluation_are_hidden() {
        let success = "server | INFO: 127.0.0.1:500 - \"POST /predict HTTP/1.1\" 200 OK\n";
        let failure = "server | ::1 - - \"POST /predict HTTP/1.1\" 500 200\n";
        let errors = failure.repeat(20) + "Traceback:\n7 of 9";
        let bentoml = "server | (scheme=http,method=POST,path=/f) (status=200,length=3) 1.2ms\n";
        let log = [&success.repeat(5), bentoml, failure, &errors].concat();

        let stage = |name: &str, kind: &str| v1::Stage {
            name: name.into(),
            kind: kind.into(),
            ..Default::default()
        };
        let stages = vec![stage("train", "task"), stage("eval", "evaluation")];
        let mut filter =
            AccessLogFilter::new(&v1::Run { name: "t-2".into(), stages, ..Default::default() });
        let mut shown = |worker: &str| {
            let parts = log.as_bytes().chunks(7).map(|part| (part, false)).chain([(&[][..], true)]);
            let parts = parts.flat_map(|(data, end)| {
                let (worker, data) = (worker.into(), data.to_vec().into());
                let mut record = v1::LogRecord { worker, data, end, ..Default::default() };
                filter.filter(&mut record);
                record.data.to_vec()
            });
            String::from_utf8(parts.collect()).expect("is text")
        };

        let note = "… 3 more successful requests; `runyard logs t-2/eval` shows them\n\
                    … 1 more failed request; `runyard logs t-2/eval` shows them";
        assert_eq!(shown("t-2/eval.1:0"), format!("{}{errors}\n{note}\n", success.repeat(3)));
        assert_eq!(shown("t-2/train[2].1:0"), log);
    }
}
