#!/bin/sh
# Runs as root in a fresh Debian with systemd and cgroup v2, with a release in /release; `systemd.rs` starts it there.
# Says `passed: NAME` for each step, or why not. On a busy machine things may take PATIENCE times as long.
export HOME=/root PATH=/usr/local/bin:/usr/bin:/usr/sbin:/bin:/sbin NO_COLOR=1
cd /root || exit 1

# `until_true WHAT COMMAND...`, for two minutes at most.
until_true() {
  what=$1 tries=600
  shift
  until "$@" >/dev/null 2>&1; do
    tries=$((tries - 1))
    [ $tries -gt 0 ] || { echo "waited in vain for $what: $*" && "$@" && return 1; }
    sleep 0.2
  done
}

# `is WANTED COMMAND...`
is() {
  wanted=$1
  shift
  got=$("$@" 2>&1)
  [ "$got" = "$wanted" ] || { echo "\`$*\` says \`$got\`, not \`$wanted\`" && return 1; }
}

group_of() { sed -n 's/^0:://p' "/proc/$1/cgroup"; }
main_pid() { systemctl show -P MainPID runyard-agent; }
node_is() { runyard nodes ls -o json | grep -q "\"liveness\": *\"$1\""; }
run_is() { runyard describe "$1" -o json | grep -q "^ *\"state\": *\"$2\""; }
# The shell of the stage that holds on, if there is one.
stage() { pgrep -f 'while \[ ! -e hold/go \]' | tail -n 1; }
stage_is_there() { [ -n "$(stage)" ]; }

# Its files are Perl, and name units by expressions.
needrestart_spares_the_stages() {
  perl -e 'do shift; exit !grep { "runyard-workers.service" =~ /$_/ } keys %{$nrconf{override_rc}}' \
    /etc/needrestart/conf.d/runyard.conf || { echo 'needrestart would end the stages' && return 1; }
}

ssh_may_lead_into_stages() { is /bin/bash sh -c 'getent passwd runyard-stage | cut -d : -f 7'; }

the_package_starts_nothing() {
  # As the first packages made him.
  useradd --system --home-dir /var/lib/runyard/agent/home --shell /usr/sbin/nologin runyard-stage || return
  dpkg -i /release/runyard_*.deb && needrestart_spares_the_stages && ssh_may_lead_into_stages || return
  is enabled systemctl is-enabled runyard-agent && is enabled systemctl is-enabled runyard-server || return
  systemctl start runyard-agent runyard-server || return
  is inactive systemctl is-active runyard-agent && ! pidof runyard
}

the_units_are_sound() {
  is '' systemd-analyze verify /usr/lib/systemd/system/runyard-*.service || return
  systemd-analyze security --no-pager runyard-server | tail -n 1
  systemd-analyze security --no-pager --threshold=25 runyard-server >/dev/null
}

a_coordinator_starts() {
  runyard server init --dir /var/lib/runyard/server >made || return
  systemctl start runyard-server && is active systemctl is-active runyard-server || return
  runyard login 127.0.0.1:7443 --pin "$(sed -n 's/^pin *//p' made)" </var/lib/runyard/server/admin.token
}

an_agent_joins() {
  echo 'RUNYARD_AGENT_OPTIONS="--mount /hold --simulate-gpus 1 --node gpu"' >/etc/runyard/agent.env
  begun=$(date +%s%N)
  token=$(runyard token create agent -q) || return
  (umask 077 && echo "RUNYARD_JOIN=$token@127.0.0.1:7443" >/etc/runyard/join.env)
  systemctl start runyard-agent && until_true 'a node' node_is ready || return
  took=$((($(date +%s%N) - begun) / 1000000))
  echo "from token to ready node: $took ms"
  [ ! -e /etc/runyard/join.env ] && [ $took -lt $((5000 * ${PATIENCE:-1})) ]
}

the_doctor_looks_at_the_host_of_the_package() {
  runyard doctor | grep 'free in /var/lib/runyard/agent' || return
  setpriv --reuid nobody --regid nogroup --clear-groups env HOME=/nonexistent runyard doctor | grep 'sudo runyard doctor'
}

