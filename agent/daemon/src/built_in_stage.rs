//! The process of a built-in stage, which pins, verifies, fetches, selects or checks an input, or
//! compares two.
//!
//! It runs under a shim like any stage, so its requests have a stage's user and environment, and the
//! project's secrets are its only credentials.
//!
//! To *pin* a remote input is to write a manifest that identifies its current content.

mod check;
mod overlap;
mod references;
mod select;
mod staging;

use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};

use runyard_blobs::tree::{TreeLimits, TreeSize};
use runyard_pipeline::{
    IncludeFilter, Input, Preparation, PreparationStep, Source, variable_suffix,
};
use runyard_remote::{
    LocalCopies, RemoteClient, RemoteError, RemoteErrorKind, RemoteManifest, selected_files,
    verify_directory,
};
use runyard_text::{escape_controls, shorten};
use runyard_types::{ByteSize, Cause};

pub(crate) use self::select::{SELECTED_UPLOADS_FILE, WITHHELD_UPLOADS_FILE};
pub(crate) use self::staging::STAGING_VARIABLE;
use self::staging::StagingDir;
use crate::chosen_files::require_data;
use crate::fault::WorkerFailure;

/// The argument that makes the binary run a built-in stage. The next one is the path of its
/// definition.
pub const BUILT_IN_STAGE_VERB: &str = "__prepare";
/// The exit status after an error that a retry may overcome: `EX_TEMPFAIL`.
pub(crate) const TRANSIENT_EXIT: u8 = 75;
/// The value in `$RUNYARD_OUTPUT` that holds the reason for a failure.
pub(crate) const ERROR_VALUE: &str = "error";
/// Maximum length of that reason, in characters. The log has all of it.
const ERROR_CHARS_MAX: usize = 1_000;
/// The value in `$RUNYARD_OUTPUT` that becomes the task's warning.
pub(crate) const WARNING_VALUE: &str = "warning";
/// Maximum length of that warning, in characters.
const WARNING_CHARS_MAX: usize = 4_000;
/// Bytes between progress lines.
const PROGRESS_INTERVAL_BYTES: u64 = 256 << 20;

/// Runs the built-in stage that the file `definition` describes, and returns the exit status.
pub fn built_in_stage_main(definition: &Path) -> u8 {
    let Err(WorkerFailure { cause, reason }) = run(definition) else { return 0 };
    let reason = escape_controls(&reason);
    // If either write fails, the exit status still reports the failure.
    let _ = writeln!(std::io::stderr(), "error: {reason}");
    let _ = write_output_value(ERROR_VALUE, &shorten(&reason, ERROR_CHARS_MAX));
    // An error is the infrastructure's fault and is retried, unlike a failure.
    if cause == Cause::Error { TRANSIENT_EXIT } else { 1 }
}

