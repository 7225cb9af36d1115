//! Builds links to the web UI.

use std::fmt::Write as _;

use runyard_types::{ProjectName, RunName};

/// The web UI of one project.
#[derive(Debug)]
pub(super) struct PageLinks {
    page: String,
}

impl PageLinks {
    /// Uses the `configured` address of the page, or this coordinator's `own` if that is empty.
    pub(super) fn new(configured: &str, own: &str, project: &ProjectName) -> Self {
        let base = if configured.is_empty() { own } else { configured };
        let mut page = String::new();
        for byte in base.trim_end_matches('/').bytes() {
            // Encode whatever could end a link in Markdown or Slack.
            if byte.is_ascii_graphic() && !b"()<>|\\\"`".contains(&byte) {
                page.push(char::from(byte));
            } else {
                let _ = write!(page, "%{byte:02X}");
            }
        }
        page.push('/');
        if *project != ProjectName::default_project() {
            let _ = write!(page, "?project={project}");
        }
        Self { page }
    }

    pub(super) fn run(&self, run: &RunName) -> String {
        format!("{}#/runs/{run}", self.page)
    }

    pub(super) fn deployments(&self) -> String {
        format!("{}#/deployments", self.page)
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
