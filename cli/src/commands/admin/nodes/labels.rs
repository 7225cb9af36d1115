//! `runyard nodes label`: adds and removes operator-defined node labels.

use runyard_client::{Client, CommandContext};
use runyard_errors::{CliError, Result};
use runyard_proto::v1;
use runyard_types::Label;

use super::{check_node_has_keys, node_label_strings};

/// Arguments of `runyard nodes label`.
#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// Node name
    name: String,
    /// KEY=VALUE to set a label, KEY- to remove one
    #[arg(required = true, value_name = "LABEL")]
    labels: Vec<String>,
}

/// Adds and removes a node's labels.
pub(super) async fn run(args: Args, client: &Client, env: &CommandContext) -> Result<()> {
    let request = build_label_request(args)?;
    check_node_has_keys(client, &request.name, "label", node_label_strings, &request.remove)
        .await?;

    let node = client
        .write(|client| {
            let (mut fleet, request) = (client.fleet(), request.clone());
            async move { fleet.label_node(request).await }
        })
        .await
        .map_err(super::with_node_list_hint)?;

    if env.printer.is_structured_format() {
        env.printer.show(&crate::commands::inspect::describe::NodeView(node.clone()))?;
    }
    env.printer.note(&match node_label_strings(&node).as_slice() {
        [] => format!("{} has no labels", node.name),
        labels => format!("{} has labels {}", node.name, labels.join(", ")),
    });
    env.printer.suggest_command("runyard nodes ls -o wide");
    Ok(())
}

fn build_label_request(args: Args) -> Result<v1::LabelNodeRequest> {
    let mut request = v1::LabelNodeRequest { name: args.name, ..Default::default() };
    for text in args.labels {
        if let Some(key) = text.strip_suffix('-').filter(|key| !key.contains('=')) {
            request.remove.push(key.to_owned());
            continue;
        }
        text.parse::<Label>()
            .map_err(|error| CliError::usage(format!("invalid label `{text}`")).because(error))?;
        request.add.push(text);
    }
    Ok(request)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_labels_are_added_and_removed_with_kubectl_syntax() {
        let of =
            |text: &str| build_label_request(Args { name: "n1".into(), labels: vec![text.into()] });
        assert_eq!(of("disk=nvme").expect("it is one").add, ["disk=nvme"]);
        assert_eq!(of("site=a-").expect("it is one").add, ["site=a-"]);
        assert_eq!(of("disk-").expect("it is one").remove, ["disk"]);
        let refused = of("disk").expect_err("it has no value").render();
        assert!(refused.contains("KEY=VALUE"), "{refused}");
    }
}
