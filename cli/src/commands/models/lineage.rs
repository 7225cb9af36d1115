//! `runyard lineage`: shows what a version or a deployment was made from and judged on, and what
//! used it.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt::Write as _;

use runyard_client::CommandContext;
use runyard_errors::{CliError, ExitOutcome, Result};
use runyard_output::{Cell, Column, Printable, RenderOptions, Table, escape_controls, json_of};
use runyard_proto::v1::{self, LineageNode};
use runyard_types::states::{RemovalState, VersionStatus};
use runyard_types::{TimestampMs, format_utc_minute};
use serde_json::Value;

/// The depth at which a branch continues as a new tree, so that long chains fit the terminal.
const DEPTH_MAX: usize = 12;

/// Arguments of `runyard lineage`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// NAME@VERSION or NAME@ALIAS of a dataset or model, or the name of a deployment
    #[arg(value_name = "REF")]
    reference: String,
    /// Show only what it was made from and judged on
    #[arg(long, conflicts_with = "downstream")]
    upstream: bool,
    /// Show only the datasets, models and deployments that used it
    #[arg(long)]
    downstream: bool,
}

/// Runs `runyard lineage`.
pub(crate) async fn run(args: Args, env: &CommandContext) -> Result<ExitOutcome> {
    let client = env.read_only_client().await?;
    let request = v1::TraceRequest {
        project: client.project.clone(),
        reference: args.reference,
        skip_upstream: args.downstream,
        skip_downstream: args.upstream,
    };
    let traced = client.read(|client| {
        let (mut provenance, request) = (client.provenance(), request.clone());
        async move { provenance.trace(request).await }
    });
    let view = LineageView { graph: traced.await?, request };

    if view.graph.truncated && env.printer.default_limit(1).is_none() {
        let help = "ask about a version at the edge of the tree that `-o table` shows";
        return Err(CliError::failed("the whole lineage does not fit in one response").help(help));
    }
    env.printer.show(&view)?;
    if view.graph.truncated {
        env.printer.warn("the most distant versions are left out; ask again from one at the edge");
    }
    if view.graph.unrecorded_versions > 0 {
        env.printer.warn(&format!(
            "the inputs of {} later model versions were not recorded, because they are from an \
             earlier release; `runyard why NAME@VERSION` shows what each one read",
            view.graph.unrecorded_versions
        ));
    }
    if view.graph.unrecorded_judgements > 0 {
        env.printer.warn(&format!(
            "the test data of {} model versions was not recorded, because they are from an \
             earlier release; `runyard describe RUN` shows what their runs read",
            view.graph.unrecorded_judgements
        ));
    }
    Ok(ExitOutcome::OK)
}

struct LineageView {
    graph: v1::LineageGraph,
    request: v1::TraceRequest,
}

/// The nodes that a tree shows below each node, by its id.
type Branches<'a> = BTreeMap<&'a str, Vec<&'a LineageNode>>;

impl Printable for LineageView {
    fn json(&self) -> Result<Value> {
        json_of("LineageGraph", &self.graph)
    }

    fn table(&self, _options: &RenderOptions) -> Table {
        let columns = ["DIRECTION", "ID", "ALIASES", "STATE", "RUN", "COMMIT", "MADE FROM"];
        let mut table = Table::new(columns.map(Column::new), "");
        let v1::LineageGraph { subject, upstream, downstream, judged_on, judged, .. } = &self.graph;
        for (direction, nodes) in [
            ("subject", subject.as_slice()),
            ("upstream", upstream),
            ("downstream", downstream),
            ("judged_on", judged_on),
            ("judged", judged),
        ] {
            for node in nodes {
                let (aliases, made_from) = (node.aliases.join(" "), node.made_from.join(", "));
                let cells: [&str; 7] = [
                    direction,
                    &node.id,
                    &aliases,
                    &node.state,
                    &node.run,
                    &node.commit,
                    &made_from,
                ];
                table.row(cells.map(Cell::new));
            }
        }
        table
    }

    fn names(&self) -> Vec<String> {
        self.graph
            .upstream
            .iter()
            .chain(&self.graph.downstream)
            .map(|node| node.id.clone())
            .collect()
    }

    fn text(&self, _options: &RenderOptions) -> Option<String> {
        let v1::LineageGraph { subject, upstream, downstream, judged_on, judged, .. } = &self.graph;
        let subject = subject.as_ref()?;
        let mut text = format!("{}\n", label(subject));

        for (title, nodes, nearest) in [
            ("Made from", upstream, &subject.made_from),
            ("Judged on", judged_on, &subject.judged_on),
        ] {
            if !nodes.is_empty() {
                let _ = writeln!(text, "\n{title}");
                draw(&mut text, subject, &input_branches(subject, nearest, nodes));
            }
        }

        if self.request.skip_downstream || subject.kind == "deployment" {
            return Some(text);
        }
        if !downstream.is_empty() {
            let mut branches = Branches::new();
            for node in downstream {
                node.made_from.iter().for_each(|id| branches.entry(id).or_default().push(node));
            }
            text.push_str("\nUsed by\n");
            draw(&mut text, subject, &branches);
        }
        if !judged.is_empty() {
            text.push_str("\nUsed to judge\n");
            draw(&mut text, subject, &[(subject.id.as_str(), judged.iter().collect())].into());
        } else if downstream.is_empty() {
            text.push_str("\nUsed by no version or deployment\n");
        }
        if !self.graph.read_by.is_empty() {
            let runs: Vec<_> = self.graph.read_by.iter().map(|it| it.run.as_str()).collect();
            let more = match self.graph.read_by_total.saturating_sub(runs.len() as u64) {
                0 => String::new(),
                others => format!(" and {others} more"),
            };
            let _ = writeln!(text, "\nRead by {}{more}", escape_controls(&runs.join(", ")));
        }
        Some(text)
    }
}