as_stage() { setpriv --reuid runyard-stage --regid runyard-stage --init-groups "$@"; }

# It writes a line ten times a second until it is let go.
a_stage_runs_apart_from_the_agent() {
  mkdir -p /hold work && cat >work/runyard.yaml <<'YAML'
version: 3
name: long
stages:
  count:
    run: |
      i=0
      while [ ! -e hold/go ]; do i=$((i+1)); echo "line $i"; sleep 0.1; done
    inputs: { hold: { from: "mount:/hold", at: hold } }
    resources: { gpu: 1, memory: 256MiB }
YAML
  chmod 777 /hold
  (cd work && runyard run -d) && until_true 'the stage' stage_is_there || return
  pid=$(stage) group=$(group_of "$(stage)") shim=$(pgrep -x runyard-shim | head -n 1)
  case $group in /system.slice/runyard-workers.service/runyard-*) ;; *) echo "it is in $group" && return 1 ;; esac
  if [ -e /sys/fs/cgroup/system.slice/memory.max ]; then
    is 268435456 cat "/sys/fs/cgroup$group/memory.max" || return
  else
    echo 'skipped: a limit of memory: this kernel has no such controller here'
  fi
  is runyard-stage stat -c %U "/proc/$pid" && as_stage true || return
  ! as_stage ls /var/lib/runyard/agent && ! as_stage cat /var/lib/runyard/agent/identity.pem || return
  # A container may not spare anybody.
  spared=$(cat "/proc/$(main_pid)/oom_score_adj")
  is 0 cat "/proc/$pid/oom_score_adj" && is "$spared" cat "/proc/$shim/oom_score_adj" &&
    is /system.slice/runyard-workers.service/runyard-shims group_of "$shim"
}

# The way that editors take: a bash that reads what to do, a home to write to, files, and ports of the host.
ssh_leads_into_the_stage_and_nowhere_else() {
  runyard ssh-config long-1 >way || return
  host=$(sed -n 's/^Host //p' way) key=$(sed -n 's/^ *IdentityFile "\(.*\)"/\1/p' way)
  into() { ssh -F way "$@"; }
  is 'runyard-stage in work of /var/lib/runyard/agent/home' into "$host" 'touch ~/mine && echo "$(id -un) in ${PWD##*/} of $HOME"' || return
  is 42 sh -c 'echo "echo \$((6 * 7))" | ssh -F way "$1" bash' - "$host" || return
  into -tt "$host" tty </dev/null | grep '^/dev/pts/' || return
  scp -F way way "$host:letter" && into "$host" cat letter | cmp - way || return
  into -W 127.0.0.1:7443 "$host" </dev/null || return
  ! into -W 127.0.0.1:1 "$host" </dev/null || return

  # A key opens this host to root, and not to the user of the stages.
  into "$host" 'cd && mkdir -m 700 .ssh && cat >.ssh/authorized_keys' <"$key.pub" || return
  mkdir -p -m 700 .ssh && cp "$key.pub" .ssh/authorized_keys || return
  onto() { ssh -i "$key" -o BatchMode=yes -o StrictHostKeyChecking=no "$1@127.0.0.1" true; }
  onto root && ! onto runyard-stage
}

# `goes_on TEXT COMMAND...`: the stage is the same process after it, and the node comes back.
goes_on() {
  event=$1 before=$(stage)
  shift
  "$@" || return
  until_true "the node after $event" node_is ready || return
  until_true "the agent after $event" is active systemctl is-active runyard-agent || return
  is "$before" stage && run_is long-1 running && echo "went on after $event"
}

is_another_than() { [ "$(main_pid)" != "$1" ] && [ "$(main_pid)" != 0 ]; }

# The group takes a moment to miss it: the node is still ready when this has returned.
kill_agent() {
  killed=$(main_pid)
  systemctl kill -s KILL --kill-who=main runyard-agent && until_true 'another agent' is_another_than "$killed"
}

