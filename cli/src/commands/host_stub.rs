//! Stands in for `host` in the client build. Its commands say where to get the full binary.

use std::path::PathBuf;
use std::process::ExitCode;

use runyard_client::CommandContext;
use runyard_errors::{CliError, Result};
use runyard_proto::v1::HostCheck;

pub(super) use self::{
    refused as agent, refused as demo, refused as dev, refused as recover, refused as server,
};
use super::build_info::{CLIENT_BUILD, FULL_BINARY_HELP};

pub(super) const BUILD: &str = CLIENT_BUILD;

pub(super) mod refused {
    //! A command that accepts any arguments, including `--help`, and always fails.

    use std::ffi::OsString;

    use runyard_client::CommandContext;
    use runyard_errors::{ExitOutcome, Result};

    #[derive(Debug, clap::Args)]
    #[command(disable_help_flag = true)]
    pub(crate) struct Args {
        /// Ignored
        #[arg(hide = true, trailing_var_arg = true, allow_hyphen_values = true)]
        ignored: Vec<OsString>,
    }

    pub(crate) async fn run(_args: Args, _env: &CommandContext) -> Result<ExitOutcome> {
        Err(super::client_build_error("this command"))
    }
}

pub(super) mod backup {
    use std::path::{Path, PathBuf};

    use runyard_errors::Result;
    use runyard_proto::v1::BackupFile;

    pub(in crate::commands) use super::{
        refused as inspect, refused as restore, refused as save, refused as verify,
    };

    pub(crate) fn list_dir(_dir: &Path) -> Result<(PathBuf, Vec<BackupFile>)> {
        Err(super::client_build_error("`backup ls --dir`"))
    }
}

pub(crate) fn run_if_child_process() -> Option<ExitCode> {
    None
}

pub(crate) fn limit_malloc_arenas() {}

pub(super) fn full_binary() -> Result<PathBuf> {
    Err(client_build_error("`nodes upgrade` without `--to FILE`"))
}

pub(super) async fn offer_workstation(env: &CommandContext) -> Result<()> {
    if env.has_no_cluster() && !env.printer.is_machine_readable() {
        env.printer.note(
            "this client build can only log in to a cluster; starting one needs the full binary, on Linux",
        );
    }
    Ok(())
}

pub(super) async fn doctor_checks() -> Vec<HostCheck> {
    Vec::new()
}

fn client_build_error(subject: &str) -> CliError {
    CliError::usage(format!("this is the client build of runyard; {subject} needs the full binary"))
        .help(FULL_BINARY_HELP)
}
