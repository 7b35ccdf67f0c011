# Tests when each alert fires. Run with `promtool test rules alerts.test.yaml alerts.hours.test.yaml`.
rule_files: [alerts.yaml]
evaluation_interval: 30s
tests:
  - name: RingriftNoLeader fires
    interval: 15s
    input_series:
      - {series: 'ringrift_p2p_leader_id{job="ringrift",instance="a"}', values: '2 0x40'}
      - {series: 'ringrift_p2p_leader_id{job="ringrift",instance="b"}', values: '2 0x40'}
    promql_expr_test:
      - expr: 'ALERTS{alertname="RingriftNoLeader",alertstate="firing"}'
        eval_time: 6m
        exp_samples: [{labels: 'ALERTS{alertname="RingriftNoLeader",alertstate="firing",job="ringrift",severity="critical"}', value: 1}]
  - name: RingriftNoLeader is quiet when one node knows of a leader
    interval: 15s
    input_series:
      - {series: 'ringrift_p2p_leader_id{job="ringrift",instance="a"}', values: '0x40'}
      - {series: 'ringrift_p2p_leader_id{job="ringrift",instance="b"}', values: '3x40'}
    promql_expr_test:
      - expr: 'ALERTS{alertname="RingriftNoLeader",alertstate="firing"}'
        eval_time: 6m
        exp_samples: []
  - name: RingriftNoLeader is quiet when a leader returns after four minutes
    interval: 15s
    input_series:
      - {series: 'ringrift_p2p_leader_id{job="ringrift",instance="a"}', values: '2 0x15 2x40'}
    promql_expr_test:
      - expr: 'ALERTS{alertname="RingriftNoLeader",alertstate="firing"}'
        eval_time: 6m
        exp_samples: []
  - name: RingriftElectionsTooOften fires at four
    interval: 15s
    input_series:
      - {series: 'ringrift_p2p_election_count{job="ringrift",instance="a"}', values: '1 1 2 3 4 5x60'}
    promql_expr_test:
      - expr: 'ALERTS{alertname="RingriftElectionsTooOften",alertstate="firing"}'
        eval_time: 10m
        exp_samples: [{labels: 'ALERTS{alertname="RingriftElectionsTooOften",alertstate="firing",job="ringrift",severity="warning"}', value: 1}]
  - name: RingriftElectionsTooOften is quiet at three
    interval: 15s
    input_series:
      - {series: 'ringrift_p2p_election_count{job="ringrift",instance="a"}', values: '1 1 2 3 4x60'}
    promql_expr_test:
      - expr: 'ALERTS{alertname="RingriftElectionsTooOften",alertstate="firing"}'
        eval_time: 10m
        exp_samples: []
  - name: RingriftQuorumLost fires
    interval: 15s
    input_series:
      - {series: 'ringrift_quorum_margin{job="ringrift",instance="a",member="a"}', values: '-1x20'}
      - {series: 'ringrift_quorum_margin{job="ringrift",instance="b",member="b"}', values: '-2x20'}
    promql_expr_test:
      - expr: 'ALERTS{alertname="RingriftQuorumLost",alertstate="firing"}'
        eval_time: 3m
        exp_samples: [{labels: 'ALERTS{alertname="RingriftQuorumLost",alertstate="firing",job="ringrift",severity="critical"}', value: 1}]
  - name: RingriftQuorumLost is quiet when one node reaches a quorum
    interval: 15s
    input_series:
      - {series: 'ringrift_quorum_margin{job="ringrift",instance="a",member="a"}', values: '-1x20'}
      - {series: 'ringrift_quorum_margin{job="ringrift",instance="b",member="b"}', values: '0x20'}
    promql_expr_test:
      - expr: 'ALERTS{alertname="RingriftQuorumLost",alertstate="firing"}'
        eval_time: 3m
        exp_samples: []
  - name: RingriftAllNodesDown fires
    interval: 15s
    input_series:
      - {series: 'up{job="prod",instance="a"}', values: '1 0x40'}
      - {series: 'up{job="prod",instance="b"}', values: '1 0x40'}
      - {series: 'ringrift_p2p_build_info{job="prod",instance="a",version="0.2.0"}', values: '1 stale'}
    promql_expr_test:
      - expr: 'ALERTS{alertname="RingriftAllNodesDown",alertstate="firing"}'
        eval_time: 9m
        exp_samples: [{labels: 'ALERTS{alertname="RingriftAllNodesDown",alertstate="firing",job="prod",severity="critical"}', value: 1}]
  - name: RingriftAllNodesDown fires when Prometheus has restarted and has no targets
    interval: 15s
    input_series:
      - {series: 'up{job="ringrift",instance="a"}', values: '1 0x4'}
      - {series: 'ringrift_p2p_build_info{job="ringrift",instance="a",version="0.2.0"}', values: '1 stale'}
    promql_expr_test:
      - expr: 'ALERTS{alertname="RingriftAllNodesDown",alertstate="firing"}'
        eval_time: 15m
        exp_samples: [{labels: 'ALERTS{alertname="RingriftAllNodesDown",alertstate="firing",job="ringrift",severity="critical"}', value: 1}]
  - name: RingriftAllNodesDown is quiet when one node responds and the other job is not ours
    interval: 15s
    input_series:
      - {series: 'up{job="ringrift",instance="a"}', values: '1 0x40'}
      - {series: 'up{job="ringrift",instance="b"}', values: '1x40'}
      - {series: 'up{job="other",instance="c"}', values: '0x40'}
      - {series: 'ringrift_p2p_build_info{job="ringrift",instance="a",version="0.2.0"}', values: '1 stale'}
    promql_expr_test:
      - expr: 'ALERTS{alertname="RingriftAllNodesDown",alertstate="firing"}'
        eval_time: 9m
        exp_samples: []
  - name: RingriftAllNodesDown fires for a job that has never worked
    interval: 15s
    input_series:
      - {series: 'up{job="ringrift",instance="a"}', values: '0x40'}
    promql_expr_test:
      - expr: 'ALERTS{alertname="RingriftAllNodesDown",alertstate="firing"}'
        eval_time: 3m
        exp_samples: [{labels: 'ALERTS{alertname="RingriftAllNodesDown",alertstate="firing",job="ringrift",severity="critical"}', value: 1}]
  - name: RingriftAllNodesDown fires for a job that has never had a target
    interval: 15s
    input_series:
      - {series: 'prometheus_sd_discovered_targets{job="prometheus",instance="p",name="scrape",config="ringrift"}', values: '0x40'}
    promql_expr_test:
      - expr: 'ALERTS{alertname="RingriftAllNodesDown",alertstate="firing"}'
        eval_time: 3m
        exp_samples: [{labels: 'ALERTS{alertname="RingriftAllNodesDown",alertstate="firing",job="ringrift",severity="critical"}', value: 1}]
  - name: RingriftAllNodesDown is quiet while a new job discovers its targets
    interval: 15s
    input_series:
      - {series: 'prometheus_sd_discovered_targets{job="prometheus",instance="p",name="scrape",config="ringrift"}', values: '0 0 3x40'}
      - {series: 'prometheus_sd_discovered_targets{job="prometheus",instance="p",name="scrape",config="other"}', values: '0x40'}
      - {series: 'up{job="ringrift",instance="a"}', values: '_x3 1x40'}
    promql_expr_test:
      - expr: 'max_over_time(ALERTS{alertname="RingriftAllNodesDown",alertstate="firing"}[5m])'
        eval_time: 5m
        exp_samples: []
  - name: RingriftQuorumThin fires
    interval: 15s
    input_series:
      - {series: 'ringrift_quorum_margin{job="ringrift",instance="a",member="a"}', values: '0x60'}
    promql_expr_test:
      - expr: 'ALERTS{alertname="RingriftQuorumThin",alertstate="firing"}'
        eval_time: 12m
        exp_samples: [{labels: 'ALERTS{alertname="RingriftQuorumThin",alertstate="firing",job="ringrift",severity="warning"}', value: 1}]
  - name: RingriftQuorumThin is quiet
    interval: 15s
    input_series:
      - {series: 'ringrift_quorum_margin{job="ringrift",instance="a",member="a"}', values: '1x60'}
    promql_expr_test:
      - expr: 'ALERTS{alertname="RingriftQuorumThin",alertstate="firing"}'
        eval_time: 12m
        exp_samples: []
  - name: RingriftTwoLeaders fires
    interval: 15s
    input_series:
      - {series: 'ringrift_p2p_is_leader{job="ringrift",instance="a"}', values: '1x20'}
      - {series: 'ringrift_p2p_is_leader{job="ringrift",instance="b"}', values: '1x20'}
    promql_expr_test:
      - expr: 'ALERTS{alertname="RingriftTwoLeaders",alertstate="firing"}'
        eval_time: 3m
        exp_samples: [{labels: 'ALERTS{alertname="RingriftTwoLeaders",alertstate="firing",job="ringrift",severity="critical"}', value: 1}]
  - name: RingriftTwoLeaders fires for two discovered nodes in one term
    interval: 15s
    input_series:
      - {series: 'ringrift_p2p_is_leader{job="ringrift",instance="10.0.0.1",node="a"}', values: '1x20'}
      - {series: 'ringrift_p2p_term{job="ringrift",instance="10.0.0.1",node="a"}', values: '7x20'}
      - {series: 'ringrift_quorum_margin{job="ringrift",instance="10.0.0.1",node="a",member="a"}', values: '1x20'}
      - {series: 'ringrift_p2p_is_leader{job="ringrift",instance="10.0.0.2",node="b"}', values: '1x20'}
      - {series: 'ringrift_p2p_term{job="ringrift",instance="10.0.0.2",node="b"}', values: '7x20'}
      - {series: 'ringrift_quorum_margin{job="ringrift",instance="10.0.0.2",node="b",member="b"}', values: '1x20'}
    promql_expr_test:
      - expr: 'ALERTS{alertname="RingriftTwoLeaders",alertstate="firing"}'
        eval_time: 3m
        exp_samples: [{labels: 'ALERTS{alertname="RingriftTwoLeaders",alertstate="firing",job="ringrift",severity="critical"}', value: 1}]
  - name: RingriftTwoLeaders fires for a static target and its clone
    interval: 15s
    input_series:
      - {series: 'ringrift_p2p_is_leader{job="ringrift",instance="10.0.0.1"}', values: '1x20'}
      - {series: 'ringrift_p2p_term{job="ringrift",instance="10.0.0.1"}', values: '7x20'}
      - {series: 'ringrift_quorum_margin{job="ringrift",instance="10.0.0.1",member="a"}', values: '1x20'}
      - {series: 'ringrift_p2p_is_leader{job="ringrift",instance="10.0.0.9"}', values: '1x20'}
      - {series: 'ringrift_p2p_term{job="ringrift",instance="10.0.0.9"}', values: '8x20'}
      - {series: 'ringrift_quorum_margin{job="ringrift",instance="10.0.0.9",member="a"}', values: '1x20'}
    promql_expr_test:
      - expr: 'ALERTS{alertname="RingriftTwoLeaders",alertstate="firing"}'
        eval_time: 3m
        exp_samples: [{labels: 'ALERTS{alertname="RingriftTwoLeaders",alertstate="firing",job="ringrift",severity="critical"}', value: 1}]
  - name: RingriftTwoLeaders fires if only one of the leaders exports its name
    interval: 15s
    input_series:
      - {series: 'ringrift_p2p_is_leader{job="ringrift",instance="a"}', values: '1x20'}
      - {series: 'ringrift_p2p_term{job="ringrift",instance="a"}', values: '7x20'}
      - {series: 'ringrift_quorum_margin{job="ringrift",instance="a",member="a"}', values: '1x20'}
      - {series: 'ringrift_p2p_is_leader{job="ringrift",instance="b"}', values: '1x20'}
    promql_expr_test:
      - expr: 'ALERTS{alertname="RingriftTwoLeaders",alertstate="firing"}'
        eval_time: 3m
        exp_samples: [{labels: 'ALERTS{alertname="RingriftTwoLeaders",alertstate="firing",job="ringrift",severity="critical"}', value: 1}]
  - name: RingriftTwoLeaders is quiet if one leader is several targets
    interval: 15s
    input_series:
      - {series: 'ringrift_p2p_is_leader{job="ringrift",instance="a"}', values: '1x20'}
      - {series: 'ringrift_p2p_term{job="ringrift",instance="a"}', values: '7x20'}
      - {series: 'ringrift_quorum_margin{job="ringrift",instance="a",member="a"}', values: '1x20'}
      - {series: 'ringrift_p2p_is_leader{job="ringrift",instance="10.0.0.1"}', values: '1x20'}
      - {series: 'ringrift_p2p_term{job="ringrift",instance="10.0.0.1"}', values: '7x20'}
      - {series: 'ringrift_quorum_margin{job="ringrift",instance="10.0.0.1",member="a"}', values: '1x20'}
      - {series: 'ringrift_p2p_is_leader{job="ringrift",instance="10.0.0.1",node="a"}', values: '1x20'}
      - {series: 'ringrift_p2p_term{job="ringrift",instance="10.0.0.1",node="a"}', values: '7x20'}
      - {series: 'ringrift_quorum_margin{job="ringrift",instance="10.0.0.1",node="a",member="a"}', values: '1x20'}
    promql_expr_test:
      - expr: 'ALERTS{alertname="RingriftTwoLeaders",alertstate="firing"}'
        eval_time: 3m
        exp_samples: []
  - name: RingriftTwoLeaders is quiet during a transfer
    interval: 15s
    input_series:
      - {series: 'ringrift_p2p_is_leader{job="ringrift",instance="a"}', values: '1x8 0x20'}
      - {series: 'ringrift_p2p_is_leader{job="ringrift",instance="b"}', values: '0x7 1x20'}
    promql_expr_test:
      - expr: 'ALERTS{alertname="RingriftTwoLeaders",alertstate="firing"}'
        eval_time: 3m
        exp_samples: []
  - name: RingriftTwoLeaders is quiet about a lost leader whose federated samples do not go stale
    interval: 15s
    input_series:
      - {series: 'up{job="ringrift",instance="a"}', values: '1x4 0x30'}
      - {series: 'up{job="ringrift",instance="b"}', values: '1x35'}
      - {series: 'ringrift_p2p_is_leader{job="ringrift",instance="a"}', values: '1x4'}
      - {series: 'ringrift_p2p_term{job="ringrift",instance="a"}', values: '7x4'}
      - {series: 'ringrift_quorum_margin{job="ringrift",instance="a",member="a"}', values: '1x4'}
      - {series: 'ringrift_p2p_is_leader{job="ringrift",instance="b"}', values: '0x4 1x30'}
      - {series: 'ringrift_p2p_term{job="ringrift",instance="b"}', values: '7x4 8x30'}
      - {series: 'ringrift_quorum_margin{job="ringrift",instance="b",member="b"}', values: '1x35'}
    promql_expr_test:
      - expr: 'max_over_time(ALERTS{alertname="RingriftTwoLeaders",alertstate="firing"}[8m])'
        eval_time: 8m
        exp_samples: []
  - name: RingriftTwoLeaders is quiet about such a leader if its name is not federated
    interval: 15s
    input_series:
      - {series: 'up{job="ringrift",instance="a"}', values: '1x4 0x30'}
      - {series: 'up{job="ringrift",instance="b"}', values: '1x35'}
      - {series: 'ringrift_p2p_is_leader{job="ringrift",instance="a"}', values: '1x4'}
      - {series: 'ringrift_p2p_is_leader{job="ringrift",instance="b"}', values: '0x4 1x30'}
    promql_expr_test:
      - expr: 'max_over_time(ALERTS{alertname="RingriftTwoLeaders",alertstate="firing"}[8m])'
        eval_time: 8m
        exp_samples: []
  - name: RingriftTwoLeaders is quiet about a leader that is lost with its remote-write agent
    interval: 15s
    input_series:
      - {series: 'up{job="ringrift",instance="a"}', values: '1x8'}
      - {series: 'ringrift_p2p_is_leader{job="ringrift",instance="a"}', values: '1x8'}
      - {series: 'ringrift_p2p_term{job="ringrift",instance="a"}', values: '7x8'}
      - {series: 'ringrift_quorum_margin{job="ringrift",instance="a",member="a"}', values: '1x8'}
      - {series: 'up{job="ringrift",instance="b"}', values: '1x40'}
      - {series: 'ringrift_p2p_is_leader{job="ringrift",instance="b"}', values: '0x8 1x31'}
      - {series: 'ringrift_p2p_term{job="ringrift",instance="b"}', values: '7x8 8x31'}
      - {series: 'ringrift_quorum_margin{job="ringrift",instance="b",member="b"}', values: '1x40'}
    promql_expr_test:
      - expr: 'max_over_time(ALERTS{alertname="RingriftTwoLeaders",alertstate="firing"}[10m])'
        eval_time: 10m
        exp_samples: []
  - name: RingriftTwoLeaders is quiet about such a leader at a long scrape interval, if its successor has led before
    interval: 2m
    input_series:
      - {series: 'up{job="ringrift",instance="a"}', values: '1x2'}
      - {series: 'ringrift_p2p_is_leader{job="ringrift",instance="a"}', values: '0 1 1'}
      - {series: 'up{job="ringrift",instance="b"}', values: '1x6'}
      - {series: 'ringrift_p2p_is_leader{job="ringrift",instance="b"}', values: '1 0 0 1x3'}
    promql_expr_test:
      - expr: 'max_over_time(ALERTS{alertname="RingriftTwoLeaders",alertstate="firing"}[12m])'
        eval_time: 12m
        exp_samples: []
  - name: RingriftTwoLeaders fires within a minute of a second election
    interval: 15s
    input_series:
      - {series: 'up{job="ringrift",instance="a"}', values: '1x20'}
      - {series: 'ringrift_p2p_is_leader{job="ringrift",instance="a"}', values: '1x20'}
      - {series: 'up{job="ringrift",instance="b"}', values: '1x20'}
      - {series: 'ringrift_p2p_is_leader{job="ringrift",instance="b"}', values: '0x7 1x12'}
    promql_expr_test:
      - expr: 'ALERTS{alertname="RingriftTwoLeaders",alertstate="firing"}'
        eval_time: 3m
        exp_samples: [{labels: 'ALERTS{alertname="RingriftTwoLeaders",alertstate="firing",job="ringrift",severity="critical"}', value: 1}]
  - name: RingriftTwoLeaders keeps firing if the nodes are scraped in turn, every two minutes
    interval: 1m
    input_series:
      - {series: 'up{job="ringrift",instance="a"}', values: '1 _ 1 _ 1 _ 1 _ 1'}
      - {series: 'ringrift_p2p_is_leader{job="ringrift",instance="a"}', values: '1 _ 1 _ 1 _ 1 _ 1'}
      - {series: 'up{job="ringrift",instance="b"}', values: '_ 1 _ 1 _ 1 _ 1 _'}
      - {series: 'ringrift_p2p_is_leader{job="ringrift",instance="b"}', values: '_ 0 _ 1 _ 1 _ 1 _'}
    promql_expr_test:
      - expr: 'ALERTS{alertname="RingriftTwoLeaders",alertstate="firing"}'
        eval_time: 6m
        exp_samples: [{labels: 'ALERTS{alertname="RingriftTwoLeaders",alertstate="firing",job="ringrift",severity="critical"}', value: 1}]
      - expr: 'ALERTS{alertname="RingriftTwoLeaders",alertstate="firing"}'
        eval_time: 7m
        exp_samples: [{labels: 'ALERTS{alertname="RingriftTwoLeaders",alertstate="firing",job="ringrift",severity="critical"}', value: 1}]
      - expr: 'ALERTS{alertname="RingriftTwoLeaders",alertstate="firing"}'
        eval_time: 8m
        exp_samples: [{labels: 'ALERTS{alertname="RingriftTwoLeaders",alertstate="firing",job="ringrift",severity="critical"}', value: 1}]
  - name: RingriftTwoLeaders fires if the clock of the new leader's agent is three minutes ahead
    interval: 15s
    input_series:
      - {series: 'up{job="ringrift",instance="a"}', values: '1x40'}
      - {series: 'ringrift_p2p_is_leader{job="ringrift",instance="a"}', values: '1x40'}
      - {series: 'up{job="ringrift",instance="b"}', values: '_x12 1x40'}
      - {series: 'ringrift_p2p_is_leader{job="ringrift",instance="b"}', values: '_x12 0x7 1x32'}
    promql_expr_test:
      - expr: 'ALERTS{alertname="RingriftTwoLeaders",alertstate="firing"}'
        eval_time: 6m
        exp_samples: [{labels: 'ALERTS{alertname="RingriftTwoLeaders",alertstate="firing",job="ringrift",severity="critical"}', value: 1}]
  - name: RingriftLeadersDisagree fires
    interval: 15s
    input_series:
      - {series: 'ringrift_p2p_leader_id{job="ringrift",instance="a"}', values: '1x40'}
      - {series: 'ringrift_p2p_leader_id{job="ringrift",instance="b"}', values: '2x40'}
    promql_expr_test:
      - expr: 'ALERTS{alertname="RingriftLeadersDisagree",alertstate="firing"}'
        eval_time: 5m
        exp_samples: [{labels: 'ALERTS{alertname="RingriftLeadersDisagree",alertstate="firing",job="ringrift",severity="critical"}', value: 1}]
  - name: RingriftLeadersDisagree is quiet when one node knows of no leader
    interval: 15s
    input_series:
      - {series: 'ringrift_p2p_leader_id{job="ringrift",instance="a"}', values: '1x40'}
      - {series: 'ringrift_p2p_leader_id{job="ringrift",instance="b"}', values: '0x40'}
    promql_expr_test:
      - expr: 'ALERTS{alertname="RingriftLeadersDisagree",alertstate="firing"}'
        eval_time: 5m
        exp_samples: []
  - name: RingriftLeadersDisagree is quiet about a lost leader whose federated samples do not go stale
    interval: 15s
    input_series:
      - {series: 'up{job="ringrift",instance="a"}', values: '1x4 0x30'}
      - {series: 'up{job="ringrift",instance="b"}', values: '1x35'}
      - {series: 'ringrift_p2p_leader_id{job="ringrift",instance="a"}', values: '1x4'}
      - {series: 'ringrift_p2p_leader_id{job="ringrift",instance="b"}', values: '1x4 2x30'}
    promql_expr_test:
      - expr: 'max_over_time(ALERTS{alertname="RingriftLeadersDisagree",alertstate="firing"}[8m])'
        eval_time: 8m
        exp_samples: []
  - name: RingriftLeadersDisagree is quiet about such a leader if it is the last by name
    interval: 15s
    input_series:
      - {series: 'up{job="ringrift",instance="a"}', values: '1x4 0x30'}
      - {series: 'up{job="ringrift",instance="b"}', values: '1x35'}
      - {series: 'ringrift_p2p_leader_id{job="ringrift",instance="a"}', values: '2x4'}
      - {series: 'ringrift_p2p_leader_id{job="ringrift",instance="b"}', values: '2x4 1x30'}
    promql_expr_test:
      - expr: 'max_over_time(ALERTS{alertname="RingriftLeadersDisagree",alertstate="firing"}[8m])'
        eval_time: 8m
        exp_samples: []
  - name: RingriftLeadersDisagree is quiet about a leader that is lost with its remote-write agent
    interval: 15s
    input_series:
      - {series: 'up{job="ringrift",instance="a"}', values: '1x8'}
      - {series: 'ringrift_p2p_is_leader{job="ringrift",instance="a"}', values: '1x8'}
      - {series: 'ringrift_p2p_leader_id{job="ringrift",instance="a"}', values: '1x8'}
      - {series: 'up{job="ringrift",instance="b"}', values: '1x40'}
      - {series: 'ringrift_p2p_is_leader{job="ringrift",instance="b"}', values: '0x8 1x31'}
      - {series: 'ringrift_p2p_leader_id{job="ringrift",instance="b"}', values: '1x8 2x31'}
    promql_expr_test:
      - expr: 'max_over_time(ALERTS{alertname="RingriftLeadersDisagree",alertstate="firing"}[10m])'
        eval_time: 10m
        exp_samples: []
  - name: RingriftLeadersDisagree is quiet about a follower that is lost with its agent just before a transfer
    interval: 15s
    input_series:
      - {series: 'up{job="ringrift",instance="a"}', values: '1x40'}
      - {series: 'ringrift_p2p_is_leader{job="ringrift",instance="a"}', values: '0x10 1x29'}
      - {series: 'ringrift_p2p_leader_id{job="ringrift",instance="a"}', values: '2x10 1x29'}
      - {series: 'up{job="ringrift",instance="c"}', values: '1x8'}
      - {series: 'ringrift_p2p_is_leader{job="ringrift",instance="c"}', values: '0x8'}
      - {series: 'ringrift_p2p_leader_id{job="ringrift",instance="c"}', values: '2x8'}
    promql_expr_test:
      - expr: 'max_over_time(ALERTS{alertname="RingriftLeadersDisagree",alertstate="firing"}[10m])'
        eval_time: 10m
        exp_samples: []
  - name: RingriftLeadersDisagree fires if the nodes are scraped in turn, every two minutes
    interval: 1m
    input_series:
      - {series: 'up{job="ringrift",instance="a"}', values: '1 _ 1 _ 1 _ 1 _ 1'}
      - {series: 'ringrift_p2p_is_leader{job="ringrift",instance="a"}', values: '1 _ 1 _ 1 _ 1 _ 1'}
      - {series: 'ringrift_p2p_leader_id{job="ringrift",instance="a"}', values: '1 _ 1 _ 1 _ 1 _ 1'}
      - {series: 'up{job="ringrift",instance="b"}', values: '_ 1 _ 1 _ 1 _ 1 _'}
      - {series: 'ringrift_p2p_is_leader{job="ringrift",instance="b"}', values: '_ 0 _ 1 _ 1 _ 1 _'}
      - {series: 'ringrift_p2p_leader_id{job="ringrift",instance="b"}', values: '_ 1 _ 2 _ 2 _ 2 _'}
    promql_expr_test:
      - expr: 'ALERTS{alertname="RingriftLeadersDisagree",alertstate="firing"}'
        eval_time: 8m
        exp_samples: [{labels: 'ALERTS{alertname="RingriftLeadersDisagree",alertstate="firing",job="ringrift",severity="critical"}', value: 1}]
  - name: RingriftPartitioned fires
    interval: 15s
    input_series:
      - {series: 'ringrift_p2p_partition_detected{job="ringrift",instance="a"}', values: '1x20'}
    promql_expr_test:
      - expr: 'ALERTS{alertname="RingriftPartitioned",alertstate="firing"}'
        eval_time: 4m
        exp_samples: [{labels: 'ALERTS{alertname="RingriftPartitioned",alertstate="firing",job="ringrift",instance="a",severity="warning"}', value: 1}]
  - name: RingriftPartitioned is quiet when the partition lasts one minute
    interval: 15s
    input_series:
      - {series: 'ringrift_p2p_partition_detected{job="ringrift",instance="a"}', values: '0x8 1x4 0x20'}
    promql_expr_test:
      - expr: 'ALERTS{alertname="RingriftPartitioned",alertstate="firing"}'
        eval_time: 4m
        exp_samples: []
  - name: RingriftLeaseThin fires
    interval: 15s
    input_series:
      - {series: 'ringrift_p2p_leader_lease_seconds{job="ringrift",instance="a"}', values: '55 50 20 55x20'}
      - {series: 'ringrift_p2p_lease_length_seconds{job="ringrift",instance="a"}', values: '60x20'}
    promql_expr_test:
      - expr: 'ALERTS{alertname="RingriftLeaseThin",alertstate="firing"}'
        eval_time: 3m
        exp_samples: [{labels: 'ALERTS{alertname="RingriftLeaseThin",alertstate="firing",job="ringrift",severity="warning"}', value: 1}]
  - name: RingriftLeaseThin is quiet in a Tailscale path change
    interval: 15s
    input_series:
      - {series: 'ringrift_p2p_leader_lease_seconds{job="ringrift",instance="a"}', values: '9 9 3 9x20'}
      - {series: 'ringrift_p2p_lease_length_seconds{job="ringrift",instance="a"}', values: '10x20'}
      - {series: 'ringrift_p2p_lease_covers_tailscale{job="ringrift",instance="a"}', values: '1x20'}
    promql_expr_test:
      - expr: 'ALERTS{alertname="RingriftLeaseThin",alertstate="firing"}'
        eval_time: 3m
        exp_samples: []
  - name: RingriftLeaseThin is quiet when a second path shortens the lease again
    interval: 15s
    input_series:
      - {series: 'ringrift_p2p_leader_lease_seconds{job="ringrift",instance="a"}', values: '4x4 10 4x20'}
      - {series: 'ringrift_p2p_lease_length_seconds{job="ringrift",instance="a"}', values: '4.5x3 11 11 4.5x20'}
      - {series: 'ringrift_p2p_lease_covers_tailscale{job="ringrift",instance="a"}', values: '0x3 1 1 0x20'}
    promql_expr_test:
      - expr: 'ALERTS{alertname="RingriftLeaseThin",alertstate="firing"}'
        eval_time: 3m
        exp_samples: []
  - name: RingriftLeaseThin is quiet on followers
    interval: 15s
    input_series:
      - {series: 'ringrift_p2p_leader_lease_seconds{job="ringrift",instance="a"}', values: '55 50 0x5 31x20'}
      - {series: 'ringrift_p2p_lease_length_seconds{job="ringrift",instance="a"}', values: '60x40'}
    promql_expr_test:
      - expr: 'ALERTS{alertname="RingriftLeaseThin",alertstate="firing"}'
        eval_time: 3m
        exp_samples: []
  - name: RingriftVoteStoreFails fires
    interval: 15s
    input_series:
      - {series: 'ringrift_p2p_store_works{job="ringrift",instance="a"}', values: '0x20'}
    promql_expr_test:
      - expr: 'ALERTS{alertname="RingriftVoteStoreFails",alertstate="firing"}'
        eval_time: 3m
        exp_samples: [{labels: 'ALERTS{alertname="RingriftVoteStoreFails",alertstate="firing",job="ringrift",instance="a",severity="critical"}', value: 1}]
  - name: RingriftVoteStoreFails is quiet after one failed write
    interval: 15s
    input_series:
      - {series: 'ringrift_p2p_store_works{job="ringrift",instance="a"}', values: '1x7 0 1x20'}
    promql_expr_test:
      - expr: 'ALERTS{alertname="RingriftVoteStoreFails",alertstate="firing"}'
        eval_time: 3m
        exp_samples: []
  - name: RingriftVoteStoreSlow fires
    interval: 15s
    input_series:
      - {series: 'ringrift_p2p_fsync_seconds_count{job="ringrift",instance="a"}', values: '1 1 2x40'}
      - {series: 'ringrift_p2p_fsync_seconds_bucket{job="ringrift",instance="a",le="1"}', values: '1 1 1x40'}
    promql_expr_test:
      - expr: 'ALERTS{alertname="RingriftVoteStoreSlow",alertstate="firing"}'
        eval_time: 5m
        exp_samples: [{labels: 'ALERTS{alertname="RingriftVoteStoreSlow",alertstate="firing",job="ringrift",instance="a",severity="warning"}', value: 1}]
  - name: RingriftVoteStoreSlow is quiet
    interval: 15s
    input_series:
      - {series: 'ringrift_p2p_fsync_seconds_count{job="ringrift",instance="a"}', values: '1 1 2x40'}
      - {series: 'ringrift_p2p_fsync_seconds_bucket{job="ringrift",instance="a",le="1"}', values: '1 1 2x40'}
    promql_expr_test:
      - expr: 'ALERTS{alertname="RingriftVoteStoreSlow",alertstate="firing"}'
        eval_time: 5m
        exp_samples: []
  - name: RingriftVoteStoreSlow fires with Prometheus 3
    interval: 15s
    input_series:
      - {series: 'ringrift_p2p_fsync_seconds_count{job="ringrift",instance="a"}', values: '1 1 2x40'}
      - {series: 'ringrift_p2p_fsync_seconds_bucket{job="ringrift",instance="a",le="1.0"}', values: '1 1 1x40'}
    promql_expr_test:
      - expr: 'ALERTS{alertname="RingriftVoteStoreSlow",alertstate="firing"}'
        eval_time: 5m
        exp_samples: [{labels: 'ALERTS{alertname="RingriftVoteStoreSlow",alertstate="firing",job="ringrift",instance="a",severity="warning"}', value: 1}]
  - name: RingriftVoteStoreSlow is quiet with Prometheus 3
    interval: 15s
    input_series:
      - {series: 'ringrift_p2p_fsync_seconds_count{job="ringrift",instance="a"}', values: '1 1 2x40'}
      - {series: 'ringrift_p2p_fsync_seconds_bucket{job="ringrift",instance="a",le="1.0"}', values: '1 1 2x40'}
    promql_expr_test:
      - expr: 'ALERTS{alertname="RingriftVoteStoreSlow",alertstate="firing"}'
        eval_time: 5m
        exp_samples: []
  - name: RingriftConfigDrift fires on a mismatch
    interval: 15s
    input_series:
      - {series: 'ringrift_p2p_voter_set_mismatches{job="ringrift",instance="a"}', values: '1x80'}
    promql_expr_test:
      - expr: 'ALERTS{alertname="RingriftConfigDrift",alertstate="firing"}'
        eval_time: 16m
        exp_samples: [{labels: 'ALERTS{alertname="RingriftConfigDrift",alertstate="firing",job="ringrift",severity="warning"}', value: 1}]
  - name: RingriftConfigDrift is quiet during a change
    interval: 15s
    input_series:
      - {series: 'ringrift_p2p_voter_set_mismatches{job="ringrift",instance="a"}', values: '1x30 0x60'}
    promql_expr_test:
      - expr: 'ALERTS{alertname="RingriftConfigDrift",alertstate="firing"}'
        eval_time: 16m
        exp_samples: []
  - name: RingriftVoterMissing fires
    interval: 15s
    input_series:
      - {series: 'ringrift_p2p_voters_wanted{job="ringrift",instance="a"}', values: '3x80'}
      - {series: 'ringrift_quorum_total_voters{job="ringrift",instance="a"}', values: '2x80'}
    promql_expr_test:
      - expr: 'ALERTS{alertname="RingriftVoterMissing",alertstate="firing"}'
        eval_time: 16m
        exp_samples: [{labels: 'ALERTS{alertname="RingriftVoterMissing",alertstate="firing",job="ringrift",severity="warning"}', value: 1}]
  - name: RingriftVoterMissing is quiet while a voter is replaced
    interval: 15s
    input_series:
      - {series: 'ringrift_p2p_voters_wanted{job="ringrift",instance="a"}', values: '3x80'}
      - {series: 'ringrift_quorum_total_voters{job="ringrift",instance="a"}', values: '3x20 2 3x60'}
    promql_expr_test:
      - expr: 'ALERTS{alertname="RingriftVoterMissing",alertstate="firing"}'
        eval_time: 16m
        exp_samples: []
  - name: RingriftClockStepped fires
    interval: 15s
    input_series:
      - {series: 'ringrift_p2p_clock_steps_total{job="ringrift",instance="a"}', values: '0 0 1x20'}
    promql_expr_test:
      - expr: 'ALERTS{alertname="RingriftClockStepped",alertstate="firing"}'
        eval_time: 3m
        exp_samples: [{labels: 'ALERTS{alertname="RingriftClockStepped",alertstate="firing",job="ringrift",instance="a",severity="warning"}', value: 1}]
  - name: RingriftClockStepped is quiet long after the step
    interval: 15s
    input_series:
      - {series: 'ringrift_p2p_clock_steps_total{job="ringrift",instance="a"}', values: '3x20'}
    promql_expr_test:
      - expr: 'ALERTS{alertname="RingriftClockStepped",alertstate="firing"}'
        eval_time: 3m
        exp_samples: []
  - name: RingriftClockRateOff fires
    interval: 15s
    input_series:
      - {series: 'ringrift_orchestrator_uptime_seconds{job="ringrift",instance="a"}', values: '3600+15.1x200'}
    promql_expr_test:
      - expr: 'ALERTS{alertname="RingriftClockRateOff",alertstate="firing"}'
        eval_time: 46m
        exp_samples: [{labels: 'ALERTS{alertname="RingriftClockRateOff",alertstate="firing",job="ringrift",instance="a",severity="warning"}', value: 1}]
  - name: RingriftClockRateOff is quiet across a restart
    interval: 15s
    input_series:
      - {series: 'ringrift_orchestrator_uptime_seconds{job="ringrift",instance="a"}', values: '3600+15x30 5+15x180'}
    promql_expr_test:
      - expr: 'ALERTS{alertname="RingriftClockRateOff",alertstate="firing"}'
        eval_time: 46m
        exp_samples: []
  - name: RingriftSuspended fires
    interval: 15s
    input_series:
      - {series: 'ringrift_p2p_suspends_total{job="ringrift",instance="a"}', values: '0 0 1x20'}
    promql_expr_test:
      - expr: 'ALERTS{alertname="RingriftSuspended",alertstate="firing"}'
        eval_time: 3m
        exp_samples: [{labels: 'ALERTS{alertname="RingriftSuspended",alertstate="firing",job="ringrift",instance="a",severity="warning"}', value: 1}]
  - name: RingriftSuspended is quiet
    interval: 15s
    input_series:
      - {series: 'ringrift_p2p_suspends_total{job="ringrift",instance="a"}', values: '1x20'}
    promql_expr_test:
      - expr: 'ALERTS{alertname="RingriftSuspended",alertstate="firing"}'
        eval_time: 3m
        exp_samples: []
  - name: RingriftLoopLate fires
    interval: 15s
    input_series:
      - {series: 'ringrift_p2p_loop_delay_seconds_bucket{job="ringrift",instance="a",le="0.1"}', values: '0+95x60'}
      - {series: 'ringrift_p2p_loop_delay_seconds_bucket{job="ringrift",instance="a",le="0.5"}', values: '0+100x60'}
      - {series: 'ringrift_p2p_loop_delay_seconds_bucket{job="ringrift",instance="a",le="+Inf"}', values: '0+100x60'}
    promql_expr_test:
      - expr: 'ALERTS{alertname="RingriftLoopLate",alertstate="firing"}'
        eval_time: 13m
        exp_samples: [{labels: 'ALERTS{alertname="RingriftLoopLate",alertstate="firing",job="ringrift",instance="a",severity="warning"}', value: 1}]
  - name: RingriftLoopLate is quiet
    interval: 15s
    input_series:
      - {series: 'ringrift_p2p_loop_delay_seconds_bucket{job="ringrift",instance="a",le="0.1"}', values: '0+100x60'}
      - {series: 'ringrift_p2p_loop_delay_seconds_bucket{job="ringrift",instance="a",le="0.5"}', values: '0+100x60'}
      - {series: 'ringrift_p2p_loop_delay_seconds_bucket{job="ringrift",instance="a",le="+Inf"}', values: '0+100x60'}
    promql_expr_test:
      - expr: 'ALERTS{alertname="RingriftLoopLate",alertstate="firing"}'
        eval_time: 13m
        exp_samples: []
  - name: RingriftNotScraped fires
    interval: 15s
    input_series:
      - {series: 'up{job="prod",instance="a"}', values: '1 0x40'}
      - {series: 'ringrift_p2p_build_info{job="prod",instance="b",version="0.1.0"}', values: '1x40'}
    promql_expr_test:
      - expr: 'ALERTS{alertname="RingriftNotScraped",alertstate="firing"}'
        eval_time: 7m
        exp_samples: [{labels: 'ALERTS{alertname="RingriftNotScraped",alertstate="firing",job="prod",instance="a",severity="warning"}', value: 1}]
  - name: RingriftNotScraped fires for a job that has never worked
    interval: 15s
    input_series:
      - {series: 'up{job="ringrift",instance="a"}', values: '0x40'}
    promql_expr_test:
      - expr: 'ALERTS{alertname="RingriftNotScraped",alertstate="firing"}'
        eval_time: 7m
        exp_samples: [{labels: 'ALERTS{alertname="RingriftNotScraped",alertstate="firing",job="ringrift",instance="a",severity="warning"}', value: 1}]
  - name: RingriftNotScraped is quiet about other jobs
    interval: 15s
    input_series:
      - {series: 'up{job="other",instance="a"}', values: '1 0x40'}
      - {series: 'ringrift_p2p_build_info{job="ringrift",instance="b",version="0.1.0"}', values: '1x40'}
    promql_expr_test:
      - expr: 'ALERTS{alertname="RingriftNotScraped",alertstate="firing"}'
        eval_time: 7m
        exp_samples: []
  - name: RingriftNodeAbsent fires
    interval: 15s
    input_series:
      - {series: 'ringrift_node_alive{job="ringrift",instance="a",member="c",role="follower"}', values: '0x40'}
      - {series: 'ringrift_node_alive{job="ringrift",instance="b",member="c",role="follower"}', values: '0x40'}
    promql_expr_test:
      - expr: 'ALERTS{alertname="RingriftNodeAbsent",alertstate="firing"}'
        eval_time: 6m
        exp_samples: [{labels: 'ALERTS{alertname="RingriftNodeAbsent",alertstate="firing",job="ringrift",member="c",severity="warning"}', value: 1}]
  - name: RingriftNodeAbsent is quiet when one node reaches the member
    interval: 15s
    input_series:
      - {series: 'ringrift_node_alive{job="ringrift",instance="a",member="c",role="follower"}', values: '0x40'}
      - {series: 'ringrift_node_alive{job="ringrift",instance="b",member="c",role="leader"}', values: '1x40'}
    promql_expr_test:
      - expr: 'ALERTS{alertname="RingriftNodeAbsent",alertstate="firing"}'
        eval_time: 6m
        exp_samples: []
  - name: RingriftRestarts fires
    interval: 15s
    input_series:
      - {series: 'process_start_time_seconds{job="ringrift",instance="a"}', values: '1 20 40 60x20'}
      - {series: 'ringrift_p2p_build_info{job="ringrift",instance="a",version="0.1.0"}', values: '1x40'}
    promql_expr_test:
      - expr: 'ALERTS{alertname="RingriftRestarts",alertstate="firing"}'
        eval_time: 3m
        exp_samples: [{labels: 'ALERTS{alertname="RingriftRestarts",alertstate="firing",job="ringrift",instance="a",severity="warning"}', value: 1}]
  - name: RingriftRestarts is quiet after one restart
    interval: 15s
    input_series:
      - {series: 'process_start_time_seconds{job="ringrift",instance="a"}', values: '1 20x20'}
      - {series: 'ringrift_p2p_build_info{job="ringrift",instance="a",version="0.1.0"}', values: '1x40'}
    promql_expr_test:
      - expr: 'ALERTS{alertname="RingriftRestarts",alertstate="firing"}'
        eval_time: 3m
        exp_samples: []
  - name: RingriftNameTaken fires
    interval: 15s
    input_series:
      - {series: 'ringrift_p2p_name_conflicts_total{job="ringrift",instance="a"}', values: '0 0 1x20'}
    promql_expr_test:
      - expr: 'ALERTS{alertname="RingriftNameTaken",alertstate="firing"}'
        eval_time: 3m
        exp_samples: [{labels: 'ALERTS{alertname="RingriftNameTaken",alertstate="firing",job="ringrift",instance="a",severity="critical"}', value: 1}]
  - name: RingriftNameTaken is quiet
    interval: 15s
    input_series:
      - {series: 'ringrift_p2p_name_conflicts_total{job="ringrift",instance="a"}', values: '1x20'}
    promql_expr_test:
      - expr: 'ALERTS{alertname="RingriftNameTaken",alertstate="firing"}'
        eval_time: 3m
        exp_samples: []
  - name: RingriftForgery fires on a foreign address
    interval: 15s
    input_series:
      - {series: 'ringrift_p2p_foreign_addresses_total{job="ringrift",instance="a"}', values: '0 0 1x60'}
    promql_expr_test:
      - expr: 'ALERTS{alertname="RingriftForgery",alertstate="firing"}'
        eval_time: 10m
        exp_samples: [{labels: 'ALERTS{alertname="RingriftForgery",alertstate="firing",job="ringrift",instance="a",severity="warning"}', value: 1}]
  - name: RingriftForgery fires on many datagrams
    interval: 15s
    input_series:
      - {series: 'ringrift_p2p_datagrams_rejected_total{job="ringrift",instance="a",reason="cluster"}', values: '0+2x60'}
    promql_expr_test:
      - expr: 'ALERTS{alertname="RingriftForgery",alertstate="firing"}'
        eval_time: 10m
        exp_samples: [{labels: 'ALERTS{alertname="RingriftForgery",alertstate="firing",job="ringrift",instance="a",severity="warning"}', value: 1}]
  - name: RingriftForgery is quiet on a few datagrams
    interval: 15s
    input_series:
      - {series: 'ringrift_p2p_foreign_addresses_total{job="ringrift",instance="a"}', values: '1x60'}
      - {series: 'ringrift_p2p_datagrams_rejected_total{job="ringrift",instance="a",reason="cluster"}', values: '0+1x60'}
    promql_expr_test:
      - expr: 'ALERTS{alertname="RingriftForgery",alertstate="firing"}'
        eval_time: 10m
        exp_samples: []
  - name: RingriftForgery is quiet after a network check
    interval: 15s
    input_series:
      - {series: 'ringrift_p2p_datagrams_rejected_total{job="ringrift",instance="a",reason="network_check"}', values: '0 0 68x20'}
    promql_expr_test:
      - expr: 'count(ALERTS{alertname="RingriftForgery",alertstate="firing"})'
        eval_time: 3m
        exp_samples: []
  - name: RingriftWorkFails is quiet after a network outage
    interval: 15s
    input_series:
      - {series: 'ringrift_p2p_work_failures_total{job="ringrift",instance="a"}', values: '0 0 1x20'}
      - {series: 'ringrift_p2p_lease_resignations_total{job="ringrift",instance="a"}', values: '0 0 1x20'}
    promql_expr_test:
      - expr: 'count(ALERTS{alertname="RingriftWorkFails",alertstate="firing"})'
        eval_time: 3m
        exp_samples: []
  - name: RingriftWorkFails fires for a failure beside a network outage
    interval: 15s
    input_series:
      - {series: 'ringrift_p2p_work_failures_total{job="ringrift",instance="a"}', values: '0 0 1 2x20'}
      - {series: 'ringrift_p2p_lease_resignations_total{job="ringrift",instance="a"}', values: '0 0 1x20'}
    promql_expr_test:
      - expr: 'count(ALERTS{alertname="RingriftWorkFails",alertstate="firing"})'
        eval_time: 3m
        exp_samples: [{labels: '{}', value: 1}]
  - name: RingriftWorkFails fires
    interval: 15s
    input_series:
      - {series: 'ringrift_p2p_work_failures_total{job="ringrift",instance="a"}', values: '0 0 1x20'}
    promql_expr_test:
      - expr: 'ALERTS{alertname="RingriftWorkFails",alertstate="firing"}'
        eval_time: 3m
        exp_samples: [{labels: 'ALERTS{alertname="RingriftWorkFails",alertstate="firing",job="ringrift",instance="a",severity="warning"}', value: 1}]
  - name: RingriftWorkFails is quiet
    interval: 15s
    input_series:
      - {series: 'ringrift_p2p_work_failures_total{job="ringrift",instance="a"}', values: '1x20'}
    promql_expr_test:
      - expr: 'ALERTS{alertname="RingriftWorkFails",alertstate="firing"}'
        eval_time: 3m
        exp_samples: []
  - name: RingriftWorkFails fires for a program that crashes every six minutes
    interval: 1m
    input_series:
      - {series: 'ringrift_p2p_work_crashes_total{job="ringrift",instance="a"}', values: '0x5 1x5 2x5 3x5'}
    promql_expr_test:
      - expr: 'ALERTS{alertname="RingriftWorkFails",alertstate="firing"}'
        eval_time: 20m
        exp_samples: [{labels: 'ALERTS{alertname="RingriftWorkFails",alertstate="firing",job="ringrift",instance="a",severity="warning"}', value: 1}]
  - name: RingriftWorkFails is quiet after two crashes, and about a program that ends on purpose
    interval: 1m
    input_series:
      - {series: 'ringrift_p2p_work_crashes_total{job="ringrift",instance="a"}', values: '0x5 1x5 2x10'}
      - {series: 'ringrift_p2p_work_restarts_total{job="ringrift",instance="a"}', values: '0+1x22'}
    promql_expr_test:
      - expr: 'max_over_time(ALERTS{alertname="RingriftWorkFails",alertstate="firing"}[20m])'
        eval_time: 20m
        exp_samples: []
  - name: RingriftWorkFails is quiet 15 minutes after the last crash
    interval: 1m
    input_series:
      - {series: 'ringrift_p2p_work_crashes_total{job="ringrift",instance="a"}', values: '0 1 2 3x20'}
    promql_expr_test:
      - expr: 'ALERTS{alertname="RingriftWorkFails",alertstate="firing"}'
        eval_time: 20m
        exp_samples: []
  - name: RingriftLeaderUnhealthy fires
    interval: 15s
    input_series:
      - {series: 'ringrift_p2p_problem{job="ringrift",instance="a",problem="leader_unhealthy"}', values: '1x60'}
    promql_expr_test:
      - expr: 'ALERTS{alertname="RingriftLeaderUnhealthy",alertstate="firing"}'
        eval_time: 3m
        exp_samples: [{labels: 'ALERTS{alertname="RingriftLeaderUnhealthy",alertstate="firing",job="ringrift",severity="critical"}', value: 1}]
  - name: RingriftLeaderUnhealthy is quiet
    interval: 15s
    input_series:
      - {series: 'ringrift_p2p_problem{job="ringrift",instance="a",problem="leader_unhealthy"}', values: '0x60'}
    promql_expr_test:
      - expr: 'ALERTS{alertname="RingriftLeaderUnhealthy",alertstate="firing"}'
        eval_time: 3m
        exp_samples: []
  - name: RingriftTwoClusters fires
    interval: 15s
    input_series:
      - {series: 'ringrift_p2p_problem{job="ringrift",instance="a",problem="two_clusters"}', values: '1x120'}
    promql_expr_test:
      - expr: 'ALERTS{alertstate="firing"}'
        eval_time: 20m
        exp_samples: [{labels: 'ALERTS{alertname="RingriftTwoClusters",alertstate="firing",job="ringrift",severity="critical"}', value: 1}]
  - name: RingriftTwoClusters is quiet
    interval: 15s
    input_series:
      - {series: 'ringrift_p2p_problem{job="ringrift",instance="a",problem="two_clusters"}', values: '0x120'}
    promql_expr_test:
      - expr: 'ALERTS'
        eval_time: 20m
        exp_samples: []
  - name: RingriftWorkStopOverdue fires
    interval: 15s
    input_series:
      - {series: 'ringrift_p2p_problem{job="ringrift",instance="a",problem="work_stop_overdue"}', values: '1x120'}
    promql_expr_test:
      - expr: 'ALERTS{alertstate="firing"}'
        eval_time: 20m
        exp_samples: [{labels: 'ALERTS{alertname="RingriftWorkStopOverdue",alertstate="firing",job="ringrift",severity="critical"}', value: 1}]
  - name: RingriftWorkStopOverdue is quiet
    interval: 15s
    input_series:
      - {series: 'ringrift_p2p_problem{job="ringrift",instance="a",problem="work_stopped"}', values: '1x120'}
    promql_expr_test:
      - expr: 'ALERTS'
        eval_time: 20m
        exp_samples: []
  - name: RingriftOtherKey fires
    interval: 15s
    input_series:
      - {series: 'ringrift_p2p_problem{job="ringrift",instance="a",problem="other_key"}', values: '1x60'}
    promql_expr_test:
      - expr: 'ALERTS{alertname="RingriftOtherKey",alertstate="firing"}'
        eval_time: 8m
        exp_samples: [{labels: 'ALERTS{alertname="RingriftOtherKey",alertstate="firing",job="ringrift",instance="a",problem="other_key",severity="warning"}', value: 1}]
  - name: RingriftOtherKey is quiet
    interval: 15s
    input_series:
      - {series: 'ringrift_p2p_problem{job="ringrift",instance="a",problem="other_key"}', values: '0x60'}
    promql_expr_test:
      - expr: 'ALERTS{alertname="RingriftOtherKey",alertstate="firing"}'
        eval_time: 8m
        exp_samples: []
  - name: RingriftVotersUnconnected fires
    interval: 15s
    input_series:
      - {series: 'ringrift_p2p_problem{job="ringrift",instance="a",problem="voters_unconnected"}', values: '1x60'}
    promql_expr_test:
      - expr: 'ALERTS{alertname="RingriftVotersUnconnected",alertstate="firing"}'
        eval_time: 8m
        exp_samples: [{labels: 'ALERTS{alertname="RingriftVotersUnconnected",alertstate="firing",job="ringrift",severity="warning"}', value: 1}]
  - name: RingriftVotersUnconnected is quiet
    interval: 15s
    input_series:
      - {series: 'ringrift_p2p_problem{job="ringrift",instance="a",problem="voters_unconnected"}', values: '0x60'}
    promql_expr_test:
      - expr: 'ALERTS{alertname="RingriftVotersUnconnected",alertstate="firing"}'
        eval_time: 8m
        exp_samples: []
  - name: RingriftNoLeader is quiet for shadows, which never lead
    interval: 15s
    input_series:
      - {series: 'ringrift_p2p_leader_id{job="ringrift",instance="a"}', values: '0x60'}
      - {series: 'ringrift_p2p_shadow_last_success_timestamp_seconds{job="ringrift",instance="a"}', values: '1700000000x60'}
    promql_expr_test:
      - expr: 'ALERTS{alertname="RingriftNoLeader",alertstate="firing"}'
        eval_time: 10m
        exp_samples: []
  - name: RingriftNoLeader fires alongside a shadow
    interval: 15s
    input_series:
      - {series: 'ringrift_p2p_leader_id{job="ringrift",instance="a"}', values: '0x60'}
      - {series: 'ringrift_p2p_shadow_last_success_timestamp_seconds{job="ringrift",instance="a"}', values: '1700000000x60'}
      - {series: 'ringrift_p2p_leader_id{job="ringrift",instance="b"}', values: '0x60'}
      - {series: 'ringrift_p2p_shadow_last_success_timestamp_seconds{job="ringrift",instance="b"}', values: '0x60'}
    promql_expr_test:
      - expr: 'ALERTS{alertname="RingriftNoLeader",alertstate="firing"}'
        eval_time: 10m
        exp_samples: [{labels: 'ALERTS{alertname="RingriftNoLeader",alertstate="firing",job="ringrift",severity="critical"}', value: 1}]
  - name: RingriftProblem fires for a problem without an alert of its own
    interval: 15s
    input_series:
      - {series: 'ringrift_p2p_problem{job="ringrift",instance="a",problem="disk_full"}', values: '1x80'}
      - {series: 'ringrift_p2p_problem{job="ringrift",instance="a",problem="name_taken"}', values: '0x80'}
    promql_expr_test:
      - expr: 'ALERTS{alertname="RingriftProblem",alertstate="firing"}'
        eval_time: 16m
        exp_samples: [{labels: 'ALERTS{alertname="RingriftProblem",alertstate="firing",job="ringrift",problem="disk_full",severity="warning"}', value: 1}]
  - name: RingriftProblem fires for a job name that two commands share
    interval: 15s
    input_series:
      - {series: 'ringrift_p2p_problem{job="ringrift",instance="a",problem="job_name_shared"}', values: '1x80'}
      - {series: 'ringrift_p2p_problem{job="ringrift",instance="b",problem="job_name_shared"}', values: '0x80'}
    promql_expr_test:
      - expr: 'ALERTS{alertstate="firing"}'
        eval_time: 16m
        exp_samples: [{labels: 'ALERTS{alertname="RingriftProblem",alertstate="firing",job="ringrift",problem="job_name_shared",severity="warning"}', value: 1}]
  - name: RingriftInsecure fires once for the cluster
    interval: 15s
    input_series:
      - {series: 'ringrift_p2p_problem{job="ringrift",instance="a",problem="insecure"}', values: '1x80'}
      - {series: 'ringrift_p2p_problem{job="ringrift",instance="b",problem="insecure"}', values: '1x80'}
    promql_expr_test:
      - expr: 'ALERTS{alertname=~"RingriftInsecure|RingriftProblem",alertstate="firing"}'
        eval_time: 16m
        exp_samples: [{labels: 'ALERTS{alertname="RingriftInsecure",alertstate="firing",job="ringrift",severity="warning"}', value: 1}]
  - name: RingriftInsecure is quiet while encryption is being turned on
    interval: 15s
    input_series:
      - {series: 'ringrift_p2p_problem{job="ringrift",instance="a",problem="insecure"}', values: '1x40 0x40'}
    promql_expr_test:
      - expr: 'ALERTS{alertname="RingriftInsecure",alertstate="firing"}'
        eval_time: 10m
        exp_samples: []
  - name: RingriftProblem is quiet about an operator's decisions
    interval: 15s
    input_series:
      - {series: 'ringrift_p2p_problem{job="ringrift",instance="a",problem="drained"}', values: '1x80'}
    promql_expr_test:
      - expr: 'ALERTS{alertname="RingriftProblem",alertstate="firing"}'
        eval_time: 16m
        exp_samples: []
  - name: RingriftShadowDisagrees fires
    interval: 15s
    input_series:
      - {series: 'ringrift_p2p_shadow_disagreement{job="ringrift",instance="a",field="leader_id"}', values: '1x40'}
    promql_expr_test:
      - expr: 'ALERTS{alertname="RingriftShadowDisagrees",alertstate="firing"}'
        eval_time: 6m
        exp_samples: [{labels: 'ALERTS{alertname="RingriftShadowDisagrees",alertstate="firing",job="ringrift",instance="a",field="leader_id",severity="warning"}', value: 1}]
  - name: RingriftShadowDisagrees is quiet when they agree after four minutes
    interval: 15s
    input_series:
      - {series: 'ringrift_p2p_shadow_disagreement{job="ringrift",instance="a",field="leader_id"}', values: '1x16 0x24'}
    promql_expr_test:
      - expr: 'ALERTS{alertname="RingriftShadowDisagrees",alertstate="firing"}'
        eval_time: 4m
        exp_samples: []
  - name: RingriftShadowDisagrees is quiet about the number of peers
    interval: 15s
    input_series:
      - {series: 'ringrift_p2p_shadow_disagreement{job="ringrift",instance="a",field="alive_peers"}', values: '1x40'}
      - {series: 'ringrift_p2p_shadow_disagreement{job="ringrift",instance="a",field="leader_id"}', values: '0x40'}
    promql_expr_test:
      - expr: 'ALERTS{alertname="RingriftShadowDisagrees",alertstate="firing"}'
        eval_time: 6m
        exp_samples: []
  - name: RingriftShadowAlone fires
    interval: 15s
    input_series:
      - {series: 'ringrift_p2p_shadow_last_success_timestamp_seconds{job="ringrift",instance="a"}', values: '1700000000+15x4 1700000060x40'}
      - {series: 'ringrift_p2p_shadow_failures_total{job="ringrift",instance="a"}', values: '0x4 1+15x40'}
    promql_expr_test:
      - expr: 'ALERTS{alertname="RingriftShadowAlone",alertstate="firing"}'
        eval_time: 9m
        exp_samples: [{labels: 'ALERTS{alertname="RingriftShadowAlone",alertstate="firing",job="ringrift",instance="a",severity="warning"}', value: 1}]
  - name: RingriftShadowAlone fires when the Python orchestrator has never responded
    interval: 15s
    input_series:
      - {series: 'ringrift_p2p_shadow_last_success_timestamp_seconds{job="ringrift",instance="a"}', values: '0x40'}
      - {series: 'ringrift_p2p_shadow_failures_total{job="ringrift",instance="a"}', values: '0+15x40'}
    promql_expr_test:
      - expr: 'ALERTS{alertname="RingriftShadowAlone",alertstate="firing"}'
        eval_time: 9m
        exp_samples: [{labels: 'ALERTS{alertname="RingriftShadowAlone",alertstate="firing",job="ringrift",instance="a",severity="warning"}', value: 1}]
  - name: RingriftShadowAlone is quiet when the Python orchestrator responds occasionally
    interval: 15s
    input_series:
      - {series: 'ringrift_p2p_shadow_last_success_timestamp_seconds{job="ringrift",instance="a"}', values: '1700000000x10 1700000150x10 1700000300x30'}
      - {series: 'ringrift_p2p_shadow_failures_total{job="ringrift",instance="a"}', values: '0+3x50'}
    promql_expr_test:
      - expr: 'ALERTS{alertname="RingriftShadowAlone",alertstate="firing"}'
        eval_time: 9m
        exp_samples: []
  - name: RingriftShadowAlone is quiet on a node that is not a shadow
    interval: 15s
    input_series:
      - {series: 'ringrift_p2p_shadow_last_success_timestamp_seconds{job="ringrift",instance="a"}', values: '0x40'}
      - {series: 'ringrift_p2p_shadow_failures_total{job="ringrift",instance="a"}', values: '0x40'}
    promql_expr_test:
      - expr: 'ALERTS{alertname="RingriftShadowAlone",alertstate="firing"}'
        eval_time: 9m
        exp_samples: []
  - name: RingriftJobFailed fires
    interval: 15s
    input_series:
      - {series: 'ringrift_p2p_job_failed{job="ringrift",instance="a",name="backup",user="root"}', values: '0 1x30'}
    promql_expr_test:
      - expr: 'ALERTS{alertname="RingriftJobFailed",alertstate="firing"}'
        eval_time: 4m
        exp_samples: [{labels: 'ALERTS{alertname="RingriftJobFailed",alertstate="firing",job="ringrift",name="backup",user="root",severity="warning"}', value: 1}]
  - name: RingriftJobFailed fires through a change of leader
    interval: 15s
    input_series:
      - {series: 'ringrift_p2p_job_failed{job="ringrift",instance="a",name="backup",user="root"}', values: '1x19 stale'}
      - {series: 'ringrift_p2p_job_failed{job="ringrift",instance="b",name="backup",user="root"}', values: '_x22 1x20'}
    promql_expr_test:
      - expr: 'ALERTS{alertname="RingriftJobFailed",alertstate="firing"}'
        eval_time: 6m
        exp_samples: [{labels: 'ALERTS{alertname="RingriftJobFailed",alertstate="firing",job="ringrift",name="backup",user="root",severity="warning"}', value: 1}]
  - name: RingriftJobFailed fires for a minutely job that fails two runs in three
    interval: 15s
    input_series:
      - {series: 'ringrift_p2p_job_failed{job="ringrift",instance="a",name="sync",user="root"}', values: '1x7 0x3 1x7 0x3 1x7 0x3 1x7 0x3 1x7 0x3'}
    promql_expr_test:
      - expr: 'ALERTS{alertname="RingriftJobFailed",alertstate="firing"}'
        eval_time: 12m30s
        exp_samples: [{labels: 'ALERTS{alertname="RingriftJobFailed",alertstate="firing",job="ringrift",name="sync",user="root",severity="warning"}', value: 1}]
  - name: RingriftJobFailed is quiet if that job fails one run in three
    interval: 15s
    input_series:
      - {series: 'ringrift_p2p_job_failed{job="ringrift",instance="a",name="sync",user="root"}', values: '0x7 1x3 0x7 1x3 0x7 1x3 0x7 1x3 0x7 1x3 0x7 1x3'}
    promql_expr_test:
      - expr: 'max_over_time(ALERTS{alertname="RingriftJobFailed",alertstate="firing"}[17m])'
        eval_time: 17m
        exp_samples: []
  - name: RingriftJobFailed is quiet if that job fails during two deployments
    interval: 15s
    input_series:
      - {series: 'ringrift_p2p_job_failed{job="ringrift",instance="a",name="sync",user="root"}', values: '0 1x7 0x3 1x7 0x40'}
    promql_expr_test:
      - expr: 'max_over_time(ALERTS{alertname="RingriftJobFailed",alertstate="firing"}[12m])'
        eval_time: 12m
        exp_samples: []
  - name: RingriftJobFailed is quiet five minutes after that job has been repaired
    interval: 15s
    input_series:
      - {series: 'ringrift_p2p_job_failed{job="ringrift",instance="a",name="sync",user="root"}', values: '1x7 0x1 1x7 0x1 1x7 0x1 1x7 0x1 1x7 0x1 1x7 0x1 0x30'}
    promql_expr_test:
      - expr: 'ALERTS{alertname="RingriftJobFailed",alertstate="firing"}'
        eval_time: 20m30s
        exp_samples: []
  - name: RingriftJobFailed is quiet when a retry starts
    interval: 15s
    input_series:
      - {series: 'ringrift_p2p_job_failed{job="ringrift",instance="a",name="backup",user="root"}', values: '0 1x5 0x30'}
    promql_expr_test:
      - expr: 'ALERTS{alertname="RingriftJobFailed",alertstate="firing"}'
        eval_time: 4m
        exp_samples: []
  - name: RingriftJobFailed is quiet after a success
    interval: 15s
    input_series:
      - {series: 'ringrift_p2p_job_failed{job="ringrift",instance="a",name="backup",user="root"}', values: '1x20 0x20'}
    promql_expr_test:
      - expr: 'ALERTS{alertname="RingriftJobFailed",alertstate="firing"}'
        eval_time: 6m
        exp_samples: []
  - name: RingriftJobOverdue fires, and no other alert does
    interval: 15s
    input_series:
      - {series: 'ringrift_p2p_job_overdue{job="ringrift",instance="a",name="backup",user="root"}', values: '0 1x90'}
      - {series: 'ringrift_p2p_problem{job="ringrift",instance="a",problem="job_overdue"}', values: '0 1x90'}
    promql_expr_test:
      - expr: 'ALERTS{alertstate="firing"}'
        eval_time: 20m
        exp_samples: [{labels: 'ALERTS{alertname="RingriftJobOverdue",alertstate="firing",job="ringrift",name="backup",user="root",severity="warning"}', value: 1}]
  - name: RingriftJobOverdue is quiet once the job has run
    interval: 15s
    input_series:
      - {series: 'ringrift_p2p_job_overdue{job="ringrift",instance="a",name="backup",user="root"}', values: '1x20 0x20'}
    promql_expr_test:
      - expr: 'ALERTS'
        eval_time: 6m
        exp_samples: []
  - name: RingriftLockHolderSilent fires once for the cluster, and no other alert does
    interval: 15s
    input_series:
      - {series: 'ringrift_p2p_problem{job="ringrift",instance="a",problem="holder_silent"}', values: '1x80'}
      - {series: 'ringrift_p2p_problem{job="ringrift",instance="b",problem="holder_silent"}', values: '1x80'}
      - {series: 'ringrift_p2p_problem{job="ringrift",instance="c",problem="holder_silent"}', values: '0x80'}
    promql_expr_test:
      - expr: 'ALERTS{alertstate="firing"}'
        eval_time: 1m
        exp_samples: [{labels: 'ALERTS{alertname="RingriftLockHolderSilent",alertstate="firing",job="ringrift",severity="critical"}', value: 1}]
      - expr: 'count(ALERTS)'
        eval_time: 17m
        exp_samples: [{labels: '{}', value: 1}]
  - name: RingriftLockTakeoverPending fires instead of the page, until the waiter is gone too
    interval: 15s
    input_series:
      - {series: 'ringrift_p2p_problem{job="ringrift",instance="a",problem="holder_silent"}', values: '1x40'}
      - {series: 'ringrift_p2p_problem{job="ringrift",instance="b",problem="holder_silent"}', values: '0x40'}
      - {series: 'ringrift_p2p_lock_takeover_pending{job="ringrift",instance="a"}', values: '1x20 0x20'}
      - {series: 'ringrift_p2p_lock_takeover_pending{job="ringrift",instance="b"}', values: '0x40'}
    promql_expr_test:
      - expr: 'ALERTS'
        eval_time: 4m
        exp_samples: [{labels: 'ALERTS{alertname="RingriftLockTakeoverPending",alertstate="firing",job="ringrift",severity="warning"}', value: 1}]
      - expr: 'ALERTS'
        eval_time: 8m
        exp_samples: [{labels: 'ALERTS{alertname="RingriftLockHolderSilent",alertstate="firing",job="ringrift",severity="critical"}', value: 1}]
  - name: RingriftLockTakeoverPending is quiet after a prompt takeover
    interval: 15s
    input_series:
      - {series: 'ringrift_p2p_lock_takeover_pending{job="ringrift",instance="a"}', values: '1x1 0x20'}
    promql_expr_test:
      - expr: 'ALERTS{alertname="RingriftLockTakeoverPending"}'
        eval_time: 1m
        exp_samples: []
  - name: RingriftLockHolderSilent is quiet after a repair
    interval: 15s
    input_series:
      - {series: 'ringrift_p2p_problem{job="ringrift",instance="a",problem="holder_silent"}', values: '1x2 0x20'}
    promql_expr_test:
      - expr: 'ALERTS{alertname="RingriftLockHolderSilent"}'
        eval_time: 1m
        exp_samples: []
  - name: RingriftLockHolderStuck fires once for the cluster, and no other alert does
    interval: 15s
    input_series:
      - {series: 'ringrift_p2p_problem{job="ringrift",instance="a",problem="holder_stuck"}', values: '1x80'}
      - {series: 'ringrift_p2p_problem{job="ringrift",instance="b",problem="holder_stuck"}', values: '1x80'}
    promql_expr_test:
      - expr: 'ALERTS{alertstate="firing"}'
        eval_time: 1m
        exp_samples: [{labels: 'ALERTS{alertname="RingriftLockHolderStuck",alertstate="firing",job="ringrift",severity="critical"}', value: 1}]
      - expr: 'count(ALERTS)'
        eval_time: 17m
        exp_samples: [{labels: '{}', value: 1}]
  - name: RingriftLockHolderStuck is quiet once the process has exited
    interval: 15s
    input_series:
      - {series: 'ringrift_p2p_problem{job="ringrift",instance="a",problem="holder_stuck"}', values: '1x1 0x20'}
    promql_expr_test:
      - expr: 'ALERTS{alertname="RingriftLockHolderStuck"}'
        eval_time: 1m
        exp_samples: []
  - name: RingriftServiceDown fires once for the cluster, and no other alert does
    interval: 15s
    input_series:
      - {series: 'ringrift_p2p_problem{job="ringrift",instance="a",problem="service_down"}', values: '1x80'}
      - {series: 'ringrift_p2p_problem{job="ringrift",instance="b",problem="service_down"}', values: '1x80'}
      - {series: 'ringrift_p2p_problem{job="ringrift",instance="c",problem="service_down"}', values: '0x80'}
    promql_expr_test:
      - expr: 'ALERTS{alertstate="firing"}'
        eval_time: 1m
        exp_samples: [{labels: 'ALERTS{alertname="RingriftServiceDown",alertstate="firing",job="ringrift",severity="critical"}', value: 1}]
      - expr: 'count(ALERTS)'
        eval_time: 17m
        exp_samples: [{labels: '{}', value: 1}]
  - name: RingriftServiceDown is quiet if the problem is brief
    interval: 15s
    input_series:
      - {series: 'ringrift_p2p_problem{job="ringrift",instance="a",problem="service_down"}', values: '1x0 0x20'}
    promql_expr_test:
      - expr: 'count_over_time(ALERTS{alertstate="firing"}[10m])'
        eval_time: 8m
        exp_samples: []
  - name: RingriftServiceNoFailover fires once for the cluster, and no other alert does
    interval: 15s
    input_series:
      - {series: 'ringrift_p2p_problem{job="ringrift",instance="a",problem="service_no_failover"}', values: '1x80'}
      - {series: 'ringrift_p2p_problem{job="ringrift",instance="b",problem="service_no_failover"}', values: '1x80'}
      - {series: 'ringrift_p2p_problem{job="ringrift",instance="c",problem="service_no_failover"}', values: '0x80'}
    promql_expr_test:
      - expr: 'ALERTS{alertstate="firing"}'
        eval_time: 6m
        exp_samples: [{labels: 'ALERTS{alertname="RingriftServiceNoFailover",alertstate="firing",job="ringrift",severity="warning"}', value: 1}]
      - expr: 'count(ALERTS)'
        eval_time: 17m
        exp_samples: [{labels: '{}', value: 1}]
  - name: RingriftServiceNoFailover is quiet if the problem is brief
    interval: 15s
    input_series:
      - {series: 'ringrift_p2p_problem{job="ringrift",instance="a",problem="service_no_failover"}', values: '1x16 0x20'}
    promql_expr_test:
      - expr: 'count_over_time(ALERTS{alertstate="firing"}[10m])'
        eval_time: 8m
        exp_samples: []
  - name: RingriftServiceUnreachable fires once for the cluster, and no other alert does
    interval: 15s
    input_series:
      - {series: 'ringrift_p2p_problem{job="ringrift",instance="a",problem="service_unreachable"}', values: '1x80'}
      - {series: 'ringrift_p2p_problem{job="ringrift",instance="b",problem="service_unreachable"}', values: '1x80'}
      - {series: 'ringrift_p2p_problem{job="ringrift",instance="c",problem="service_unreachable"}', values: '0x80'}
    promql_expr_test:
      - expr: 'ALERTS{alertstate="firing"}'
        eval_time: 2m
        exp_samples: [{labels: 'ALERTS{alertname="RingriftServiceUnreachable",alertstate="firing",job="ringrift",severity="warning"}', value: 1}]
      - expr: 'count(ALERTS)'
        eval_time: 17m
        exp_samples: [{labels: '{}', value: 1}]
  - name: RingriftServiceUnreachable is quiet if the problem is brief
    interval: 15s
    input_series:
      - {series: 'ringrift_p2p_problem{job="ringrift",instance="a",problem="service_unreachable"}', values: '1x2 0x20'}
    promql_expr_test:
      - expr: 'count_over_time(ALERTS{alertstate="firing"}[10m])'
        eval_time: 8m
        exp_samples: []
  - name: RingriftServiceClaimFailing fires once for the cluster, and no other alert does
    interval: 15s
    input_series:
      - {series: 'ringrift_p2p_problem{job="ringrift",instance="a",problem="service_claim_failing"}', values: '1x80'}
      - {series: 'ringrift_p2p_problem{job="ringrift",instance="b",problem="service_claim_failing"}', values: '1x80'}
      - {series: 'ringrift_p2p_problem{job="ringrift",instance="c",problem="service_claim_failing"}', values: '0x80'}
    promql_expr_test:
      - expr: 'ALERTS{alertstate="firing"}'
        eval_time: 2m
        exp_samples: [{labels: 'ALERTS{alertname="RingriftServiceClaimFailing",alertstate="firing",job="ringrift",severity="warning"}', value: 1}]
      - expr: 'count(ALERTS)'
        eval_time: 17m
        exp_samples: [{labels: '{}', value: 1}]
  - name: RingriftServiceClaimFailing is quiet if the problem is brief
    interval: 15s
    input_series:
      - {series: 'ringrift_p2p_problem{job="ringrift",instance="a",problem="service_claim_failing"}', values: '1x2 0x20'}
    promql_expr_test:
      - expr: 'count_over_time(ALERTS{alertstate="firing"}[10m])'
        eval_time: 8m
        exp_samples: []
  - name: RingriftServiceAddressLapsing fires once for the cluster, and no other alert does
    interval: 15s
    input_series:
      - {series: 'ringrift_p2p_problem{job="ringrift",instance="a",problem="service_address_lapsing"}', values: '1x80'}
      - {series: 'ringrift_p2p_problem{job="ringrift",instance="b",problem="service_address_lapsing"}', values: '1x80'}
      - {series: 'ringrift_p2p_problem{job="ringrift",instance="c",problem="service_address_lapsing"}', values: '0x80'}
    promql_expr_test:
      - expr: 'ALERTS{alertstate="firing"}'
        eval_time: 2m
        exp_samples: [{labels: 'ALERTS{alertname="RingriftServiceAddressLapsing",alertstate="firing",job="ringrift",severity="critical"}', value: 1}]
      - expr: 'count(ALERTS)'
        eval_time: 17m
        exp_samples: [{labels: '{}', value: 1}]
  - name: RingriftServiceAddressLapsing is quiet if the problem is brief
    interval: 15s
    input_series:
      - {series: 'ringrift_p2p_problem{job="ringrift",instance="a",problem="service_address_lapsing"}', values: '1x2 0x20'}
    promql_expr_test:
      - expr: 'count_over_time(ALERTS{alertstate="firing"}[10m])'
        eval_time: 8m
        exp_samples: []
  - name: RingriftServicePreferenceTied fires once for the cluster, and no other alert does
    interval: 15s
    input_series:
      - {series: 'ringrift_p2p_problem{job="ringrift",instance="a",problem="service_preference_tied"}', values: '1x80'}
      - {series: 'ringrift_p2p_problem{job="ringrift",instance="b",problem="service_preference_tied"}', values: '1x80'}
      - {series: 'ringrift_p2p_problem{job="ringrift",instance="c",problem="service_preference_tied"}', values: '0x80'}
    promql_expr_test:
      - expr: 'ALERTS{alertstate="firing"}'
        eval_time: 6m
        exp_samples: [{labels: 'ALERTS{alertname="RingriftServicePreferenceTied",alertstate="firing",job="ringrift",severity="warning"}', value: 1}]
      - expr: 'count(ALERTS)'
        eval_time: 17m
        exp_samples: [{labels: '{}', value: 1}]
  - name: RingriftServicePreferenceTied is quiet if the problem is brief
    interval: 15s
    input_series:
      - {series: 'ringrift_p2p_problem{job="ringrift",instance="a",problem="service_preference_tied"}', values: '1x16 0x20'}
    promql_expr_test:
      - expr: 'count_over_time(ALERTS{alertstate="firing"}[10m])'
        eval_time: 8m
        exp_samples: []
  - name: RingriftProgramFailing fires, and no other alert does
    interval: 15s
    input_series:
      - {series: 'ringrift_p2p_problem{job="ringrift",instance="a",problem="program_failing"}', values: '1x80'}
    promql_expr_test:
      - expr: 'ALERTS{alertstate="firing"}'
        eval_time: 17m
        exp_samples: [{labels: 'ALERTS{alertname="RingriftProgramFailing",alertstate="firing",job="ringrift",severity="critical"}', value: 1}]
  - name: RingriftProgramFailing fires for a service that is down at the start of each run
    interval: 15s
    input_series:
      - {series: 'ringrift_p2p_problem{job="ringrift",instance="a",problem="program_failing"}', values: '1x3 0x1 1x3 0x1 1x3'}
      - {series: 'ringrift_p2p_problem{job="ringrift",instance="a",problem="service_down"}', values: '0x3 1x1 0x3 1x1 0x3'}
    promql_expr_test:
      - expr: 'ALERTS{alertstate="firing"}'
        eval_time: 3m
        exp_samples: [{labels: 'ALERTS{alertname="RingriftProgramFailing",alertstate="firing",job="ringrift",severity="critical"}', value: 1}]
  - name: RingriftProblem fires for a program that keeps recovering and failing again
    interval: 1m
    input_series:
      - {series: 'ringrift_p2p_problem{job="ringrift",instance="a",problem="program_failing"}', values: '1 0 1 0 1 0 1 0 1 0 1 0 1 0 1 0 1 0 1 0'}
    promql_expr_test:
      - expr: 'ALERTS{alertstate="firing"}'
        eval_time: 17m
        exp_samples: [{labels: 'ALERTS{alertname="RingriftProblem",alertstate="firing",job="ringrift",problem="program_failing",severity="warning"}', value: 1}]
  - name: RingriftProgramFailing is quiet after a brief outage of a dependency
    interval: 15s
    input_series:
      - {series: 'ringrift_p2p_problem{job="ringrift",instance="a",problem="program_failing"}', values: '1x4 0x40'}
    promql_expr_test:
      - expr: 'count_over_time(ALERTS{alertname="RingriftProgramFailing",alertstate="firing"}[10m])'
        eval_time: 8m
        exp_samples: []
  - name: RingriftServiceAddressesDiffer fires once for the cluster, and no other alert does
    interval: 15s
    input_series:
      - {series: 'ringrift_p2p_problem{job="ringrift",instance="a",problem="service_addresses_differ"}', values: '1x80'}
      - {series: 'ringrift_p2p_problem{job="ringrift",instance="b",problem="service_addresses_differ"}', values: '1x80'}
      - {series: 'ringrift_p2p_problem{job="ringrift",instance="c",problem="service_addresses_differ"}', values: '0x80'}
    promql_expr_test:
      - expr: 'ALERTS{alertstate="firing"}'
        eval_time: 6m
        exp_samples: [{labels: 'ALERTS{alertname="RingriftServiceAddressesDiffer",alertstate="firing",job="ringrift",severity="warning"}', value: 1}]
      - expr: 'count(ALERTS)'
        eval_time: 17m
        exp_samples: [{labels: '{}', value: 1}]
  - name: RingriftServiceAddressesDiffer is quiet if the problem is brief
    interval: 15s
    input_series:
      - {series: 'ringrift_p2p_problem{job="ringrift",instance="a",problem="service_addresses_differ"}', values: '1x16 0x20'}
    promql_expr_test:
      - expr: 'count_over_time(ALERTS{alertstate="firing"}[10m])'
        eval_time: 8m
        exp_samples: []
  - name: RingriftServiceAddressShared fires once for the cluster, and no other alert does
    interval: 15s
    input_series:
      - {series: 'ringrift_p2p_problem{job="ringrift",instance="a",problem="service_address_shared"}', values: '1x80'}
      - {series: 'ringrift_p2p_problem{job="ringrift",instance="b",problem="service_address_shared"}', values: '1x80'}
      - {series: 'ringrift_p2p_problem{job="ringrift",instance="c",problem="service_address_shared"}', values: '0x80'}
    promql_expr_test:
      - expr: 'ALERTS{alertstate="firing"}'
        eval_time: 2m
        exp_samples: [{labels: 'ALERTS{alertname="RingriftServiceAddressShared",alertstate="firing",job="ringrift",severity="warning"}', value: 1}]
      - expr: 'count(ALERTS)'
        eval_time: 17m
        exp_samples: [{labels: '{}', value: 1}]
  - name: RingriftServiceAddressShared is quiet if the problem is brief
    interval: 15s
    input_series:
      - {series: 'ringrift_p2p_problem{job="ringrift",instance="a",problem="service_address_shared"}', values: '1x2 0x20'}
    promql_expr_test:
      - expr: 'count_over_time(ALERTS{alertstate="firing"}[10m])'
        eval_time: 8m
        exp_samples: []
  - name: RingriftCommitsStalled fires once for the cluster, and no other alert does
    interval: 15s
    input_series:
      - {series: 'ringrift_p2p_problem{job="ringrift",instance="a",problem="commits_stalled"}', values: '1x80'}
      - {series: 'ringrift_p2p_problem{job="ringrift",instance="b",problem="commits_stalled"}', values: '1x80'}
      - {series: 'ringrift_p2p_problem{job="ringrift",instance="c",problem="commits_stalled"}', values: '0x80'}
    promql_expr_test:
      - expr: 'ALERTS{alertstate="firing"}'
        eval_time: 1m
        exp_samples: [{labels: 'ALERTS{alertname="RingriftCommitsStalled",alertstate="firing",job="ringrift",severity="critical"}', value: 1}]
      - expr: 'count(ALERTS)'
        eval_time: 17m
        exp_samples: [{labels: '{}', value: 1}]
  - name: RingriftCommitsStalled is quiet after a repair
    interval: 15s
    input_series:
      - {series: 'ringrift_p2p_problem{job="ringrift",instance="a",problem="commits_stalled"}', values: '1x2 0x20'}
    promql_expr_test:
      - expr: 'ALERTS{alertname="RingriftCommitsStalled"}'
        eval_time: 1m
        exp_samples: []
  - name: RingriftLocksQuarantined fires once for the cluster, and no other alert does
    interval: 15s
    input_series:
      - {series: 'ringrift_p2p_problem{job="ringrift",instance="a",problem="locks_quarantined"}', values: '1x80'}
      - {series: 'ringrift_p2p_problem{job="ringrift",instance="b",problem="locks_quarantined"}', values: '1x80'}
      - {series: 'ringrift_p2p_problem{job="ringrift",instance="c",problem="locks_quarantined"}', values: '0x80'}
    promql_expr_test:
      - expr: 'ALERTS{alertstate="firing"}'
        eval_time: 2m
        exp_samples: [{labels: 'ALERTS{alertname="RingriftLocksQuarantined",alertstate="firing",job="ringrift",severity="critical"}', value: 1}]
      - expr: 'count(ALERTS)'
        eval_time: 17m
        exp_samples: [{labels: '{}', value: 1}]
  - name: RingriftLocksQuarantined is quiet after a repair
    interval: 15s
    input_series:
      - {series: 'ringrift_p2p_problem{job="ringrift",instance="a",problem="locks_quarantined"}', values: '1x4 0x20'}
    promql_expr_test:
      - expr: 'ALERTS{alertname="RingriftLocksQuarantined"}'
        eval_time: 2m
        exp_samples: []
  - name: RingriftVoterCannotTakeOver fires once for the cluster, and no other alert does
    interval: 15s
    input_series:
      - {series: 'ringrift_p2p_problem{job="ringrift",instance="a",problem="cannot_take_over"}', values: '1x80'}
      - {series: 'ringrift_p2p_problem{job="ringrift",instance="b",problem="cannot_take_over"}', values: '1x80'}
      - {series: 'ringrift_p2p_problem{job="ringrift",instance="c",problem="cannot_take_over"}', values: '0x80'}
    promql_expr_test:
      - expr: 'ALERTS{alertstate="firing"}'
        eval_time: 6m
        exp_samples: [{labels: 'ALERTS{alertname="RingriftVoterCannotTakeOver",alertstate="firing",job="ringrift",severity="warning"}', value: 1}]
      - expr: 'count(ALERTS)'
        eval_time: 17m
        exp_samples: [{labels: '{}', value: 1}]
  - name: RingriftVoterCannotTakeOver is quiet after a repair
    interval: 15s
    input_series:
      - {series: 'ringrift_p2p_problem{job="ringrift",instance="a",problem="cannot_take_over"}', values: '1x20 0x20'}
    promql_expr_test:
      - expr: 'ALERTS{alertname="RingriftVoterCannotTakeOver"}'
        eval_time: 6m
        exp_samples: []
  - name: RingriftJobHistoryFull fires once for the cluster, and no other alert does
    interval: 15s
    input_series:
      - {series: 'ringrift_p2p_problem{job="ringrift",instance="a",problem="job_history_full"}', values: '1x80'}
      - {series: 'ringrift_p2p_problem{job="ringrift",instance="b",problem="job_history_full"}', values: '1x80'}
      - {series: 'ringrift_p2p_problem{job="ringrift",instance="c",problem="job_history_full"}', values: '0x80'}
    promql_expr_test:
      - expr: 'ALERTS{alertstate="firing"}'
        eval_time: 6m
        exp_samples: [{labels: 'ALERTS{alertname="RingriftJobHistoryFull",alertstate="firing",job="ringrift",severity="warning"}', value: 1}]
      - expr: 'count(ALERTS)'
        eval_time: 17m
        exp_samples: [{labels: '{}', value: 1}]
  - name: RingriftJobHistoryFull is quiet after a repair
    interval: 15s
    input_series:
      - {series: 'ringrift_p2p_problem{job="ringrift",instance="a",problem="job_history_full"}', values: '1x20 0x20'}
    promql_expr_test:
      - expr: 'ALERTS{alertname="RingriftJobHistoryFull"}'
        eval_time: 6m
        exp_samples: []
  - name: RingriftSummaryMissing fires once for the cluster, and no other alert does
    interval: 15s
    input_series:
      - {series: 'ringrift_p2p_problem{job="ringrift",instance="a",problem="summary_missing"}', values: '1x80'}
      - {series: 'ringrift_p2p_problem{job="ringrift",instance="b",problem="summary_missing"}', values: '1x80'}
      - {series: 'ringrift_p2p_problem{job="ringrift",instance="c",problem="summary_missing"}', values: '0x80'}
    promql_expr_test:
      - expr: 'ALERTS{alertstate="firing"}'
        eval_time: 6m
        exp_samples: [{labels: 'ALERTS{alertname="RingriftSummaryMissing",alertstate="firing",job="ringrift",severity="warning"}', value: 1}]
      - expr: 'count(ALERTS)'
        eval_time: 17m
        exp_samples: [{labels: '{}', value: 1}]
  - name: RingriftSummaryMissing is quiet after a repair
    interval: 15s
    input_series:
      - {series: 'ringrift_p2p_problem{job="ringrift",instance="a",problem="summary_missing"}', values: '1x20 0x20'}
    promql_expr_test:
      - expr: 'ALERTS{alertname="RingriftSummaryMissing"}'
        eval_time: 6m
        exp_samples: []
  - name: RingriftProblem is quiet about a failed job, which has its own alert, and about an incomplete summary
    interval: 15s
    input_series:
      - {series: 'ringrift_p2p_problem{job="ringrift",instance="a",problem="job_failed"}', values: '1x80'}
      - {series: 'ringrift_p2p_problem{job="ringrift",instance="a",problem="summary_incomplete"}', values: '1x80'}
    promql_expr_test:
      - expr: 'ALERTS'
        eval_time: 17m
        exp_samples: []
  - name: RingriftTailscaleKeyExpiring fires
    interval: 15s
    input_series:
      - {series: 'ringrift_p2p_tailscale_key_expiry_timestamp_seconds{job="ringrift",instance="a"}', values: '1123200x20'}
    promql_expr_test:
      - expr: 'ALERTS{alertname="RingriftTailscaleKeyExpiring",alertstate="firing"}'
        eval_time: 2m
        exp_samples: [{labels: 'ALERTS{alertname="RingriftTailscaleKeyExpiring",alertstate="firing",job="ringrift",instance="a",severity="warning"}', value: 1}]
  - name: RingriftTailscaleKeyExpiring is quiet with 15 days left, or without expiry
    interval: 15s
    input_series:
      - {series: 'ringrift_p2p_tailscale_key_expiry_timestamp_seconds{job="ringrift",instance="a"}', values: '1296000x20'}
      - {series: 'ringrift_p2p_tailscale_key_expiry_timestamp_seconds{job="ringrift",instance="b"}', values: '0x20'}
    promql_expr_test:
      - expr: 'ALERTS{alertname="RingriftTailscaleKeyExpiring",alertstate="firing"}'
        eval_time: 2m
        exp_samples: []
