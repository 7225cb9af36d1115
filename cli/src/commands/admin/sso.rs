//! `runyard sso`: sets up single sign-on, and maps the provider's users to roles.

use std::io::IsTerminal as _;
use std::time::Duration;

use runyard_client::{Client, CommandContext, request_once};
use runyard_errors::{CliError, ExitOutcome, Result};
use runyard_output::{Cell, Column, Printable, RenderOptions, Table, escape_controls, json_of};
use runyard_proto::v1;
use serde_json::Value;

use super::projects;
use super::user::{RoleArg, explicit_project_flag, format_grants};
use crate::commands::stdin;
use crate::commands::value_parsers::parse_duration;

/// Arguments of `runyard sso`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(subcommand)]
    verb: SsoCommand,
}

#[derive(Debug, clap::Subcommand)]
enum SsoCommand {
    /// Show the settings and the mappings
    Get,
    /// Set up an OpenID Connect provider, or change the settings that are given
    Set(SetArgs),
    /// Give a role to a group, to one person, or to everyone in a Google Workspace
    Map {
        /// The group's name, exactly as the provider sends it
        #[arg(required_unless_present_any = ["email", "hosted_domain"])]
        group: Option<String>,
        /// Instead of a group: one exact address, which counts only if the provider has verified it
        #[arg(long, value_name = "ADDRESS", conflicts_with_all = ["group", "hosted_domain"])]
        email: Option<String>,
        /// Instead of a group: the accounts of a Google Workspace, by the claim `hd` and never by
        /// their addresses
        #[arg(long, value_name = "DOMAIN", conflicts_with = "group")]
        hosted_domain: Option<String>,
        /// Role in the project given by --project, or in all projects; `none` removes the role
        #[arg(long, value_enum)]
        role: RoleArg,
        /// Grant the role in all projects, including future ones
        #[arg(long)]
        all_projects: bool,
    },
    /// Turn single sign-on off; its users lose their roles and logins
    Off,
}

#[derive(Debug, clap::Args)]
struct SetArgs {
    /// The provider's issuer URL
    #[arg(long, value_name = "URL")]
    issuer: Option<String>,
    /// The ID under which Runyard is registered with the provider
    #[arg(long, value_name = "ID")]
    client_id: Option<String>,
    /// Read the client secret from stdin or a prompt
    #[arg(long, conflicts_with = "no_client_secret")]
    client_secret_stdin: bool,
    /// Use no client secret, as a public client does
    #[arg(long)]
    no_client_secret: bool,
    /// Where browsers reach the cluster, as `https://HOST:PORT` [default: the leader's address]
    #[arg(long, value_name = "URL")]
    url: Option<String>,
    /// The claim that lists a user's groups [default: groups]
    #[arg(long, value_name = "NAME")]
    groups_claim: Option<String>,
    /// Scopes to request besides openid, separated by commas [default: profile, email, and groups if
    /// the provider offers it]
    #[arg(long, value_name = "SCOPES")]
    scopes: Option<String>,
    /// How long a login lasts, at most 30d [default: 12h]
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    expires: Option<Duration>,
}

/// Runs a `runyard sso` subcommand.
pub(crate) async fn run(args: Args, env: &CommandContext) -> Result<ExitOutcome> {
    let sso = match args.verb {
        SsoCommand::Get => {
            let client = env.read_only_client().await?;
            let read = client.read(|client| {
                let mut fleet = client.fleet();
                async move { fleet.get_sso(v1::GetSsoRequest {}).await }
            });
            read.await?
        }
        SsoCommand::Set(args) => {
            let request = set_request(args, env)?;
            let client = env.client().await?;
            let write = client.write(|client| {
                let (mut fleet, request) = (client.fleet(), request.clone());
                async move { fleet.set_sso(request).await }
            });
            let sso = write.await?;
            if request.url.is_none() {
                warn_of_single_host(env, &client, &sso).await;
            }
            sso
        }
        SsoCommand::Map { group, email, hosted_domain, role, all_projects } => {
            let in_project = explicit_project_flag(env);
            if all_projects != in_project.is_empty() {
                return Err(CliError::usage("--role requires exactly one of --project and --all-projects").help(
                    "use --project NAME for one project, or --all-projects for all current and future projects",
                ));
            }

            let request = v1::MapSsoGroupRequest {
                group: group.unwrap_or_default(),
                email: email.unwrap_or_default(),
                hosted_domain: hosted_domain.unwrap_or_default(),
                in_project,
                role: role.as_str().into(),
            };
            if request.group.contains(['@', '.']) && request.role != "none" {
                env.printer.note("mapping this name as a group; an address needs --email, and a Google Workspace --hosted-domain");
            }
            let client = env.client().await?;
            projects::warn_if_new(env, &client, &request.in_project, &request.role).await;
            let write = client.write(|client| {
                let (mut fleet, request) = (client.fleet(), request.clone());
                async move { fleet.map_sso_group(request).await }
            });
            write.await?
        }
        SsoCommand::Off => {
            env.confirm("turn single sign-on off, end its logins, and hold its users' runs?")?;
            let client = env.client().await?;
            let write = client.write(|client| {
                let mut fleet = client.fleet();
                async move { fleet.remove_sso(v1::RemoveSsoRequest {}).await }
            });
            write.await?
        }
    };

    let needs_mapping = !sso.issuer.is_empty() && mappings(&sso).next().is_none();
    env.printer.show(&SsoView(sso))?;
    if needs_mapping {
        env.printer.note("the provider does not report who leaves; end their access at once with `runyard user set NAME --disable`");
        env.printer
            .note("nobody can log in until a group, an address or a hosted domain has a role");
        env.printer.suggest_command("runyard sso map GROUP --role submitter --all-projects");
    }
    Ok(ExitOutcome::OK)
}