it_outlives_every_way_to_replace_the_agent() {
  goes_on 'a restart' systemctl restart runyard-agent && goes_on 'a kill' kill_agent || return
  pid=$(main_pid)
  goes_on 'a reload' systemctl reload runyard-agent && is "$pid" main_pid || return
  goes_on 'a new package' dpkg -i /release/runyard_*.deb || return
  cp /usr/bin/runyard /root/newer && pid=$(main_pid)
  goes_on 'an upgrade' runyard agent upgrade --dir /var/lib/runyard/agent /root/newer && is "$pid" main_pid
}

# It says a version, and is no agent. After such an end systemd does not start the unit again.
a_bad_version_is_taken_back() {
  cat >bad <<'SH'
#!/bin/sh
[ "$1" = version ] && exec echo '{"client": {"version": "9.9.9"}}'
exit 3
SH
  chmod 755 bad
  before=$(sha256sum </usr/bin/runyard)
  ! runyard agent upgrade --within 10 --dir /var/lib/runyard/agent ./bad || return
  is "$before" sha256sum </usr/bin/runyard && goes_on 'a bad version' true
}

it_ends_with_one_attempt_and_a_whole_log() {
  touch /hold/go && until_true 'the end of the run' run_is long-1 succeeded || return
  runyard logs long-1 --no-follow | sed 's/.*line //' >lines
  seq "$(wc -l <lines)" | cmp - lines && rm /hold/go
}

stopping_the_workers_ends_all() {
  (cd work && runyard run -d) && until_true 'another stage' stage_is_there || return
  systemctl stop runyard-workers || return
  is inactive systemctl is-active runyard-agent && is '' stage && ! pgrep -x runyard-shim
}

a_purge_leaves_nothing() {
  dpkg --purge runyard || return
  is '' pgrep runyard && is '' find /usr /etc /var/lib -name '*runyard*' -not -path '/var/lib/dpkg/*'
}

the_script_installs_a_coordinator_and_an_agent() {
  rm -rf /root/.config /root/.cache && userdel runyard-stage || return
  # The shell remembers where the program was.
  hash -r
  # As on Red Hat.
  echo 'Defaults secure_path = /sbin:/bin:/usr/sbin:/usr/bin' >/etc/sudoers.d/path
  sh /release/install.sh server --from /release --host 127.0.0.1 | tee said || return
  is "$(runyard version --client -q)" sudo runyard version --client -q || return
  runyard login 127.0.0.1:7443 --pin "$(sed -n 's/^pin *//p' said)" </var/lib/runyard/server/admin.token || return
  token=$(runyard token create agent -q) || return
  case $token in *0) wrong=${token%0}1 ;; *) wrong=${token%?}0 ;; esac
  ! sh /release/install.sh agent --from /release --join "$wrong@127.0.0.1:7443" || return
  ! systemctl -q is-active runyard-agent || return
  sh /release/install.sh agent --from /release --join "$token@127.0.0.1:7443" -- --node gpu --mount /hold \
    --simulate-gpus 1 &&
    until_true 'a node' node_is ready && needrestart_spares_the_stages && ssh_may_lead_into_stages || return
  (cd work && runyard run -d) && until_true 'the stage' stage_is_there || return
  # The same again, as an upgrade does it. What somebody has added to the settings stays.
  echo RUNYARD_STAGE_USER=runyard-stage >>/etc/runyard/agent.env
  goes_on 'another installation' sh /release/install.sh agent --from /release -- --node gpu --mount /hold \
    --simulate-gpus 1 && grep -q '^RUNYARD_STAGE_USER=' /etc/runyard/agent.env || return
  # A release whose program runs, and is no agent.
  mkdir -p broken/runyard/bin && cp /usr/local/bin/runyard broken/real || return
  before=$(sha256sum </usr/local/bin/runyard)
  cat >broken/runyard/bin/runyard <<'SH'
#!/bin/sh
case "$1 $2" in
  version*) exec /root/broken/real "$@" ;;
  'agent upgrade') shift 2 && exec /root/broken/real agent upgrade --within 10 "$@" "$0" ;;
