#!/usr/bin/env bash
# Boots the guest of .ci/deploy: boot.sh ROOT CONDA
#
# This is the first process of the new namespaces. It makes the folder ROOT look like a machine, with
# the folder CONDA at /opt/conda, and then becomes its systemd.
set -euo pipefail
(($$ == 1)) || { echo "boot.sh must run in new namespaces: use .ci/deploy" >&2 && exit 1; }

mount --bind "$1" "$1"
cd "$1"

echo guest >etc/hostname
echo '127.0.0.1 localhost guest' >etc/hosts
: >etc/resolv.conf
mkdir -p opt/conda usr/local/lib/docker/cli-plugins
mount --bind -o ro "$2" opt/conda
ln -s /opt/conda/bin/docker-compose usr/local/lib/docker/cli-plugins/

# These units would act on the kernel, the disks or the console, which belong to the host.
for unit in systemd-{sysctl,modules-load,binfmt,pstore,remount-fs,random-seed}.service \
    {console-getty,getty-static,e2scrub_reap}.service {fstrim,e2scrub_all}.timer \
    systemd-journald-audit.socket proc-sys-fs-binfmt_misc.automount; do
    ln -sf /dev/null "etc/systemd/system/$unit"
done

# Kernel settings are read-only, except for those of the guest's own network.
mount -t proc proc proc
mount --bind proc/sys proc/sys
mount --bind proc/sys/net proc/sys/net
mount -o remount,bind,ro proc/sys
mount -t sysfs -o ro sysfs sys
mount -t cgroup2 cgroup2 sys/fs/cgroup
mount -t tmpfs -o mode=755 tmpfs run

# The kubelet refuses to start unless it finds these values or can set them, so it gets plain files to read.
for setting in vm/overcommit_memory=1 vm/panic_on_oom=0 kernel/panic=10 kernel/panic_on_oops=1 \
    kernel/keys/root_maxkeys=1000000 kernel/keys/root_maxbytes=25000000; do
    name=${setting%=*}
    echo "${setting#*=}" >"run/${name##*/}"
    mount --bind "run/${name##*/}" "proc/sys/$name"
done

mount -t tmpfs -o mode=755 tmpfs dev
cp -a /dev/{null,zero,full,random,urandom,tty} dev/
ln -s null dev/kmsg
mkdir dev/pts
mount -t devpts -o newinstance,ptmxmode=666 devpts dev/pts
ln -s pts/ptmx dev/ptmx

mkdir host
pivot_root . host
cd /
hash -r
umount --lazy /host
mount --make-rshared /
exec env -i container=other setpriv --bounding-set -sys_time,-sys_module,-sys_boot,-sys_rawio /lib/systemd/systemd
