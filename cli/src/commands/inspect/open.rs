//! `runyard open`: opens the web UI in a browser, already logged in.

use std::process::Stdio;
use std::time::Duration;

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use runyard_client::{Client, CommandContext, request_once};
use runyard_errors::{ExitOutcome, Result};
use runyard_output::{count, escape_controls};
use runyard_proto::v1;
use serde_json::json;

/// How long to wait for the launcher to fail. It may be the browser itself, which keeps running.
const LAUNCH_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a run's link may wait for the leader's address.
const STATUS_TIMEOUT: Duration = Duration::from_secs(1);

/// Arguments of `runyard open`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Run to show; RUN/STAGE or a task shows its log, or a gate's verdict [default: the home page]
    #[arg(value_name = "RUN")]
    target: Option<String>,
    /// Print the link instead of opening a browser
    #[arg(long)]
    print: bool,
}

/// Runs `runyard open`.
pub(crate) async fn run(args: Args, env: &CommandContext) -> Result<ExitOutcome> {
    let client = env.client().await?;
    let route = match &args.target {
        Some(name) => Some(route(&client, name).await?),
        None => None,
    };
    let link = LoginLink::create(&client, route.as_deref()).await?;

    if env.printer.is_structured_format() {
        env.printer.show_if_structured(
            &json!({ "url": link.url, "page": link.page, "ttl_ms": link.ttl_ms }),
        )?;
    } else if !args.print && launch_browser(&link.url).await {
        env.printer.note(&format!("opened {} in your browser", link.page));
    } else {
        env.printer.write_stdout(format!("{}\n", link.url).as_bytes())?;
        env.printer.note(&format!("{}; do not share it", link.validity_note()));
    }
    Ok(ExitOutcome::OK)
}

/// Returns the web UI's route for a run or a part of it.
async fn route(client: &Client, name: &str) -> Result<String> {
    let target = client.resolve_target(name).await?;
    let v1::Run { name: run, stages, .. } = client.get_run(&target.run).await?;
    let is_gate =
        |stage: &v1::Stage| Some(stage.name.as_str()) == target.stage() && stage.kind == "gate";
    Ok(match target.subpath.as_str() {
        "" => format!("/runs/{run}"),
        _ if stages.iter().any(is_gate) => format!("/gates/{}", percent_encoded(&target.key())),
        _ => format!("/runs/{run}?tab=logs&task={}", percent_encoded(&target.key())),
    })
}

/// A link that logs a browser in once, with the client's token.
#[derive(Debug)]
pub(crate) struct LoginLink {
    pub(crate) url: String,
    /// The web UI's address, without the code.
    pub(crate) page: String,
    ttl_ms: u64,
}

impl LoginLink {
    /// Creates a link that leads to `route`, or to the start page.
    pub(crate) async fn create(client: &Client, route: Option<&str>) -> Result<Self> {
        let created = client.write(|client| {
            let mut fleet = client.fleet();
            async move { fleet.create_login_code(v1::CreateLoginCodeRequest {}).await }
        });
        let v1::CreateLoginCodeResponse { code, ttl_ms, page } = created.await?;
        let page = page_address(client, &page);
        Ok(Self { url: url(&page, &client.project, &code, route), page, ttl_ms })
    }

    /// Says for how long the link works.
    pub(crate) fn validity_note(&self) -> String {
        format!("the link logs in once, within {}", count(self.ttl_ms / 60_000, "minute"))
    }
}

/// Returns the link to a run's page, which holds no credential, or `None` if no leader answers.
pub(crate) async fn run_link(client: &Client, run: &str) -> Option<String> {
    let mut leader_page = String::new();
    if client.addresses().len() != 1 {
        let mut fleet = client.fleet();
        let status = request_once(fleet.status(v1::StatusRequest {}));
        leader_page = tokio::time::timeout(STATUS_TIMEOUT, status).await.ok()?.ok()?.page;
    }
    let (project, run) = (percent_encoded(&client.project), percent_encoded(run));
    Some(format!("{}?project={project}#/runs/{run}", page_address(client, &leader_page)))
}

/// Returns the web UI's address. The client's own address also works through a tunnel. Of several,
/// any may be down, whereas the leader has just answered.
fn page_address(client: &Client, leader_page: &str) -> String {
    match client.addresses().as_slice() {
        [address] => format!("https://{address}/"),
        _ => format!("https://{}", escape_controls(leader_page.trim_start_matches("https://"))),
    }
}

/// Puts the code in the fragment, which browsers send to no server or proxy.
fn url(page: &str, project: &str, code: &str, route: Option<&str>) -> String {
    let next = route.map(|route| format!("&next={}", percent_encoded(route))).unwrap_or_default();
    let (project, code) = (percent_encoded(project), percent_encoded(code));
    format!("{page}?project={project}#/login?code={code}{next}")
}

fn percent_encoded(text: &str) -> String {
    const ESCAPED: &AsciiSet =
        &NON_ALPHANUMERIC.remove(b'/').remove(b'.').remove(b'_').remove(b'-');
    utf8_percent_encode(text, ESCAPED).to_string()
}

/// Opens `url` with `$BROWSER` or the desktop's launcher. Returns `false` if there is no browser.
pub(crate) async fn launch_browser(url: &str) -> bool {
    let variable = |name: &str| std::env::var_os(name).filter(|value| !value.is_empty());
    let program = match variable("BROWSER") {
        Some(program) => program,
        None if cfg!(target_os = "macos") => "open".into(),
        // Without a display, `xdg-open` would start a text browser, which uses up the link.
        None if variable("DISPLAY").or(variable("WAYLAND_DISPLAY")).is_some() => "xdg-open".into(),
        None => return false,
    };

    let mut command = tokio::process::Command::new(program);
    command.arg(url).env_remove("RUNYARD_TOKEN").process_group(0);
    let child = command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).spawn();
    let Ok(mut child) = child else { return false };

    match tokio::time::timeout(LAUNCH_TIMEOUT, child.wait()).await {
        Ok(exit) => exit.is_ok_and(|status| status.success()),
        Err(_) => true,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn link_keeps_the_route_in_one_parameter() {
        let link = |route| url("https://gpu:7443/", "vision", "c0de", route);
        let start = "https://gpu:7443/?project=vision#/login?code=c0de";
        assert_eq!(link(None), start);
        assert_eq!(link(Some("/runs/d-1")), format!("{start}&next=/runs/d-1"));
        assert_eq!(link(Some("/r?a=%5B&b")), format!("{start}&next=/r%3Fa%3D%255B%26b"));
    }
}
