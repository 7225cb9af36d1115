#!/bin/sh
# Installs Runyard on this host: the CLI, an agent, or a coordinator.
# See `sh install.sh --help`. All code is in functions, so a truncated download does nothing.
set -eu

# Base URL of the releases (https://HOST/PATH), filled in by `deploy/release.sh`. No other line names a host.
RELEASES=${RUNYARD_RELEASES:-}

usage() {
  cat <<'TEXT'
Installs Runyard on this host.

  install.sh [cli]                              install the `runyard` command for you, or for all users if run as root
  install.sh agent --join TOKEN@HOST:7443       add this host's GPUs to a cluster (token: `runyard token create agent`)
  install.sh server [--host NAME]               install a coordinator, and create a cluster if there is none
  install.sh uninstall [--purge]                remove Runyard; --purge also deletes its data

  --from SOURCE      release archive, or the directory or https URL that contains it
  --version VERSION  version to install [default: the latest]
  --sha256 HEX       expected checksum of the archive, if there is no SHA256SUMS next to it
  --prefix DIR       install to DIR/bin/runyard [default: ~/.local, or /usr/local as root]
  --adopt            without root: confirm that the agent in ~/.local/state/runyard/agent belongs to this host
  --dry-run          print the steps without running them
  -- FLAG...         extra flags for `runyard agent` or `runyard server`, saved for every start

Set RUNYARD_JOIN instead of --join to keep the token out of the process list.
TEXT
}

main() {
  parse "$@"
  system=$(uname -s)
  case $system/$verb in Linux/* | */cli | */uninstall) ;; *)
    fail "the $verb needs Linux" "run this on a Linux host; here, \`install.sh cli\` installs the client"
    ;;
  esac
  is_root=no
  [ "$(id -u)" != 0 ] || is_root=yes
  if [ "$is_root" = yes ]; then
    prefix=${prefix:-/usr/local} config=/etc data=/var/lib units=/etc/systemd/system
  else
    [ -n "${HOME:-}" ] || fail "HOME is not set" "set HOME, and choose a directory with --prefix DIR"
    prefix=${prefix:-$HOME/.local} config=${XDG_CONFIG_HOME:-$HOME/.config} units=$config/systemd/user
    data=${XDG_STATE_HOME:-$HOME/.local/state}
  fi
  program=$prefix/bin/runyard needrestart=/etc/needrestart/conf.d/runyard.conf link=/usr/bin/runyard
  # Hosts may share a home directory, and thus the user's units, in which %H is the host's name. Each host has its own
  # settings, state and binary: replacing a binary over NFS crashes the processes that run it on other hosts.
  if [ "$is_root" = yes ]; then
    settings=$config/runyard state=$data/runyard unit_folder=runyard unit_program=$program
  else
    settings=$config/runyard/hosts/$(uname -n) state=$data/runyard/hosts/$(uname -n)
    unit_folder=runyard/hosts/%H unit_program=$data/runyard/hosts/%H/runyard
  fi
  case $verb in
    cli) install_program && hint_path ;;
    agent) install_agent ;;
    server) install_server ;;
    uninstall) uninstall ;;
  esac
}

