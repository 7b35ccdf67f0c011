#!/usr/bin/env bash
# Stands in for `ssh [OPTIONS] HOST COMMAND...`: runs COMMAND as the user `admin` on a booted
# machine. The file $MACHINES/HOST holds the PID of that machine's systemd.
while getopts aCno:Ttvx option; do
    [[ $option != n ]] || exec </dev/null
done
shift $((OPTIND - 1))
pid=$(cat "$MACHINES/$1") || exit 255
exec nsenter --target "$pid" --mount --uts --ipc --net --pid \
    setpriv --reuid admin --regid users --clear-groups --reset-env sh -c "cd; ${*:2}"
