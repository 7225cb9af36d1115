//! `runyard queue`: shows the waiting tasks in scheduling order, and the shares that determine it.

use runyard_client::CommandContext;
use runyard_errors::{ExitOutcome, Result};
use runyard_output::{
    Cell, Column, Printable, RenderOptions, Table, count, escape_controls, escape_markdown,
    json_of, percent,
};
use runyard_proto::v1;
use runyard_types::{CpuMilli, DurationMs, GpuMilli};
use serde_json::Value;

/// The label of `hidden` rows, which stand for the projects that the user may not read.
pub(super) const OTHER_PROJECTS: &str = "(other projects)";

/// Arguments of `runyard queue`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Show every task, instead of one row for a stage with many waiting tasks
    #[arg(short, long)]
    all: bool,
}

/// Runs `runyard queue`.
pub(crate) async fn run(args: Args, env: &CommandContext) -> Result<ExitOutcome> {
    let client = env.client().await?;
    let all = args.all;
    let read = client.read(|client| {
        let mut fleet = client.fleet();
        async move { fleet.get_queue(v1::QueueRequest { all }).await }
    });
    let queue = QueueView(read.await?);

    env.printer.show(&queue)?;
    if queue.0.tasks_omitted > 0 {
        let omitted = count(queue.0.tasks_omitted.into(), "more task");
        env.printer.note(&format!("… and {omitted}, which are not listed"));
    }
    Ok(ExitOutcome::OK)
}

/// Formats a time in hours. A short time does not round to nothing.
pub(super) fn format_hours(ms: u64) -> String {
    match ms {
        0 => "0".to_owned(),
        1..36_000 => "<0.01".to_owned(),
        _ => format!("{:.2}", ms as f64 / 3_600_000.0),
    }
}

#[derive(Debug)]
struct QueueView(v1::QueueResponse);

const EMPTY_MESSAGE: &str = "No task is waiting.";
const GPU_COLUMNS: [&str; 4] = ["GPU SHARE", "HELD", "WAITING", "RECENT GPU-HOURS"];
const CPU_COLUMNS: [&str; 4] = ["CPU SHARE", "HELD", "WAITING", "RECENT CPU-HOURS"];

impl Printable for QueueView {
    fn json(&self) -> Result<Value> {
        json_of("QueueResponse", &self.0)
    }

    fn names(&self) -> Vec<String> {
        self.0.items.iter().filter(|item| !item.hidden).map(|item| item.task.clone()).collect()
    }

    fn table(&self, options: &RenderOptions) -> Table {
        let items = &self.0.items;
        let columns = [
            Column::untruncated("POSITION"),
            Column::new("TASK"),
            Column::wide_only_if("TASKS", items.iter().all(|item| item.tasks == 1)),
            Column::new("PROJECT"),
            Column::new("USER"),
            Column::wide_only_if(
                "PRIORITY",
                items.iter().all(|item| item.hidden || item.priority == "normal"),
            ),
            Column::new("NEEDS"),
            Column::untruncated("WAITED"),
            Column::new("STATUS"),
            Column::wide_only("REASON"),
        ];

        let mut table = Table::new(columns, EMPTY_MESSAGE);
        for item in items {
            let position = match (item.position, item.last_position) {
                // Starting and deferred tasks have no position.
                (0, _) => Cell::with_csv("-", ""),
                (first, last) if last > first => Cell::with_csv(format!("{first}-{last}"), first),
                (first, _) => Cell::new(first),
            };
            table.row([
                position,
                Cell::new(&item.task),
                Cell::new(item.tasks),
                Cell::new(if item.hidden { OTHER_PROJECTS } else { item.project.as_str() }),
                Cell::new(&item.user),
                Cell::new(&item.priority),
                Cell::new(describe_request(item)),
                Cell::age(options, item.queued_at_ms),
                Cell::new(&item.status),
                Cell::new(&item.reason),
            ]);
        }
        table
    }

