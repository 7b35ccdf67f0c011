#!/usr/bin/env bash
# Stands in for `ssh [OPTIONS] ADDRESS COMMAND`: runs COMMAND as the user `admin` on a booted
# machine. The file $MACHINES/ADDRESS holds the PID of that machine's systemd.
address=${*: -2:1}
pid=$(cat "$MACHINES/$address") || exit 255
exec nsenter --target "$pid" --mount --uts --ipc --net --pid \
    setpriv --reuid admin --regid users --clear-groups --reset-env sh -c "cd; ${*: -1}"
