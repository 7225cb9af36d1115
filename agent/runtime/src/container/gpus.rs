//! Decides how an engine passes GPUs to a container: by CDI, or by Docker's `--gpus`.

use super::cdi::{GPU_KIND, GpuCdiSpec, RenumberedDevice};
use super::engine::{ContainerEngine, EngineKind, major_minor};
use super::host_devices::{HostDevices, HostProblem};

/// Keeps NVIDIA's runtime, where it is the default, from adding the GPUs that an image asks for.
/// NVIDIA's own images ask for all.
const NO_OTHER_GPUS: &str = "--env=NVIDIA_VISIBLE_DEVICES=void";

/// The toolkit's service that writes `/var/run/cdi/nvidia.yaml` at boot and after a driver upgrade.
const REFRESH_SERVICE: &str = "nvidia-cdi-refresh";

/// How an engine is asked for GPUs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum GpuRequest {
    Cdi,
    DockerGpus,
}

/// Whether an engine can pass GPUs, judging by its version and the host's files.
#[derive(Debug, Clone, PartialEq, Eq)]
struct GpuSupport {
    /// `None` if no request can work.
    request: Option<GpuRequest>,
    /// If there is a request too, it is worth a try: the engine may see files that the agent does
    /// not.
    problem: Option<HostProblem>,
}

impl ContainerEngine {
    /// Returns the options that give a container exactly the GPUs with these UUIDs.
    pub(super) fn gpu_options(
        &self,
        host: &HostDevices,
        gpus: &[String],
    ) -> Result<Vec<String>, HostProblem> {
        if gpus.is_empty() {
            return Ok(vec![NO_OTHER_GPUS.to_owned()]);
        }

        match self.gpu_support(host, gpus) {
            GpuSupport { request: None, problem: Some(problem) } => Err(problem),
            // The value is parsed as CSV, so a list needs quotes.
            GpuSupport { request: Some(GpuRequest::DockerGpus), .. } => {
                Ok(vec![format!("--gpus=\"device={}\"", gpus.join(","))])
            }
            _ => {
                let devices = gpus.iter().map(|gpu| format!("--device={GPU_KIND}={gpu}"));
                Ok(devices.chain([NO_OTHER_GPUS.to_owned()]).collect())
            }
        }
    }

    /// Returns why this engine probably cannot pass these GPUs, or any GPU if `gpus` is empty.
    pub(super) fn gpu_problem(&self, host: &HostDevices, gpus: &[String]) -> Option<HostProblem> {
        self.gpu_support(host, gpus).problem
    }

    /// Returns this engine, unless only `other` can pass GPUs. `other` is queried only on a host
    /// with NVIDIA's toolkit.
    pub(super) fn or_gpu_engine(
        self,
        other: impl FnOnce() -> Option<Self>,
        inspect: impl Fn(&Self) -> HostDevices,
    ) -> Self {
        let host = inspect(&self);
        let has_toolkit = host.has_gpu_hook || !host.cdi_specs.is_empty();
        let any_gpu = &[];
        if !has_toolkit || self.gpu_problem(&host, any_gpu).is_none() {
            return self;
        }
        other()
            .filter(|other| other.gpu_problem(&inspect(other), any_gpu).is_none())
            .unwrap_or(self)
    }

    /// Returns the likely remedy for a container that fails to start with GPUs.
    pub(super) fn gpu_remedy(&self, host: &HostDevices, gpus: &[String]) -> String {
        match self.gpu_support(host, gpus) {
            GpuSupport { problem: Some(problem), .. } => problem.to_string(),
            GpuSupport { request: Some(GpuRequest::DockerGpus), .. } => {
                "restart Docker, and check that `docker run --gpus all` works".to_owned()
            }
            _ => format!("after a change of driver or GPUs, {}", self.cdi_generate_advice()),
        }
    }

    fn gpu_support(&self, host: &HostDevices, gpus: &[String]) -> GpuSupport {
        let supported = |request| GpuSupport { request: Some(request), problem: None };
        let Some(problem) = self.cdi_problem(host, gpus) else { return supported(GpuRequest::Cdi) };

        let request = match self.kind {
            EngineKind::Docker if host.has_gpu_hook => return supported(GpuRequest::DockerGpus),
            EngineKind::Docker if self.cdi_folders.is_empty() => Some(GpuRequest::DockerGpus),
            _ => (self.has_cdi() && host.cdi_specs.is_empty()).then_some(GpuRequest::Cdi),
        };
        GpuSupport { request, problem: Some(problem) }
    }

