//! Builds links to the web UI.

use std::fmt::Write as _;

use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};
use runyard_types::{ProjectName, RunName};

/// The characters that could end a link in Markdown or Slack.
const LINK_DELIMITERS: &AsciiSet = &CONTROLS
    .add(b' ')
    .add(b'(')
    .add(b')')
    .add(b'<')
    .add(b'>')
    .add(b'|')
    .add(b'\\')
    .add(b'"')
    .add(b'`');

/// The web UI of one project.
#[derive(Debug)]
pub(super) struct PageLinks {
    base_url: String,
}

impl PageLinks {
    /// Uses the configured URL of the web UI, or this coordinator's if that is empty.
    pub(super) fn new(configured_url: &str, local_url: &str, project: &ProjectName) -> Self {
        let url = if configured_url.is_empty() { local_url } else { configured_url };
        let mut base_url =
            utf8_percent_encode(url.trim_end_matches('/'), LINK_DELIMITERS).to_string();
        base_url.push('/');
        if *project != ProjectName::default_project() {
            let _ = write!(base_url, "?project={project}");
        }
        Self { base_url }
    }

    pub(super) fn run(&self, run: &RunName) -> String {
        format!("{}#/runs/{run}", self.base_url)
    }

    pub(super) fn runs(&self) -> String {
        format!("{}#/runs", self.base_url)
    }

    pub(super) fn deployments(&self) -> String {
        format!("{}#/deployments", self.base_url)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn link_prefers_the_configured_address_and_names_other_projects() {
        let link = |configured: &str, project: &str| {
            let project = project.parse().expect("a name");
            let links = PageLinks::new(configured, "https://gpu.example:7443/", &project);
            links.run(&"digits-3".parse().expect("a run"))
        };
        assert_eq!(link("", "default"), "https://gpu.example:7443/#/runs/digits-3");
        assert_eq!(
            link("https://ci.example/a (b)", "vision"),
            "https://ci.example/a%20%28b%29/?project=vision#/runs/digits-3"
        );
    }
}
