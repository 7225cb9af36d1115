//! Connection settings, read from the standard AWS variables.

use std::fmt;

use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey as Key};
use url::Url;

use crate::bucket_options::BucketOptions;
use crate::error::{S3Error, S3ErrorKind};

/// Set this variable to `1` to take credentials from the EC2, ECS or EKS metadata service when no
/// other variable gives any. Only an operator's own environment may supply it.
pub const METADATA_SERVICE_VAR: &str = "RUNYARD_S3_METADATA_SERVICE";
const ADDRESSING_VAR: &str = "RUNYARD_S3_ADDRESSING";

#[derive(Clone, PartialEq, Eq)]
enum CredentialSource {
    Anonymous,
    Static {
        key_id: String,
        secret: String,
        token: Option<String>,
    },
    /// Temporary credentials, which `object_store` fetches and renews with these options.
    Provider(Vec<(Key, String)>),
}

/// Where the store is and how to authenticate. Files in `~/.aws` are not read.
#[derive(Clone, PartialEq, Eq)]
pub struct S3Settings {
    credentials: CredentialSource,
    pub(crate) region: String,
    /// `None` for AWS.
    endpoint: Option<Url>,
    /// Whether the bucket goes into the host name. `None` chooses by the endpoint.
    is_virtual_hosted: Option<bool>,
    pub(crate) ca_bundle: Option<String>,
    pub(crate) retries: usize,
    pub(crate) options: BucketOptions,
}

impl S3Settings {
    /// Every variable that [`Self::from_variables`] reads, for passing on to a child process.
    pub const VARIABLES: &[&str] = &[
        "AWS_ACCESS_KEY_ID",
        "AWS_SECRET_ACCESS_KEY",
        "AWS_SESSION_TOKEN",
        "AWS_REGION",
        "AWS_DEFAULT_REGION",
        "AWS_ENDPOINT_URL_S3",
        "AWS_ENDPOINT_URL",
        "AWS_CA_BUNDLE",
        "AWS_WEB_IDENTITY_TOKEN_FILE",
        "AWS_ROLE_ARN",
        "AWS_ROLE_SESSION_NAME",
        "AWS_ENDPOINT_URL_STS",
        "AWS_CONTAINER_CREDENTIALS_RELATIVE_URI",
        "AWS_CONTAINER_CREDENTIALS_FULL_URI",
        "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE",
        "AWS_CHECKSUM_ALGORITHM",
        "AWS_REQUEST_PAYER",
        "AWS_SERVER_SIDE_ENCRYPTION",
        "AWS_SSE_KMS_KEY_ID",
        "AWS_SSE_CUSTOMER_KEY_BASE64",
        ADDRESSING_VAR,
        METADATA_SERVICE_VAR,
    ];

    /// Reads the settings from this process's environment.
    pub fn from_env() -> Result<Self, S3Error> {
        Self::from_variables(|name| std::env::var(name).ok())
    }