/// Warns if logins return to only one of several coordinators.
async fn warn_of_single_host(env: &CommandContext, client: &Client, sso: &v1::Sso) {
    let Ok(status) = request_once(client.fleet().status(v1::StatusRequest {})).await else {
        return;
    };
    if depends_on_one_host(&sso.redirect_url, &status) {
        env.printer.warn(&format!(
            "warning: logins return to the leader's address {}, so nobody can sign on while that host is down; \
             give a name that leads to any coordinator with `runyard sso set --url URL`",
            escape_controls(&status.page)
        ));
    }
}

fn depends_on_one_host(redirect_url: &str, status: &v1::StatusResponse) -> bool {
    let leader = format!("{}/", status.page.trim_end_matches('/'));
    status.peers.len() > 1 && redirect_url.starts_with(&leader)
}

/// Returns every mapping with its kind.
fn mappings(sso: &v1::Sso) -> impl Iterator<Item = (&'static str, &v1::SsoGroup)> {
    let kinds =
        [("group", &sso.groups), ("email", &sso.emails), ("hosted domain", &sso.hosted_domains)];
    kinds.into_iter().flat_map(|(kind, items)| items.iter().map(move |item| (kind, item)))
}

fn set_request(args: SetArgs, env: &CommandContext) -> Result<v1::SetSsoRequest> {
    let client_secret = if args.client_secret_stdin {
        Some(read_client_secret(env)?)
    } else {
        args.no_client_secret.then(String::new)
    };
    Ok(v1::SetSsoRequest {
        issuer: args.issuer,
        client_id: args.client_id,
        client_secret,
        url: args.url,
        groups_claim: args.groups_claim,
        scopes: args.scopes,
        login_ttl_ms: args.expires.map(|ttl| u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX)),
    })
}

fn read_client_secret(env: &CommandContext) -> Result<String> {
    let text = if std::io::stdin().is_terminal() {
        stdin::prompt_hidden(env, "the client secret")?
    } else {
        stdin::text()?
    };

    match text.trim() {
        "" => Err(CliError::usage("the client secret is empty")
            .help("pass it with `< FILE`, or use --no-client-secret for a public client")),
        secret => Ok(secret.to_owned()),
    }
}

struct SsoView(v1::Sso);

impl Printable for SsoView {
    fn json(&self) -> Result<Value> {
        json_of("Sso", &self.0)
    }

    fn names(&self) -> Vec<String> {
        self.0.groups.iter().map(|group| group.name.clone()).collect()
    }

    fn table(&self, _options: &RenderOptions) -> Table {
        let has_only_groups = self.0.emails.is_empty() && self.0.hosted_domains.is_empty();
        let name = Column::untruncated(if has_only_groups { "GROUP" } else { "NAME" });
        let mut table = Table::new([name, Column::untruncated("ROLES")], "");
        for (_, mapping) in mappings(&self.0) {
            table.row([Cell::new(&mapping.name), Cell::new(format_grants(&mapping.grants))]);
        }
        if has_only_groups {
            return table;
        }
        let kinds = mappings(&self.0).map(|(kind, _)| Cell::new(kind));
        table.with_first_column(Column::new("KIND"), kinds)
    }

    fn text(&self, options: &RenderOptions) -> Option<String> {
        let sso = &self.0;
        if sso.issuer.is_empty() {
            return Some("Single sign-on is off.\n".to_owned());
        }

        let login_ttl = humantime::format_duration(Duration::from_millis(sso.login_ttl_ms));
        let facts = [
            ("Issuer", sso.issuer.clone()),
            ("Client ID", sso.client_id.clone()),
            ("Client secret", if sso.has_client_secret { "set" } else { "none" }.to_owned()),
            ("Redirect URL", format!("{} (register it with the provider)", sso.redirect_url)),
            ("Scopes", format!("openid {}", sso.scopes.join(" "))),
            ("Groups claim", sso.groups_claim.clone()),
            ("A login lasts", login_ttl.to_string()),
        ];
        let lines = facts.map(|(label, value)| format!("{label:<15}{}\n", escape_controls(&value)));
        let mut text = lines.concat();
        if mappings(sso).next().is_some() {
            text = format!("{text}\n{}", self.table(options).render(options));
        }
        Some(text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leaders_address_is_a_risk_only_with_several_coordinators() {
        let status = |count| v1::StatusResponse {
            page: "https://a:7443/".into(),
            peers: vec![v1::PeerView::default(); count],
            ..Default::default()
        };
        assert!(depends_on_one_host("https://a:7443/sso/callback", &status(3)));
        assert!(!depends_on_one_host("https://a:7443/sso/callback", &status(1)));
        assert!(!depends_on_one_host("https://all:7443/sso/callback", &status(3)));
    }
}
