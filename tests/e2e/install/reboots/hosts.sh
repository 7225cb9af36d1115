# shellcheck shell=bash
# Boots hosts that have their own systemd, on one bridge. The root file system of HOST is ./HOST.
# Source this only in private network and mount namespaces.

boot_script=$(dirname "${BASH_SOURCE[0]}")/../boot.sh
timeout_seconds=$((120 * ${RUNYARD_TEST_PATIENCE:-1}))
# For each running host, the PID of its boot script.
declare -A boot_pids=()

# wait_until COMMAND...
wait_until() {
  local deadline=$((SECONDS + timeout_seconds)) output
  until output=$("$@" 2>&1); do
    if ((SECONDS >= deadline)); then
      echo "timed out waiting for \`$*\`: $output"
      return 1
    fi
    sleep 1
  done
}

init_pid() {
  local unshare
  unshare=$(pgrep -P "${boot_pids[$1]}" -x unshare) && pgrep -P "$unshare" -x systemd
}

# on HOST COMMAND...: the host's systemd starts the command, so that it is confined like the rest of the host.
on() {
  local init
  init=$(init_pid "$1") || return
  timeout "$timeout_seconds" nsenter --target "$init" --all env -i /usr/bin/systemd-run --quiet --pipe --wait --collect \
    --setenv HOME=/root --working-directory /srv -- "${@:2}" </dev/null 2>&1 | cat
}

# boot HOST: the host has no network until `connect`.
boot() {
  sh "$boot_script" "$PWD/$1" </dev/null >/dev/null &
  boot_pids[$1]=$!
  wait_until on "$1" true
}

host_ip() { nsenter --target "$(init_pid "$1")" --net ip "${@:2}"; }

# set_address HOST ADDRESS
set_address() {
  host_ip "$1" address flush dev eth0
  host_ip "$1" address add "$2/24" dev eth0
}

# connect HOST ADDRESS
connect() {
  ip link add "to-$1-${boot_pids[$1]}" up master switch type veth peer name eth0 netns "$(init_pid "$1")"
  host_ip "$1" link set eth0 up
  set_address "$1" "$2"
  ip neighbour flush dev switch
}

is_down() { ! kill -0 "${boot_pids[$1]}"; }

reboot_host() {
  # The shutdown may end the command before it has answered.
  on "$1" systemctl reboot || true
  wait_until is_down "$1"
  # Sockets that are still closing can keep the old network namespace alive.
  ip link delete "to-$1-${boot_pids[$1]}" 2>/dev/null || true
  boot "$1"
}

# Kills all hosts, and waits until their boot scripts have removed the cgroups.
cut_power() {
  local host init
  for host in "${!boot_pids[@]}"; do
    if init=$(init_pid "$host"); then
      kill -KILL "$init"
    fi
  done
  wait
}

# create_switch ADDRESS: the caller gets that address.
create_switch() {
  # A fixed MAC address, because it would otherwise change with the ports.
  ip link add switch address 02:00:00:00:00:01 up type bridge
  ip address add "$1/24" dev switch
}
