//! Checks an engine by starting a container with the host's devices. Versions and files alone
//! cannot show that this works.

use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use super::engine::{
    ContainerEngine, EngineError, EngineKind, EngineUnavailable, OUTPUT_PREFIX, last_line,
};
use super::host_devices::{HostDevices, HostProblem};

/// Time allowed for the check. `runyard doctor` waits ten seconds, of which cleanup needs some.
const TIMEOUT: Duration = Duration::from_secs(7);
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(2);
/// Number of images to try, since some have no shell.
const IMAGES_MAX: usize = 3;

/// The outcome of [`ContainerEngine::check_start`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ContainerStartCheck {
    /// Whether a container ran. Otherwise it failed, or there was no image to try.
    pub started: bool,
    /// What an operator should fix.
    pub problems: Vec<HostProblem>,
}

impl ContainerEngine {
    /// Starts a container with `gpus` from an image that is already on this host. The container
    /// has no network and only runs `/bin/sh -c :`. Blocks for up to nine seconds.
    pub fn check_start(&self, gpus: &[String]) -> ContainerStartCheck {
        self.check_start_on(&HostDevices::inspect(self), gpus)
    }

    /// Checks whether the engine is broken for every image, by running `/bin/sh` in an empty one. A
    /// working engine sets up the container, and then reports that the file is missing. Blocks.
    ///
    /// # Errors
    /// Fails only if the engine reports another error. A timeout proves nothing on a busy host.
    pub fn check_without_image(&self) -> Result<(), EngineUnavailable> {
        let broken = |reason: &str| {
            Err(EngineUnavailable::StartsNoContainer(format!("{}: {reason}", self.binary_name())))
        };
        let name = Self::check_container_name();
        let image = format!("localhost/{name}");
        match self.run_engine_command(TIMEOUT, ["import", "/dev/null", &image]) {
            Ok(_) => {}
            Err(EngineError::TimedOut { .. }) => return Ok(()),
            // A working engine's policy may forbid imports.
            Err(EngineError::Failed { .. } | EngineError::Step(_)) => {
                let info = Self::query_engine_info(self.kind, self.program.clone());
                return info.map_or_else(|reason| broken(&reason), |_| Ok(()));
            }
        }

        let mut argv = vec!["run", "--rm", "--pull=never", "--name", &name, "--network=host"];
        // Stages use neither the default log driver nor the default capabilities.
        argv.extend(["--log-driver=none", "--cap-drop=all"]);
        argv.extend(["--security-opt=label=disable", "--entrypoint=/bin/sh", &image]);
        let outcome = self.run_engine_command(TIMEOUT, argv);
        // If this fails, only an empty image remains.
        let _ = self.run_engine_command(TIMEOUT, ["rmi", "--force", &image]);
        match outcome {
            Err(EngineError::Failed { output, .. }) if !output.contains("/bin/sh") => {
                broken(error_line(&output))
            }
            _ => Ok(()),
        }
    }

    fn check_container_name() -> String {
        static NEXT_CHECK: AtomicU32 = AtomicU32::new(0);
        let number = NEXT_CHECK.fetch_add(1, Ordering::Relaxed);
        Self::container_name(&format!("doctor-{}-{number}", std::process::id()))
    }

    fn check_start_on(&self, host: &HostDevices, gpus: &[String]) -> ContainerStartCheck {
        let outcome = self.try_start(host, gpus);
        let started = outcome == Ok(true);
        let problems = outcome.err().into_iter().chain(self.rdma_problem(host)).collect();
        ContainerStartCheck { started, problems }
    }

    /// Returns whether a container ran. Having no image is a problem only with GPUs.
    fn try_start(&self, host: &HostDevices, gpus: &[String]) -> Result<bool, HostProblem> {
        let no_gpu_support = |cause: HostProblem| HostProblem {
            problem: format!("no GPU support: {}", cause.problem),
            remedy: format!("if stages with `image:` use GPUs, {}", cause.remedy),
        };
        let mut options = self.gpu_options(host, gpus).map_err(no_gpu_support)?;
        // Ask for the adapters that a stage on the host's network would get.
        let has_host_network = true;
        options.extend(self.rdma_options(host, has_host_network, !gpus.is_empty()));

        let engine = self.binary_name();
        match self.start_any_image(&options) {
            Ok(false) if !gpus.is_empty() => Err(match self.gpu_problem(host, gpus) {
                Some(cause) => no_gpu_support(cause),
                None => HostProblem {
                    problem: "GPUs in containers are untested: this host has no image with a shell"
                        .into(),
                    remedy: format!(
                        "run `{engine} pull docker.io/library/debian` as the agent's user, and check again"
                    ),
                },
            }),
            Ok(started) => Ok(started),
            Err(error) => {
                let reason = match &error {
                    EngineError::Failed { output, .. } => error_line(output).to_owned(),
                    other => other.to_string(),
                };
                let remedy = match gpus {
                    [] => format!("check that `{engine} run` works as the agent's user"),
                    _ => self.gpu_remedy(host, gpus),
                };
                Err(HostProblem {
                    problem: format!("a test container failed to start: {reason}"),
                    remedy,
                })
            }
        }
    }

