//! Tells a user who follows a run about the servers that take long to become ready.

use std::collections::BTreeSet;

use runyard_client::Client;
use runyard_output::{Progress, Tone, escape_controls};
use runyard_proto::v1;

use super::failure_logs::quote_log_tail;

/// Prints each result of a slow server's probes once.
#[derive(Debug)]
pub(crate) struct SlowServerNotes {
    /// The run's log is being shown. It has the output of evaluations' servers, but not of replicas.
    shows_logs: bool,
    /// By kind of stage, so that further seeds and the champion's evaluation add no note.
    shown_probes: BTreeSet<(String, String)>,
}

impl SlowServerNotes {
    pub(crate) fn new(shows_logs: bool) -> Self {
        Self { shows_logs, shown_probes: BTreeSet::new() }
    }

    /// Prints the last probe and the end of the log of each slow server that is news.
    pub(crate) async fn print_new(&mut self, client: &Client, progress: &Progress, run: &v1::Run) {
        for (stage, server) in self.take_new(run) {
            let note =
                format!("{}: the server is not ready yet: {}", stage.name, server.last_probe);
            let mut text = format!("{} {}", Tone::Waiting.glyph(), escape_controls(&note));
            if (stage.kind == "deploy" || !self.shows_logs)
                && let Some(tail) = quote_log_tail(client, &server.worker).await
            {
                text += &format!("\n{tail}");
            }
            progress.print_line(&text);
        }
    }

    fn take_new<'a>(&mut self, run: &'a v1::Run) -> Vec<(&'a v1::Stage, &'a v1::StartingServer)> {
        let servers = run.stages.iter().flat_map(|stage| {
            stage.tasks.iter().filter_map(move |task| Some((stage, task.starting_server.as_ref()?)))
        });
        let new = servers.filter(|(stage, server)| {
            server.is_slow
                && self.shown_probes.insert((stage.kind.clone(), server.last_probe.clone()))
        });
        new.collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_probe_result_is_noted_once_and_only_for_a_slow_server() {
        let mut notes = SlowServerNotes::new(false);
        let updates = [("refused", false), ("refused", true), ("refused", true), ("404", true)];
        let counts = updates.map(|(probe, is_slow)| {
            let server =
                v1::StartingServer { last_probe: probe.into(), is_slow, worker: "w".into() };
            let task = v1::Task { starting_server: Some(server), ..Default::default() };
            let stage = v1::Stage { tasks: vec![task; 2], ..Default::default() };
            notes.take_new(&v1::Run { stages: vec![stage], ..Default::default() }).len()
        });
        assert_eq!(counts, [0, 1, 0, 1]);
    }
}
