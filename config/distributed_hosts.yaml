# A cluster of five voters. Copy this file to /etc/ringrift/distributed_hosts.yaml on every node.
#
# docs/reference/configuration.md explains every key. `ringrift-p2p check` validates the file, and with `--print`
# also shows all values with their defaults.

cluster: ringrift

# The first voters. More than half must be reachable for a leader to exist. The running cluster keeps its own list, which
# `ringrift-p2p voters` shows and changes.
voters:
  - nebius-backbone-1
  - nebius-h100-3
  - hetzner-cpu1
  - hetzner-cpu2
  - vultr-a100-20gb

# Upper limits. Within them the leader chooses its timings, and a lost machine is replaced within seconds.
election:
  heartbeat_interval: 15 # seconds
  peer_timeout: 60 # seconds
  election_timeout: 30 # seconds
  # Because `peer_timeout` is set, a stall lengthens the lease for 10 to 20 days: a leader is rarely deposed, but failover
  # then takes up to 10 s. On Tailscale, the lease is 10 s from the start. With this line, a stall is forgotten within a
  # minute, and failover takes at most about 3 s. If the leader runs a program or hooks, Tailscale also needs a second
  # path for a short lease (docs/tailscale.md).
  # lease_memory: short

# Encrypts the gossip. Create the file with `ringrift-p2p keygen`.
# gossip:
#   key_file: /etc/ringrift/keys

# Runs on the leader only.
# hooks:
#   on_gain: [/usr/local/bin/work-queue, start]
#   on_lose: [/usr/local/bin/work-queue, stop]

# Priority 1 is the best.
hosts:
  nebius-backbone-1:
    tailscale_ip: 100.64.0.1
    priority: 1
    gpu: L40S
  nebius-h100-3:
    tailscale_ip: 100.64.0.2
    priority: 3
    gpu: H100 80GB
  hetzner-cpu1:
    tailscale_ip: 100.64.0.3
    priority: 4
  hetzner-cpu2:
    tailscale_ip: 100.64.0.4
    priority: 5
  vultr-a100-20gb:
    tailscale_ip: 100.64.0.5
    priority: 2
    gpu: A100 20GB vGPU
