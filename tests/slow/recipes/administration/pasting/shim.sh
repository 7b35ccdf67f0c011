#!/bin/sh
# Stands in for the program that it is named after. It logs each call that can change the machine. If the file `failing`
# has the number of that call's occurrence and its command line, the call fails instead.
state=/run/shims
PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin
program=${0##*/}
call=$(printf '%s' "$program $*" | tr '\n' ' ')

case $call in
'systemctl cat '* | 'systemctl is-'* | 'systemctl list-'* | 'systemctl show '*) ;;
'redis-cli '*'config get '* | 'redis-cli '*'info '* | 'redis-cli client list') ;;
'ringrift-p2p check'*) ;;
*)
  echo "$call" >>$state/calls
  if [ "$(grep -cxF -e "$call" $state/calls) $call" = "$(cat $state/failing)" ]; then
    echo "$program: injected failure" >&2
    exit 1
  fi
  ;;
esac
exec "$program" "$@"
