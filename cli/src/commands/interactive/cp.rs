//! `runyard cp`: copies files and directories between this machine and a running stage, using the
//! worker's `tar`.

mod archive;
mod location;

use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};

use runyard_client::{Client, CommandContext};
use runyard_errors::{CliError, CliErrorKind, ErrorContext, ExitOutcome, Result};
use tokio::io::{empty, sink};

use super::remote_command::{self, ExecOutcome, WorkerTargetArgs};
use archive::UnpackedArchive;
use location::CopyEndpoint;

/// Arguments of `runyard cp`.
#[derive(Debug, clap::Args)]
#[command(after_help = "A path in a worker is relative to the stage's initial working directory. \
                  If the destination is an existing directory, the source is copied into it; \
                  otherwise the copy gets the destination's name.")]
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
const TAKE: &str = r#"set -e
if [ -d "$1" ]; then folder=$1 name=$2; else folder=$(dirname -- "$1") name=$(basename -- "$1"); fi
if [ -d "$folder/$name" ]; then echo "directory $folder/$name already exists" >&2; exit 1; fi
new=$(mktemp -d "$folder/.runyard-cp.XXXXXX")
trap 'rm -rf -- "$new"' EXIT
tar -C "$new" -xof -
mv -f -- "$new/x" "$folder/$name"
"#;

/// Runs `runyard cp`.
pub(crate) async fn run(args: Args, env: &CommandContext) -> Result<ExitOutcome> {
    let place = |target| WorkerTargetArgs { target, rank: args.rank };
    match (CopyEndpoint::parse(&args.from), CopyEndpoint::parse(&args.to)) {
        (CopyEndpoint::There { target, path }, CopyEndpoint::Here(to)) => {
            let client = env.client().await?;
            let (copy, warning) = fetch(&client, &place(target), &path, &to).await?;
            if let Some(warning) = warning {
                env.printer.warn(&format!("the source changed during the copy: {warning}"));
            }
            env.printer.note(&format!("{} -> {}", args.from, copy.display()));
        }
        (CopyEndpoint::Here(from), CopyEndpoint::There { target, path }) => {
            let client = env.client().await?;
            send(&client, &place(target), &from, &path).await?;
            env.printer.note(&format!("{} -> {}", from.display(), args.to));
        }
        (CopyEndpoint::Here(_), CopyEndpoint::Here(_)) => {
            return Err(CliError::usage("neither path is in a worker")
                .help("specify one as NAME:PATH, e.g. digits-42/train:out/model.pt"));
        }
        (CopyEndpoint::There { .. }, CopyEndpoint::There { .. }) => {
            return Err(CliError::usage("both paths are in workers")
                .help("copy to a local directory first, then to the other worker"));
        }
    }
    Ok(ExitOutcome::OK)
}

/// Creates a socket pair: a blocking end for the archive thread, and an async end for the worker's
/// stream.
fn pipe() -> Result<(UnixStream, tokio::net::UnixStream)> {
    let made = UnixStream::pair().and_then(|(here, there)| {
        there.set_nonblocking(true)?;
        Ok((here, tokio::net::UnixStream::from_std(there)?))
    });
    made.context(CliErrorKind::Failed, || "failed to create a pipe".to_owned())
}

/// Copies from a worker. Returns the local path of the copy, and a warning if `tar` gave one.
async fn fetch(
    client: &Client,
    place: &WorkerTargetArgs,
    path: &str,
    to: &Path,
) -> Result<(PathBuf, Option<String>)> {
    let (folder, name) = location::split(path);
    let copy = match to.is_dir() && name != "." {
        true => to.join(name),
        false => to.to_owned(),
    };
    if copy.is_dir() {
        return Err(CliError::new(
            CliErrorKind::Conflict,
            format!("directory {} already exists", copy.display()),
        )
        .help("move it, or choose another destination"));
    }
    let (here, there) = pipe()?;
    let (target, top) = (copy.clone(), name.to_owned());
    let unpacking = tokio::task::spawn_blocking(move || UnpackedArchive::read(here, &top, &target));
    let argv = ["tar", "-C", folder, "-cf", "-", "--", name].map(str::to_owned).to_vec();
    let ended = remote_command::through(client, place, argv, empty(), there).await;
    let unpacked =
        unpacking.await.context(CliErrorKind::Internal, || "failed to unpack the files".into())?;
    let (unpacked, warning) = whole(unpacked, ended)?;
    unpacked.place(&copy).map(|()| (copy, warning))
}

/// Combines the results of unpacking and of the remote `tar`. Returns the archive if it is
/// complete, with any warning from `tar`.
fn whole(
    unpacked: Result<UnpackedArchive>,
    ended: Result<ExecOutcome>,
) -> Result<(UnpackedArchive, Option<String>)> {
    match (unpacked, ended) {
        // `tar` exits with 1 if a file changed while it was read, as logs do. The archive is still
        // complete.
        (Ok(unpacked), Ok(ended)) if ended.code == 1 && unpacked.is_there() => {
            Ok((unpacked, Some(ended.said)))
        }
        // A failed unpack closes the pipe and so ends the stream. The unpack error is the cause.
        (Err(error), Err(told)) if told.kind == CliErrorKind::OutputClosed => Err(error),
        (unpacked, ended) => ended?.well().and(unpacked).map(|unpacked| (unpacked, None)),
    }
}

/// Copies a local file or directory to a worker.
async fn send(client: &Client, place: &WorkerTargetArgs, from: &Path, path: &str) -> Result<()> {
    let failed = || format!("failed to read {}", from.display());
    let from = from.canonicalize().context(CliErrorKind::NotFound, failed)?;
    let name = from.file_name().map(|name| name.to_string_lossy().into_owned());
    let name = name.ok_or_else(|| CliError::usage("cannot copy the root directory"))?;
    let (here, there) = pipe()?;
    let packing = tokio::task::spawn_blocking(move || archive::write(here, &from));
    let path = if path.is_empty() { "." } else { path };
    let argv = ["/bin/sh", "-c", TAKE, "cp", path, &name].map(str::to_owned).to_vec();
    let told = remote_command::through(client, place, argv, there, sink()).await;
    let packed =
        packing.await.context(CliErrorKind::Internal, || "failed to pack the files".into())?;
    // Report the worker's error first: if it stops reading, packing fails as a consequence.
    told.and_then(ExecOutcome::well).and(packed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cp_tolerates_file_changed_during_read_but_not_missing_file() {
        let here = tempfile::tempdir().expect("a folder");
        let log = here.path().join("log");
        fs_err::write(&log, "a line\n").expect("written");
        let mut archive = Vec::new();
        archive::write(&mut archive, &log).expect("packed");
        let copy = here.path().join("copy");
        let came = |archive: &[u8], code| {
            let said = "tar: log: file changed as we read it".to_owned();
            let ended = ExecOutcome { code, said, what: "tar in a-1/b.1".to_owned() };
            whole(UnpackedArchive::read(archive, "x", &copy), Ok(ended))
        };
        let (unpacked, warning) = came(&archive, 1).expect("it is whole");
        unpacked.place(&copy).expect("placed");
        assert_eq!(fs_err::read_to_string(&copy).expect("text"), "a line\n");
        assert!(warning.expect("said").contains("changed"));
        assert!(came(&archive, 0).expect("whole").1.is_none());
        assert!(came(&archive, 2).is_err());
        // An empty archive, as produced for a missing file by a `tar` that exits with 1 on any
        // error.
        assert!(came(&[0; 1024], 1).is_err());
    }
}
