# shellcheck shell=bash disable=SC2034  # `set -a` exports the variables.
# The variables and functions that a history's commands use, in the checker and in a replay.
# $1 is the binary.

unset "${!RUNYARD_@}" "${!GIT_@}"
set -a
top=$(mktemp -d -p /var/tmp runyard-history.XXXXXX)
chmod 755 "$top"
# Stages must see this folder, and they have a private /tmp, /var/tmp and /dev/shm.
mkdir -p "${XDG_CACHE_HOME:-$HOME/.cache}"
outside=$(mktemp -d -p "${XDG_CACHE_HOME:-$HOME/.cache}" runyard-history.XXXXXX)
mkdir "$top"/{bin,dev,repo}
ln -s "$(realpath "$1")" "$top/bin/runyard"
# A version manager's wrapper would take longer to start than a stage takes to run.
ln -s "$(python3 -c 'import os, sys; print(os.path.realpath(sys.executable))')" "$top/bin/python3"

PATH=$top/bin:$PATH RUNYARD_CONTEXT=dev
XDG_CONFIG_HOME=$top/config XDG_DATA_HOME=$top/data XDG_STATE_HOME=$top/state XDG_CACHE_HOME=$top/cache
DOCKER_HOST=unix://$top/no-docker.sock AWS_EC2_METADATA_DISABLED=true no_proxy=127.0.0.1 NO_PROXY=127.0.0.1
GIT_CONFIG_GLOBAL=/dev/null GIT_AUTHOR_NAME=team GIT_AUTHOR_EMAIL=team@example.org GIT_COMMITTER_NAME=team GIT_COMMITTER_EMAIL=team@example.org
forge=127.0.0.1:$(python3 -c 'import socket; s = socket.socket(); s.bind(("127.0.0.1", 0)); print(s.getsockname()[1])')

# Repeats a command until it succeeds, for at most PATIENCE seconds.
wait_until() {
  local deadline=$((SECONDS + ${PATIENCE:-120}))
  until "$@"; do
    [ $SECONDS -lt $deadline ] || { echo "gave up waiting for: $*" >&2 && return 1; }
    sleep 0.2
  done
}

# Writes standard input to the file $1.
put() { mkdir -p "$(dirname "$1")" && sed "s#@OUTSIDE@#$outside#" >"$1"; }

run_cluster() { cd "$top/dev" && exec runyard dev --port 0 --gateway-port 0 --agents 1 --gpus 0 >"$top/dev.log" 2>&1; }
cluster_is_up() { grep -qs Ctrl-C "$top/dev.log"; }
gateway() { sed -n 's#^gateway *http://\([^/]*\)/.*#\1#p' "$top/dev.log"; }

run_forge() {
  local dir=$top/gitea user as_user=() gitea
  user=$(id -un)
  # Gitea refuses to run as root.
  [ "$user" != root ] || { user=nobody && as_user=(setpriv --reuid=nobody --regid=nogroup --clear-groups); }
  printf '%s\n' "RUN_USER=$user" "WORK_PATH=$dir" '[server]' HTTP_ADDR=127.0.0.1 "HTTP_PORT=${forge#*:}" "ROOT_URL=http://$forge/" \
    DISABLE_SSH=true OFFLINE_MODE=true '[database]' DB_TYPE=sqlite3 SQLITE_JOURNAL_MODE=WAL '[security]' INSTALL_LOCK=true \
    '[cron.update_checker]' ENABLED=false '[picture]' DISABLE_GRAVATAR=true ENABLE_FEDERATED_AVATAR=false '[actions]' ENABLED=false |
    put "$dir/app.ini"
  chown -R "$user" "$dir"

  gitea=("${as_user[@]}" env -i -C "$dir" "HOME=$dir" "USER=$user" PATH=/usr/bin:/bin "$(command -v gitea)" -c "$dir/app.ini")
  exec >"$top/gitea.log" 2>&1
  "${gitea[@]}" migrate &&
    "${gitea[@]}" admin user create --admin --username team --password team-password --email team@example.org --must-change-password=false &&
    exec "${gitea[@]}" web
}

# Creates the forge's repository, and makes it the remote `origin`.
create_forge_repository() {
  local curl=(curl -sf -u team:team-password -H 'content-type: application/json')
  wait_until "${curl[@]}" -o /dev/null "http://$forge/api/healthz" &&
    "${curl[@]}" "http://$forge/api/v1/users/team/tokens" -d '{"name":"all","scopes":["all"]}' | sed 's/.*"sha1":"\([^"]*\)".*/\1/' >"$top/token" &&
    "${curl[@]}" -o /dev/null "http://$forge/api/v1/user/repos" -d '{"name":"ml","default_branch":"main","private":true}' &&
    git remote add origin "http://team:$(cat "$top/token")@$forge/team/ml.git" &&
    # Each hook starts Gitea again, which takes longer than a run. These two only protect branches.
    rm "$top"/gitea/data/gitea-repositories/team/ml.git/hooks/{pre-receive,update}
}

# call_forge PATH [JSON [METHOD]]: gets or posts below the repository.
call_forge() {
  curl -sf -H "authorization: token $(cat "$top/token")" -H 'content-type: application/json' \
    "http://$forge/api/v1/repos/team/ml$1" ${2:+-d "$2"} ${3:+-X "$3"}
}

# Sends a deployment 40 requests of its clients, and succeeds if none of them fails.
traffic_is_served() { [ "$(curl -s -o /dev/null -w '%{http_code}\n' "http://$(gateway)/$1/traffic?[1-40]" | sort -u)" = 200 ]; }

# The remaining functions are for replays. The checker reads the same things as JSON.

has_started() { runyard repos poll ml >/dev/null 2>&1; runyard describe "$1" >/dev/null 2>&1; }
# is_at_rest RUN [STAGE]: whether the run has ended, or it or its stage waits for a person.
is_at_rest() {
  runyard ps -a -o 'template={name} {state}' | grep -qE "^$1 (succeeded|failed|cancelled)" ||
    runyard why "$1${2:+/$2}" 2>&1 | grep -qE 'approve [^ ]+ --reason|deploy (promote|resume)'
}
rollouts_have_ended() { ! runyard deploy ls -o json | grep -qE '"state": "starting"|"rolling_back_from": [1-9]'; }

# show DEPLOYMENT...: prints one answer of each, and the champion.
show() {
  local name
  for name in "$@"; do
    { cat "$outside/published-$name" 2>/dev/null || curl -s "http://$(gateway)/$name/"; } |
      awk -v name="$name" 'NR == 1 { weights = $0 } NR == 2 { printf "%s: %s, %d%%; ", name, weights, gsub(0, 0) }'
  done
  rm -rf "$top/champion"
  runyard models pull churn@champion --into "$top/champion" >/dev/null 2>&1
  echo "champion: $(cat "$top/champion/weights")"
}
set +a