parse() {
  verb='' from='' version='' sum='' prefix='' join=${RUNYARD_JOIN:-} host='' adopt=no purge=no dry=no flags=''
  while [ $# -gt 0 ]; do
    case $1 in
      cli | agent | server | uninstall)
        [ -z "$verb" ] || fail "cannot combine \`$verb\` and \`$1\`" "run the script once for each"
        verb=$1
        ;;
      --from | --version | --sha256 | --prefix | --join | --host)
        [ -n "${2:-}" ] || fail "$1 requires a value" "see install.sh --help"
        case $1 in
          --from) from=$2 ;;
          --version) version=${2#v} ;;
          --sha256) sum=$2 ;;
          --prefix) prefix=$2 ;;
          --join) join=$2 ;;
          --host) host=$2 ;;
        esac
        shift
        ;;
      --adopt) adopt=yes ;;
      --purge) purge=yes ;;
      --dry-run) dry=yes ;;
      -h | --help) usage && exit 0 ;;
      --)
        shift
        keep_flags "$@"
        break
        ;;
      *) fail "unknown argument \`$1\`" "see install.sh --help" ;;
    esac
    shift
  done
  verb=${verb:-cli}
  case $prefix in '' | /*) ;; *) prefix=$(pwd)/$prefix ;; esac
  [ "$verb" = agent ] || [ -z "$join" ] || [ "$join" = "${RUNYARD_JOIN:-}" ] ||
    fail "--join applies only to agents" "run: install.sh agent --join TOKEN@HOST:7443"
}

# The systemd units split these flags at whitespace and do not support quoting.
keep_flags() {
  for flag in "$@"; do
    case $flag in
      *[!a-zA-Z0-9_.,:=/@%+-]* | '') fail "the flag \`$flag\` is empty, or contains whitespace or a character that the systemd unit cannot pass on" \
        "omit it, or use only letters, digits and _.,:=/@%+-" ;;
    esac
    flags="$flags${flags:+ }$flag"
  done
}

# --- output ----------------------------------------------------------------------------------------------------------

fail() {
  printf 'install.sh: %s\n  help: %s\n' "$1" "$2" >&2
  exit 1
}

# `step TEXT COMMAND...`: runs the command and prints TEXT. In a dry run, only prints it.
step() {
  text=$1
  shift
  if [ "$dry" = yes ]; then
    printf 'would: %s\n' "$text"
  else
    "$@" || fail "failed to $text" "see the error above; completed steps are kept, so run the script again to continue"
    printf 'did: %s\n' "$text"
  fi
}

# --- the release -----------------------------------------------------------------------------------------------------

archive_name() {
  machine=$(uname -m)
  # Under Rosetta, an Arm Mac calls itself x86_64.
  [ "$system" != Darwin ] || [ "$(/usr/sbin/sysctl -n hw.optional.arm64 2>/dev/null)" != 1 ] || machine=arm64
  case $system/$machine in
    Linux/x86_64 | Linux/amd64) echo runyard-x86_64-linux.tar.gz ;;
    Linux/aarch64 | Linux/arm64) echo runyard-aarch64-linux.tar.gz ;;
    Darwin/arm64) echo runyard-aarch64-macos.tar.gz ;;
    Linux/*) fail "there is no release for $machine" "build from source: cargo build --release" ;;
    Darwin/*) fail "there is no release for a Mac with an Intel processor" \
      "build the client from source: cargo install --path cli --locked --no-default-features" ;;
    *) fail "unsupported operating system: $system" "use Linux or macOS; on Windows, run this script in WSL" ;;
  esac
}

# Sets `folder` (a path or URL) and `archive` (a file name in it).
find_release() {
  archive=$(archive_name) || exit 1
  case $from in
    '')
      [ -n "$RELEASES" ] || fail "this copy of install.sh has no release URL" \
        "pass --from FILE, DIR or https://..., or set RUNYARD_RELEASES"
      folder=$RELEASES/latest/download
      [ -z "$version" ] || folder=$RELEASES/download/v$version
      ;;
    *.tar.gz)
      folder=$(dirname "$from") archive=$(basename "$from")
      # `dirname` can drop one of the two slashes in a URL.
      case $from in *://*) folder=${from%/*} ;; esac
      ;;
    *) folder=${from%/} ;;
  esac
  case $folder in
    http://*) [ -n "$sum" ] || fail "$folder uses plain HTTP, so the archive and its checksum could be modified in transit" \
      "use https, or pass the expected checksum with --sha256" ;;
  esac
}

# `fetch NAME`: downloads or copies NAME from `folder` to `aside`.
fetch() {
  case $folder in
    *://*)
      if command -v curl >/dev/null; then
        curl -fsSL --retry 3 --connect-timeout 20 -o "$aside/$1" "$folder/$1"
      elif command -v wget >/dev/null; then
        wget -q -T 20 -O "$aside/$1" "$folder/$1"
      else
        fail "neither curl nor wget is installed" "install one, or download the release yourself and pass --from FILE"
      fi
      ;;
    *) [ -f "$folder/$1" ] && cp "$folder/$1" "$aside/$1" ;;
  esac
}

# `sha256 FILE` sets `got`.
sha256() {
  for tool in 'sha256sum' 'shasum -a 256' 'openssl dgst -sha256 -r' ''; do
    command -v "${tool%% *}" >/dev/null && break
  done
  [ -n "$tool" ] || fail "cannot find sha256sum, shasum or openssl" "install one; it is needed to verify the release"
  # Word splitting is intended: `tool` is a command with flags.
  # shellcheck disable=SC2086
  got=$($tool "$1")
  got=${got%% *}
}

# Fetches, verifies and unpacks the release into `aside`.
bring_release() {
  find_release
  if [ "$dry" = yes ]; then
    printf 'would: fetch %s/%s and verify its SHA-256\n' "$folder" "$archive"
    return
  fi
  aside=$(mktemp -d) || fail "cannot create a temporary directory" "set TMPDIR to a directory with free space"
  trap 'rm -rf "$aside"' EXIT
  trap 'exit 1' HUP INT TERM
  fetch "$archive" || fail "cannot fetch $folder/$archive" "check the version and the location, or pass another with --from"
  if [ -z "$sum" ]; then
    fetch SHA256SUMS || fail "cannot fetch $folder/SHA256SUMS to verify $archive" "pass the expected checksum with --sha256"
    sum=$(sed -n "s/^\([0-9a-f]\{64\}\) [ *]$archive\$/\1/p" "$aside/SHA256SUMS")
    [ -n "$sum" ] || fail "$folder/SHA256SUMS does not list $archive" "pass the expected checksum with --sha256"
  fi
  sha256 "$aside/$archive"
  [ "$got" = "$sum" ] || fail "checksum mismatch for $archive: its SHA-256 is $got, expected $sum" \
    "nothing was installed; download it again, and if the mismatch persists, report it to the release's publisher"
  tar -xzf "$aside/$archive" -C "$aside" || fail "cannot unpack $archive" "check the free space in ${TMPDIR:-/tmp}"
  new=$("$aside/runyard/bin/runyard" version --client -q) ||
    fail "this release does not run on this host; see the error above" \
      "it was built for a different or newer system; build from source: cargo build --release"
  [ -z "$version" ] || [ "$version" = "$new" ] || fail "$folder/$archive is version $new, not $version" \
    "omit --version, or choose another release with --from"
}

# --- installing ------------------------------------------------------------------------------------------------------

# `put FILE MODE TARGET`: replaces TARGET atomically, even while the old binary is running.
put() {
  mkdir -p "$(dirname "$3")" && cp "$1" "$3.new" && chmod "$2" "$3.new" && mv -f "$3.new" "$3"
}

install_program() {
  bring_release
  step "install $program${new:+ $new}" put "${aside:-}/runyard/bin/runyard" 755 "$program"
  link_for_sudo
}

# sudo uses its own PATH, which lacks /usr/local/bin on Red Hat and its derivatives.
link_for_sudo() {
  [ "$system/$is_root$prefix" = Linux/yes/usr/local ] && searched=$(sudo -n printenv PATH 2>/dev/null) || return 0
  case :$searched: in *":$prefix/bin:"*) return 0 ;; esac
  # An existing file is either the package's binary or this link.
  [ -e "$link" ] || step "link $link to $program, so that sudo finds it" ln -sf "$program" "$link"
}

hint_path() {
  case :$PATH: in
    *":$prefix/bin:"*) ;;
    *) printf 'next: add %s to your PATH\n' "$prefix/bin" ;;
  esac
  printf 'next: runyard login HOST:7443 --pin PIN\n'
}

# `ctl ARG...`: runs systemctl on the system manager as root, otherwise on the user's manager.
ctl() {
  if [ "$is_root" = yes ]; then systemctl "$@"; else systemctl --user "$@"; fi
}

need_systemd() {
  ctl show-environment >/dev/null 2>&1 || fail "cannot reach systemd, which is needed to run the $verb as a service" \
    "install only the binary (install.sh cli), and start \`runyard $verb\` with this host's service manager"
}

# `put_unit NAME`: installs a systemd unit with the paths of this installation.
put_unit() {
  target=multi-user.target
  # A user manager has no multi-user.target.
  [ "$is_root" = yes ] || target=default.target
  # Before systemd 254, a user's %S was the configuration directory, so the agent creates its state directory itself,
  # where this script expects it.
  # A non-root agent cannot run stages as another user.
  # A user's unit is enabled on all hosts that share the home directory, but must start only where it was installed.
  [ "$is_root" = yes ] || own="/^StateDirectory/d; /^Environment=RUNYARD_STAGE_USER/d
    /^Description=/a ConditionPathExists=$config/$unit_folder/installed"
  sed "s|/usr/bin/runyard|$unit_program|; s|multi-user.target|$target|
    s|%S/runyard|$data/$unit_folder|g; s|%E/runyard|$config/$unit_folder|g; ${own:-}" \
    "$aside/runyard/systemd/$1" >"$aside/$1" &&
    put "$aside/$1" 644 "$units/$1"
}

# `keep_env FILE NAME VALUE`: sets a variable in a unit's environment file (mode 600), and keeps the other lines.
keep_env() {
  mkdir -p "$(dirname "$1")" &&
    (umask 077 && printf '%s="%s"\n' "$2" "$3" >"$1.new" && { [ ! -f "$1" ] || sed "/^$2=/d" "$1" >>"$1.new"; }) &&
    mv -f "$1.new" "$1"
}

# Succeeds if an agent is running from the binary that this script installs.
runs_as_agent() {
  ctl is-active -q runyard-agent &&
    grep -qs -e "^ExecStart=$program " -e "^ExecStart=$unit_program " "$units/runyard-agent.service"
}

# `other_hosts FOLDER FILE`: prints the other hosts that have FOLDER/runyard/hosts/HOST/FILE, each after a space.
other_hosts() {
  for other in "$1"/runyard/hosts/*; do
    [ ! -e "$other/$2" ] || [ "${other##*/}" = "$(uname -n)" ] || printf ' %s' "${other##*/}"
  done
}

