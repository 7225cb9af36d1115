//! The guides, the reference pages and the changelog, embedded in the binary.
//!
//! An edit of a page rebuilds only the binary. With a build script or a crate for this list, it
//! would also rebuild every test of the package.

/// A page of the manual.
pub(super) struct Page {
    /// The path below the docs' directory, without `.md`, or `changelog`.
    pub(super) name: &'static str,
    pub(super) markdown: &'static str,
}

impl Page {
    pub(super) fn title(&self) -> &'static str {
        self.markdown.lines().next().unwrap_or_default().trim_start_matches("# ")
    }
}

macro_rules! pages {
    (@file $name:literal) => { concat!("docs/", $name, ".md") };
    (@file $name:literal $file:literal) => { $file };
    ($($name:literal $(in $file:literal)?,)*) => {
        &[$(Page {
            name: $name,
            #[cfg(not(test))]
            markdown: include_str!(concat!(env!("CARGO_MANIFEST_DIR"), "/../", pages!(@file $name $($file)?))),
            // A unit test writes the CLI reference, so its build must not depend on the pages.
            #[cfg(test)]
            markdown: "",
        }),*]
    };
}

/// The pages, in the order of `SUMMARY.md`.
pub(super) static PAGES: &[Page] = pages![
    "guide/install",
    "guide/tutorial",
    "guide/concepts",
    "guide/workstation",
    "guide/adopt",
    "guide/dvc",
    "guide/pipeline",
    "guide/frameworks",
    "guide/inside",
    "guide/track",
    "guide/tune",
    "guide/data",
    "guide/evaluate",
    "guide/metrics",
    "guide/deploy",
    "guide/ci",
    "guide/existing-ci",
    "guide/language-models",
    "guide/retrain",
    "guide/batch",
    "guide/recipes",
    "guide/web-ui",
    "guide/python",
    "guide/coding-agents",
    "reference/stages",
    "reference/files",
    "reference/environments",
    "reference/caching",
    "reference/checkpoints",
    "reference/launchers",
    "reference/days",
    "reference/remote-inputs",
    "reference/data-checks",
    "reference/gates",
    "reference/examples",
    "reference/results",
    "reference/releases",
    "reference/serving",
    "reference/gateway",
    "reference/repositories",
    "reference/capture",
    "reference/cli-conventions",
    "reference/cli",
    "reference/pipeline",
    "guide/cluster",
    "guide/autoscale",
    "guide/install-hosts",
    "guide/share",
    "guide/operate",
    "guide/upgrade",
    "guide/recover",
    "reference/host-setup",
    "reference/cluster-settings",
    "reference/availability",
    "reference/object-storage",
    "reference/limits",
    "reference/access",
    "reference/sso",
    "reference/security",
    "reference/scheduling",
    "reference/health",
    "reference/retention",
    "reference/http-api",
    "reference/gate-methods",
    "reference/faults",
    "changelog" in "CHANGELOG.md",
];
