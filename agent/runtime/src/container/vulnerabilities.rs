//! Detects known container escape vulnerabilities from the versions of the installed runtimes.
//!
//! Only the version number is available, and distributions backport fixes without changing it. This
//! module therefore only warns and never blocks a container.

use std::fmt;
use std::fs::File;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use super::engine::find_on_path;
use crate::step;

/// Timeout for `--version`, which normally returns immediately.
const VERSION_TIMEOUT: Duration = Duration::from_secs(5);

type RuntimeVersion = [u32; 3];

/// The known vulnerabilities of one binary that takes part in starting containers.
#[derive(Debug, PartialEq, Eq)]
struct RuntimeAdvisories {
    name: &'static str,
    package: &'static str,
    /// Ordered with the most recently fixed first.
    vulnerabilities: &'static [Vulnerability],
}

/// A container escape vulnerability.
#[derive(Debug, PartialEq, Eq)]
struct Vulnerability {
    cve_ids: &'static str,
    /// The first fixed version of each maintained release series, newest last.
    fixed_in: &'static [RuntimeVersion],
    /// The URL of the advisory.
    source: &'static str,
}

/// All known advisories. crun is not affected by those of runc, according to its maintainers:
/// <https://github.com/containers/crun/issues/1906>.
static ADVISORIES: [RuntimeAdvisories; 2] = [
    RuntimeAdvisories {
        name: "runc",
        package: "runc",
        vulnerabilities: &[Vulnerability {
            cve_ids: "CVE-2025-31133, CVE-2025-52565, CVE-2025-52881",
            fixed_in: &[[1, 2, 8], [1, 3, 3], [1, 4, 0]],
            source: "https://github.com/opencontainers/runc/security/advisories/GHSA-9493-h29p-rfm2",
        }],
    },
    RuntimeAdvisories {
        name: "nvidia-ctk",
        package: "nvidia-container-toolkit",
        vulnerabilities: &[
            Vulnerability {
                cve_ids: "CVE-2026-24260",
                fixed_in: &[[1, 19, 1]],
                source: "https://www.cve.org/CVERecord?id=CVE-2026-24260",
            },
            Vulnerability {
                cve_ids: "CVE-2025-23266",
                fixed_in: &[[1, 17, 8]],
                source: "https://www.cve.org/CVERecord?id=CVE-2025-23266",
            },
            Vulnerability {
                cve_ids: "CVE-2024-0132",
                fixed_in: &[[1, 16, 2]],
                source: "https://www.cve.org/CVERecord?id=CVE-2024-0132",
            },
        ],
    },
];

/// An installed runtime with known vulnerabilities.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VulnerableRuntime {
    program: &'static RuntimeAdvisories,
    version: RuntimeVersion,
    vulnerabilities: Vec<&'static Vulnerability>,
}

impl VulnerableRuntime {
    /// Returns instructions for upgrading to a fixed version.
    pub fn remedy(&self) -> String {
        let package = self.program.package;
        let newest = self.vulnerabilities[0];
        let fixed_in: Vec<String> =
            newest.fixed_in.iter().map(|version| format_runtime_version(*version)).collect();
        format!(
            "run `apt-get install --only-upgrade {package}` or `dnf upgrade {package}` to get {} or newer, \
             unless your distribution has backported the fix: {}",
            fixed_in.join(", "),
            newest.source
        )
    }
}

impl fmt::Display for VulnerableRuntime {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let cve_ids: Vec<&str> =
            self.vulnerabilities.iter().map(|vulnerability| vulnerability.cve_ids).collect();
        let (program, version) = (self.program.name, format_runtime_version(self.version));
        write!(f, "{program} {version} may allow a container escape ({})", cve_ids.join(", "))
    }
}

/// Returns the vulnerable binaries among `runtime` and the NVIDIA container toolkit. Blocks while
/// querying their versions.
pub(super) fn vulnerable_runtimes(runtime: Option<&Path>) -> Vec<VulnerableRuntime> {
    let [runc, toolkit] = &ADVISORIES;
    let runtime = runtime.filter(|path| path.ends_with(runc.name)).map(Path::to_path_buf);
    let binaries = [(runc, runtime), (toolkit, find_on_path(toolkit.name))];
    let check =
        |(program, path): (_, Option<PathBuf>)| check_version(program, &version_line(&path?)?);
    binaries.into_iter().filter_map(check).collect()
}

