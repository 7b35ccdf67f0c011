#!/usr/bin/env bash
# Runs three voters in bridged network namespaces, with a Prometheus server that scrapes them and evaluates the bundled
# alerts. Run as root: examples/three-hosts.sh [BINARY]. Ctrl-C stops everything and cleans up.
#
# Requires ip (iproute2). Without prometheus, only the cluster is started.
set -euo pipefail
config=$(cd "$(dirname "$0")/../config" 2>/dev/null && pwd || echo /usr/share/doc/ringrift-p2p/examples)
built=${CARGO_TARGET_DIR:-$(dirname "$0")/../target}/release/ringrift-p2p
program=${1:-$(command -v ringrift-p2p || echo "$built")}
if [[ ! -x $program || $(id -u) != 0 ]]; then
  echo "requires root and a ringrift-p2p binary: pass its path, install it, or run cargo build --release" >&2
  exit 64
fi
program=$(realpath "$program")
net=10.77.0
# Not the default 9090, which Debian's prometheus service uses.
prometheus_address=$net.254:9077
directory=$(mktemp -d -t ringrift-XXXXXX)
started=()

cleanup() {
  trap - EXIT INT TERM
  kill "${started[@]}" 2>/dev/null || true
  wait
  for host in a b c; do
    # Deleting a namespace also deletes its links, but only after a few seconds.
    ip link del "ringrift-$host" 2>/dev/null || true
    ip netns del "ringrift-$host" 2>/dev/null || true
  done
  ip link del ringrift-br 2>/dev/null || true
  rm -rf "$directory"
}
trap cleanup EXIT
trap 'exit 0' INT TERM

{
  echo 'cluster: three-hosts'
  echo 'voters: [a, b, c]'
  echo "data_dir: $directory/data"
  echo "hosts: {a: {address: $net.1}, b: {address: $net.2}, c: {address: $net.3}}"
} >"$directory/hosts.yaml"
"$program" check --config "$directory/hosts.yaml" >/dev/null

ip link add ringrift-br type bridge
ip addr add "$net.254/24" dev ringrift-br
ip link set ringrift-br up
number=0
for host in a b c; do
  number=$((number + 1))
  ip netns add "ringrift-$host"
  ip link add "ringrift-$host" type veth peer name eth0 netns "ringrift-$host"
  ip link set "ringrift-$host" master ringrift-br up
  ip -n "ringrift-$host" addr add "$net.$number/24" dev eth0
  ip -n "ringrift-$host" link set lo up
  ip -n "ringrift-$host" link set eth0 up
  # Run as p2p_orchestrator, like the service. The node derives its name from its address.
  ip netns exec "ringrift-$host" bash -c 'exec -a p2p_orchestrator "$0" run --config "$1"' \
    "$program" "$directory/hosts.yaml" 2>"$directory/$host.log" &
  started+=($!)
done

if command -v prometheus >/dev/null; then
  cat >"$directory/prometheus.yml" <<END
global: {scrape_interval: 5s, evaluation_interval: 5s}
rule_files: ['$config/prometheus/alerts.yaml']
scrape_configs:
  - job_name: ringrift
    static_configs: [{targets: ['$net.1:8770', '$net.2:8770', '$net.3:8770']}]
END
  prometheus --config.file="$directory/prometheus.yml" --storage.tsdb.path="$directory/tsdb" \
    --web.listen-address="$prometheus_address" --log.level=warn 2>"$directory/prometheus.log" &
  started+=($!)
  alerts_hint="List the Prometheus alerts. A partitioned host raises two after 5 minutes:

  curl -s --noproxy '*' http://$prometheus_address/api/v1/alerts | jq '.data.alerts[].labels.alertname'

In a browser: http://$net.1:8770 and http://$prometheus_address"
else
  alerts_hint="To see alerts, install prometheus and run this script again."
fi

cat <<END
Three hosts: $net.1, $net.2 and $net.3.
Their logs are in $directory.
In another terminal, as root:

  ip netns exec ringrift-a $program status
  ip netns exec ringrift-a ip link set eth0 down   # isolates a; "up" reconnects it

$alerts_hint

Press Ctrl-C to stop.
END
wait
