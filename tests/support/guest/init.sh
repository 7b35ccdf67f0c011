#!/bin/busybox sh
# The guest's first process. Loads the drivers, assigns the `address` on the kernel's command line, and starts systemd.
set -e
/bin/busybox mount -t proc proc /proc
/bin/busybox --install -s /bin
mount -t devtmpfs dev /dev
for module in $(cat /modules/order); do
  insmod "/modules/$module.ko"
done

ip link set eth0 up
ip address add "$address/24" dev eth0

mount -t ext4 /dev/vda /sysroot
mount --move /dev /sysroot/dev
mount --move /proc /sysroot/proc
exec switch_root /sysroot /usr/lib/systemd/systemd