esac
exit 1
SH
  chmod 755 broken/runyard/bin/runyard && tar -C broken -czf broken/bad.tar.gz runyard || return
  sum=$(sha256sum <broken/bad.tar.gz | cut -d ' ' -f 1)
  ! sh /release/install.sh agent --from /root/broken/bad.tar.gz --sha256 "$sum" || return
  is "$before" sha256sum </usr/local/bin/runyard && goes_on 'a bad release' true || return
  # Not under a stage that runs.
  ! sh /release/install.sh uninstall
}

# As somebody who has no rights beyond his own.
as_somebody() {
  setpriv --reuid somebody --regid somebody --init-groups env HOME=/home/somebody \
    XDG_RUNTIME_DIR="/run/user/$(id -u somebody)" "$@"
}

an_ordinary_user_has_an_agent_of_his_own() {
  useradd --create-home somebody && loginctl enable-linger somebody || return
  until_true 'his systemd' as_somebody systemctl --user is-system-running --wait || return
  token=$(runyard token create agent -q) || return
  as_somebody sh /release/install.sh agent --from /release --join "$token@127.0.0.1:7443" -- --node own --mount /hold \
    --simulate-gpus 1 || return
  runyard nodes cordon gpu && (cd work && runyard run -d) || return
  # A run is `running` before its shim has started.
  until_true 'the stage' pgrep -u somebody -f 'while \[ ! -e hold/go \]' || return
  shim=$(pgrep -u somebody -x runyard-shim | head -n 1)
  echo "his stages are in $(group_of "$shim")"
  case $(group_of "$shim") in */user@*/runyard-workers.service/runyard-shims) ;; *) return 1 ;; esac
  # Whatever this systemd takes for the folder of a user's state, the script knows where the stages are.
  [ -f "/home/somebody/.local/state/runyard/hosts/$(uname -n)/agent/identity.pem" ] || return
  ! as_somebody sh /release/install.sh uninstall || return
  as_somebody systemctl --user restart runyard-agent && touch /hold/go || return
  until_true 'the end of the run' run_is long-2 succeeded && rm /hold/go
  as_somebody sh /release/install.sh uninstall --purge && is '' pgrep -u somebody runyard
}

a_workstation_leaves_the_scope_of_its_shell() {
  as_somebody systemd-run --user --scope --unit pane runyard dev --workstation || return
  scope=$(basename "$(group_of "$(pgrep -u somebody -f -- --supervise)" | sed 's|\.scope/.*|.scope|')")
  case $scope in runyard-workstation-*.scope) ;; *) echo "it is in $scope" && return 1 ;; esac
  is yes as_somebody systemctl --user show -P Delegate "$scope" || return
  is continue as_somebody systemctl --user show -P OOMPolicy "$scope" || return
  as_somebody runyard dev --workstation --stop && until_true 'its end' is '' pgrep -u somebody runyard
}

the_script_takes_it_off() {
  sh /release/install.sh uninstall --purge || return
  is '' stage && is '' pgrep runyard && is '' find /usr /etc /var/lib -name '*runyard*' -not -path '/var/lib/dpkg/*'
}

for name in the_package_starts_nothing the_units_are_sound a_coordinator_starts an_agent_joins \
  the_doctor_looks_at_the_host_of_the_package a_stage_runs_apart_from_the_agent ssh_leads_into_the_stage_and_nowhere_else \
  it_outlives_every_way_to_replace_the_agent a_bad_version_is_taken_back \
  it_ends_with_one_attempt_and_a_whole_log stopping_the_workers_ends_all a_purge_leaves_nothing \
  the_script_installs_a_coordinator_and_an_agent an_ordinary_user_has_an_agent_of_his_own \
  a_workstation_leaves_the_scope_of_its_shell the_script_takes_it_off; do
  echo "--- $name"
  if $name; then
    echo "passed: $name"
  else
    echo "FAILED: $name"
    journalctl -u 'runyard-*' -n 60 --no-pager
    break
  fi
done
echo 'all done'
