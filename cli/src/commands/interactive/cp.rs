//! `runyard cp`: copies files and directories between this machine and a running stage, using the
//! worker's `tar`.

mod archive;
mod location;

use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};

use runyard_client::{Client, CommandContext};
use runyard_errors::{CliError, CliErrorKind, ErrorContext, ExitOutcome, Result};
use runyard_transport::task::blocking;
use tokio::io::{empty, sink};

use super::remote_command::{self, ExecOutcome, WorkerTargetArgs};
use archive::UnpackedArchive;
use location::CopyEndpoint;

/// Arguments of `runyard cp`.
#[derive(Debug, clap::Args)]
#[command(after_help = "A path in a worker is relative to the stage's initial working directory. \
                  If the destination is an existing directory, the source is copied into it; \
                  otherwise the copy gets the destination's name.\n\n\
                  Both sides need `tar`. Directories are never overwritten.")]
pub(crate) struct Args {
    /// Source: NAME:PATH in a running worker, or a local path
    #[arg(value_name = "FROM")]
    from: String,
    /// Destination: a local path if the source is in a worker, otherwise NAME:PATH
    #[arg(value_name = "TO")]
    to: String,
    /// Rank of the worker within a gang
    #[arg(long, value_name = "RANK")]
    rank: Option<u32>,
}

/// Shell script that extracts a file or directory named `x` from the archive on stdin and moves it
/// to the path `$1`. If `$1` is a directory, it is placed inside under the name `$2`.
const EXTRACT_SCRIPT: &str = r#"set -e
if [ -d "$1" ]; then folder=$1 name=$2; else folder=$(dirname -- "$1") name=$(basename -- "$1"); fi
if [ -d "$folder/$name" ]; then echo "directory $folder/$name already exists" >&2; exit 1; fi
new=$(mktemp -d "$folder/.runyard-cp.XXXXXX")
trap 'rm -rf -- "$new"' EXIT
tar -C "$new" -xof -
mv -f -- "$new/x" "$folder/$name"
"#;

/// Runs `runyard cp`.
pub(crate) async fn run(args: Args, env: &CommandContext) -> Result<ExitOutcome> {
    let selector = |target| WorkerTargetArgs { target, rank: args.rank };
    match (CopyEndpoint::parse(&args.from), CopyEndpoint::parse(&args.to)) {
        (CopyEndpoint::Remote { target, path }, CopyEndpoint::Local(to)) => {
            let client = env.client().await?;
            let (destination, warning) = download(&client, &selector(target), &path, &to).await?;
            if let Some(warning) = warning {
                env.printer.warn(&format!("the source changed during the copy: {warning}"));
            }
            env.printer.note(&format!("{} -> {}", args.from, destination.display()));
        }
        (CopyEndpoint::Local(from), CopyEndpoint::Remote { target, path }) => {
            let client = env.client().await?;
            upload(&client, &selector(target), &from, &path).await?;
            env.printer.note(&format!("{} -> {}", from.display(), args.to));
        }
        (CopyEndpoint::Local(_), CopyEndpoint::Local(_)) => {
            return Err(CliError::usage("neither path is in a worker")
                .help("specify one as NAME:PATH, e.g. digits-42/train:out/model.pt"));
        }
        (CopyEndpoint::Remote { .. }, CopyEndpoint::Remote { .. }) => {
            return Err(CliError::usage("both paths are in workers")
                .help("copy to a local directory first, then to the other worker"));
        }
    }
    Ok(ExitOutcome::OK)
}

/// Creates a socket pair: a blocking end for the archive thread, and an async end for the worker's
/// stream.
fn pipe() -> Result<(UnixStream, tokio::net::UnixStream)> {
    let pair = UnixStream::pair().and_then(|(blocking_end, async_end)| {
        async_end.set_nonblocking(true)?;
        Ok((blocking_end, tokio::net::UnixStream::from_std(async_end)?))
    });
    pair.context(CliErrorKind::Failed, || "failed to create a pipe".to_owned())
}

