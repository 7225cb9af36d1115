//! Images: which one a name means, and getting it.

use std::ffi::OsString;
use std::ops::ControlFlow;
use std::os::unix::ffi::OsStringExt as _;
use std::path::PathBuf;
use std::time::Duration;

use runyard_types::{Digest, ImageRef};

use super::engine::{ContainerEngine, EngineError, EngineKind, MARK, last_line};

/// An image's working directory, a blank, and the words of its command: each in hexadecimal digits, for they may hold anything.
const PROGRAM: &str = r#"{{printf "%x" .Config.WorkingDir}} {{range .Config.Entrypoint}}{{printf "%x," .}}{{end}}{{range .Config.Cmd}}{{printf "%x," .}}{{end}}"#;

/// An engine that says nothing of an image's size for so long hangs.
pub const IMAGE_SIZE_TIMEOUT: Duration = Duration::from_secs(5);

/// What an image runs where nothing else is said.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ImageEntrypoint {
    /// The command and its arguments; an image may have none.
    pub argv: Vec<OsString>,
    /// Its working directory.
    pub cwd: PathBuf,
}

/// Why an image is not to be had.
#[derive(Debug, thiserror::Error)]
pub enum ImagePullError {
    /// The registry wants to know who asks, or says so of what it does not have.
    #[error(
        "{registry} does not give the image {image}: there is none of that name, or it is not public; for the latter \
         `{program} login {registry}` on this node, as the agent's user ({said})"
    )]
    Denied {
        /// The image.
        image: String,
        /// Who refused.
        registry: String,
        /// podman or docker.
        program: &'static str,
        /// The engine's words.
        said: String,
    },
    /// The registry has none of that name.
    #[error("{registry} has no image {image} ({said})")]
    Unknown {
        /// The image.
        image: String,
        /// Who was asked.
        registry: String,
        /// The engine's words.
        said: String,
    },
    /// The node has no room.
    #[error(
        "no room on this node for the image {image} ({said}); `{program} image prune --all` removes those that no \
         container uses"
    )]
    Full {
        /// The image.
        image: String,
        /// podman or docker.
        program: &'static str,
        /// The engine's words.
        said: String,
    },
    /// Anything else, such as a registry that can't be reached.
    #[error("the image {image} cannot be had from {registry}: {said}")]
    Failed {
        /// The image.
        image: String,
        /// Who was asked.
        registry: String,
        /// The engine's words.
        said: String,
    },
    /// It was called off.
    #[error("getting the image {image} was called off")]
    Cancelled {
        /// The image.
        image: String,
    },
}

impl ImagePullError {
    /// The name is wrong, not the node or the registry.
    pub fn is_users(&self) -> bool {
        matches!(self, Self::Unknown { .. })
    }

    /// A registry that answers has said so: it will say the same soon.
    pub fn is_final(&self) -> bool {
        matches!(self, Self::Unknown { .. } | Self::Denied { .. })
    }
}

impl ContainerEngine {
    /// Whether the image is on this node. Blocks.
    pub fn has_image(&self, image: &ImageRef) -> bool {
        let image = image.to_string();
        let found = match self.kind {
            EngineKind::Podman => self.ask(["image", "exists", &image]),
            EngineKind::Docker => self.ask(["image", "inspect", "--format", ".", &image]),
        };
        found.is_ok()
    }

    /// The bytes that an image takes; `None` if it is not on this node. Blocks, for [`IMAGE_SIZE_TIMEOUT`] at most.
    pub fn image_bytes(&self, image: &ImageRef) -> Result<Option<u64>, ImagePullError> {
        let name = image.to_string();
        let asked = ["image", "inspect", "--format", "{{.Size}}", &name];
        let lines = match self.ask_within(IMAGE_SIZE_TIMEOUT, asked) {
            Ok(lines) => lines,
            Err(error) => {
                return match self.why(image, &error) {
                    ImagePullError::Unknown { .. } => Ok(None),
                    other => Err(other),
                };
            }
        };
        let bytes = lines.iter().find_map(|line| line.trim().parse().ok());
        bytes.map(Some).ok_or_else(|| ImagePullError::Failed {
            image: name,
            registry: image.registry().to_owned(),
            said: "its size cannot be read".to_owned(),
        })
    }

    /// Removes an image from this node. Who has a container of it is asked by the engine, which refuses then. Blocks.
    pub fn remove_image(&self, image: &ImageRef) -> Result<(), EngineError> {
        self.ask(["image", "rm", &image.to_string()]).map(drop)
    }

    /// What an image that is here runs by itself. Blocks.
    pub fn program_of(&self, image: &ImageRef) -> Result<ImageEntrypoint, ImagePullError> {
        let format = format!("{MARK}{PROGRAM}");
        let told = self.ask(["image", "inspect", "--format", &format, &image.to_string()]);
        let lines = told.map_err(|error| self.why(image, &error))?;
        let found = lines.iter().find_map(|line| program(line.strip_prefix(MARK)?));
        found.ok_or_else(|| ImagePullError::Failed {
            image: image.to_string(),
            registry: image.registry().to_owned(),
            said: "its command cannot be read".to_owned(),
        })
    }

    /// Gets an image from its registry, with the credentials that the host has for it. Each line of the engine's output
    /// is given to `log`, and an empty one now and then while there is none; a `Break` from it calls it off. Blocks.
    pub fn pull(
        &self,
        image: &ImageRef,
        log: impl FnMut(&str) -> ControlFlow<()>,
    ) -> Result<(), ImagePullError> {
        let pulled = self.run(["pull", &image.to_string()], log);
        match pulled.map_err(EngineError::from) {
            Ok(Ok(())) => Ok(()),
            Ok(Err(EngineError::Slow { .. })) => {
                Err(ImagePullError::Cancelled { image: image.to_string() })
            }
            Ok(Err(error)) | Err(error) => Err(self.why(image, &error)),
        }
    }

