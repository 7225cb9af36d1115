//! Prints repositories: their settings, last poll, problems and trigger decisions. A decision records
//! why a commit did or did not start a run.
//!
//! In the settings, `api` is the URL of the forge's API, and `link` that of the web UI.

use runyard_errors::Result;
use runyard_output::{
    Cell, Column, Printable, RenderOptions, Table, age, count, escape_controls, json_of, time,
    wrap_with_indent,
};
use runyard_proto::v1;
use runyard_types::DurationMs;
use serde_json::Value;

use crate::commands::inspect::describe::{format_fields, short_ref};
use crate::commands::list::ListItem;

/// Printable details of a repository.
#[derive(Debug)]
pub(super) struct RepositoryView<'a> {
    pub(super) repository: &'a v1::Repository,
    /// Maximum number of decisions in the table; 0 for all. JSON always has all.
    pub(super) decision_limit: usize,
}

/// Returns the URL to which the forge sends webhooks.
pub(super) fn webhook_url(repository: &v1::Repository) -> String {
    let coordinator_url = repository.settings.as_ref().map(|settings| settings.link.as_str());
    let base = coordinator_url
        .filter(|coordinator_url| !coordinator_url.is_empty())
        .unwrap_or("https://COORDINATOR");
    escape_controls(&format!("{base}/hooks/{}/{}", repository.project, repository.name))
}

/// Returns why the repository cannot be polled, or else why a release or the default branch cannot run.
pub(super) fn first_problem(repository: &v1::Repository) -> Option<&str> {
    let problems = repository.problems.iter().map(|problem| problem.error.as_str());
    let blocked = repository.blocked.iter().filter(|blocked| blocked.affects_releases);
    problems.chain(blocked.map(|blocked| blocked.message.as_str())).next()
}

fn state(repository: &v1::Repository) -> &'static str {
    if repository.paused {
        "paused"
    } else if first_problem(repository).is_some() {
        "error"
    } else if repository.polled_ms == 0 {
        "waiting"
    } else {
        "ok"
    }
}

impl RepositoryView<'_> {
    fn decisions(&self) -> &[v1::TriggerDecision] {
        let decisions = self.repository.decisions.as_slice();
        decisions.get(..self.decision_limit).filter(|shown| !shown.is_empty()).unwrap_or(decisions)
    }

    fn header(&self, options: &RenderOptions) -> String {
        let repository = self.repository;
        let settings = repository.settings.clone().unwrap_or_default();
        let state = state(repository);
        let forge = match settings.api.as_str() {
            "" => "none (no pull requests or statuses; see --forge)".to_owned(),
            api => format!("{} ({api})", settings.forge),
        };
        let release_refs = match (settings.release.is_empty(), repository.default_branch.as_str()) {
            (false, _) => settings.release.join(", "),
            (true, "") => "the default branch".to_owned(),
            (true, branch) => format!("{branch} (the default branch)"),
        };
        let webhook = match settings.webhook_secret.as_str() {
            "" => "off".to_owned(),
            secret => format!("{} (secret {secret})", webhook_url(repository)),
        };
        let last_poll = match repository.polled_ms {
            0 => "none since the leader started".to_owned(),
            at_ms => format!("{} ago", age(options.now_ms, at_ms)),
        };
        let refs = count(repository.refs.into(), "ref");
        let pull_requests = count(repository.pull_requests.into(), "pull request");
        let undelivered = match repository.undelivered {
            0 => String::new(),
            items => format!("{} to the forge", count(items.into(), "update")),
        };

        format_fields(&[
            ("repository", repository.name.clone()),
            ("state", format!("{} {state}", runyard_output::glyph(state))),
            ("url", settings.url),
            ("forge", forge),
            ("credential", settings.credential),
            ("github app", settings.github_app),
            ("app submodules", settings.app_submodules.join(", ")),
            ("ssh key", settings.ssh_key),
            ("files", settings.files.join(", ")),
            ("release", release_refs),
            ("branch secrets", settings.branch_secrets.join(", ")),
            ("webhook", webhook),
            ("link", settings.link),
            ("added", format!("{} by {}", time(repository.added_ms), repository.added_by)),
            ("poll", format!("every {}", DurationMs(settings.poll_ms))),
            ("last poll", last_poll),
            ("tracking", format!("{refs}, {pull_requests}")),
            ("undelivered", undelivered),
        ])
    }
}