    /// Runs a container from the newest local image with a shell. Returns `false` if there is none.
    fn start_any_image(&self, options: &[String]) -> Result<bool, EngineError> {
        let started = Instant::now();
        let format = format!("{OUTPUT_PREFIX}{{{{.ID}}}}");
        let listing = self.run_engine_command(TIMEOUT, ["images", "--format", &format])?;
        let mut images: Vec<&str> =
            listing.iter().filter_map(|line| line.strip_prefix(OUTPUT_PREFIX)).collect();
        images.dedup();

        for image in images.into_iter().take(IMAGES_MAX) {
            let name = Self::check_container_name();
            let mut argv = vec!["run", "--rm", "--pull=never", "--name", &name, "--network=none"];
            argv.extend(["--user=0:0", "--cap-drop=all", "--no-healthcheck"]);
            argv.extend(["--security-opt=no-new-privileges", "--security-opt=label=disable"]);
            // As for stages, so that a podman without this driver fails here too.
            argv.extend((self.kind == EngineKind::Podman).then_some("--log-driver=passthrough"));
            argv.extend(options.iter().map(String::as_str));
            argv.extend(["--entrypoint=/bin/sh", image, "-c", ":"]);

            match self.run_engine_command(TIMEOUT.saturating_sub(started.elapsed()), argv) {
                Ok(_) => return Ok(true),
                // This image has no shell, so try the next.
                Err(EngineError::Failed { output, .. }) if output.contains("/bin/sh") => {}
                Err(error @ EngineError::TimedOut { .. }) => {
                    // Only the client was killed. The timeout is reported either way.
                    let _ = self.run_engine_command(CLEANUP_TIMEOUT, ["rm", "--force", &name]);
                    return Err(error);
                }
                Err(error) => return Err(error),
            }
        }
        Ok(false)
    }
}

/// Returns the line of an engine's output that states its error. Docker adds a hint after it.
fn error_line(output: &str) -> &str {
    output.lines().find(|line| line.contains("Error")).map_or_else(|| last_line(output), str::trim)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A fake Docker with the images listed in a file next to it.
    const DOCKER: &str = r#"#!/bin/sh
case "$*" in
  images*) sed 's/^/runyard:/' "$0.images" ;;
  *' distroless '*) echo 'exec: "/bin/sh": no such file or directory'; exit 127 ;;
  *--gpus*GPU-bad*) echo 'docker: Error response from daemon: no device driver'; echo 'See --help'; exit 125 ;;
esac
"#;

    #[test]
    fn gpus_count_as_working_only_after_a_container_has_started_with_them() {
        let dir = tempfile::tempdir().expect("a folder");
        let mut engine = ContainerEngine::fake_engine(EngineKind::Docker);
        engine.program = dir.path().join("docker");
        runyard_testkit::write_script(&engine.program, DOCKER);
        let host = HostDevices { has_gpu_hook: true, ..HostDevices::default() };
        let check = |images: &str, gpu: Option<&str>| {
            std::fs::write(dir.path().join("docker.images"), images).expect("written");
            let found = engine.check_start_on(&host, &Vec::from_iter(gpu.map(str::to_owned)));
            (found.started, found.problems.iter().map(ToString::to_string).collect::<String>())
        };
        assert_eq!(check("", None), (false, String::new()));
        assert_eq!(check("distroless\ndebian\n", Some("GPU-a")), (true, String::new()));
        for images in ["", "distroless\n"] {
            let (started, output) = check(images, Some("GPU-a"));
            assert!(!started && output.contains("untested"), "{output}");
        }
        let (started, output) = check("debian\n", Some("GPU-bad"));
        assert!(!started && output.contains("no device driver; restart Docker"), "{output}");
    }
}