    fn cdi_problem(&self, host: &HostDevices, gpus: &[String]) -> Option<HostProblem> {
        let name = self.name_and_version();
        let advice = self.cdi_generate_advice();
        let problem_with = |problem: String, remedy: String| Some(HostProblem { problem, remedy });

        if !self.has_cdi() {
            let remedy = match self.kind {
                EngineKind::Podman => {
                    "install podman 4.1 or newer, or Docker with the NVIDIA Container Toolkit"
                }
                EngineKind::Docker => {
                    "install the NVIDIA Container Toolkit for `--gpus`, and restart Docker"
                }
            };
            return problem_with(format!("{name} has no CDI support"), remedy.to_owned());
        }

        if host.cdi_specs.is_empty() {
            let folders: Vec<_> =
                self.cdi_folders.iter().map(|folder| folder.to_string_lossy()).collect();
            return problem_with(
                format!("no CDI specification for {GPU_KIND} in {}", folders.join(" or ")),
                advice,
            );
        }

        let (readable, too_new): (Vec<&GpuCdiSpec>, Vec<&GpuCdiSpec>) = host
            .cdi_specs
            .iter()
            .partition(|spec| self.reads_cdi_0_7() || major_minor(&spec.version) < (0, 7));
        let last_with = |is_wanted: &dyn Fn(&String) -> bool| {
            readable.iter().copied().rfind(|spec| spec.names.iter().any(is_wanted))
        };
        let used_specs: Result<Vec<&GpuCdiSpec>, &str> = match gpus {
            [] => last_with(&|name| name.starts_with("GPU-") || name.starts_with("MIG-"))
                .map(|spec| vec![spec])
                .ok_or("any GPU"),
            _ => {
                gpus.iter().map(|gpu| last_with(&|name| name == gpu).ok_or(gpu.as_str())).collect()
            }
        };
        let missing_gpu = match used_specs {
            // A rootless engine mounts the host's device files, whatever their recorded numbers.
            Ok(_) if self.rootless => return None,
            // Such a container would start, but most scripts in it would then train on the CPU.
            Ok(specs) => {
                return problem_with(specs.into_iter().find_map(describe_outdated)?, advice);
            }
            Err(gpu) => gpu,
        };

        match too_new.first() {
            Some(GpuCdiSpec { path, version, .. }) => problem_with(
                format!("{name} cannot read {}, which has CDI version {version}", path.display()),
                advice,
            ),
            // An index is no substitute: in an outdated file it may denote another stage's GPU.
            None => problem_with(
                format!("no CDI specification names {missing_gpu} by its UUID"),
                format!("with NVIDIA Container Toolkit 1.15 or newer, {advice}"),
            ),
        }
    }

    fn has_cdi(&self) -> bool {
        match self.kind {
            EngineKind::Podman => self.has_min_version((4, 1)),
            EngineKind::Docker => !self.cdi_folders.is_empty(),
        }
    }

    /// Returns whether the engine reads CDI 0.7, which NVIDIA's toolkit writes since 1.19.1.
    fn reads_cdi_0_7(&self) -> bool {
        self.has_min_version(if self.kind == EngineKind::Podman { (5, 1) } else { (26, 1) })
    }

    fn cdi_generate_advice(&self) -> String {
        let advice = format!(
            "run `systemctl restart {REFRESH_SERVICE}` as root (before toolkit 1.18: `nvidia-ctk cdi \
             generate --output=/etc/cdi/nvidia.yaml`)"
        );
        if self.reads_cdi_0_7() {
            return advice;
        }
        format!(
            "add `NVIDIA_CTK_CDI_GENERATE_FEATURE_FLAGS=no-additional-gids-for-device-nodes` to \
             /etc/nvidia-container-toolkit/{REFRESH_SERVICE}.env, and {advice}"
        )
    }
}

