//! Container images: resolves tags to digests, and pulls, inspects and removes images.

use std::ops::ControlFlow;
use std::path::PathBuf;
use std::time::Duration;

use runyard_types::{Digest, ImageRef};

use super::engine::{ContainerEngine, EngineError, EngineKind, last_line};

/// Why an image could not be pulled or resolved.
#[derive(Debug, thiserror::Error)]
pub enum ImagePullError {
    /// The registry requires authentication. Some registries also respond this way for images that
    /// do not exist.
    #[error(
        "{registry} denied access to image {image}: it does not exist or is private; if it is private, run \
         `{login} {registry}` on this node as the agent's user ({message})"
    )]
    Denied {
        /// The image.
        image: String,
        /// The registry that denied access.
        registry: String,
        /// The login command, without the registry.
        login: String,
        /// The engine's error message.
        message: String,
    },
    /// The registry has no such image.
    #[error("image {image} not found in {registry} ({message})")]
    NotFound {
        /// The image.
        image: String,
        /// The registry that was queried.
        registry: String,
        /// The engine's error message.
        message: String,
    },
    /// Docker was asked for a `localhost/` image, which it looks for in a registry on this host.
    #[error(
        "Docker cannot use the local image {image}: push it to a registry and use that name, such as \
         `localhost:5000/NAME` on a single host, or install Podman and build it with that ({message})"
    )]
    NeedsRegistry {
        /// The image.
        image: String,
        /// The engine's error message.
        message: String,
    },
    /// The node has no free disk space for the image.
    #[error(
        "not enough disk space on this node for image {image} ({message}); run `runyard cache prune`, \
         remove images that no stage has used, or enlarge the container engine's storage"
    )]
    DiskFull {
        /// The image.
        image: String,
        /// The engine's error message.
        message: String,
    },
    /// Any other failure, such as an unreachable registry.
    #[error("failed to get image {image} from {registry}: {message}")]
    Failed {
        /// The image.
        image: String,
        /// The registry that was queried.
        registry: String,
        /// The engine's error message.
        message: String,
    },
    /// The pull was cancelled.
    #[error("the pull of image {image} was cancelled")]
    Cancelled {
        /// The image.
        image: String,
    },
}

impl ImagePullError {
    /// Returns whether this is a user error (a wrong image name) rather than a problem with the
    /// node or the registry.
    pub fn is_user_error(&self) -> bool {
        matches!(self, Self::NotFound { .. } | Self::NeedsRegistry { .. })
    }

    /// Returns whether the error is permanent rather than transient: a prompt retry would end the
    /// same way.
    pub fn is_permanent(&self) -> bool {
        self.is_user_error() || matches!(self, Self::Denied { .. })
    }
}

impl ContainerEngine {
    /// Returns whether the image is present on this node. Blocks.
    pub fn has_image(&self, image: &ImageRef) -> bool {
        let image = image.to_string();
        let result = match self.kind {
            EngineKind::Podman => self.query(["image", "exists", &image]),
            EngineKind::Docker => self.query(["image", "inspect", "--format", ".", &image]),
        };
        result.is_ok()
    }

    /// Returns an image's size in bytes, or `None` if it is not on this node. Blocks for at most
    /// `timeout`.
    pub fn image_bytes(
        &self,
        image: &ImageRef,
        timeout: Duration,
    ) -> Result<Option<u64>, ImagePullError> {
        let name = image.to_string();
        let arguments = ["image", "inspect", "--format", "{{.Size}}", &name];
        let lines = match self.run_engine_command(timeout, arguments) {
            Ok(lines) => lines,
            Err(error) => {
                return match self.classify_error(image, &error) {
                    ImagePullError::NotFound { .. } => Ok(None),
                    other => Err(other),
                };
            }
        };

        let bytes = lines.iter().find_map(|line| line.trim().parse().ok());
        bytes.map(Some).ok_or_else(|| ImagePullError::Failed {
            image: name,
            registry: image.registry().to_owned(),
            message: "cannot read the image size".to_owned(),
        })
    }

    /// Removes an image from this node. The engine refuses if a container still uses it. Blocks.
    pub fn remove_image(&self, image: &ImageRef) -> Result<(), EngineError> {
        self.query(["image", "rm", &image.to_string()]).map(drop)
    }

    /// Gives an image that is pinned by digest a tag of its own, so that it stays when its other tags
    /// move and dangling images are pruned. Blocks.
    pub fn hold_image(&self, image: &ImageRef) -> Result<(), EngineError> {
        self.query(["tag", &image.to_string(), &holding_tag(image)]).map(drop)
    }

    /// Removes the tag of [`Self::hold_image`], if it exists. Docker removes the image with its last
    /// tag, and refuses that while a container uses it. Blocks.
    pub fn release_image(&self, image: &ImageRef) -> Result<(), EngineError> {
        let tag = holding_tag(image);
        let released = match self.kind {
            EngineKind::Podman => self.query(["untag", &tag, &tag]),
            EngineKind::Docker => self.query(["image", "rm", &tag]),
        };
        let is_absent = |error: &EngineError| {
            matches!(self.classify_error(image, error), ImagePullError::NotFound { .. })
        };
        match released {
            Err(error) if !is_absent(&error) => Err(error),
            _ => Ok(()),
        }
    }

