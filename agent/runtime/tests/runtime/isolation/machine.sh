#!/bin/sh
# Runs a test on a host that has cgroup v2 and nothing else: a virtual machine, all of it in memory, with a busybox, the test
# and the programs that it starts. What is said there comes out here.
# usage: machine.sh FOLDER KERNEL TEST PROGRAM...
set -eu
folder=$1 kernel=$2 test=$3
shift 2
root=$folder/root
mkdir -p "$root/bin" "$root/dev" "$root/proc" "$root/sys" "$root/tmp"
cp "$(command -v busybox)" "$root/bin/busybox"
for program in "$@"; do # each at the path that the test knows
  for file in "$program" $(ldd "$program" | grep -o '/[^ ]*'); do
    mkdir -p "$root$(dirname "$file")"
    cp -L "$file" "$root$file"
  done
done
cat > "$root/init" << INIT
#!/bin/busybox sh
/bin/busybox --install -s /bin
export PATH=/bin
mount -t proc proc /proc
mount -t sysfs sys /sys
mount -t devtmpfs dev /dev
mkdir /dev/shm
mount -t tmpfs shm /dev/shm
mount -t cgroup2 cgroup /sys/fs/cgroup
# As a service manager gives it to a service with Delegate=yes.
cd /sys/fs/cgroup
echo '+memory +pids +cpu' > cgroup.subtree_control
mkdir agent.service
echo \$\$ > agent.service/cgroup.procs
cd /
'$test' --test-threads=1 --nocapture isolation:: --skip v2_alone 2>&1
echo "ended with status \$?"
reboot -f
INIT
chmod +x "$root/init"
(cd "$root" && find . | busybox cpio -o -H newc) > "$folder/root.cpio" 2> /dev/null
exec timeout --foreground 900 qemu-system-x86_64 -accel tcg -m 1536 -smp 2 -nodefaults -display none -serial stdio -no-reboot \
  -kernel "$kernel" -initrd "$folder/root.cpio" -append 'console=ttyS0 quiet panic=-1 cgroup_no_v1=all' < /dev/null
