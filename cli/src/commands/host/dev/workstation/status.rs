//! Describes the running workstation.

use runyard_client::workstation::{CONTEXT, START_HELP};
use runyard_client::{Client, CommandContext};
use runyard_daemon::diagnostics::describe_absent_gpus;
use runyard_devcluster::ClusterLayout;
use runyard_errors::{CliError, Result};
use runyard_output::escape_controls;
use runyard_proto::v1;
use runyard_types::states::{Liveness, is_healthy};
use tokio::task::block_in_place;

use super::installation::{NODE, WorkstationSettings};
use crate::commands::host::dev::handle::{admin_client, describe_node, list_nodes};
use crate::commands::host::dev::shutdown::active_runs;
use crate::commands::inspect::open::LoginLink;

pub(super) async fn show(layout: &ClusterLayout, env: &CommandContext) -> Result<()> {
    let client = admin_client(&layout.credentials_file(), env).await;
    let client = client.map_err(|error| error.help(START_HELP))?;
    let node = connected_node(&client).await?.ok_or_else(|| {
        CliError::failed("the workstation's agent is not connected").help(format!(
            "see `{}`, or run `runyard dev --workstation --restart`",
            layout.log_file(NODE).display()
        ))
    })?;
    let link = LoginLink::create(&client, /* route */ None).await?;
    let runs = active_run_names(&client).await?;
    let mounts = WorkstationSettings::load(layout)?.allowed_mounts();
    let mounts: Vec<String> = mounts.iter().map(|mount| mount.display().to_string()).collect();
    let (address, directory) = (client.addresses().join(","), layout.root.display().to_string());

    if env.printer.is_structured_format() {
        return env.printer.show_if_structured(&serde_json::json!({
            "state": "running",
            "version": node.version,
            "context": CONTEXT,
            "address": address,
            "page": link.page,
            "login_url": link.url,
            "gateway": node.gateway,
            "nodes": [node.name],
            "mounts": mounts,
            "active_runs": runs,
            "directory": directory,
        }));
    }

    let mut rows = vec![
        ("coordinator", format!("{address}, runyard {}", node.version)),
        ("web UI", link.url.clone()),
        ("gateway", format!("http://{}/DEPLOYMENT/", node.gateway)),
        ("node", describe_node(&node, "GPU")),
    ];
    rows.extend(describe_gpus(layout, &node).into_iter().map(|line| ("GPU", line)));
    rows.extend([
        ("mounts", mounts.join(", ")),
        ("active runs", if runs.is_empty() { "none".into() } else { runs.join(", ") }),
        ("directory", directory),
    ]);
    let lines =
        rows.into_iter().map(|(label, value)| format!("{label:13}{}\n", escape_controls(&value)));
    env.printer.write_stdout(lines.collect::<String>().as_bytes())?;
    env.printer.note(&format!("{}; `runyard open` makes a new one", link.validity_note()));
    Ok(())
}

/// Lists the GPUs on stderr, for a command whose output is something else.
pub(super) async fn note_gpus(layout: &ClusterLayout, env: &CommandContext) -> Result<()> {
    let client = admin_client(&layout.credentials_file(), env).await?;
    let node = connected_node(&client).await?.unwrap_or_default();
    for line in describe_gpus(layout, &node) {
        env.printer.note(&format!("GPU  {}", escape_controls(&line)));
    }
    Ok(())
}

/// Says of each GPU of this host whether it is offered, or why not.
fn describe_gpus(layout: &ClusterLayout, node: &v1::Node) -> Vec<String> {
    let describe = |gpu: &v1::Device| {
        let state = match gpu.busy.as_str() {
            _ if !is_healthy(&gpu.health) => format!("not offered: {}", gpu.health),
            "" => "offered".to_owned(),
            occupant => format!("not offered while busy ({occupant})"),
        };
        format!("{}: {}, {state}", gpu.index, gpu.model)
    };
    let absent = block_in_place(|| describe_absent_gpus(&layout.agent_dir(NODE)));
    node.devices.iter().map(describe).chain(absent).collect()
}

/// Returns the node if its agent has a session. After a restart, it counts as ready before that.
pub(super) async fn connected_node(client: &Client) -> Result<Option<v1::Node>> {
    Ok(list_nodes(client).await?.into_iter().find(|node| {
        node.name == NODE && node.liveness == Liveness::Ready && node.certificate_until_ms != 0
    }))
}

/// Returns the unfinished runs, as `PROJECT/RUN` outside the client's project.
pub(super) async fn active_run_names(client: &Client) -> Result<Vec<String>> {
    let name = |(owner, run): (Client, String)| match owner.project == client.project {
        true => run,
        false => format!("{}/{run}", owner.project),
    };
    Ok(active_runs(client).await?.into_iter().map(name).collect())
}
