#!/bin/sh
# Runs Ray with its head node on the leader. Run both commands on every machine. Further arguments go to `ray start`:
#
#   sudo ringrift-p2p setup --user "$USER" -- env PATH="$PATH" "$PWD/ray.sh" head --num-gpus 8
#   ./ray.sh worker --num-gpus 8
#
# If you start the nodes yourself, replace `ringrift-p2p run` with `ringrift-p2p exec -- ./ray.sh head` instead.
role=$1
shift
# Not the default 6379, which a local Redis may be using.
port=6378
case $role in
head)
  # Stop the local worker, which belongs to the previous head.
  ray stop --force
  # Skip draining when this head stops, because its cluster stops with it.
  export RAY_GRACEFUL_SHUTDOWN_DRAIN_TIMEOUT_S=0
  exec ray start --head --port $port --block "$@"
  ;;
worker)
  # How long a worker waits for a lost head before it exits and this script looks for the next one.
  export RAY_gcs_rpc_server_reconnect_timeout_s=10
  while sleep 1; do
    # On the leader, the head also acts as a worker.
    curl -sf --noproxy '*' -o /dev/null localhost:8770/leader && continue
    leader=$(curl -s --noproxy '*' localhost:8770/leader | jq -r '.address // empty')
    test -z "$leader" || ray start --address "${leader%:*}:$port" --block "$@"
  done
  ;;
esac
