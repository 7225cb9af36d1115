//! Reads how an image asks to be started.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt as _;
use std::path::PathBuf;

use runyard_types::ImageRef;

use super::engine::{ContainerEngine, OUTPUT_PREFIX};
use super::image::ImagePullError;

/// An inspect template that prints five lists, separated by `;`. Each word ends with a comma, and is
/// hex-encoded because it may contain any byte.
const TEMPLATE: &str = concat!(
    r#"{{range .Config.Entrypoint}}{{printf "%x," .}}{{end}};"#,
    r#"{{range .Config.Cmd}}{{printf "%x," .}}{{end}};"#,
    r#"{{with .Config.WorkingDir}}{{printf "%x," .}}{{end}};"#,
    r#"{{with .Config.User}}{{printf "%x," .}}{{end}};"#,
    r#"{{range .Config.Env}}{{if eq (printf "%.5s" .) "HOME="}}{{printf "%x," (slice . 5)}}{{end}}{{end}}"#,
);

/// The settings with which an engine would start an image.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ImageConfig {
    /// The words of `ENTRYPOINT`.
    pub entrypoint: Vec<OsString>,
    /// The words of `CMD`.
    pub arguments: Vec<OsString>,
    /// The working directory.
    pub cwd: PathBuf,
    /// The name or ID in `USER`, unless that is root.
    pub user: Option<String>,
    /// The value of `ENV HOME`.
    pub home: Option<OsString>,
}

impl ImageConfig {
    /// Returns the default command and its arguments. Empty if the image has none.
    pub fn default_command(&self) -> Vec<OsString> {
        [self.entrypoint.as_slice(), &self.arguments].concat()
    }

    /// Parses the output of [`TEMPLATE`].
    fn parse(line: &str) -> Option<Self> {
        let decode = |digits: &str| Some(OsString::from_vec(hex::decode(digits).ok()?));
        let mut lists = line.split(';');
        let mut next =
            || lists.next()?.split_terminator(',').map(decode).collect::<Option<Vec<_>>>();
        let without_group = |user: OsString| Some(user.to_str()?.split(':').next()?.to_owned());
        Some(Self {
            // `ENTRYPOINT [""]` removes that of the base image.
            entrypoint: next()?.into_iter().skip_while(|word| word.is_empty()).collect(),
            arguments: next()?,
            cwd: next()?.pop().unwrap_or_else(|| "/".into()).into(),
            user: (next()?.pop().and_then(without_group))
                .filter(|user| !matches!(user.as_str(), "" | "0" | "root")),
            home: next()?.pop(),
        })
    }
}

impl ContainerEngine {
    /// Returns the settings of an image that is present on this node. Blocks.
    pub fn image_config(&self, image: &ImageRef) -> Result<ImageConfig, ImagePullError> {
        let format = format!("{OUTPUT_PREFIX}{TEMPLATE}");
        let output = self.query(["image", "inspect", "--format", &format, &image.to_string()]);
        let lines = output.map_err(|error| self.classify_error(image, &error))?;

        let config =
            lines.iter().find_map(|line| ImageConfig::parse(line.strip_prefix(OUTPUT_PREFIX)?));
        config.ok_or_else(|| ImagePullError::Failed {
            image: image.to_string(),
            registry: image.registry().to_owned(),
            message: "cannot read the image's configuration".to_owned(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn image_config_is_parsed_from_encoded_lists() {
        let parse = |lists: [&[&str]; 5]| {
            let encode =
                |words: &[&str]| String::from_iter(words.iter().map(|it| hex::encode(it) + ","));
            ImageConfig::parse(&lists.map(encode).join(";")).expect("a configuration")
        };
        let full = parse([&["sh", "-c"], &["", "a, b;\n"], &["/app"], &["app:staff"], &["/h"]]);
        assert_eq!(full.default_command(), ["sh", "-c", "", "a, b;\n"]);
        assert_eq!(
            (full.cwd, full.user, full.home),
            ("/app".into(), Some("app".into()), Some("/h".into()))
        );

        let plain = ImageConfig { cwd: "/".into(), ..ImageConfig::default() };
        assert_eq!(parse([&[""], &[], &[], &["0:0"], &[]]), plain);
        assert_eq!(ImageConfig::parse("xyz,;;;;"), None);
    }
}