    /// Reads the settings. An empty variable counts as unset. Without credentials, requests are
    /// anonymous; see [`Self::require_credentials`].
    pub fn from_variables(variable: impl Fn(&str) -> Option<String>) -> Result<Self, S3Error> {
        // A secret that was read from a file often ends with a newline.
        let get =
            |name: &str| Some(variable(name)?.trim().to_owned()).filter(|value| !value.is_empty());
        let first_set =
            |names: [&'static str; 2]| names.into_iter().find_map(|name| Some((name, get(name)?)));

        let region = match first_set(["AWS_REGION", "AWS_DEFAULT_REGION"]) {
            Some((_, region)) if is_region(&region) => region,
            Some((name, _)) => {
                return Err(S3Error::invalid_variable(
                    name,
                    "is not a region",
                    "write it as eu-west-1",
                ));
            }
            None => "us-east-1".to_owned(),
        };
        let endpoint = first_set(["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL"]);

        Ok(Self {
            credentials: credential_source(&get)?,
            region,
            endpoint: endpoint.map(|(name, text)| parse_endpoint(name, &text)).transpose()?,
            is_virtual_hosted: match get(ADDRESSING_VAR).as_deref() {
                None => None,
                Some("virtual") => Some(true),
                Some("path") => Some(false),
                Some(_) => {
                    return Err(S3Error::invalid_variable(
                        ADDRESSING_VAR,
                        "is invalid",
                        "use path or virtual",
                    ));
                }
            },
            ca_bundle: get("AWS_CA_BUNDLE"),
            retries: 6,
            options: BucketOptions::from_variables(&get)?,
        })
    }

    /// Fails if requests would be anonymous.
    pub fn require_credentials(self) -> Result<Self, S3Error> {
        if !self.is_anonymous() {
            return Ok(self);
        }
        Err(S3Error::new(
            S3ErrorKind::InvalidSettings,
            "no S3 credentials are set",
            format!(
                "set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or {METADATA_SERVICE_VAR}=1 to use \
                 this machine's role"
            ),
        ))
    }

    /// Sets how often a request is repeated after a transient failure. The default is 6.
    pub fn with_retries(self, retries: usize) -> Self {
        Self { retries, ..self }
    }

    /// Returns the settings for another region, or `None` if `region` is invalid or unchanged.
    pub fn in_region(&self, region: &str) -> Option<Self> {
        (is_region(region) && region != self.region)
            .then(|| Self { region: region.to_owned(), ..self.clone() })
    }

    pub fn is_anonymous(&self) -> bool {
        self.credentials == CredentialSource::Anonymous
    }

    /// Returns the zone of a directory bucket of S3 Express One Zone, which AWS names
    /// `NAME--ZONE--x-s3`.
    pub fn express_zone<'a>(&self, bucket: &'a str) -> Option<&'a str> {
        let (_, zone) = bucket.strip_suffix("--x-s3")?.rsplit_once("--")?;
        self.endpoint.is_none().then_some(zone)
    }

    /// Returns the URL to which `/KEY` is appended.
    pub(crate) fn bucket_url(&self, bucket: &str) -> String {
        if let Some(zone) = self.express_zone(bucket) {
            return format!("https://{bucket}.s3express-{zone}.{}.amazonaws.com", self.region);
        }

        let aws_endpoint = || {
            let country = if self.region.starts_with("cn-") { ".cn" } else { "" };
            format!("https://s3.{}.amazonaws.com{country}", self.region)
        };
        let endpoint = self.endpoint.as_ref().map_or_else(aws_endpoint, Url::to_string);
        let endpoint = endpoint.trim_end_matches('/');

        // AWS's certificates cover only bucket names that are one DNS label.
        let is_dns_label =
            bucket.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-'));
        if self.is_virtual_hosted.unwrap_or(self.endpoint.is_none() && is_dns_label) {
            endpoint.replacen("://", &format!("://{bucket}."), 1)
        } else {
            format!("{endpoint}/{bucket}")
        }
    }

    /// Gives `builder` its credentials. Without any, it would ask the metadata service, even to
    /// presign a URL for an anonymous client, so that client gets placeholders.
    pub(crate) fn authenticate(&self, builder: AmazonS3Builder) -> AmazonS3Builder {
        match &self.credentials {
            CredentialSource::Anonymous => builder
                .with_skip_signature(true)
                .with_access_key_id("anonymous")
                .with_secret_access_key("anonymous"),
            CredentialSource::Static { key_id, secret, token } => token.iter().fold(
                builder.with_access_key_id(key_id).with_secret_access_key(secret),
                |builder, token| builder.with_token(token),
            ),
            CredentialSource::Provider(options) => options
                .iter()
                .fold(builder, |builder, (key, value)| builder.with_config(*key, value)),
        }
    }

    /// Removes the credentials from a server's message. Garage, for one, repeats an unknown key id.
    pub(crate) fn redact(&self, mut text: String) -> String {
        if let Some(key) = &self.options.customer_key {
            text = text.replace(key, "[redacted]");
        }
        if let CredentialSource::Static { key_id, secret, token } = &self.credentials {
            // A very short value would match ordinary words.
            for value in token.iter().chain([secret, key_id]).filter(|value| value.len() >= 8) {
                text = text.replace(value, "[redacted]");
            }
        }
        text
    }
}