/// Returns the tree that has the ids `nearest` below `subject`, and below each of `nodes` its inputs.
fn input_branches<'a>(
    subject: &'a LineageNode,
    nearest: &[String],
    nodes: &'a [LineageNode],
) -> Branches<'a> {
    let by_id: BTreeMap<_, _> = nodes.iter().map(|node| (node.id.as_str(), node)).collect();
    let find = |ids: &[String]| -> Vec<&'a LineageNode> {
        ids.iter().filter_map(|id| by_id.get(id.as_str()).copied()).collect()
    };

    let branches = nodes.iter().map(|node| (node.id.as_str(), find(&node.made_from)));
    branches.chain([(subject.id.as_str(), find(nearest))]).collect()
}

/// Draws the tree below `root`. A node's branches are drawn only where it first appears.
fn draw<'a>(text: &mut String, root: &'a LineageNode, branches: &Branches<'a>) {
    let child_entries = |node: &LineageNode, indent: String, depth: usize| {
        let nodes = branches.get(node.id.as_str()).into_iter().flatten().rev().enumerate();
        nodes
            .map(move |(from_end, node)| (*node, indent.clone(), from_end == 0, depth))
            .collect::<Vec<_>>()
    };

    let (mut drawn, mut roots) = (BTreeSet::new(), VecDeque::from([root]));
    while let Some(tree_root) = roots.pop_front() {
        if tree_root.id != root.id {
            let _ = writeln!(text, "{}, continued", escape_controls(&tree_root.id));
        }
        let mut stack = child_entries(tree_root, String::new(), 1);
        while let Some((node, indent, is_last, depth)) = stack.pop() {
            let (connector, child_indent) =
                if is_last { ("└─ ", "   ") } else { ("├─ ", "│  ") };
            let has_branches =
                branches.get(node.id.as_str()).is_some_and(|children| !children.is_empty());
            let node_text = if !drawn.insert(&node.id) {
                format!("{}  (see above)", escape_controls(&node.id))
            } else if has_branches && depth == DEPTH_MAX {
                roots.push_back(node);
                format!("{}  (continued below)", label(node))
            } else {
                stack.extend(child_entries(node, format!("{indent}{child_indent}"), depth + 1));
                label(node)
            };
            let _ = writeln!(text, "{indent}{connector}{node_text}");
        }
    }
}

fn label(node: &LineageNode) -> String {
    let mut facts: Vec<String> = node.aliases.iter().map(|alias| format!("@{alias}")).collect();
    let commit: String = node.commit.chars().take(8).collect();
    let removal = node.removal.as_ref().map(|removal| {
        let verb = if removal.erased { "erased" } else { "removed" };
        let time = format_utc_minute(TimestampMs(removal.at_ms));
        if node.state == RemovalState::Expired {
            format!("expired at {time}")
        } else {
            format!("{verb} by {} at {time}", removal.principal)
        }
    });
    let state = removal.as_deref().unwrap_or(if node.state == VersionStatus::Registered {
        ""
    } else {
        &node.state
    });
    let is_added = node.run.is_empty() && node.captured_from.is_empty();
    let added_by = if is_added { &node.principal } else { "" };
    let source_prefix = if node.kind == "dataset" { "in place at " } else { "from " };

    for (prefix, value) in [
        ("", state),
        ("run ", &node.run),
        ("commit ", &commit),
        ("added by ", added_by),
        ("captured from deployment ", &node.captured_from),
        (source_prefix, &node.source),
    ] {
        facts.extend((!value.is_empty()).then(|| format!("{prefix}{value}")));
    }
    facts.extend(
        node.unrecorded.then(|| {
            format!("inputs not recorded: see `runyard why {}@{}`", node.name, node.version)
        }),
    );
    escape_controls(format!("{}  {}", node.id, facts.join(", ")).trim_end())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(id: &str) -> LineageNode {
        LineageNode { id: id.into(), ..Default::default() }
    }

    #[test]
    fn captured_version_names_its_deployment_and_not_who_labelled_it() {
        let captured = LineageNode {
            id: "dataset://traffic@7".into(),
            principal: "admin".into(),
            captured_from: "churn".into(),
            ..Default::default()
        };
        assert_eq!(label(&captured), "dataset://traffic@7  captured from deployment churn");
    }

    #[test]
    fn shared_inputs_are_drawn_once_and_control_characters_stay_text() {
        let [root, left, right, shared] = ["root", "left", "right\u{1b}[2J", "shared"].map(node);
        let branches =
            [(&root, vec![&left, &right]), (&left, vec![&shared]), (&right, vec![&shared])];
        let mut text = String::new();
        draw(&mut text, &root, &branches.map(|(node, all)| (node.id.as_str(), all)).into());
        let right = escape_controls(&right.id);
        assert_eq!(text, format!("├─ left\n│  └─ shared\n└─ {right}\n   └─ shared  (see above)\n"));
        assert!(!text.contains('\u{1b}'));
    }

    #[test]
    fn a_long_chain_keeps_its_lines_short() {
        let nodes: Vec<_> = (0..10_000).map(|number| node(&number.to_string())).collect();
        let branches = nodes.windows(2).map(|pair| (pair[0].id.as_str(), vec![&pair[1]])).collect();
        let mut text = String::new();
        draw(&mut text, &nodes[0], &branches);
        assert_eq!(text.lines().filter(|line| line.contains('└')).count(), 9_999);
        assert!(text.lines().all(|line| line.chars().count() < 80));
    }
}