fn describe_outdated(spec: &GpuCdiSpec) -> Option<String> {
    let RenumberedDevice { path, recorded, actual } = spec.renumbered.as_ref()?;
    Some(format!(
        "{} is outdated: it gives {path} the device number {}:{}, but the host has {}:{}",
        spec.path.display(),
        recorded.0,
        recorded.1,
        actual.0,
        actual.1
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn engine(kind: EngineKind, version: &str, has_cdi: bool) -> ContainerEngine {
        let mut engine = ContainerEngine::fake_engine(kind);
        engine.version = version.into();
        engine.cdi_folders.retain(|_| has_cdi);
        engine
    }

    fn host(version: &str, names: &[&str]) -> HostDevices {
        let names = names.iter().map(|name| (*name).to_owned()).collect();
        let spec = GpuCdiSpec {
            path: "/etc/cdi/nvidia.yaml".into(),
            version: version.into(),
            names,
            renumbered: None,
        };
        HostDevices { cdi_specs: vec![spec], ..HostDevices::default() }
    }

    fn options(engine: &ContainerEngine, host: &HostDevices) -> String {
        let options = engine.gpu_options(host, &["GPU-a".into(), "GPU-b".into()]);
        options.map_or_else(|problem| problem.to_string(), |options| options.join(" "))
    }

    const CDI: &str = "--device=nvidia.com/gpu=GPU-a --device=nvidia.com/gpu=GPU-b --env=NVIDIA_VISIBLE_DEVICES=void";
    const BOTH: &[&str] = &["0", "GPU-a", "GPU-b", "all"];

    #[test]
    fn podman_refuses_gpus_that_it_cannot_resolve_and_names_the_remedy() {
        for (version, host, expected) in [
            ("4.9.3", host("0.5.0", BOTH), CDI),
            ("5.1.0", host("0.7.0", BOTH), CDI),
            ("4.9.3", HostDevices::default(), CDI),
            ("4.9.3", host("0.7.0", BOTH), "which has CDI version 0.7.0; add"),
            ("4.9.3", host("0.7.0", BOTH), "no-additional-gids-for-device-nodes"),
            ("4.9.3", host("0.5.0", &["0", "all"]), "names GPU-a by its UUID"),
            ("4.9.3", host("0.5.0", &["GPU-a"]), "names GPU-b by its UUID"),
            ("3.4.4", host("0.5.0", BOTH), "install podman 4.1"),
        ] {
            let found = options(&engine(EngineKind::Podman, version, true), &host);
            assert!(found.contains(expected), "{version}: {found}");
        }
    }

    #[test]
    fn outdated_specification_is_refused_unless_a_later_one_replaces_it() {
        let mut stale = host("0.5.0", BOTH);
        let path = "/dev/nvidia-uvm".into();
        stale.cdi_specs[0].renumbered =
            Some(RenumberedDevice { path, recorded: (510, 0), actual: (511, 0) });
        let followed_by = |version| {
            let cdi_specs = [stale.cdi_specs.clone(), host(version, BOTH).cdi_specs].concat();
            HostDevices { cdi_specs, ..HostDevices::default() }
        };
        let mut podman = engine(EngineKind::Podman, "4.9.3", true);
        podman.rootless = true;
        assert_eq!(options(&podman, &stale), CDI);
        podman.rootless = false;
        assert_eq!(options(&podman, &followed_by("0.5.0")), CDI);
        for host in [&stale, &followed_by("0.7.0")] {
            let found = options(&podman, host);
            assert!(found.contains("510:0, but the host has 511:0"), "{found}");
            assert!(found.contains("systemctl restart nvidia-cdi-refresh"), "{found}");
        }
    }

    #[test]
    fn docker_uses_gpus_option_unless_cdi_works() {
        let hooked = |host| HostDevices { has_gpu_hook: true, ..host };
        let gpus = r#"--gpus="device=GPU-a,GPU-b""#;
        for (version, has_cdi, host, expected) in [
            ("20.10.24+dfsg1", false, hooked(host("0.5.0", BOTH)), gpus),
            ("27.5.1", false, HostDevices::default(), gpus),
            ("28.3.0", true, hooked(HostDevices::default()), gpus),
            ("25.0.3", true, hooked(host("0.7.0", BOTH)), gpus),
            ("28.3.0", true, hooked(host("0.7.0", BOTH)), CDI),
        ] {
            assert_eq!(options(&engine(EngineKind::Docker, version, has_cdi), &host), expected);
        }
    }

    #[test]
    fn docker_is_chosen_only_if_it_can_pass_gpus_and_podman_cannot() {
        let chosen = |podman: &str, host: HostDevices| {
            let docker = || Some(engine(EngineKind::Docker, "24.0.7", false));
            engine(EngineKind::Podman, podman, true).or_gpu_engine(docker, |_| host.clone()).kind
        };
        let hooked = |host| HostDevices { has_gpu_hook: true, ..host };
        assert_eq!(chosen("4.9.3", hooked(host("0.5.0", BOTH))), EngineKind::Podman);
        assert_eq!(chosen("4.9.3", hooked(host("0.7.0", BOTH))), EngineKind::Docker);
        assert_eq!(chosen("3.4.4", hooked(HostDevices::default())), EngineKind::Docker);
        assert_eq!(chosen("4.9.3", host("0.7.0", BOTH)), EngineKind::Podman);
        assert_eq!(chosen("3.4.4", HostDevices::default()), EngineKind::Podman);
    }
}