fn run(definition: &Path) -> Result<(), WorkerFailure> {
    let definition = fs_err::read(definition).map_err(host_error)?;
    let preparation: Preparation = serde_json::from_slice(&definition).map_err(|error| {
        WorkerFailure::system_error(format!(
            "cannot read the stage ({error}); run `runyard nodes upgrade`"
        ))
    })?;

    let (source, include) = (&preparation.input.source, &preparation.input.include);
    let client = remote_client(&preparation.input);
    let remote_error = |error| remote_error(&error, &preparation.input);
    let runtime =
        tokio::runtime::Builder::new_multi_thread().enable_all().build().map_err(host_error)?;

    let filter = IncludeFilter::new(include).map_err(WorkerFailure::user_failure)?;
    let unmatched_patterns = || {
        let checked = filter.require_matches(&preparation.input, &source.to_string());
        checked.map_err(WorkerFailure::user_failure)
    };

    let is_allowed = |error: &RemoteError| preparation.input.optional && error.is_empty_selection();
    let write_listing = |mut manifest: RemoteManifest| {
        if preparation.input.is_streamed_from_bucket() {
            runtime.block_on(client.record_write_times(&mut manifest)).map_err(remote_error)?;
        }
        let files = manifest.files.iter().map(|file| (file.path.as_str(), file.size));
        if !preparation.input.optional {
            require_data(&source.to_string(), &preparation.input.chosen_patterns, files)?;
        }
        write_manifest(&preparation, &manifest)
    };

    let summary = match preparation.step {
        PreparationStep::Pin => {
            let Source::Remote(remote) = source else {
                return Err(WorkerFailure::system_error(format!("{source} cannot be pinned")));
            };
            let manifest = match runtime.block_on(client.pin_selected(remote, &filter)) {
                Err(error) if is_allowed(&error) => {
                    RemoteManifest { source: source.to_string(), ..RemoteManifest::default() }
                }
                pinned => pinned.map_err(remote_error)?,
            };
            warn(unmatched_patterns()?)?;

            let pin = manifest.content_id();
            write_listing(manifest)?;
            write_output_value(Preparation::PIN_VALUE, &pin)?;
            format!("pinned at {pin}")
        }
        PreparationStep::Verify => {
            let mut manifest = read_manifest()?;
            // The agent provides a mount as it does for any stage, so without added files if it can.
            let verified = match input_path(Preparation::FILES) {
                Some(mount) => selected_files(&manifest, include)
                    .and_then(|_| verify_directory(&manifest, &mount)),
                None => runtime.block_on(client.verify(&manifest, include)),
            };
            match verified {
                Err(error) if is_allowed(&error) => {}
                verified => verified.map_err(remote_error)?,
            }
            manifest.files.retain(|file| filter.matches(&file.path));
            write_listing(manifest)?;
            warn(unmatched_patterns()?)?;
            format!("{source} is unchanged")
        }
        PreparationStep::Fetch => {
            let manifest = read_manifest()?;
            let files = manifest.files.iter().filter(|file| filter.matches(&file.path));
            let size = TreeSize::of_files(files.map(|file| (file.path.as_str(), file.size)));
            size.check(&TreeLimits::default()).map_err(|error| {
                WorkerFailure::user_failure(format!(
                    "cannot store {source}: {error}; select fewer files with `include`, or set \
                     `fetch: false`"
                ))
            })?;
            if preparation.input.optional
                && !manifest.files.iter().any(|it| filter.matches(&it.path))
            {
                fs_err::create_dir_all(Preparation::FILES).map_err(host_error)?;
                warn(Some(format!("the optional input from {source} is an empty folder")))?;
                "fetched no files".to_owned()
            } else {
                runtime.block_on(fetch(&client, &manifest, include)).map_err(remote_error)?
            }
        }
        PreparationStep::Check => check::run_checks(&preparation, &client, &runtime)?,
        PreparationStep::Overlap => overlap::find_overlap(&preparation)?,
        PreparationStep::Select => select::select(&preparation)?,
    };

    log(&summary);
    Ok(())
}

/// Reports the size of the selected files, and writes their manifest if it is the stage's output.
fn write_manifest(
    preparation: &Preparation,
    manifest: &RemoteManifest,
) -> Result<(), WorkerFailure> {
    write_output_value(Preparation::BYTES_VALUE, &manifest.total_bytes().to_string())?;
    let Some(folder) = preparation.output().map(Path::new) else { return Ok(()) };

    let is_streamed = preparation.input.streamed;
    let bytes = if is_streamed { manifest.to_bytes_with_urls() } else { manifest.to_bytes() };
    fs_err::create_dir(folder).map_err(host_error)?;
    fs_err::write(folder.join(RemoteManifest::FILE_NAME), bytes).map_err(host_error)
}

/// Returns a client that sees only the secrets of the input's connection, if it has one.
fn remote_client(input: &Input) -> RemoteClient {
    let input = input.clone();
    let variable = move |name: &str| match std::env::var(input.secret_for(name)) {
        // The stage has no secret of this name then, so this is the node's mirror.
        Err(_) if name == "HF_ENDPOINT" => std::env::var(name).ok(),
        value => value.ok(),
    };
    RemoteClient::new(variable).with_notices(log)
}

/// Fetches the files of `manifest` that the node lacks, and returns a summary.
async fn fetch(
    client: &RemoteClient,
    manifest: &RemoteManifest,
    include: &[String],
) -> Result<String, RemoteError> {
    let received = AtomicU64::new(0);
    let progress = |bytes| {
        let previous_total = received.fetch_add(bytes, Ordering::Relaxed);
        if previous_total / PROGRESS_INTERVAL_BYTES
            != (previous_total + bytes) / PROGRESS_INTERVAL_BYTES
        {
            log(&format!("{} so far", ByteSize(previous_total + bytes)));
        }
    };

    let staging = StagingDir::open(manifest);
    let copies = LocalCopies {
        previous: previous_fetch(),
        staging: staging.as_ref().map(|staging| staging.path().to_owned()),
    };
    let output = Path::new(Preparation::FILES);
    let reused = client.fetch_missing(manifest, include, output, copies, progress).await?;
    if let Some(staging) = staging {
        staging.remove();
    }

    let fetched = format!("fetched {}", ByteSize(received.load(Ordering::Relaxed)));
    Ok(match reused {
        0 => fetched,
        1 => format!("{fetched}; 1 file was downloaded before"),
        _ => format!("{fetched}; {reused} files were downloaded before"),
    })
}

