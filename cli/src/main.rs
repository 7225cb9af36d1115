//! The `runyard` binary, which contains the CLI, the agent and the coordinator.

mod allocator;
mod app;
mod commands;
mod hardening;
mod logging;
mod sd_notify;

use std::ffi::OsStr;
use std::process::ExitCode;

fn main() -> ExitCode {
    // The shim and the zygote that forks it are this same binary. They must branch off before any
    // thread or allocation that they would inherit.
    runyard_daemon::dispatch();
    if std::env::args_os().nth(1).as_deref() == Some(OsStr::new("__gate")) {
        // The subprocess for a gate's statistics. It sets its own resource limits, reads one job
        // from stdin and writes one result to stdout.
        let code = runyard_server::gate_child_main();
        return ExitCode::from(u8::try_from(code).unwrap_or(1));
    }
    if std::env::args_os().nth(1).as_deref() == Some(OsStr::new("__preview")) {
        // The subprocess that parses a table or a gate's results for the web UI.
        let code = runyard_server::preview_child_main();
        return ExitCode::from(u8::try_from(code).unwrap_or(1));
    }

    // Use `ring` for every TLS connection in this process.
    runyard_transport::install_crypto();
    if std::env::args_os().nth(1).as_deref()
        == Some(OsStr::new(runyard_daemon::BUILT_IN_STAGE_VERB))
    {
        // Its environment holds the project's secrets.
        hardening::keep_memory_private();
        let definition = std::env::args_os().nth(2).unwrap_or_default();
        return ExitCode::from(runyard_daemon::built_in_stage_main(definition.as_ref()));
    }

    let app = match app::parse(std::env::args_os()) {
        Ok(app) => app,
        Err(exit) => return ExitCode::from(exit.0),
    };

    allocator::limit_malloc_arenas();
    let runtime = match tokio::runtime::Builder::new_multi_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => {
            let error = runyard_errors::CliError::failed("failed to start the async runtime")
                .because(error);
            return ExitCode::from(runyard_output::report(&error, app.global.wants_json()).0);
        }
    };

    let exit = runtime.block_on(app::run(app));
    // A detached task, such as a stream reader, must not delay the exit.
    runtime.shutdown_background();
    ExitCode::from(exit.0)
}
