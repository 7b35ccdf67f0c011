#!/usr/bin/env bash
# Boots a private systemd that cannot write to the host: the root is an overlay with an in-memory
# upper layer, and the host's root is unmounted first. It uses the caller's network namespace.
#
# Usage: boot.sh BUILT SCRIPT DIRECTORY. Runs SCRIPT as a unit, with the files of BUILT in
# /tmp/dist, their package (if any) as /tmp/package.deb, and DIRECTORY on /mnt/shared. The output
# goes to DIRECTORY/out and the exit status to DIRECTORY/rc.
#
# If DISK names a directory, the upper layer is kept there, so the same system can boot again. It
# then also starts the units that have been enabled.
#
# If RINGRIFT_DEBIAN_13 names the output of build-debian-13, that is the lower layer instead of the
# host's root.
set -euo pipefail
mount --make-rprivate /
up=${DISK:-$(mktemp -d)}
# That directory does not exist in the new root.
unset TMPDIR
[ -n "${DISK:-}" ] || mount -t tmpfs tmpfs "$up"
mkdir -p "$up"/{upper,work,root}
root=$up/root
mount -t overlay overlay -o "lowerdir=${RINGRIFT_DEBIAN_13:-/},upperdir=$up/upper,workdir=$up/work" "$root"
mount -t proc proc "$root/proc"
mount --bind "$root/proc/sys" "$root/proc/sys"
mount -o remount,ro,bind "$root/proc/sys"
mount -t sysfs -o ro sysfs "$root/sys"
mount -t cgroup2 cgroup2 "$root/sys/fs/cgroup"
mount -t tmpfs -o mode=755 tmpfs "$root/dev"
mknod -m 666 "$root/dev/null" c 1 3
mknod -m 666 "$root/dev/zero" c 1 5
mknod -m 666 "$root/dev/full" c 1 7
mknod -m 666 "$root/dev/random" c 1 8
mknod -m 666 "$root/dev/urandom" c 1 9
mknod -m 666 "$root/dev/tty" c 5 0
mkdir "$root"/dev/{shm,pts,mqueue}
mount -t devpts -o newinstance,ptmxmode=666 devpts "$root/dev/pts"
ln -s pts/ptmx "$root/dev/ptmx"
for directory in run tmp var/log mnt; do mount -t tmpfs tmpfs "$root/$directory"; done
cp -r "$1" "$root/tmp/dist"
for package in "$1"/*_"$(dpkg --print-architecture)".deb; do
    [ ! -e "$package" ] || cp "$package" "$root/tmp/package.deb"
done
cp "$2" "$root/tmp/script"
mkdir "$root/mnt/shared"
mount --bind "$3" "$root/mnt/shared"
cd "$root"
mkdir -p old
pivot_root . old
umount -l /old
if [ ! -e /etc/systemd/system/walk.target ]; then
    # Start only the units that the test requests.
    find /usr/lib/systemd/system /etc/systemd/system -name '*.wants' -prune -exec rm -rf {} +
    find /usr/lib/systemd/system -name 'systemd-tmpfiles*' -o -name 'systemd-sysctl*' -o -name '*.timer' | xargs rm -f
    # Use only the distribution's libraries. Hardened units cannot load those that the host keeps elsewhere.
    rm -f /etc/ld.so.cache /etc/ld.so.conf.d/*
    [ -z "${DISK:-}" ] || tr -d - </proc/sys/kernel/random/uuid >/etc/machine-id
fi
ip link set lo up
cat >/run/walk.service <<END
[Service]
Type=oneshot
StandardOutput=file:/mnt/shared/out
StandardError=file:/mnt/shared/out
ExecStart=/bin/bash -c 'bash -e /tmp/script; echo \$? >/mnt/shared/rc'
END
mkdir -p /etc/systemd/system
cp /run/walk.service /etc/systemd/system/
printf '[Unit]\nWants=walk.service systemd-journald.service %s\n' "${DISK:+multi-user.target}" >/etc/systemd/system/walk.target
container=test exec /lib/systemd/systemd --system --unit=walk.target --show-status=0 --log-level=warning