/// Checks a version line, such as `runc version 1.1.12-0ubuntu3`, against the advisories of
/// `program`.
fn check_version(program: &'static RuntimeAdvisories, line: &str) -> Option<VulnerableRuntime> {
    let word = line.split(' ').next_back()?;
    let end = word.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(word.len());
    let (number, suffix) = word.split_at(end);
    let mut parts = number.split('.').map(|part| part.parse().ok());
    let version: RuntimeVersion = [parts.next()??, parts.next()??, parts.next()??];
    // A release candidate precedes its release.
    let is_release = !suffix.trim_start_matches(['-', '~', '.']).starts_with("rc");

    let is_affected = |vulnerability: &&Vulnerability| {
        let is_fixed = |first_fixed: &RuntimeVersion| {
            version[..2] == first_fixed[..2] && (version, is_release) >= (*first_fixed, true)
        };
        let is_newer = vulnerability.fixed_in.last().is_some_and(|last| version[..2] > last[..2]);
        !is_newer && !vulnerability.fixed_in.iter().any(is_fixed)
    };
    let vulnerabilities: Vec<&Vulnerability> =
        program.vulnerabilities.iter().filter(is_affected).collect();
    (!vulnerabilities.is_empty()).then_some(VulnerableRuntime { program, version, vulnerabilities })
}

fn format_runtime_version(version: RuntimeVersion) -> String {
    version.map(|number| number.to_string()).join(".")
}

/// Returns the first line that `program --version` prints, or `None` if it cannot be run or prints
/// nothing before the timeout.
fn version_line(program: &Path) -> Option<String> {
    let dev_null = File::open("/dev/null").ok()?;
    let started = Instant::now();
    let mut first_line = None;

    let mut command = Command::new(program);
    let outcome = step::run(command.arg("--version"), &dev_null, &mut |line| {
        if first_line.is_none() && !line.is_empty() {
            first_line = Some(line.to_owned());
        }
        if started.elapsed() < VERSION_TIMEOUT {
            ControlFlow::Continue(())
        } else {
            ControlFlow::Break(())
        }
    });
    outcome.ok().and(first_line)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a30_vulnerable_container_runtime_is_reported_with_fix() {
        let [runc, toolkit] = &ADVISORIES;
        let vulnerabilities = |program, line: &str| {
            check_version(program, line)
                .map_or(0, |check_version| check_version.vulnerabilities.len())
        };
        for (line, count) in [
            ("runc version 1.1.5+ds1", 1),
            ("runc version 1.1.12-0ubuntu3", 1),
            ("runc version 1.2.7", 1),
            ("runc version 1.2.8", 0),
            ("runc version 1.3.2", 1),
            ("runc version 1.3.3-0ubuntu1~24.04.2", 0),
            ("runc version 1.4.0-rc.2", 1),
            ("runc version 1.4.0", 0),
            ("runc version 1.5.0-rc.1", 0),
            ("runc version 2.0.0", 0),
            ("runc version unknown", 0),
            ("", 0),
        ] {
            assert_eq!(vulnerabilities(runc, line), count, "{line}");
        }
        let says = |version: &str| format!("NVIDIA Container Toolkit CLI version {version}");
        for (version, count) in [("1.16.1", 3), ("1.17.7", 2), ("1.19.0", 1), ("1.19.1", 0)] {
            assert_eq!(vulnerabilities(toolkit, &says(version)), count, "{version}");
        }
        let check_version = check_version(toolkit, &says("1.17.7")).expect("it has some");
        assert_eq!(
            check_version.to_string(),
            "nvidia-ctk 1.17.7 may allow a container escape (CVE-2026-24260, CVE-2025-23266)"
        );
        let remedy = check_version.remedy();
        assert!(remedy.contains("upgrade nvidia-container-toolkit` to get 1.19.1"), "{remedy}");
    }
}
