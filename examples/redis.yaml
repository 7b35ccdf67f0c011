# One Redis primary, with a replica on every other voter that may lead: see docs/redis.md.
#
# Add these keys to the configuration of every node. If it already has `forward`, `hooks` or `health`, merge them: a key
# may occur only once. `redis.sh install` adds these lines to redis.conf. With port 0, Redis starts read-only and
# detached, and redis.sh connects it to the primary:
#
#   replicaof 127.0.0.1 0
#   appendonly yes
#   appendfsync always
#
# Without systemd, copy redis.sh to /usr/local/bin and add the lines yourself. If Redis has data, first run
# `redis-cli -e config set appendonly yes`, and wait until `redis-cli info persistence` shows aof_enabled:1,
# aof_rewrite_in_progress:0 and aof_rewrite_scheduled:0. Otherwise the next restart erases the data. Then restart Redis.

# Port 16379 on every machine is forwarded to the leader's Redis. Clients and replicas both use it.
forward: {16379: 6379}

hooks:
  on_gain: [/usr/local/bin/redis.sh, gain]
  on_lose: [/usr/local/bin/redis.sh, lose]
  on_leader_change: [/usr/local/bin/redis.sh, change]

health:
  command: [/usr/local/bin/redis.sh, check]
  interval: 2s
  # Replicas are checked too, so that one that is in sync is preferred as the next leader.
  only_leader: false
