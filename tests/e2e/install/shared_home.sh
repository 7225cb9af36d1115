#!/bin/bash
# Runs install.sh without root on several hosts that share $HOME, which must be empty. Usage: shared_home.sh DEPLOY_DIR
# The binary, `id`, `uname` and `systemctl` are stand-ins; guest.sh has a real user manager.
set -eux
deploy=$1 data=$HOME/.local/state/runyard config=$HOME/.config/runyard units=$HOME/.config/systemd/user
cd "$HOME"
mkdir -p runyard/bin
cp -r "$deploy/systemd" runyard/
ln -s /bin/true runyard/bin/runyard
tar -czf release.tar.gz runyard
sha256sum release.tar.gz >SHA256SUMS

# `on HOST ARG...`: runs the script.
on() {
  sh -c 'test_host=$1; shift
    id() { echo 1000; }
    uname() { if [ "$1" = -n ]; then echo "$test_host"; else command uname "$@"; fi; }
    systemctl() { echo "$test_host $*" >>calls; }
    . "$0"' "$deploy/install.sh" "$1" --from release.tar.gz "${@:2}" 2>&1
}

# `setting HOST PREFIX [UNIT]`: prints the rest of the unit's first line with that prefix, as systemd expands it.
setting() {
  sed -n "s/%H/$1/g; s/^$2//p" "$units/runyard-${3:-agent}.service" | head -n 1
}

started_hosts() {
  for host in a b login; do
    for unit in agent workers; do
      [ ! -e "$(setting $host ConditionPathExists= $unit)" ] || printf '%s ' $host
    done
  done
}

# Host a has an agent of release 0.4.
mkdir -p "$data/agent" "$config"
echo 'key of a' >"$data/agent/identity.pem"
echo 'RUNYARD_AGENT_OPTIONS="--node first"' >"$config/agent.env"
on b agent --join ry1.b@localhost:7443 | grep 'may belong to another host'
[ ! -e "$units" ]
on a agent --adopt --dry-run | grep 'would: keep the agent'
[ ! -e "$data/hosts" ]
cat /proc/sys/kernel/random/boot_id >"$data/agent/running.json"
on a agent

on b agent | grep 'has not joined'
XDG_STATE_HOME=$HOME/other on b agent --join ry1.b@localhost:7443 | grep 'set XDG_STATE_HOME'
on b agent --join ry1.b@localhost:7443 -- --node second
on a agent | grep 'did: upgrade'
[ "$(started_hosts)" = 'a a b b ' ]
grep first "$(setting a EnvironmentFile=-)"
grep second "$(setting b EnvironmentFile=-)"
[ "$(setting a Environment=RUNYARD_AGENT_DIR=)" -ef "$data/agent" ]
[ "$(setting b Environment=RUNYARD_AGENT_DIR=)" = "$data/hosts/b/agent" ]
setting b ExecStart= | grep "^$data/hosts/b/runyard "
[ -x "$data/hosts/b/runyard" ]

on login uninstall --purge
on b uninstall --purge
[ "$(started_hosts)" = 'a a ' ]
[ "$(grep -c disable calls)" = 0 ]
[ "$(ls "$data/hosts")" = a ]

on a uninstall
on b uninstall --purge
on a agent
grep 'key of a' "$data/hosts/a/agent/identity.pem"
on a uninstall --purge
[ -z "$(find .local .config -name '*runyard*')" ]
