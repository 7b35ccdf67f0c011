#!/usr/bin/env bash
# Runs a script on a disposable overlay of this machine's root. The upper layer is in memory and
# vanishes with the caller's mount namespace. The network namespace is also the caller's.
#
# Usage: overlay.sh DIRECTORY SCRIPT. DIRECTORY is mounted on /mnt. Afterwards, DIRECTORY/changed
# lists the files that SCRIPT changed.
set -euo pipefail
mount --make-rprivate /
up=$1/up
mkdir -p "$up"
mount -t tmpfs tmpfs "$up"
mkdir "$up"/{upper,work,root}
mount -t overlay overlay -o "lowerdir=/,upperdir=$up/upper,workdir=$up/work" "$up/root"
for place in /dev /sys /proc; do mount --rbind "$place" "$up/root$place"; done
mount --bind "$1" "$up/root/mnt"
mount --bind "$up" "$up/root/mnt/up"
cd "$up/root"
pivot_root . srv
umount -l srv
cd /
code=0
sh -c "$2" || code=$?
find /mnt/up/upper ! -type d >/mnt/changed
exit $code