# Succeeds if a user has an agent whose directory names no host, as up to release 0.4.
has_agent_without_host() {
  [ "$is_root" = no ] && [ -f "$data/runyard/agent/identity.pem" ] && [ ! -e "$state/agent" ] || return 1
  for other in "$data"/runyard/hosts/*/agent; do
    [ "$(readlink "$other")" != ../../agent ] || return 1
  done
}

# The directory stays in place, because running stages and Python environments contain its path.
adopt_agent() {
  mkdir -p "$settings" "$state" || return
  if [ -f "$config/runyard/agent.env" ] && [ ! -L "$config/runyard/agent.env" ]; then
    mv "$config/runyard/agent.env" "$settings/" && ln -s "$settings/agent.env" "$config/runyard/" || return
  elif [ -f "$config/runyard/agent.env" ] && [ ! -e "$settings/agent.env" ]; then
    ln -s ../../agent.env "$settings/" || return
  fi
  ln -s ../../agent "$state/agent"
}

# Sets `identity`. Fails if new units would cut another host off from its agent's directory.
find_identity() {
  identity=$state/agent/identity.pem
  others=$(other_hosts "$config" installed)
  [ -z "$others" ] || [ ! -f "$units/runyard-agent.service" ] || grep -qF "=$data/$unit_folder/" "$units/runyard-agent.service" ||
    fail "other hosts use the same units, but do not keep their state in $data:$others" "set XDG_STATE_HOME as on those hosts"
  has_agent_without_host || return 0
  identity=$data/runyard/agent/identity.pem
  [ "$adopt" = yes ] || grep -qsFf /proc/sys/kernel/random/boot_id "$data/runyard/agent/running.json" ||
    fail "the agent in $data/runyard/agent may belong to another host: it has not run here since the last boot" \
      "first run \`install.sh agent --adopt\` on its host; if you no longer need it, delete that directory"
  step "keep the agent in $data/runyard/agent as this host's" adopt_agent
}

register_host() {
  put "$aside/runyard/bin/runyard" 755 "$state/runyard" && mkdir -p "$settings" && touch "$settings/installed"
}

# Creates the user that a root agent runs stages as. Some vendors' GPUs are accessible only to these groups.
make_stage_user() {
  useradd --system --home-dir "$data/runyard/agent/home" --shell /usr/sbin/nologin runyard-stage || return
  for group in video render; do
    ! getent group "$group" >/dev/null || usermod -aG "$group" runyard-stage || return
  done
}

# ssh into a stage starts the stage user's shell. The account is marked as expired, so keys that a stage leaves in its
# home directory cannot be used to log in to the host.
open_stages_to_ssh() {
  shell=/bin/bash
  [ -x "$shell" ] || shell=/bin/sh
  usermod --shell "$shell" --expiredate 1 runyard-stage
}

install_agent() {
  need_systemd
  find_identity
  if [ -z "$join" ] && [ ! -f "$identity" ]; then
    fail "this host has not joined a cluster yet" \
      "ask an admin for a token (\`runyard token create agent\`), then run: install.sh agent --join TOKEN@HOST:7443"
  fi
  case $join in
    '' | ry1.*@*) ;;
    *) fail "invalid --join value: expected TOKEN@HOST:7443" "copy the whole value from \`runyard token create agent\`" ;;
  esac
  if runs_as_agent; then
    bring_release
    # The old binary is restored if the new one fails to start.
    step "upgrade the running agent${new:+ to $new}" \
      "${aside:-}/runyard/bin/runyard" agent upgrade --dir "$state/agent"
    [ "$is_root" = yes ] || step "install $program" put "${aside:-}/runyard/bin/runyard" 755 "$program"
    link_for_sudo
  else
    install_program
  fi
  [ "$is_root" = yes ] || step "install this host's agent in $state" register_host
  [ ! -f "$config/runyard/agent.env" ] || [ -L "$config/runyard/agent.env" ] || [ -e "$settings/agent.env" ] ||
    step "copy $config/runyard/agent.env to $settings" put "$config/runyard/agent.env" 600 "$settings/agent.env"
  [ "$is_root" = no ] || id runyard-stage >/dev/null 2>&1 ||
    step "create the user runyard-stage, which runs stages" make_stage_user
  # Change only a local account, not one from a directory service.
  [ "$is_root" = no ] || ! grep -q '^runyard-stage:.*/nologin$' /etc/passwd ||
    step "allow ssh into stages, and block host logins as runyard-stage" open_stages_to_ssh
  for unit in runyard-workers.service runyard-agent.service; do
    step "install $units/$unit" put_unit "$unit"
  done
  # needrestart does not restart the units of user managers.
  [ "$is_root" = no ] || step "install $needrestart, so that needrestart does not stop stages" \
    put "${aside:-}/runyard/systemd/needrestart.conf" 644 "$needrestart"
  [ -z "$flags" ] || step "save the flags in $settings/agent.env" \
    keep_env "$settings/agent.env" RUNYARD_AGENT_OPTIONS "$flags"
  if [ -n "$join" ]; then
    step "save the token in $settings/join.env until it is used" \
      keep_env "$settings/join.env" RUNYARD_JOIN "$join"
  fi
  start runyard-agent "start the agent; running stages are not interrupted"
  [ "$is_root" = yes ] || printf 'next: loginctl enable-linger, so that the agent keeps running after you log out\n'
  printf 'next: runyard nodes ls, on your machine\n'
}