    /// Returns whether [`Self::digest`] pulls the image.
    pub fn pulls_to_resolve(&self) -> bool {
        self.kind == EngineKind::Docker
    }

    /// Returns the digest that a tag has on this node, without asking its registry. Blocks.
    pub fn stored_digest(&self, tag: &ImageRef) -> Option<Digest> {
        self.find_digest(tag, &self.local_digest(tag).ok()?)
    }

    /// Pulls an image from its registry, using the host's credentials. Blocks.
    ///
    /// Each line of the engine's output is passed to `log`, or periodically an empty line while
    /// there is no output. Returning `Break` from `log` cancels the pull.
    pub fn pull(
        &self,
        image: &ImageRef,
        log: impl FnMut(&str) -> ControlFlow<()>,
    ) -> Result<(), ImagePullError> {
        let pulled = self.run(["pull", &image.to_string()], log);
        let error = match pulled.map_err(EngineError::from) {
            Ok(Ok(())) => return Ok(()),
            Ok(Err(EngineError::TimedOut { .. })) => {
                return Err(ImagePullError::Cancelled { image: image.to_string() });
            }
            Ok(Err(error)) | Err(error) => self.classify_error(image, &error),
        };

        match error {
            ImagePullError::Failed { image, registry, message }
            | ImagePullError::NotFound { image, registry, message }
                if self.kind == EngineKind::Docker && registry == "localhost" =>
            {
                Err(ImagePullError::NeedsRegistry { image, message })
            }
            other => Err(other),
        }
    }

    /// Resolves an image name to its current digest, using its registry or, for `localhost` images,
    /// the local store. If this requires a pull, `log` can cancel it as in [`Self::pull`]. Blocks.
    pub fn digest(
        &self,
        image: &ImageRef,
        log: impl FnMut(&str) -> ControlFlow<()>,
    ) -> Result<Digest, ImagePullError> {
        if let Some(digest) = image.digest() {
            return Ok(digest);
        }

        let output = match (self.kind, image.registry()) {
            (EngineKind::Podman, "localhost") => self.local_digest(image),
            (EngineKind::Podman, _) => self.remote_digest(image),
            // Docker has no quick way to query a registry, so pull the image.
            (EngineKind::Docker, _) => {
                self.pull(image, log)?;
                self.local_digest(image)
            }
        };
        let lines = output.map_err(|error| self.classify_error(image, &error))?;

        self.find_digest(image, &lines).ok_or_else(|| ImagePullError::Failed {
            image: image.to_string(),
            registry: image.registry().to_owned(),
            message: "the image has no digest".to_owned(),
        })
    }

    fn find_digest(&self, image: &ImageRef, lines: &[String]) -> Option<Digest> {
        lines.iter().find_map(|line| match self.kind {
            EngineKind::Podman => {
                let (_, rest) = line.split_once("sha256:")?;
                Digest::parse(rest.get(..64)?).ok()
            }
            EngineKind::Docker => repository_digest(image, line),
        })
    }

    fn local_digest(&self, image: &ImageRef) -> Result<Vec<String>, EngineError> {
        let format = match self.kind {
            EngineKind::Podman => "{{.Digest}}",
            EngineKind::Docker => "{{range .RepoDigests}}{{println .}}{{end}}",
        };
        self.query(["image", "inspect", "--format", format, &image.to_string()])
    }

    /// Queries the registry through a temporary manifest list. To add an image to a list, podman
    /// fetches only its manifest.
    fn remote_digest(&self, image: &ImageRef) -> Result<Vec<String>, EngineError> {
        let list = format!("localhost/runyard-question:{}", nix::unistd::gettid());
        // An interrupted query may have left a list with this name.
        let _ = self.query(["manifest", "rm", &list]);
        let output = self
            .query(["manifest", "create", &list, &format!("docker://{image}")])
            .and_then(|_| self.query(["manifest", "inspect", &list]));
        let _ = self.query(["manifest", "rm", &list]);
        output
    }

    /// Returns the command that stores a login where an engine finds it, given the agent's variables.
    fn login_command(&self, variable: impl Fn(&str) -> Option<PathBuf>) -> String {
        let own_file = variable("REGISTRY_AUTH_FILE");
        // With `DOCKER_CONFIG`, Podman 5 reads only Docker's file. `podman login` must not write
        // that file, because it drops Docker's other settings.
        if self.kind == EngineKind::Docker
            || own_file.is_none() && variable("DOCKER_CONFIG").is_some()
        {
            return "docker login".to_owned();
        }

        // Podman's default file is under `/run`: it differs between a shell and a service, and is
        // lost in a reboot.
        let home = std::env::home_dir().unwrap_or_else(|| "~".into());
        let config = variable("XDG_CONFIG_HOME").unwrap_or_else(|| home.join(".config"));
        let file = own_file.unwrap_or_else(|| config.join("containers/auth.json"));
        format!("podman login --authfile {}", file.display())
    }