/// Returns the manifest and the files of the last fetch from this source, if the leader passed them.
fn previous_fetch() -> Option<(RemoteManifest, PathBuf)> {
    let manifest = input_path(Preparation::PREVIOUS_MANIFEST)?.join(RemoteManifest::FILE_NAME);
    let manifest = RemoteManifest::from_bytes(&fs_err::read(manifest).ok()?).ok()?;
    Some((manifest, input_path(Preparation::PREVIOUS_FILES)?))
}

fn read_manifest_input(name: &str) -> Result<RemoteManifest, WorkerFailure> {
    let folder = input_path(name).ok_or_else(|| WorkerFailure::system_error("no manifest"))?;
    let bytes = fs_err::read(folder.join(RemoteManifest::FILE_NAME)).map_err(host_error)?;
    RemoteManifest::from_bytes(&bytes)
        .map_err(|error| WorkerFailure::user_failure(error.to_string()))
}

/// Reads the stage's manifest. For mounted data, replaces its source with the mount path that the
/// agent has checked against its allowlist.
fn read_manifest() -> Result<RemoteManifest, WorkerFailure> {
    let mut manifest = read_manifest_input(Preparation::MANIFEST)?;
    match input_path(Preparation::FILES) {
        Some(mount) => manifest.source = format!("mount:{}", mount.display()),
        None if manifest.source.starts_with("mount:") => {
            return Err(WorkerFailure::user_failure(
                "the version's manifest is of a mount, but the version is not; add it again",
            ));
        }
        None => {}
    }
    Ok(manifest)
}

fn input_path(name: &str) -> Option<PathBuf> {
    std::env::var_os(format!("RUNYARD_INPUT_{}", variable_suffix(name))).map(PathBuf::from)
}

/// Logs a warning, and records it with the task's result, which the stage cache keeps.
fn warn(warning: Option<String>) -> Result<(), WorkerFailure> {
    let Some(warning) = warning else { return Ok(()) };
    log(&format!("warning: {warning}"));
    write_output_value(WARNING_VALUE, &shorten(&warning, WARNING_CHARS_MAX))
}

fn write_output_value(name: &str, value: &str) -> Result<(), WorkerFailure> {
    write_output_line(name, &escape_controls(value))
}

/// Writes a value that has no line break as it is.
fn write_output_line(name: &str, line: &str) -> Result<(), WorkerFailure> {
    let path = std::env::var_os("RUNYARD_OUTPUT").unwrap_or_default();
    let file = fs_err::OpenOptions::new().create(true).append(true).open(path);
    file.and_then(|mut file| writeln!(file, "{name}={line}")).map_err(host_error)
}

fn log(line: &str) {
    // A log that cannot be written is no reason to fail.
    let _ = writeln!(std::io::stdout(), "{}", escape_controls(line));
}

fn host_error(error: std::io::Error) -> WorkerFailure {
    WorkerFailure::system_error_from(&error)
}

/// Classifies an error. A server may recover and another node may have disk space, so those are
/// retried.
fn remote_error(error: &RemoteError, input: &Input) -> WorkerFailure {
    let secret = input.secret_for("NAME");
    match error.kind() {
        RemoteErrorKind::Denied => WorkerFailure::user_failure(format!(
            "{error}. A run's credentials are the project's secrets: `runyard secrets set {secret}`"
        )),
        RemoteErrorKind::Disk => WorkerFailure::system_error(format!(
            "{error}. With `fetch: false`, a stage reads a bucket or the Hub without a copy"
        )),
        // Unlike the coordinator and the CLI, a stage does not get AWS_CA_BUNDLE.
        _ if error.is_transient() => WorkerFailure::system_error(
            error.to_string().replace("AWS_CA_BUNDLE", "the agent's SSL_CERT_FILE"),
        ),
        _ => WorkerFailure::user_failure(error.to_string()),
    }
}