impl fmt::Debug for S3Settings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("S3Settings")
            .field("region", &self.region)
            .field("endpoint", &self.endpoint.as_ref().map(Url::as_str))
            .finish_non_exhaustive()
    }
}

fn credential_source(get: &impl Fn(&str) -> Option<String>) -> Result<CredentialSource, S3Error> {
    const KEY_ID: &str = "AWS_ACCESS_KEY_ID";
    const SECRET: &str = "AWS_SECRET_ACCESS_KEY";
    const TOKEN: &str = "AWS_SESSION_TOKEN";

    // The signer panics on a value that cannot be a header.
    for name in [KEY_ID, TOKEN] {
        if get(name).is_some_and(|value| !value.bytes().all(|byte| byte.is_ascii_graphic())) {
            return Err(S3Error::invalid_variable(
                name,
                "has a space or an unusual character",
                "copy it again",
            ));
        }
    }

    match (get(KEY_ID), get(SECRET), get(TOKEN)) {
        (Some(key_id), Some(secret), token) => {
            return Ok(CredentialSource::Static { key_id, secret, token });
        }
        (None, None, None) => {}
        (key_id, _, _) => {
            let missing = if key_id.is_none() { KEY_ID } else { SECRET };
            return Err(S3Error::invalid_variable(
                missing,
                "is not set",
                &format!("set both {KEY_ID} and {SECRET}"),
            ));
        }
    }

    let provider = |options: &[(Key, &str)]| {
        let configured = options.iter().filter_map(|&(key, name)| Some((key, get(name)?)));
        Ok(CredentialSource::Provider(configured.collect()))
    };
    if get("AWS_WEB_IDENTITY_TOKEN_FILE").is_some() {
        // Without a role, `object_store` would go on to the metadata service.
        if get("AWS_ROLE_ARN").is_none() {
            return Err(S3Error::invalid_variable(
                "AWS_ROLE_ARN",
                "is not set",
                "a web identity token needs it",
            ));
        }
        if let Some(text) = get("AWS_ENDPOINT_URL_STS") {
            parse_endpoint("AWS_ENDPOINT_URL_STS", &text)?;
        }
        return provider(&[
            (Key::WebIdentityTokenFile, "AWS_WEB_IDENTITY_TOKEN_FILE"),
            (Key::RoleArn, "AWS_ROLE_ARN"),
            (Key::RoleSessionName, "AWS_ROLE_SESSION_NAME"),
            (Key::StsEndpoint, "AWS_ENDPOINT_URL_STS"),
        ]);
    }

    match get(METADATA_SERVICE_VAR).as_deref() {
        None | Some("0" | "false") => Ok(CredentialSource::Anonymous),
        Some("1" | "true") => provider(&[
            (Key::ContainerCredentialsRelativeUri, "AWS_CONTAINER_CREDENTIALS_RELATIVE_URI"),
            (Key::ContainerCredentialsFullUri, "AWS_CONTAINER_CREDENTIALS_FULL_URI"),
            (Key::ContainerAuthorizationTokenFile, "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE"),
        ]),
        Some(_) => {
            Err(S3Error::invalid_variable(METADATA_SERVICE_VAR, "is invalid", "set it to 1 or 0"))
        }
    }
}

fn parse_endpoint(name: &str, text: &str) -> Result<Url, S3Error> {
    let is_plain = |url: &Url| {
        matches!(url.scheme(), "http" | "https")
            && url.username().is_empty()
            && (url.password(), url.query(), url.fragment()) == (None, None, None)
            && url.as_str().parse::<http::Uri>().is_ok()
    };
    Url::parse(text).ok().filter(is_plain).ok_or_else(|| {
        S3Error::invalid_variable(
            name,
            "is not a plain HTTP URL",
            "write it as https://HOST:PORT, without a password",
        )
    })
}

fn is_region(text: &str) -> bool {
    !text.is_empty()
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-' || byte == b'_')
}
