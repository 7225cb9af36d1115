#!/usr/bin/env bash
# steps.sh PYTHON: follows "Debian package" in docs/guide/install-hosts.md on two hosts, and reboots each.
#
# Host a has the coordinator and the gateway, host b has the replica, and both train. `reboots.rs` starts this in private
# namespaces, in a directory with their root file systems. PYTHON has Lightning.
set -euo pipefail
python=$1
here=$(dirname "$0")
# shellcheck source=tests/e2e/install/reboots/hosts.sh
source "$here/hosts.sh"

coordinator=trainer.test
address_a=192.0.2.10

cli() { on a runyard "$@"; }

# prints PATTERN COMMAND...
prints() {
  local output
  output=$("${@:2}") && grep -qE -- "$1" <<<"$output" && return
  echo "\`${*:2}\` did not print \`$1\`: $output"
  return 1
}

has_logged() { prints "$2" cli logs --no-follow "train-1/$1"; }
has_address() { prints "^address: +$2\$" cli nodes get "$1"; }
model_serves() { prints '^42$' curl --silent --show-error --noproxy '*' --max-time 5 "http://$address_a:7480/shop/weights"; }
worker_pids() { on "$1" pgrep --uid runyard-stage; }
agent_pid() { on "$1" systemctl show -P MainPID runyard-agent; }

boot_hosts() {
  local host prefix
  create_switch 192.0.2.1
  for host in a b; do
    echo "$address_a $coordinator" >>"$host/etc/hosts"
    # The guests have a /usr with Python of their own. The environment may be in root's home.
    chmod 755 "$host/root"
    "$python" -c 'import sys; print(*{sys.prefix, sys.base_prefix} - {"/usr"}, sep="\n")' | while read -r prefix; do
      mkdir -p "$host$prefix"
      mount --bind -o ro "$prefix" "$host$prefix"
    done
    boot "$host"
  done
  connect a "$address_a"
  connect b 192.0.2.20
}

# start_agent HOST FLAG...
start_agent() {
  local token
  token=$(on a sh -c 'runyard token create agent -q 2>/dev/null')
  echo "RUNYARD_AGENT_OPTIONS=\"--label host=$1 ${*:2}\"" >"$1/etc/runyard/agent.env"
  on "$1" sh -c "(umask 077; echo RUNYARD_JOIN=$token@$coordinator:7443 > /etc/runyard/join.env)"
  on "$1" systemctl start runyard-agent
}

install_by_the_manual() {
  local host pin
  for host in a b; do
    on "$host" sh -c 'apt install -qq -y /release/runyard_*.deb'
  done
  pin=$(on a runyard server init --dir /var/lib/runyard/server | sed -n 's/^pin *//p')
  on a systemctl start runyard-server
  on a sh -c "runyard login $coordinator:7443 --pin $pin </var/lib/runyard/server/admin.token"
  start_agent a --gateway 0.0.0.0:7480
  start_agent b
}

deploy_and_start_training() {
  local host
  cp "$here"/{train.py,train.yaml,serve.yaml} a/srv
  mkdir a/srv/model
  echo 42 >a/srv/model/weights
  cli models add shop model
  cli run -f serve.yaml --wait
  wait_until model_serves

  cli run -f train.yaml --detach -p "python=$python"
  for host in a b; do
    wait_until has_logged "$host" 'paused at epoch 4'
    wait_until prints '"saved": *\{' cli describe "train-1/$host" --json
  done
}

# keeps_workers HOST COMMAND...: the command replaces the agent, and no process of a stage or replica.
keeps_workers() {
  local workers agent
  workers=$(worker_pids "$1")
  agent=$(agent_pid "$1")
  on "$@"
  wait_until cli exec "train-1/$1" -- true
  wait_until model_serves
  test "$agent" != "$(agent_pid "$1")"
  test "$workers" = "$(worker_pids "$1")"
}

restarts_and_upgrades_disturb_nothing() {
  local host
  for host in a b; do
    keeps_workers "$host" systemctl restart runyard-agent
    keeps_workers "$host" sh -c 'dpkg --install /release/runyard_*.deb'
  done
}

# recovers_from_reboot HOST ADDRESS TEXT: the network comes up late, once the agent has logged TEXT.
recovers_from_reboot() {
  reboot_host "$1"
  wait_until prints "$3" on "$1" journalctl --boot --unit runyard-agent
  connect "$1" "$2"
  wait_until has_address "$1" "$2"
  wait_until model_serves
  wait_until has_logged "$1" 'paused at epoch 8'
  has_logged "$1" 'starting at epoch [1-5]$'
  # Without the signal, this would have been a power cut.
  prints 'SIGTERM from a shutdown' cli why "train-1/$1"
}

replica_host_reboots_with_another_address() { recovers_from_reboot b 192.0.2.21 'cannot reach any coordinator'; }
# This agent reaches its coordinator through loopback, which must not remain its address.
coordinator_host_reboots() { recovers_from_reboot a "$address_a" 'session opened'; }

trainings_reach_their_last_epoch() {
  local host
  touch {a,b}/srv/may-finish
  wait_until prints '^state:.*succeeded' cli describe train-1
  for host in a b; do
    # Only the reboot of its own host has interrupted it.
    prints 'finished 12 epochs' cli logs --no-follow --attempt 2 "train-1/$host"
  done
}

gateway_follows_the_new_address_of_a_running_agent() {
  set_address b 192.0.2.22
  wait_until has_address b 192.0.2.22
  wait_until model_serves
}

finish() {
  local status=$? host
  set +e
  if [ "$status" != 0 ]; then
    for host in "${!boot_pids[@]}"; do
      on "$host" journalctl --unit 'runyard-*' --lines 60
    done
    cli describe train-1
    cli deploy get shop
  fi
  cut_power
}
trap finish EXIT

for step in boot_hosts install_by_the_manual deploy_and_start_training restarts_and_upgrades_disturb_nothing \
  replica_host_reboots_with_another_address coordinator_host_reboots trainings_reach_their_last_epoch \
  gateway_follows_the_new_address_of_a_running_agent; do
  echo "--- $step, after $SECONDS s"
  "$step"
done