    /// The digest of the image that a name means now: as its registry has it or, where that is this host itself, as it
    /// lies here. A `Break` from `log`, which is as for [`Self::pull`], calls it off where that takes long. Blocks.
    pub fn digest(
        &self,
        image: &ImageRef,
        log: impl FnMut(&str) -> ControlFlow<()>,
    ) -> Result<Digest, ImagePullError> {
        if let Some(digest) = image.digest() {
            return Ok(digest);
        }
        let asked = match (self.kind, image.registry()) {
            (EngineKind::Podman, "localhost") => self.local_digest(image),
            (EngineKind::Podman, _) => self.remote_digest(image),
            // It has no quick way to ask a registry.
            (EngineKind::Docker, _) => {
                self.pull(image, log)?;
                self.local_digest(image)
            }
        };
        let lines = asked.map_err(|error| self.why(image, &error))?;
        let digest = lines.iter().find_map(|line| match self.kind {
            EngineKind::Podman => {
                let (_, rest) = line.split_once("sha256:")?;
                Digest::parse(rest.get(..64)?).ok()
            }
            EngineKind::Docker => in_repository(image, line),
        });
        digest.ok_or_else(|| ImagePullError::Failed {
            image: image.to_string(),
            registry: image.registry().to_owned(),
            said: "it has no digest".to_owned(),
        })
    }

    fn local_digest(&self, image: &ImageRef) -> Result<Vec<String>, EngineError> {
        let format = match self.kind {
            EngineKind::Podman => "{{.Digest}}",
            EngineKind::Docker => "{{range .RepoDigests}}{{println .}}{{end}}",
        };
        self.ask(["image", "inspect", "--format", format, &image.to_string()])
    }

    /// By a list that is made for this question: to put an image on it, podman reads its manifest and nothing else.
    fn remote_digest(&self, image: &ImageRef) -> Result<Vec<String>, EngineError> {
        let list = format!("localhost/runyard-question:{}", nix::unistd::gettid());
        // One may be left of a question that was cut off.
        let _ = self.ask(["manifest", "rm", &list]);
        let told = self
            .ask(["manifest", "create", &list, &format!("docker://{image}")])
            .and_then(|_| self.ask(["manifest", "inspect", &list]));
        let _ = self.ask(["manifest", "rm", &list]);
        told
    }

    /// In the terms of who wants the image.
    fn why(&self, image: &ImageRef, error: &EngineError) -> ImagePullError {
        let said = match error {
            EngineError::Refused { said, .. } => last_line(said).to_owned(),
            other => other.to_string(),
        };
        let (registry, program) = (image.registry().to_owned(), self.word());
        let image = image.to_string();
        let words = said.to_lowercase();
        let has = |any: &[&str]| any.iter().any(|word| words.contains(word));
        if has(&["no space left", "disk quota"]) {
            ImagePullError::Full { image, program, said }
        } else if has(&["unauthorized", "denied", "authentication required"]) {
            ImagePullError::Denied { image, registry, program, said }
        } else if has(&[
            "manifest unknown",
            "name unknown",
            "not found",
            "no such image",
            "image not known",
        ]) {
            ImagePullError::Unknown { image, registry, said }
        } else {
            ImagePullError::Failed { image, registry, said }
        }
    }
}

/// Reads what [`PROGRAM`] has made of an image.
fn program(line: &str) -> Option<ImageEntrypoint> {
    let word = |digits: &str| Some(OsString::from_vec(hex::decode(digits).ok()?));
    let (cwd, words) = line.split_once(' ')?;
    let cwd = word(cwd).filter(|cwd| !cwd.is_empty()).unwrap_or_else(|| "/".into());
    // Each word ends with a comma.
    let argv = words.split_terminator(',').map(word).collect::<Option<_>>()?;
    Some(ImageEntrypoint { argv, cwd: cwd.into() })
}

/// The digest that docker knows an image by, if it is of the same repository: it may have come from several, and be found by
/// that of one in no other.
fn in_repository(image: &ImageRef, known: &str) -> Option<Digest> {
    let known = ImageRef::parse(known.trim()).ok()?;
    known.digest().filter(|digest| image.at(*digest) == known)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_command_of_an_image_is_read_word_by_word() {
        let read = |line: &str| {
            let ImageEntrypoint { argv, cwd } = program(line).expect("a command");
            let argv: Vec<_> =
                argv.iter().map(|word| word.to_string_lossy().into_owned()).collect();
            (cwd.to_string_lossy().into_owned(), argv)
        };
        let words = ["sh", "-c", "", "a, b\n"].map(hex::encode).join(",");
        let said = read(&format!("{} {words},", hex::encode("/app")));
        assert_eq!(said, ("/app".into(), ["sh", "-c", "", "a, b\n"].map(String::from).to_vec()));
        assert_eq!(read(" "), ("/".into(), Vec::new()), "an image may say nothing");
        assert_eq!(program("/app xyz,"), None);
    }

    #[test]
    fn an_images_digest_is_that_of_its_own_repository() {
        let digest = Digest::of(b"manifest");
        let known = |repository: &str| format!("{repository}@sha256:{digest}");
        let image = |name| ImageRef::parse(name).expect("an image");
        let (python, mirrored) = (image("python:3.12"), image("ghcr.io/org/python:3.12"));
        assert_eq!(in_repository(&python, &known("python")), Some(digest));
        assert_eq!(in_repository(&python, &known("ghcr.io/org/python")), None);
        assert_eq!(in_repository(&mirrored, &known("ghcr.io/org/python")), Some(digest));
        assert_eq!(in_repository(&mirrored, "WARNING: something else"), None);
    }
}
