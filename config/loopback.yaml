# Five voters on one machine: `ringrift-p2p cluster --config config/loopback.yaml`.
#
# Names, priorities and GPUs match distributed_hosts.yaml. The lease is short, so that failovers are quick to watch. It is also
# fixed, so no stall lengthens it, whatever `election.lease_memory` says.

cluster: ringrift-loopback

voters:
  - nebius-backbone-1
  - nebius-h100-3
  - hetzner-cpu1
  - hetzner-cpu2
  - vultr-a100-20gb

election:
  heartbeat_interval: 100ms
  lease: 400ms
  peer_timeout: 2s
  election_timeout: 500ms

# UDP and TCP port 8770 on each address.
hosts:
  nebius-backbone-1:
    address: 127.0.0.1
    priority: 1
    gpu: L40S
  nebius-h100-3:
    address: 127.0.0.2
    priority: 3
    gpu: H100 80GB
  hetzner-cpu1:
    address: 127.0.0.3
    priority: 4
  hetzner-cpu2:
    address: 127.0.0.4
    priority: 5
  vultr-a100-20gb:
    address: 127.0.0.5
    priority: 2
    gpu: A100 20GB vGPU
