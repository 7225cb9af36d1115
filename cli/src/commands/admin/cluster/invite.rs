//! Prints the instructions for setting up a new coordinator, for `cluster add` and
//! `cluster replace`.

use runyard_client::CommandContext;
use runyard_errors::Result;
use runyard_output::{json_of, time};
use runyard_proto::v1;
use runyard_text::shell_quote_if_needed;
use serde_json::Value;

/// Prints the two commands that join and start a new coordinator. There are no commands if it has
/// already joined, in which case the invitation has no token.
pub(super) fn show(env: &CommandContext, invitation: &v1::AddPeerResponse) -> Result<()> {
    let commands = commands(invitation);
    if env.printer.is_structured_format() {
        let mut value = json_of("AddPeerResponse", invitation)?;
        value["commands"] = commands.iter().map(|line| Value::from(line.as_str())).collect();
        return env.printer.show_if_structured(&value);
    }

    if commands.is_empty() {
        return Ok(());
    }
    env.printer.write_stdout(format!("{}\n", commands.join("\n")).as_bytes())?;
    env.printer.note(&advice(invitation));
    env.printer.suggest_command("runyard cluster status");
    Ok(())
}

/// Returns the advice that depends on the new host, which the generated commands cannot take into
/// account.
fn advice(invitation: &v1::AddPeerResponse) -> String {
    format!(
        "Run these commands on the new host, which must have the same access to {} as the other \
         coordinators. The token is single-use and expires at {}.\nIf the host already runs a coordinator, \
         give both commands a different --dir, and the second its own --listen and --peer-listen.",
        invitation.blobs,
        time(invitation.expires_ms)
    )
}

/// Returns the commands to run on the new host, or an empty list if there is nothing left to do.
fn commands(invitation: &v1::AddPeerResponse) -> Vec<String> {
    if invitation.token.is_empty() {
        return Vec::new();
    }

    let dir = shell_quote_if_needed(&invitation.dir);
    let join_string = format!("{}@{}", invitation.token, invitation.addresses.join(","));
    let host = match invitation.host.as_str() {
        "" => String::new(),
        host => format!(" --host {}", shell_quote_if_needed(host)),
    };
    vec![
        // Pass the token in the environment: any user on a host can read command-line arguments.
        format!(
            "RUNYARD_JOIN={} runyard server join --dir {dir}",
            shell_quote_if_needed(&join_string)
        ),
        format!(
            "runyard server --dir {dir}{host} --blobs {}",
            shell_quote_if_needed(&invitation.blobs)
        ),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn join_commands_shell_quote_directory_names() {
        let invitation = v1::AddPeerResponse {
            token: "ryj_x".into(),
            addresses: vec!["a:7443".into(), "b:7443".into()],
            blobs: "/mnt/team's blobs".into(),
            dir: "/var/lib/runyard".into(),
            host: "c".into(),
            ..Default::default()
        };
        assert_eq!(
            commands(&invitation),
            [
                "RUNYARD_JOIN=ryj_x@a:7443,b:7443 runyard server join --dir /var/lib/runyard",
                r"runyard server --dir /var/lib/runyard --host c --blobs '/mnt/team'\''s blobs'",
            ]
        );
        assert!(
            advice(&invitation).contains("give both commands a different --dir"),
            "on the host of the others"
        );
        assert!(commands(&v1::AddPeerResponse::default()).is_empty());
    }
}