    fn text(&self, options: &RenderOptions) -> Option<String> {
        self.sections(options, |table| table.render(options), escape_controls)
    }

    fn markdown(&self, options: &RenderOptions) -> Option<String> {
        self.sections(options, |table| table.markdown(options), escape_markdown)
    }
}

impl QueueView {
    /// Joins the tasks, the reservations and the shares. Returns `None` if there is nothing to show.
    fn sections(
        &self,
        options: &RenderOptions,
        render: impl Fn(&Table) -> String,
        escape: impl Fn(&str) -> String,
    ) -> Option<String> {
        let tasks = self.table(options);
        let gpus = self.shares(GPU_COLUMNS, |share| share.gpu);
        let waits_for_cpus =
            self.0.projects.iter().filter_map(|project| project.cpu).any(|cpu| cpu.waiting > 0.0);
        let cpus = (options.wide || gpus.is_empty() || waits_for_cpus)
            .then(|| self.shares(CPU_COLUMNS, |share| share.cpu));
        let shares: Vec<Table> =
            [gpus].into_iter().chain(cpus).filter(|table| !table.is_empty()).collect();
        if tasks.is_empty() && shares.is_empty() && self.0.pool_notes.is_empty() {
            return None;
        }

        let mut sections =
            vec![if tasks.is_empty() { format!("{EMPTY_MESSAGE}\n") } else { render(&tasks) }];
        let reservations = self.0.reservations.iter();
        sections.extend(
            reservations
                .map(|reservation| format!("{}\n", escape(&describe_reservation(reservation)))),
        );
        sections.extend(
            self.0
                .pool_notes
                .iter()
                .map(|note| note.lines().map(|line| escape(line) + "\n").collect::<String>()),
        );
        sections.extend(shares.iter().map(render));
        Some(sections.join("\n"))
    }

