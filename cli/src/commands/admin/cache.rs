//! `runyard cache`: lists and prunes the node caches that let later stages start sooner.

use std::time::Duration;

use futures::future::join_all;
use runyard_client::{Client, CommandContext, retry};
use runyard_errors::{CliError, CliErrorKind, ExitOutcome, Result};
use runyard_output::{
    Cell, Column, Printable, RenderOptions, Table, bytes, escape_controls, json_of,
};
use runyard_proto::v1;
use runyard_types::ByteSize;
use runyard_types::states::Liveness;
use serde_json::{Value, json};

use crate::commands::value_parsers::{parse_duration, parse_size};

/// Arguments of `runyard cache`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(subcommand)]
    verb: CacheCommand,
}

#[derive(Debug, clap::Subcommand)]
enum CacheCommand {
    /// List the code, inputs, Python environments and images cached on nodes, and what is using
    /// them
    Ls(CacheNodeArgs),
    /// Remove cache entries that are not in use, least recently used first
    Prune {
        #[command(flatten)]
        nodes: CacheNodeArgs,
        /// Remove only entries unused for this long, such as 7d
        #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
        older_than: Option<Duration>,
        /// Keep this much of each kind of entry on each node, such as 50GiB
        #[arg(long, value_name = "SIZE", value_parser = parse_size)]
        keep: Option<ByteSize>,
        /// Show what would be removed, without removing it
        #[arg(long)]
        dry_run: bool,
    },
}

#[derive(Debug, clap::Args)]
struct CacheNodeArgs {
    /// Only this node; may be repeated [default: all ready nodes]
    #[arg(long = "node", value_name = "NAME")]
    nodes: Vec<String>,
}

/// Runs a `runyard cache` subcommand.
pub(crate) async fn run(args: Args, env: &CommandContext) -> Result<ExitOutcome> {
    let client = env.client().await?;
    let (nodes, prune) = match args.verb {
        CacheCommand::Ls(nodes) => (nodes, None),
        CacheCommand::Prune { nodes, older_than, keep, dry_run } => {
            let to_ms = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
            let (unused_ms, keep_bytes) = (older_than.map(to_ms), keep.map(ByteSize::get));
            if unused_ms.is_none() && keep_bytes.is_none() && !dry_run {
                env.confirm("remove all cache entries that are not in use? they will be fetched again when needed")?;
            }
            (nodes, Some(v1::CachePrune { unused_ms, keep_bytes, dry_run }))
        }
    };

    let names = if nodes.nodes.is_empty() { ready_node_names(&client).await? } else { nodes.nodes };
    let results = join_all(names.iter().map(|name| request_node_cache(&client, name, prune))).await;

    let (mut caches, mut errors) = (Vec::new(), Vec::new());
    for (name, result) in names.into_iter().zip(results) {
        match result {
            Ok(cache) => caches.push((name, cache)),
            Err(error) => errors.push(error),
        }
    }
    if caches.is_empty()
        && let Some(error) = errors.pop()
    {
        return Err(error);
    }

    let warnings = caches.iter().flat_map(|(node, cache)| removal_failures(node, &cache.items));
    let warnings: Vec<String> = warnings.chain(errors.iter().map(ToString::to_string)).collect();
    let is_pruned = prune.is_some();
    env.printer.show(&NodeCacheList { caches, is_pruned })?;
    warnings.iter().for_each(|warning| env.printer.warn(warning));
    Ok(if warnings.is_empty() { ExitOutcome::OK } else { ExitOutcome::of(CliErrorKind::Failed) })
}

/// Returns a message, with the reason, for each entry that could not be removed from a node.
fn removal_failures<'a>(
    node: &'a str,
    items: &'a [v1::CacheItem],
) -> impl Iterator<Item = String> + 'a {
    // `trouble` is the error of a removal, and otherwise empty.
    let failed_items = items.iter().filter(|item| !item.trouble.is_empty());
    failed_items.map(move |item| {
        let (kind, name, reason) =
            (&item.kind, escape_controls(&item.name), escape_controls(&item.trouble));
        format!("failed to remove {kind} {name} from {node}: {reason}")
    })
}

async fn ready_node_names(client: &Client) -> Result<Vec<String>> {
    let nodes = retry(|| {
        let mut fleet = client.fleet();
        async move { fleet.list_nodes(v1::ListNodesRequest {}).await }
    });
    let nodes = nodes.await?.items.into_iter();
    let ready: Vec<String> =
        nodes.filter(|node| node.liveness == Liveness::Ready).map(|node| node.name).collect();

    if ready.is_empty() {
        Err(CliError::not_found("no node is ready").help("run `runyard nodes ls` to see why"))
    } else {
        Ok(ready)
    }
}

async fn request_node_cache(
    client: &Client,
    name: &str,
    prune: Option<v1::CachePrune>,
) -> Result<v1::NodeCacheResponse> {
    let request = v1::NodeCacheRequest { name: name.to_owned(), prune };
    // Safe to retry: a repeated prune only finds less to remove.
    retry(|| {
        let (mut fleet, request) = (client.fleet(), request.clone());
        async move { fleet.node_cache(request).await }
    })
    .await
}

struct NodeCacheList {
    caches: Vec<(String, v1::NodeCacheResponse)>,
    is_pruned: bool,
}

impl Printable for NodeCacheList {
    fn json(&self) -> Result<Value> {
        let node_json = |(name, cache): &(String, v1::NodeCacheResponse)| {
            let mut value = json_of("NodeCacheResponse", cache)?;
            value["node"] = name.as_str().into();
            Ok(value)
        };
        let items = self.caches.iter().map(node_json).collect::<Result<Vec<_>>>()?;
        Ok(json!({ "api_version": "runyard.v1", "items": items }))
    }

    fn names(&self) -> Vec<String> {
        let items = self.caches.iter().flat_map(|(_, cache)| &cache.items);
        items.filter(|item| !item.name.is_empty()).map(|item| item.name.clone()).collect()
    }

    fn table(&self, options: &RenderOptions) -> Table {
        let columns = [
            Column::new("NODE"),
            Column::new("KIND"),
            Column::new("NAME"),
            Column::new("SIZE"),
            Column::new("USED"),
            Column::wide_only_if("PRUNED", !self.is_pruned),
            Column::new("NEEDED BY"),
        ];

        let mut table = Table::new(columns, "Nothing is cached yet.");
        let node_items = self
            .caches
            .iter()
            .flat_map(|(node, cache)| cache.items.iter().map(move |item| (node, item)));
        for (node, item) in node_items {
            let name = match item.kind.as_str() {
                "files" => format!("{} of code, inputs and models", item.count),
                _ => escape_controls(&item.name),
            };
            table.row([
                Cell::new(node),
                Cell::new(&item.kind),
                Cell::new(name),
                Cell::with_csv(bytes(item.bytes), item.bytes.to_string()),
                Cell::age(options, item.used_ms),
                Cell::with_csv(
                    if item.pruned_bytes == 0 { String::new() } else { bytes(item.pruned_bytes) },
                    item.pruned_bytes.to_string(),
                ),
                Cell::new(escape_controls(&item.held_by)),
            ]);
        }
        table
    }
}
