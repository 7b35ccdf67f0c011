cluster: c
voters: [a, b, c]
voters_version: 3
election: {heartbeat_interval: 100ms, lease: 400ms, peer_timeout: 2s, election_timeout: 500ms, clock_drift: 1%, preempt_delay: 1m, preempt_min_interval: 5m, step_down_cooldown: 10m}
membership: {probe_interval: 500ms, probe_timeout: 100ms, open: true, max_members: 100}
http: {port: 8771, bind: "::"}
data_dir: /tmp/x
hosts:
  a: {address: 10.0.0.1, port: 8772, bind: 0.0.0.0, priority: 1, gpu: L40S, http: {port: 1, bind: 127.0.0.1}}
  b: {tailscale_ip: 100.64.0.2, priority: never}
  c: {address: "fd00::1"}
  d: {address: some.host}