# `start UNIT TEXT`: enables and restarts the unit, and fails with its last log lines if it does not become ready.
start() {
  step "reload systemd" ctl daemon-reload
  step "enable $1 at boot" ctl enable -q "$1"
  if [ "$dry" = yes ]; then
    printf 'would: %s\n' "$2"
  elif ctl restart "$1"; then
    printf 'did: %s\n' "$2"
  else
    reason=$(last_words "$1")
    ctl stop "$1" || true
    rm -f "$settings/join.env"
    fail "$1 failed to start:
$reason" "fix the error and run the script again; if the token was rejected, use a new one"
  fi
}

# Prints the service's last log lines, without systemd's own messages.
last_words() {
  field=_SYSTEMD_UNIT
  [ "$is_root" = yes ] || field=_SYSTEMD_USER_UNIT
  journalctl "$field=$1.service" -n 4 -o cat --no-pager 2>/dev/null || true
}

install_server() {
  [ "$is_root" = yes ] || fail "installing a coordinator requires root, to create its system user" \
    "run the script as root, or run \`runyard server\` yourself"
  need_systemd
  install_program
  step "install $units/runyard-server.service" put_unit runyard-server.service
  id runyard >/dev/null 2>&1 ||
    step "create the user runyard" useradd --system --home-dir "$data/runyard" --shell /usr/sbin/nologin runyard
  flags="${host:+--host $host}${flags:+${host:+ }$flags}"
  [ -z "$flags" ] || step "save the flags in $config/runyard/server.env" \
    keep_env "$config/runyard/server.env" RUNYARD_SERVER_OPTIONS "$flags"
  # systemd changes the owner of these files to the runyard user when it starts the service.
  dir=$data/runyard/server
  [ -f "$dir/group.json" ] || step "create a new cluster in $dir" "$program" server init --dir "$dir"
  start runyard-server "start the coordinator"
}

