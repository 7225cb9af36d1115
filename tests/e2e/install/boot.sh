#!/bin/sh
# boot.sh ROOT: starts the systemd of a Debian in this folder as the first process of namespaces of its own, and waits for
# its end. All of it ends with this shell.
#
# The guest is real root. To protect this machine, it has a cgroup subtree and devices of its own, read-only kernel settings,
# and no capability to reboot, load modules, set the clock or access hardware. A reboot therefore only ends its systemd.
set -e
unified=$(awk '$3 == "cgroup2" { print $2; exit }' /proc/mounts)
group=$unified/runyard-test-$$
mkdir "$group"
trap 'find "$group" -depth -type d -exec rmdir {} + 2>/dev/null || true' EXIT

# What it takes for the root of all control groups.
sh -c 'echo $$ >"$1/cgroup.procs" && shift && exec "$@"' - "$group" \
  unshare --mount --pid --fork --kill-child --uts --ipc --net --cgroup --propagation private sh -e -c '
    mount --rbind "$1" "$1"
    cd "$1"
    mount -t proc proc proc
    mount --bind proc/sys proc/sys
    mount --bind proc/sys/net proc/sys/net
    mount -o remount,bind,ro proc/sys
    [ ! -e proc/sysrq-trigger ] || mount --bind -o ro proc/sysrq-trigger proc/sysrq-trigger
    mount -t sysfs -o ro sysfs sys
    mount -t cgroup2 cgroup2 sys/fs/cgroup
    mount -t tmpfs -o mode=755 tmpfs run
    cat proc/sys/kernel/random/uuid >run/boot_id
    mount --bind -o ro run/boot_id proc/sys/kernel/random/boot_id
    mount -t tmpfs tmpfs tmp
    mount -t tmpfs -o mode=755 tmpfs dev
    # Nodes of its own: what systemd does to their modes stays here.
    for device in null:3 zero:5 full:7 random:8 urandom:9 console:3; do
      mknod -m 666 "dev/${device%:*}" c 1 "${device#*:}"
    done
    mknod -m 666 dev/tty c 5 0
    mkdir -p dev/shm dev/pts old
    mount -t tmpfs tmpfs dev/shm
    mount -t devpts -o newinstance,ptmxmode=0666,gid=5,mode=620 devpts dev/pts
    ln -s pts/ptmx dev/ptmx
    ln -s /proc/self/fd dev/fd
    pivot_root . old
    umount -l /old
    exec setpriv --bounding-set -sys_boot,-sys_module,-sys_time,-sys_rawio \
      env -i container=runyard PATH=/usr/bin:/usr/sbin /sbin/init --log-target=journal
  ' - "$1"