/// Copies from a worker. Returns the local path of the copy, and a warning if `tar` gave one.
async fn download(
    client: &Client,
    selector: &WorkerTargetArgs,
    path: &str,
    to: &Path,
) -> Result<(PathBuf, Option<String>)> {
    let (folder, name) = location::split_parent_and_name(path);
    let destination = if to.is_dir() && name != "." { to.join(name) } else { to.to_owned() };
    if destination.is_dir() {
        return Err(CliError::new(
            CliErrorKind::Conflict,
            format!("directory {} already exists", destination.display()),
        )
        .help("move it, or choose another destination"));
    }

    let (blocking_end, async_end) = pipe()?;
    let (target, top_name) = (destination.clone(), name.to_owned());
    let unpacking = blocking(move || UnpackedArchive::unpack(blocking_end, &top_name, &target));
    let argv = ["tar", "-C", folder, "-cf", "-", "--", name].map(str::to_owned).to_vec();
    let outcome = remote_command::run_piped(client, selector, argv, empty(), async_end).await;

    let unpacked =
        unpacking.await.context(CliErrorKind::Internal, || "failed to unpack the files".into())?;
    let (unpacked, warning) = check_download(unpacked, outcome)?;
    unpacked.move_to(&destination).map(|()| (destination, warning))
}

/// Combines the results of unpacking and of the remote `tar`. Returns the archive if it is
/// complete, with any warning from `tar`.
fn check_download(
    unpacked: Result<UnpackedArchive>,
    outcome: Result<ExecOutcome>,
) -> Result<(UnpackedArchive, Option<String>)> {
    match (unpacked, outcome) {
        // `tar` exits with 1 if a file changed while it was read, as logs do. The archive is still
        // complete.
        (Ok(unpacked), Ok(outcome)) if outcome.code == 1 && unpacked.has_top_entry() => {
            Ok((unpacked, Some(outcome.stderr)))
        }
        // A failed unpack closes the pipe and so ends the stream. The unpack error is the cause.
        (Err(error), Err(stream_error)) if stream_error.kind == CliErrorKind::OutputClosed => {
            Err(error)
        }
        (unpacked, outcome) => {
            outcome?.into_result().and(unpacked).map(|unpacked| (unpacked, None))
        }
    }
}

/// Copies a local file or directory to a worker.
async fn upload(
    client: &Client,
    selector: &WorkerTargetArgs,
    from: &Path,
    path: &str,
) -> Result<()> {
    let error_message = || format!("failed to read {}", from.display());
    let from = from.canonicalize().context(CliErrorKind::NotFound, error_message)?;
    let name = from.file_name().map(|name| name.to_string_lossy().into_owned());
    let name = name.ok_or_else(|| CliError::usage("cannot copy the root directory"))?;

    let (blocking_end, async_end) = pipe()?;
    let packing = blocking(move || archive::pack(blocking_end, &from));
    let path = if path.is_empty() { "." } else { path };
    let argv = ["/bin/sh", "-c", EXTRACT_SCRIPT, "cp", path, &name].map(str::to_owned).to_vec();
    let outcome = remote_command::run_piped(client, selector, argv, async_end, sink()).await;

    let packed =
        packing.await.context(CliErrorKind::Internal, || "failed to pack the files".into())?;
    // Report the worker's error first: if it stops reading, packing fails as a consequence.
    outcome.and_then(ExecOutcome::into_result).and(packed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cp_tolerates_file_changed_during_read_but_not_missing_file() {
        let blocking_end = tempfile::tempdir().expect("a folder");
        let log = blocking_end.path().join("log");
        fs_err::write(&log, "a line\n").expect("written");
        let mut archive = Vec::new();
        archive::pack(&mut archive, &log).expect("packed");
        let copy = blocking_end.path().join("copy");
        let came = |archive: &[u8], code| {
            let stderr = "tar: log: file changed as we read it".to_owned();
            let outcome = ExecOutcome { code, stderr, description: "tar in a-1/b.1".to_owned() };
            check_download(UnpackedArchive::unpack(archive, "x", &copy), Ok(outcome))
        };
        let (unpacked, warning) = came(&archive, 1).expect("it is whole");
        unpacked.move_to(&copy).expect("placed");
        assert_eq!(fs_err::read_to_string(&copy).expect("text"), "a line\n");
        assert!(warning.expect("said").contains("changed"));
        assert!(came(&archive, 0).expect("whole").1.is_none());
        assert!(came(&archive, 2).is_err());
        // An empty archive, as produced for a missing file by a `tar` that exits with 1 on any
        // error.
        assert!(came(&[0; 1024], 1).is_err());
    }
}
