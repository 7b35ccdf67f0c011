# The command that runs under `lock` and `once`. It records what it does in the journal.
id=$1 machine=$2 seconds=$3 status=$4 on_term=$5 leftover=$6

record() {
  read -r now _ </proc/uptime
  echo "$now command $id $*" >>journal
}

# The kernel holds this until the last process of the command is gone, so even a suspended one counts as a holder.
exec 9>>"$RINGRIFT_LOCK.flock"
flock -n 9 || record overlap
record start "$RINGRIFT_TOKEN"

work() {
  case $on_term in
    ignore) trap '' TERM ;;
    # Exiting 0 after saving its state at a shutdown must not count as finishing.
    checkpoint) trap '[ -e "shutdown-$machine" ] && exit 0; exit 143' TERM ;;
  esac

  sleep "$seconds" &
  # `sleep` keeps ignoring SIGTERM, while this shell records it.
  [ "$on_term" = ignore ] && trap 'record term; interrupted=1' TERM
  while :; do
    interrupted=
    wait $! && break
    code=$?
    [ "$interrupted" ] || exit "$code"
  done
  record finish
  exit "$status"
}

case $leftover in
  work) work & ;;
  daemon) setsid sleep 600 & work ;;
  none) work ;;
esac
