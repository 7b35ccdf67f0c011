# Alert rules. Scrape every node, observers too, about every 15 seconds, with one job per cluster.
#
# Nodes are scraped at different times, so a transfer can briefly look like two leaders, or none. Rules that compare nodes
# therefore wait for a few scrapes. They also ignore a target that is down or outdated, because federation and remote write
# keep its last samples for five minutes. alerts.test.yaml shows when each alert fires and when it does not.
groups:
  - name: ringrift-p2p
    rules:
      # The remaining fraction of the leader's lease. Absent while there is no leader.
      - record: ringrift:lease_left:ratio
        expr: (ringrift_p2p_leader_lease_seconds > 0) / ringrift_p2p_lease_length_seconds

      # The targets whose latest sample is from before the latest election, or from its first minute, and is over 30 s old.
      # With remote write, a lost machine takes its agent with it, so its `up` stays 1. Age alone would not do: it also
      # grows with the scrape interval, and with the offset of an agent's clock.
      #
      # The subquery finds when the newest leader last appeared as a follower.
      - record: ringrift:outdated_sample:timestamp
        expr: >-
          timestamp(ringrift_p2p_is_leader) < on (job) group_left () clamp_max(
          max by (job) (max_over_time(timestamp(ringrift_p2p_is_leader == 0)[10m:15s]) and ringrift_p2p_is_leader == 1) + 60,
          time() - 30)

      # Leadership and quorum.
      - alert: RingriftNoLeader
        # Shadows (run --shadow) never lead, so they are excluded.
        expr: >-
          max by (job) (ringrift_p2p_leader_id
          unless on (job, instance) ringrift_p2p_shadow_last_success_timestamp_seconds > 0) == 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: No leader for 5 minutes
          description: >-
            No node of {{ $labels.job }} knows of a leader. For the cause, run `ringrift-p2p status --why` or see
            `no_leader_reason` in GET /status.
          runbook: docs/runbook.md#no-leader
      - alert: RingriftElectionsTooOften
        # increase() extrapolates, so three elections may come out as slightly more.
        expr: round(max by (job) (increase(ringrift_p2p_election_count[10m]))) > 3
        labels: {severity: warning}
        annotations:
          summary: '{{ $value }} elections in 10 minutes'
          description: The leader of {{ $labels.job }} keeps changing. `ringrift-p2p history` shows why.
          runbook: docs/runbook.md#too-many-elections
      - alert: RingriftQuorumLost
        # Even the best-connected node reaches fewer voters than a quorum.
        expr: max by (job) (ringrift_quorum_margin) < 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: Quorum lost, so no leader can be elected
          description: >-
            Too few voters of {{ $labels.job }} are reachable. Restart those that `ringrift-p2p status` lists as dead or left.
          runbook: docs/runbook.md#no-leader

      - alert: RingriftAllNodesDown
        # In this case the rules above have no data. The first line selects the jobs that scrape ringrift-p2p. `up` may be
        # absent rather than 0: if Prometheus restarts during the outage, no node is left to list the targets.
        #
        # A job that has never worked is known only by its name. If it has no targets either, only Prometheus's own metrics
        # show that it exists.
        expr: >-
          (max by (job) (max_over_time(ringrift_p2p_build_info[7d]))
          or max by (job) (up{job="ringrift"})
          or max by (job) (label_replace(prometheus_sd_discovered_targets{config="ringrift"} == 0, "job", "ringrift", "", "")))
          unless on (job) up == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: No node of {{ $labels.job }} is responding
          description: >-
            Either every node is down, or Prometheus cannot reach or is not allowed to scrape any of them. If you have
            removed or renamed the scrape job, silence this alert: it ends after 7 days.
          runbook: docs/runbook.md#prometheus-cannot-scrape-a-node

      - alert: RingriftQuorumThin
        expr: max by (job) (ringrift_quorum_margin) == 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: If one more voter fails, no leader can be elected
          description: Only a bare majority of the voters of {{ $labels.job }} is reachable.
          runbook: docs/runbook.md#a-node-is-down
      - alert: RingriftTwoLeaders
        # A node may be scraped at several addresses, so leaders are told apart by their name, which is the label `member`, and
        # by their term, in case a clone has the same name. A target that lacks those metrics counts by itself.
        expr: >-
          count by (job) (count_values by (job, member) ("term",
          max by (job, instance) (ringrift_p2p_term and ringrift_p2p_is_leader == 1 unless on (job, instance) up == 0
          unless on (job, instance) ringrift:outdated_sample:timestamp)
          + on (job, instance) group_right () 0 * ringrift_quorum_margin)
          or max by (job, instance) (ringrift_p2p_is_leader == 1 unless on (job, instance) up == 0
          unless on (job, instance) ringrift:outdated_sample:timestamp
          unless on (job, instance) (ringrift_p2p_term and on (job, instance) ringrift_quorum_margin))) > 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: '{{ $value }} nodes claim to be the leader'
          description: >-
            This should be impossible. Compare GET /leader on the nodes of {{ $labels.job }}, and check that they all belong
            to one cluster.
          runbook: docs/runbook.md#two-leaders
      - alert: RingriftTwoClusters
        expr: max by (job) (ringrift_p2p_problem{problem="two_clusters"}) == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: The nodes of {{ $labels.job }} form two clusters, each with a leader
          description: Both may run the same work and grant the same locks. `ringrift-p2p status` on a leader names the other nodes.
          runbook: docs/runbook.md#members-belong-to-another-cluster
      - alert: RingriftLeadersDisagree
        # Longer than a one-minute lease: until that expires, some nodes may report the previous leader.
        expr: >-
          max by (job) (ringrift_p2p_leader_id > 0 unless on (job, instance) up == 0
          unless on (job, instance) ringrift:outdated_sample:timestamp)
          != min by (job) (ringrift_p2p_leader_id > 0 unless on (job, instance) up == 0
          unless on (job, instance) ringrift:outdated_sample:timestamp)
        for: 3m
        labels: {severity: critical}
        annotations:
          summary: Nodes report different leaders
          description: >-
            Either the job {{ $labels.job }} contains two clusters, or some of its nodes are partitioned from the rest.
          runbook: docs/runbook.md#two-leaders
      - alert: RingriftPartitioned
        expr: ringrift_p2p_partition_detected == 1
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} cannot reach a quorum of voters'
          description: The node cannot lead and knows of no leader. Check its network connectivity.
          runbook: docs/runbook.md#nodes-cannot-reach-each-other
      - alert: RingriftLeaseThin
        # Two of four renewals were missed. A lease that is renewed in time stays above one half.
        # The long lease for Tailscale is exempt, because a routine path change is meant to use most of it.
        # With a second path, that lease comes and goes, so the exemption must outlast the samples.
        expr: >-
          min by (job) (min_over_time(ringrift:lease_left:ratio[5m])) < 0.4
          unless on (job) max_over_time(ringrift_p2p_lease_covers_tailscale[6m]) == 1
        labels: {severity: warning}
        annotations:
          summary: The leader's lease nearly expired
          description: >-
            In the last 5 minutes the leader of {{ $labels.job }} had only {{ $value | humanizePercentage }} of its lease left:
            heartbeats are being lost or delayed. Check packet loss, round-trip times and loop delay.
          runbook: docs/runbook.md#too-many-elections

      - alert: RingriftVoteStoreFails
        expr: ringrift_p2p_store_works == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: '{{ $labels.instance }} cannot write its vote store'
          description: The node cannot vote or be elected until writes succeed. Check the disk that holds data_dir, and the node's log.
          runbook: docs/runbook.md#the-vote-store-cannot-be-written
      - alert: RingriftVoteStoreSlow
        # Prometheus 3 normalises le="1" to "1.0", and both series exist for a while after an upgrade.
        expr: >-
          increase(ringrift_p2p_fsync_seconds_count[15m])
          - sum without (le) (increase(ringrift_p2p_fsync_seconds_bucket{le=~"1(\\.0)?"}[15m])) > 0.5
        labels: {severity: warning}
        annotations:
          summary: A vote store write on {{ $labels.instance }} took more than a second
          description: Slow writes delay elections. Check the latency of the disk that holds data_dir.
          runbook: docs/runbook.md#the-vote-store-cannot-be-written
      - alert: RingriftConfigDrift
        expr: max by (job) (ringrift_p2p_voter_set_mismatches) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: Some voters have an outdated voter set
          description: >-
            They missed the latest change. `voter_config_mismatch` in GET /status lists them; check their connectivity.
          runbook: docs/runbook.md#a-voter-has-an-outdated-voter-set
      - alert: RingriftVoterMissing
        expr: max by (job) (ringrift_p2p_voters_wanted) > max by (job) (ringrift_quorum_total_voters)
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: The cluster has fewer voters than its target
          description: No standby of {{ $labels.job }} is ready to join. Add a voter with `ringrift-p2p voters add NAME`.
          runbook: docs/runbook.md#the-cluster-has-too-few-voters
      - alert: RingriftClockStepped
        expr: increase(ringrift_p2p_clock_steps_total[15m]) > 0
        labels: {severity: warning}
        annotations:
          summary: The wall clock of {{ $labels.instance }} stepped by at least half a second
          description: Leases are unaffected, but logs and certificates depend on it. Check time synchronisation on that machine.
          runbook: docs/runbook.md#clocks
      - alert: RingriftClockRateOff
        # Compares the uptime measured by the node's clock with Prometheus's clock.
        expr: abs(deriv(ringrift_orchestrator_uptime_seconds[30m]) - 1) > 0.003 and ringrift_orchestrator_uptime_seconds > 1800
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: The clock of {{ $labels.instance }} runs {{ $value | humanizePercentage }} fast or slow
          description: >-
            Leases tolerate drift up to election.clock_drift (1% by default). Move the voter to a machine with a more accurate
            clock.
          runbook: docs/runbook.md#clocks
      - alert: RingriftSuspended
        expr: increase(ringrift_p2p_suspends_total[15m]) > 0
        labels: {severity: warning}
        annotations:
          summary: The machine of {{ $labels.instance }} was suspended
          description: A suspended leader loses leadership. Run voters on machines that stay awake.
          runbook: docs/runbook.md#clocks
      - alert: RingriftLoopLate
        expr: >-
          histogram_quantile(0.99, rate(ringrift_p2p_loop_delay_seconds_bucket[5m])) > 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} is overloaded'
          description: Its 99th-percentile loop delay is {{ $value | humanizeDuration }}, which delays heartbeats too. Check its CPU load.
          runbook: docs/runbook.md#too-many-elections

      - alert: RingriftNotScraped
        expr: >-
          up == 0 and on (job) max by (job) (max_over_time(ringrift_p2p_build_info[1d]))
          or up{job="ringrift"} == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} cannot be scraped'
          description: The process is down, or its port cannot be reached from Prometheus.
          runbook: docs/runbook.md#prometheus-cannot-scrape-a-node
      - alert: RingriftNodeAbsent
        expr: max by (job, member) (ringrift_node_alive) == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.member }} is unreachable from every node'
          description: >-
            Start the node. If it is permanently gone, replace it or run `ringrift-p2p voters remove {{ $labels.member }}`,
            and remove it from the configuration of {{ $labels.job }}.
          runbook: docs/runbook.md#a-node-is-down
      - alert: RingriftRestarts
        expr: changes(process_start_time_seconds[15m]) > 2 and on (instance, job) ringrift_p2p_build_info
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} was restarted {{ $value }} times in 15 minutes'
          description: Its log shows why it exited. The runbook explains the exit statuses.
          runbook: docs/runbook.md#a-node-keeps-restarting
      - alert: RingriftNameTaken
        expr: increase(ringrift_p2p_name_conflicts_total[10m]) > 0
        labels: {severity: critical}
        annotations:
          summary: Two processes use the same node name
          description: >-
            The second process is rejected. `conflict` in GET /members on {{ $labels.instance }} shows the name and both addresses.
          runbook: docs/runbook.md#two-nodes-have-the-same-name
      - alert: RingriftForgery
        expr: >-
          increase(ringrift_p2p_foreign_addresses_total[10m]) > 0
          or max by (job, instance) (
          sum without (reason) (increase(ringrift_p2p_datagrams_rejected_total{reason!~"replayed|network_check"}[10m]))) > 60
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} is receiving datagrams from an unexpected source'
          description: >-
            Another cluster uses this port, a node lacks the gossip key, or this is an attack. The `reason` label of
            ringrift_p2p_datagrams_rejected_total shows which.
          runbook: docs/runbook.md#a-node-rejects-datagrams
      - alert: RingriftWorkFails
        # A lost lease is not the fault of the work. A program whose runs last over five minutes never makes its leader
        # resign, so three crashes count too.
        expr: >-
          increase(ringrift_p2p_work_failures_total[15m]) > 0
          unless increase(ringrift_p2p_work_failures_total[15m]) - increase(ringrift_p2p_lease_resignations_total[15m]) < 0.5
          or increase(ringrift_p2p_work_crashes_total[30m]) > 2.5 and increase(ringrift_p2p_work_crashes_total[15m]) > 0
        labels: {severity: warning}
        annotations:
          summary: 'The leader work or health check of {{ $labels.instance }} is failing'
          description: >-
            That node has resigned, or its program keeps crashing. Its log has the reason, and with leader work, so does `work`
            in GET /status.
          runbook: docs/runbook.md#work-queue-not-being-processed
      - alert: RingriftLeaderUnhealthy
        expr: max by (job) (ringrift_p2p_problem{problem="leader_unhealthy"}) == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: The leader of {{ $labels.job }} is unhealthy, or its work is down
          description: >-
            Its work does not start, fails its health check, keeps crashing or is missing. `ringrift-p2p status` shows which,
            and `sudo journalctl -u ringrift-p2p` on the leader has the output.
          runbook: docs/runbook.md#work-queue-not-being-processed
      - alert: RingriftWorkStopOverdue
        expr: max by (job) (ringrift_p2p_problem{problem="work_stop_overdue"}) == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: The leader's work in {{ $labels.job }} has been stopped for longer than planned
          description: '`ringrift-p2p work start` ends the stop, and `ringrift-p2p work stop --for 1h` extends it.'
          runbook: docs/runbook.md#work-queue-not-being-processed
      - alert: RingriftOtherKey
        expr: ringrift_p2p_problem{problem="other_key"} == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} cannot decrypt gossip from another node'
          description: The nodes have different gossip keys. `ringrift-p2p status` on that machine names the other node.
          runbook: docs/runbook.md#gossip-keys-differ
      - alert: RingriftVotersUnconnected
        expr: max by (job) (ringrift_p2p_problem{problem="voters_unconnected"}) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Two voters cannot reach each other
          description: >-
            Other voters reach both, so a firewall between them is probably blocking port 8770. `ringrift-p2p status` names them.
          runbook: docs/runbook.md#nodes-cannot-reach-each-other
      - alert: RingriftInsecure
        # Turning encryption on, or changing the admin token, passes through this state.
        expr: max by (job) (ringrift_p2p_problem{problem="insecure"}) == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: 'The gossip of {{ $labels.job }} can be forged, or its voters have different admin tokens'
          description: '`ringrift-p2p status` names the nodes and the remedy.'
          runbook: docs/runbook.md#the-cluster-is-insecure
      - alert: RingriftProblem
        # The excluded problems either have their own alert, or reflect an operator's decision. A program that keeps
        # recovering and failing again may never reach its own alert. The rule avoids changes(), because
        # VictoriaMetrics counts the first sample of a new node as a change.
        expr: >-
          max by (job, problem) (ringrift_p2p_problem{problem!~"no_quorum|no_leader|two_clusters|store_failed|leader_unhealthy|work_stop.*|leader_lost|other_key|insecure|voters_missing|voters_unconnected|voter_sets_differ|leaders_differ|old_leaders|locks_quarantined|holder_silent|holder_stuck|service_.*|program_failing|commits_stalled|cannot_take_over|no_successor|job_failed|job_overdue|job_history_full|summary_missing|summary_incomplete|tailscale_key_expiring|tailscale_relayed|stalls|no_redundancy|drained|removed|file_changed|configuration"}) == 1
          or max by (job, problem) (max_over_time(ringrift_p2p_problem{problem="program_failing"}[5m])
          - min_over_time(ringrift_p2p_problem{problem="program_failing"}[5m])) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: 'A node of {{ $labels.job }} reports the problem {{ $labels.problem }}'
          description: '`ringrift-p2p status` describes the problem and its remedy.'
          runbook: docs/runbook.md#other-problems
      - alert: RingriftTailscaleKeyExpiring
        expr: (ringrift_p2p_tailscale_key_expiry_timestamp_seconds > 0) - time() < 14 * 86400
        labels: {severity: warning}
        annotations:
          summary: 'The Tailscale key of {{ $labels.instance }} expires within two weeks'
          description: Disable key expiry in Tailscale's admin console, for every machine of the cluster.
          runbook: docs/tailscale.md#when-tailscale-fails
      - alert: RingriftNoSuccessor
        # With two servers and a witness, every drain leaves no successor, so this must outlast a reboot.
        expr: max by (job) (ringrift_p2p_problem{problem="no_successor"}) == 1
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: 'Drains have left the leader of {{ $labels.job }} without a successor for an hour'
          description: If it fails, no leader can be elected. `ringrift-p2p status` names the voters to resume.
          runbook: docs/runbook.md#change-the-leader
      - alert: RingriftDrained
        expr: ringrift_p2p_drained == 1
        for: 4h
        labels: {severity: info}
        annotations:
          summary: '{{ $labels.instance }} has been drained for four hours'
          description: Run `ringrift-p2p resume` on that machine to undo the drain.
          runbook: docs/runbook.md#change-the-leader

      # The work. Every node reports these problems, so the rules drop `instance` and fire once per cluster.
      - alert: RingriftLockHolderSilent
        # While a takeover is pending, RingriftLockTakeoverPending fires instead.
        expr: >-
          max by (job) (ringrift_p2p_problem{problem="holder_silent"}
          unless on (job, instance) ringrift_p2p_lock_takeover_pending == 1) == 1
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: 'A lock in {{ $labels.job }} is held by a machine that has stopped renewing it'
          description: Its work may be running nowhere. `ringrift-p2p status` names the lock, the machine and the time until it expires.
          runbook: docs/runbook.md#a-lock-is-stuck
      - alert: RingriftLockHolderStuck
        expr: max by (job) (ringrift_p2p_problem{problem="holder_stuck"}) == 1
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: 'A lock in {{ $labels.job }} is kept for a process that cannot be killed'
          description: No other machine can take over. `ringrift-p2p status` names the lock, the machine and the process.
          runbook: docs/runbook.md#a-lock-is-stuck
      - alert: RingriftLockTakeoverPending
        expr: max by (job) (ringrift_p2p_lock_takeover_pending) == 1
        for: 30s
        labels: {severity: warning}
        annotations:
          summary: 'A lock in {{ $labels.job }} is held by a non-voting worker that has been lost'
          description: A waiter takes over when the lock expires. `ringrift-p2p status` says when that is.
          runbook: docs/runbook.md#a-lock-is-stuck
      - alert: RingriftServiceDown
        expr: max by (job) (ringrift_p2p_problem{problem="service_down"}) == 1
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: 'A service of {{ $labels.job }} is down'
          description: '`ringrift-p2p status` names the service, and says why it is down.'
          runbook: docs/runbook.md#a-service-is-down
      - alert: RingriftProgramFailing
        # A service that keeps crashing alternates between the two problems. The delay outlasts the report that a brief
        # outage of a program's database causes.
        expr: >-
          max by (job) (ringrift_p2p_problem{problem=~"program_failing|service_down"}) == 1
          and max by (job) (max_over_time(ringrift_p2p_problem{problem="program_failing"}[1m])) == 1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: 'A program of {{ $labels.job }} keeps failing on every machine that runs it'
          description: '`ringrift-p2p status` names its lock, and `sudo journalctl -u ringrift-lock@NAME` has its output.'
          runbook: docs/runbook.md#a-program-keeps-failing
      - alert: RingriftServiceAddressLapsing
        expr: max by (job) (ringrift_p2p_problem{problem="service_address_lapsing"}) == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: 'A virtual IP of {{ $labels.job }} is down or keeps lapsing, although its lock is held'
          description: The holder's renewals arrive too late. `ringrift-p2p status` names the service and its holder.
          runbook: docs/runbook.md#a-virtual-ip-keeps-lapsing
      - alert: RingriftServiceClaimFailing
        expr: max by (job) (ringrift_p2p_problem{problem="service_claim_failing"}) == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: 'The claim of a service of {{ $labels.job }} fails on a machine'
          description: Its floating IP, route or DNS record may not follow the holder. `ringrift-p2p status` names the service and the machine.
          runbook: docs/runbook.md#a-claim-fails
      - alert: RingriftServiceNoFailover
        expr: max by (job) (ringrift_p2p_problem{problem="service_no_failover"}) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: 'No other machine could take over a service of {{ $labels.job }}'
          description: It stops if its holder fails. `ringrift-p2p status` names the service and the cause.
          runbook: docs/runbook.md#a-service-could-not-fail-over
      - alert: RingriftServiceUnreachable
        expr: max by (job) (ringrift_p2p_problem{problem="service_unreachable"}) == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: 'A machine of {{ $labels.job }} cannot reach the virtual IP of a service'
          description: Clients cannot reach it either, or could not after a failover. `ringrift-p2p status` names the address and both machines.
          runbook: docs/runbook.md#a-virtual-ip-is-unreachable
      - alert: RingriftServicePreferenceTied
        expr: max by (job) (ringrift_p2p_problem{problem="service_preference_tied"}) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: 'The machines of a service of {{ $labels.job }} disagree about --prefer'
          description: It does not return to the preferred machine. `ringrift-p2p status` names the service and the machines.
          runbook: docs/runbook.md#the-options-of-services-conflict
      - alert: RingriftServiceAddressesDiffer
        expr: max by (job) (ringrift_p2p_problem{problem="service_addresses_differ"}) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: 'The machines of a service of {{ $labels.job }} disagree about its addresses'
          description: A failover would change its addresses, or not claim them. `ringrift-p2p status` names the service and the machines.
          runbook: docs/runbook.md#the-options-of-services-conflict
      - alert: RingriftServiceAddressShared
        expr: max by (job) (ringrift_p2p_problem{problem="service_address_shared"}) == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: 'A virtual IP of {{ $labels.job }} is claimed more than once'
          description: Two machines may compete for it. `ringrift-p2p status` names the address and the services.
          runbook: docs/runbook.md#the-options-of-services-conflict
      - alert: RingriftCommitsStalled
        expr: max by (job) (ringrift_p2p_problem{problem="commits_stalled"}) == 1
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: 'No lock can be granted or released in {{ $labels.job }}'
          description: A majority of the voters cannot store the lock table. `ringrift-p2p status` names them; check their disks.
          runbook: docs/runbook.md#the-lock-table-cannot-be-written
      - alert: RingriftLocksQuarantined
        expr: max by (job) (ringrift_p2p_problem{problem="locks_quarantined"}) == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: 'Locks are quarantined in {{ $labels.job }}, so no lock is granted and no job starts'
          description: '`ringrift-p2p status` gives the cause. If all earlier lock holders have stopped, run `ringrift-p2p locks end-quarantine`.'
          runbook: docs/runbook.md#locks-are-quarantined
      - alert: RingriftVoterCannotTakeOver
        expr: max by (job) (ringrift_p2p_problem{problem="cannot_take_over"}) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: 'A voter of {{ $labels.job }} could not replace the leader'
          description: It lacks the leader work or cannot run it, or its lock table is behind. `ringrift-p2p status` names the voter and the cause.
          runbook: docs/runbook.md#a-voter-could-not-take-over
      - alert: RingriftJobHistoryFull
        expr: max by (job) (ringrift_p2p_problem{problem="job_history_full"}) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: 'The job history of {{ $labels.job }} is nearly full'
          description: Jobs with new names may soon be refused. Remove retired jobs with `ringrift-p2p jobs forget NAME`.
          runbook: docs/runbook.md#the-job-history-is-nearly-full
      - alert: RingriftSummaryMissing
        expr: max by (job) (ringrift_p2p_problem{problem="summary_missing"}) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: 'A node of {{ $labels.job }} cannot fetch the state of locks and jobs from the leader'
          description: Its `status` cannot report problems with the work. Check that the nodes can connect to each other over TCP.
          runbook: docs/runbook.md#the-state-of-the-work-is-not-known

      # Jobs of `ringrift-p2p once`. Only the leader exports them, so the rules drop `instance`.
      - alert: RingriftJobFailed
        # The range bridges a change of leader, and `for` gives another machine time to retry an interrupted run.
        #
        # A frequent job may succeed too often for that. It counts if it has recovered three times in half an hour, has been
        # failed for most of that time, and has failed again lately.
        expr: >-
          min by (job, name, user) (min_over_time(ringrift_p2p_job_failed[1m])) == 1
          or max by (job, name, user) (max_over_time(ringrift_p2p_job_failed[5m])) == 1
          and max by (job, name, user) (resets(ringrift_p2p_job_failed[30m])) >= 3
          and sum by (job, name, user) (sum_over_time(ringrift_p2p_job_failed[30m]))
          / sum by (job, name, user) (count_over_time(ringrift_p2p_job_failed[30m])) > 0.5
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: 'The job {{ $labels.name }} of user {{ $labels.user }} failed'
          description: '`ringrift-p2p jobs {{ $labels.name }}` shows where it ran and how it ended.'
          runbook: docs/runbook.md#a-job-failed
      - alert: RingriftJobOverdue
        expr: min by (job, name, user) (min_over_time(ringrift_p2p_job_overdue[1m])) == 1
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: 'The job {{ $labels.name }} of user {{ $labels.user }} hangs, or has stopped running'
          description: '`ringrift-p2p status` says when it last started, and what is usual.'
          runbook: docs/runbook.md#a-job-is-overdue

      # During a migration: run --shadow.
      - alert: RingriftShadowDisagrees
        # The other compared fields, the numbers of peers and voters, are on the dashboard.
        expr: ringrift_p2p_shadow_disagreement{field="leader_id"} == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The shadow node {{ $labels.instance }} and the Python orchestrator disagree about the leader
          description: >-
            They have reported different leaders for 5 minutes. `shadow` in GET /status shows both.
          runbook: docs/runbook.md#a-shadow-disagrees
      - alert: RingriftShadowAlone
        expr: >-
          changes(ringrift_p2p_shadow_last_success_timestamp_seconds[5m]) == 0
          and increase(ringrift_p2p_shadow_failures_total[5m]) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: The Python orchestrator shadowed by {{ $labels.instance }} is not responding
          description: No comparison is possible. `shadow.error` in GET /status has the reason.
          runbook: docs/runbook.md#a-shadow-disagrees