    /// Classifies an engine error as an `ImagePullError`.
    pub(super) fn classify_error(&self, image: &ImageRef, error: &EngineError) -> ImagePullError {
        let message = match error {
            EngineError::Failed { output, .. } => last_line(output).to_owned(),
            EngineError::Step(step) if step.source.kind() == std::io::ErrorKind::TimedOut => {
                format!("{step}: {}", step.source)
            }
            other => other.to_string(),
        };
        let registry = image.registry().to_owned();
        let image = image.to_string();

        let lowercase = message.to_lowercase();
        let mentions = |phrases: &[&str]| phrases.iter().any(|phrase| lowercase.contains(phrase));
        if mentions(&["no space left", "disk quota"]) {
            ImagePullError::DiskFull { image, message }
        } else if mentions(&["unauthorized", "denied", "authentication required"]) {
            let variable = |name: &str| std::env::var_os(name).filter(|it| !it.is_empty());
            let login = self.login_command(|name| variable(name).map(PathBuf::from));
            ImagePullError::Denied { image, registry, login, message }
        } else if mentions(&[
            "manifest unknown",
            "name unknown",
            "not found",
            "no such image",
            "image not known",
        ]) {
            ImagePullError::NotFound { image, registry, message }
        } else if self.kind == EngineKind::Podman
            && registry == "localhost"
            && mentions(&["connection refused"])
        {
            let message =
                "this node does not have that local image, or it was pruned; build it again and \
                           start a new run, or use a registry"
                    .to_owned();
            ImagePullError::Failed { image, registry, message }
        } else {
            ImagePullError::Failed { image, registry, message }
        }
    }
}

/// Returns the tag that holds an image. It is in the image's repository, because podman 5 finds
/// `NAME@DIGEST` only while the image has some tag of `NAME`.
fn holding_tag(image: &ImageRef) -> String {
    image.to_string().replace("@sha256:", ":runyard-")
}

/// Returns the digest from one of docker's `RepoDigests` entries if it belongs to the same
/// repository as `image`. An image may have been pulled from several repositories, and one
/// repository's digest may not resolve in another.
fn repository_digest(image: &ImageRef, entry: &str) -> Option<Digest> {
    let entry = ImageRef::parse(entry.trim()).ok()?;
    entry.digest().filter(|digest| image.at(*digest) == entry)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn advised_login_outlasts_a_reboot_and_lets_only_docker_write_its_file() {
        for (kind, variables, ending) in [
            (EngineKind::Podman, "", "/.config/containers/auth.json"),
            (EngineKind::Podman, "XDG_CONFIG_HOME", "--authfile /set/containers/auth.json"),
            (EngineKind::Podman, "REGISTRY_AUTH_FILE DOCKER_CONFIG", "--authfile /set"),
            (EngineKind::Podman, "DOCKER_CONFIG", "docker login"),
            (EngineKind::Docker, "REGISTRY_AUTH_FILE", "docker login"),
        ] {
            let variable = |name: &str| variables.contains(name).then(|| "/set".into());
            let command = ContainerEngine::fake_engine(kind).login_command(variable);
            assert!(command.ends_with(ending), "{variables}: {command}");
        }
    }

    #[test]
    fn docker_says_at_once_that_a_local_image_needs_a_registry() {
        let dir = tempfile::tempdir().expect("a folder");
        let mut engine = ContainerEngine::fake_engine(EngineKind::Docker);
        engine.program = dir.path().join("docker");
        let script = "#!/bin/sh\necho 'dial tcp 127.0.0.1:80: connect: connection refused'; exit 1";
        runyard_testkit::write_script(&engine.program, script);
        let error = |name| {
            let image = ImageRef::parse(name).expect("an image");
            engine.digest(&image, |_| ControlFlow::Continue(())).expect_err("refused")
        };
        let local = error("localhost/py:1");
        assert!(local.is_permanent() && local.to_string().contains("push it to a"), "{local}");
        assert!(!error("localhost:5000/py:1").is_permanent());
    }

    #[test]
    fn image_digest_must_match_its_repository() {
        let digest = Digest::of(b"manifest");
        let entry = |repository: &str| format!("{repository}@sha256:{digest}");
        let image = |name| ImageRef::parse(name).expect("an image");
        let (python, mirrored) = (image("python:3.12"), image("ghcr.io/org/python:3.12"));
        assert_eq!(repository_digest(&python, &entry("python")), Some(digest));
        assert_eq!(repository_digest(&python, &entry("ghcr.io/org/python")), None);
        assert_eq!(repository_digest(&mirrored, &entry("ghcr.io/org/python")), Some(digest));
        assert_eq!(repository_digest(&mirrored, "WARNING: something else"), None);
    }
}
