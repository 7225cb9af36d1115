//! `runyard events`: lists or follows the cluster's events.

use runyard_client::{Client, CommandContext};
use runyard_errors::{CliErrorKind, ExitOutcome, Result};
use runyard_output::{
    Cell, Column, Printable, RenderOptions, StreamingList, Table, escape_controls, join_lines,
    json_of, time,
};
use runyard_proto::v1;
use serde_json::{Value, json};

/// Arguments of `runyard events`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Show only events about this run, node, model or deployment
    subject: Option<String>,
    /// Keep printing new events as they occur
    #[arg(short, long)]
    follow: bool,
    /// Start at this event index
    #[arg(long, value_name = "INDEX", default_value_t = 0, hide_default_value = true)]
    from: u64,
    /// Show at most N events
    #[arg(short = 'n', long, value_name = "N", default_value_t = 0, hide_default_value = true)]
    limit: u32,
}

/// Runs `runyard events`.
pub(crate) async fn run(args: Args, env: &CommandContext) -> Result<ExitOutcome> {
    let client = if args.follow { env.client().await? } else { env.read_only_client().await? };
    let mut request = v1::EventsRequest {
        from_index: args.from,
        follow: args.follow,
        subject: args.subject.unwrap_or_default(),
        limit: args.limit,
        ..Default::default()
    };
    if !args.follow {
        let events = read(&client, request).await?;
        env.printer.show(&EventList(events))?;
        return Ok(ExitOutcome::OK);
    }

    let mut items = env.printer.streaming_list();
    let exit = tokio::select! {
        // Both branches are cancel-safe: following events is read-only.
        result = follow(&client, env, &mut request, &mut items) => {
            result?;
            ExitOutcome::OK
        }
        _ = tokio::signal::ctrl_c() => {
            env.printer.note(&format!("→ runyard events -f --from {}", request.from_index));
            ExitOutcome::of(CliErrorKind::Interrupted)
        }
    };
    env.printer.write_stdout(items.closing_text().as_bytes())?;
    Ok(exit)
}

/// Prints events as they arrive. After a disconnect, resumes after the last event, whose position
/// is kept in `request`.
async fn follow(
    client: &Client,
    env: &CommandContext,
    request: &mut v1::EventsRequest,
    items: &mut StreamingList,
) -> Result<()> {
    // A limit of 0 means no limit.
    let mut remaining = request.limit;
    loop {
        let mut stream = client.events(request.clone()).await?;
        loop {
            let event = match stream.message().await {
                Ok(Some(event)) => event,
                Ok(None) => break,
                Err(status) if runyard_client::is_retryable(&status) => break,
                Err(status) => return Err(status.into()),
            };

            // An event's position is a Raft log index and its number `n` within that entry. A bookmark
            // is not an event: it only reports the current index.
            if event.bookmark {
                (request.from_index, request.from_n) = (event.index + 1, 0);
                continue;
            }
            (request.from_index, request.from_n) = (event.index, event.n + 1);

            let text = if items.is_structured() {
                items.format_item(&json_of("Event", &event)?)?
            } else {
                format_line(&event)
            };
            env.printer.write_stdout(text.as_bytes())?;

            remaining = remaining.saturating_sub(1);
            if request.limit > 0 && remaining == 0 {
                return Ok(());
            }
        }
        tokio::time::sleep(std::time::Duration::from_millis(500)).await;
    }
}

fn format_line(event: &v1::Event) -> String {
    format!(
        "{}  {}  {}  {}\n",
        time(event.at_ms),
        escape_controls(&event.kind),
        escape_controls(&event.subject),
        join_lines(&event.message)
    )
}

/// Fetches at most `limit` events about `subject`.
pub(super) async fn fetch_about(
    client: &Client,
    subject: &str,
    limit: u32,
) -> Result<Vec<v1::Event>> {
    read(client, v1::EventsRequest { subject: subject.to_owned(), limit, ..Default::default() })
        .await
}

async fn read(client: &Client, request: v1::EventsRequest) -> Result<Vec<v1::Event>> {
    let mut stream = client.events(v1::EventsRequest { follow: false, ..request }).await?;
    let mut events = Vec::new();
    while let Some(event) = stream.message().await? {
        if !event.bookmark {
            events.push(event);
        }
    }
    Ok(events)
}

/// A printable list of events.
#[derive(Debug)]
pub(crate) struct EventList(pub(crate) Vec<v1::Event>);

impl Printable for EventList {
    fn json(&self) -> Result<Value> {
        let items: Vec<Value> =
            self.0.iter().map(|event| json_of("Event", event)).collect::<Result<_>>()?;
        let index = self.0.last().map_or(0, |event| event.index);
        Ok(json!({ "api_version": "runyard.v1", "index": index, "items": items }))
    }

    fn names(&self) -> Vec<String> {
        self.0.iter().map(|event| event.index.to_string()).collect()
    }

    fn table(&self, options: &RenderOptions) -> Table {
        let columns = [
            Column::wide_only("INDEX"),
            Column::new("AGE"),
            Column::new("KIND"),
            Column::new("SUBJECT"),
            Column::new("MESSAGE"),
            Column::wide_only("TIME"),
        ];
        let mut table = Table::new(columns, "No events.");
        for event in &self.0 {
            table.row([
                Cell::new(event.index),
                Cell::age(options, event.at_ms),
                Cell::new(&event.kind),
                Cell::new(&event.subject),
                Cell::new(join_lines(&event.message)),
                Cell::new(time(event.at_ms)),
            ]);
        }
        table
    }
}