# --- uninstalling ----------------------------------------------------------------------------------------------------

# Prints the number of running stages. Each worker's lock file holds the shim's PID and the boot ID.
running_stages() {
  count=0
  this_boot=$(cat /proc/sys/kernel/random/boot_id 2>/dev/null) || this_boot=''
  dir=$state/agent
  [ -e "$dir" ] || dir=$data/runyard/agent
  for lock in "$dir"/workers/*/lock; do
    { read -r shim boot _ <"$lock"; } 2>/dev/null || continue
    [ "$boot" = "$this_boot" ] || continue
    [ "$(cat "/proc/$shim/comm" 2>/dev/null)" != runyard-shim ] || count=$((count + 1))
  done
  echo "$count"
}

remove_units_and_program() {
  for unit in runyard-agent runyard-workers runyard-server; do
    [ -f "$units/$unit.service" ] || continue
    found=yes
    step "stop $unit" ctl disable --now -q "$unit.service"
    step "remove $units/$unit.service" rm -f "$units/$unit.service"
  done
  if [ "$found" = yes ]; then
    step "reload systemd" ctl daemon-reload
    [ "$is_root" = no ] || [ ! -f "$needrestart" ] || step "remove $needrestart" rm -f "$needrestart"
  fi
  if [ -f "$program" ]; then
    found=yes
    [ "$(readlink "$link")" != "$program" ] || step "remove $link" rm -f "$link"
    step "remove $program" rm -f "$program"
  fi
}

remove_data() {
  set -- "$config/runyard" "$data/runyard"
  if [ -n "$(other_hosts "$config" .)" ]; then
    set -- "$settings" "$state"
    [ "$(readlink "$state/agent")" != ../../agent ] || set -- "$data/runyard/agent" "$@"
  fi
  for folder in "$@"; do
    [ -d "$folder" ] || continue
    if [ "$purge" = yes ]; then
      found=yes
      step "remove $folder" rm -rf "$folder"
    else
      printf 'kept %s; --purge removes it\n' "$folder"
    fi
  done
}

uninstall() {
  found=no
  stages=$(running_stages)
  if [ "$stages" != 0 ] && [ "$purge" = no ]; then
    fail "uninstalling would stop the stages running on this host ($stages)" \
      "run \`runyard nodes cordon NODE\` and wait for them to finish, or pass --purge to stop them and delete all data"
  fi
  if [ -f "$settings/installed" ]; then
    found=yes
    [ ! -f "$units/runyard-agent.service" ] || step "stop this host's agent" ctl stop runyard-agent runyard-workers
    step "remove this host's agent" rm -f "$settings/installed" "$state/runyard"
  fi
  others=$(other_hosts "$config" installed)
  if [ -z "$others" ]; then
    remove_units_and_program
  else
    found=yes
    printf 'kept %s and the units, which other hosts use:%s\n' "$program" "$others"
  fi
  remove_data
  [ "$found" = yes ] || printf 'Runyard is not installed in %s\n' "$prefix"
}

main "$@"
