//! The agent binary for the integration tests. It runs as the agent process, its zygote and its
//! shims.
//!
//! `runyard-agent-test STATE_DIR ADDRESS NODE DEVICES TOKEN|- [MOUNTS…]`

use std::fs::File;
use std::io::Write as _;
use std::path::PathBuf;
use std::sync::OnceLock;
use std::time::Duration;

use runyard_daemon::{AgentConfig, SyncScope};
use tokio_util::sync::CancellationToken;
use tracing::field::{Field, Visit};
use tracing::span::{Attributes, Id, Record};
use tracing::{Event, Level, Metadata, Subscriber};

/// A tracing subscriber that prints errors to stderr, where the tests read them.
struct Errors;

struct Line(String);

impl Visit for Line {
    fn record_debug(&mut self, field: &Field, value: &dyn std::fmt::Debug) {
        self.0.push_str(&format!(" {field}={value:?}"));
    }
}

impl Subscriber for Errors {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        *metadata.level() == Level::ERROR
    }
    fn new_span(&self, _: &Attributes<'_>) -> Id {
        Id::from_u64(1)
    }
    fn record(&self, _: &Id, _: &Record<'_>) {}
    fn record_follows_from(&self, _: &Id, _: &Id) {}
    fn event(&self, event: &Event<'_>) {
        let mut line = Line("error:".into());
        event.record(&mut line);
        eprintln!("{}", line.0);
    }
    fn enter(&self, _: &Id) {}
    fn exit(&self, _: &Id) {}
}

/// The state directory. While it contains a file `hold-syncs`, every sync blocks.
static STATE_DIR: OnceLock<PathBuf> = OnceLock::new();

fn sync(file: &File, extent: SyncScope) -> std::io::Result<()> {
    let dir = STATE_DIR.get().expect("set at the start");
    std::fs::write(dir.join("syncing"), "")?;
    while dir.join("hold-syncs").exists() {
        std::thread::sleep(Duration::from_millis(5));
    }
    match extent {
        SyncScope::File => file.sync_all(),
        SyncScope::FileSystem => Ok(nix::unistd::syncfs(file)?),
    }
}

fn main() {
    runyard_daemon::dispatch();
    tracing::subscriber::set_global_default(Errors).expect("the first");
    let args: Vec<String> = std::env::args().skip(1).collect();
    let [dir, address, node, devices, token, mounts @ ..] = args.as_slice() else {
        eprintln!("usage: runyard-agent-test STATE_DIR ADDRESS NODE DEVICES TOKEN|- [MOUNTS…]");
        std::process::exit(2);
    };
    let node = node.parse().expect("a node's name");
    let mut config = AgentConfig::new(dir.into(), vec![address.clone()], node);
    config.simulated_devices = devices.parse().ok();
    config.join_token = token.parse().ok();
    config.mounts = mounts.iter().map(Into::into).collect();
    STATE_DIR.set(dir.into()).expect("once");
    config.sync_file = sync;
    // The real binary copies its whole log to this buffer; the tests need only one line.
    writeln!(config.log.clone(), "{} begins", config.node).expect("it is kept in memory");
    let runtime =
        tokio::runtime::Builder::new_multi_thread().enable_all().build().expect("a runtime");
    if let Err(error) = runtime.block_on(runyard_daemon::run(config, CancellationToken::new())) {
        eprintln!("{error}");
        std::process::exit(1);
    }
}