    /// Returns one resource's shares: a row per user, below a row for the project if it has several.
    fn shares(
        &self,
        titles: [&'static str; 4],
        resource: fn(&v1::FairShare) -> Option<v1::ResourceShare>,
    ) -> Table {
        let mut columns =
            vec![Column::new("PROJECT"), Column::new("USER"), Column::untruncated("WEIGHT")];
        columns.extend(titles.map(Column::untruncated));
        let mut table = Table::new(columns, "");

        let active_share = |share: &v1::FairShare| {
            resource(share).filter(|share| share.recent_ms > 0 || share.held + share.waiting > 0.0)
        };
        let mut add_row = |project: &str, user: &str, weight: String, share: v1::ResourceShare| {
            let amount = |amount: f64| Cell::new((amount * 100.0).round() / 100.0);
            let recent =
                format!("{} ({})", format_hours(share.recent_ms), percent(share.recent_fraction));
            table.row([
                Cell::new(project),
                Cell::new(user),
                Cell::new(weight),
                // The GPUs or CPUs that are due to this project or user now.
                amount(share.share),
                amount(share.held),
                amount(share.waiting),
                Cell::new(recent),
            ]);
        };

        for project in &self.0.projects {
            let Some(project_share) = active_share(project) else { continue };
            let users = self.0.users.iter().filter(|user| user.project == project.project);
            let users: Vec<_> =
                users.filter_map(|user| Some((user.user.as_str(), active_share(user)?))).collect();
            let (name, weight) = (project.project.as_str(), project.weight.to_string());
            match users[..] {
                _ if project.hidden => add_row(OTHER_PROJECTS, "", String::new(), project_share),
                [(user, share)] => add_row(name, user, weight, share),
                _ => {
                    add_row(name, "(all)", weight, project_share);
                    users
                        .iter()
                        .for_each(|&(user, share)| add_row(name, user, String::new(), share));
                }
            }
        }
        table
    }
}

fn describe_reservation(reservation: &v1::QueueReservation) -> String {
    let task = if reservation.hidden { "a task in another project" } else { &reservation.task };
    let start = match reservation.starts_within_ms {
        Some(0) => "It is about to start.".to_owned(),
        Some(ms) => {
            format!("It starts within {}.", DurationMs(ms.div_ceil(60_000).saturating_mul(60_000)))
        }
        None => "Its start is unknown: work in its way has no timeout.".to_owned(),
    };
    format!("Reserved for {task} on {}. {start}", reservation.nodes.join(", "))
}

/// Describes what one task of the row requests: its GPUs, or else its CPUs.
fn describe_request(item: &v1::QueueEntry) -> String {
    let Some(resources) = &item.resources else { return String::new() };
    let mut per_node =
        match (resources.gpu_share_thousandths, resources.gpu_share_bytes, &resources.gpu_mig) {
            (Some(thousandths), ..) => format!("{} GPU", GpuMilli(thousandths.into())),
            (_, Some(bytes), _) => format!("{} of a GPU", runyard_output::bytes(bytes)),
            (.., Some(profile)) => format!("MIG {profile}"),
            _ if resources.gpu_count > 0 => count(resources.gpu_count.into(), "GPU"),
            _ if resources.cpu_milli > 1_000 => format!("{} CPUs", CpuMilli(resources.cpu_milli)),
            _ => format!("{} CPU", CpuMilli(resources.cpu_milli)),
        };

    if !resources.gpu_models.is_empty() {
        per_node = format!("{per_node} ({})", resources.gpu_models.join(" or "));
    }
    if item.nodes > 1 { format!("{} × {per_node}", item.nodes) } else { per_node }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn queue_shows_order_reservation_and_shares_with_users_text_as_text() {
        let entry = |position, last_position, tasks, task: &str, gpu_count| v1::QueueEntry {
            position,
            last_position,
            tasks,
            task: task.into(),
            project: "vision".into(),
            user: "ada|*\u{1b}[2J".into(),
            resources: Some(v1::Resources { gpu_count, ..Default::default() }),
            nodes: 1,
            queued_at_ms: 40_000,
            status: "waiting".into(),
            priority: "normal".into(),
            ..Default::default()
        };
        let share = |user: &str| v1::FairShare {
            project: "vision".into(),
            user: user.into(),
            weight: 3,
            gpu: Some(v1::ResourceShare {
                share: 2.666,
                held: 2.5,
                waiting: 64.0,
                recent_ms: 5_400_000,
                recent_fraction: 0.9,
            }),
            ..Default::default()
        };
        let hidden = v1::QueueEntry { position: 3, tasks: 1, hidden: true, ..Default::default() };
        let queue = QueueView(v1::QueueResponse {
            items: vec![entry(1, 1, 1, "big-1/a", 4), entry(2, 62, 60, "grid-1/a[0]", 1), hidden],
            reservations: vec![v1::QueueReservation {
                task: "big-1/a".into(),
                nodes: vec!["gpu-01".into()],
                ..Default::default()
            }],
            projects: vec![share("")],
            users: vec![share("ada"), share("bob")],
            ..Default::default()
        });
        let options = RenderOptions { now_ms: 100_000, wide: false, width: None, color: false };
        let text = queue.text(&options).expect("text");
        let words = text.split_whitespace().collect::<Vec<_>>().join(" ");
        for part in [
            "2-62 grid-1/a[0] 60 vision",
            "4 GPUs 60s waiting",
            "3 1 (other projects)",
            "Reserved for big-1/a on gpu-01. Its start is unknown",
            "vision (all) 3 2.67 2.5 64 1.50 (90%) vision ada 2.67",
        ] {
            assert!(words.contains(part), "`{part}` is missing in\n{text}");
        }
        let markdown = queue.markdown(&options).expect("text");
        assert!(!text.contains('\u{1b}') && !markdown.contains("ada|*"), "{text}\n{markdown}");
        assert_eq!(queue.names(), ["big-1/a", "grid-1/a[0]"]);
    }
}