impl Printable for RepositoryView<'_> {
    fn json(&self) -> Result<Value> {
        json_of("Repository", self.repository)
    }

    fn names(&self) -> Vec<String> {
        vec![self.repository.name.clone()]
    }

    fn table(&self, options: &RenderOptions) -> Table {
        let has_one_file =
            self.repository.settings.as_ref().is_none_or(|settings| settings.files.len() < 2);
        let columns = [
            Column::new("AGE"),
            Column::new("REF"),
            Column::untruncated("COMMIT"),
            Column::new("SUBJECT"),
            Column::wide_only_if("FILE", has_one_file),
            Column::untruncated("RUN"),
            Column::new("REASON"),
        ];

        let mut table = Table::new(columns, "No commit has been handled yet.");
        for decision in self.decisions() {
            let commit: String = decision.commit.chars().take(8).collect();
            table.row([
                Cell::age(options, decision.at_ms),
                Cell::new(short_ref(&decision.r#ref)),
                Cell::with_csv(commit, escape_controls(&decision.commit)),
                Cell::new(&decision.subject),
                Cell::new(&decision.file),
                Cell::new(&decision.run),
                Cell::new(&decision.reason).with_short_form(Cell::default()),
            ]);
        }
        table
    }

    fn text(&self, options: &RenderOptions) -> Option<String> {
        let mut out = self.header(options);
        let mut add_finding = |finding: String, remedy: Option<&str>| {
            out.push('\n');
            out.push_str(&wrap_with_indent(&escape_controls(&finding), options.width));
            if let Some(remedy) = remedy {
                let help = format!("  help: {}", escape_controls(remedy));
                out.push_str(&wrap_with_indent(&help, options.width));
            }
        };
        for problem in &self.repository.problems {
            add_finding(format!("✗ {}", problem.error), Some(&problem.remedy));
        }
        for blocked in &self.repository.blocked {
            let duration = age(options.now_ms, blocked.since_ms);
            add_finding(format!("✗ for {duration}, {}", blocked.message), None);
        }
        for warning in &self.repository.warnings {
            add_finding(format!("warning: {}", warning.error), Some(&warning.remedy));
        }

        match self.table(options).render(options).as_str() {
            "" => out.push_str("\nNo commit has been handled yet.\n"),
            table => out.push_str(&format!("\n{table}")),
        }

        let hidden = self.repository.decisions.len() - self.decisions().len();
        if hidden > 0 {
            let name = escape_controls(&self.repository.name);
            out.push_str(&format!(
                "… and {hidden} older; `runyard repos get {name} -n 0` shows all\n"
            ));
        }
        Some(out)
    }
}

impl ListItem for v1::Repository {
    const MESSAGE: &'static str = "Repository";

    fn name(&self) -> String {
        self.name.clone()
    }

    fn table(items: &[Self], options: &RenderOptions) -> Table {
        let columns = [
            Column::untruncated("NAME"),
            Column::untruncated("STATE"),
            Column::new("FORGE"),
            Column::new("POLLED"),
            Column::new("URL"),
            Column::wide_only_if("PROBLEM", items.iter().all(|item| first_problem(item).is_none())),
            Column::wide_only("UNDELIVERED"),
        ];

        let mut table =
            Table::new(columns, "No repositories; connect one with `runyard repos add URL`.");
        for repository in items {
            let settings = repository.settings.clone().unwrap_or_default();
            let problem = first_problem(repository).unwrap_or_default();
            table.row([
                Cell::new(&repository.name),
                Cell::state(state(repository)),
                Cell::new(settings.forge),
                Cell::age(options, repository.polled_ms),
                Cell::new(settings.url),
                Cell::new(problem).with_short_form(Cell::default()),
                Cell::new(repository.undelivered),
            ]);
        }
        table
    }
}
