# For `promtool test rules`. Each fault lasts from minute 2 to minute 22, and raises its alert and no other.
rule_files: [alerts.yml]
evaluation_interval: 15s
tests:
  - name: blocked writes page, and idle volumes that fail over slowly do not
    interval: 15s
    input_series:
      - {series: 'ashlar_volumes_stuck{zone="a"}', values: 0x7 2x79 0x40}
      - {series: 'ashlar_volumes_stuck_attached{zone="a"}', values: 0x7 1x79 0x40}
      - {series: 'ashlar_volumes_stuck{zone="idle"}', values: 0x7 900x11 0x108}
      - {series: 'ashlar_health_check{zone="idle",code="ZONE_CHUNKS_STUCK"}', values: 0x7 2x11 0x108}
      - {series: 'ashlar_health_check{zone="a",code="ZONE_CHUNKS_STUCK"}', values: 0x7 2x79 0x40}
    promql_expr_test:
      - {eval_time: 2m, expr: 'ALERTS{alertstate="firing"}'}
      - eval_time: 3m
        expr: 'ALERTS{alertstate="firing"}'
        exp_samples:
          - {value: 1, labels: 'ALERTS{alertname="AshlarVolumesStuck",alertstate="firing",severity="page",zone="a"}'}
      - {eval_time: 25m, expr: 'ALERTS{alertstate="firing"}'}

  - name: a zone without a leader pages once, and its neighbour does not
    interval: 15s
    input_series:
      - {series: 'ashlar_api_calls_total{zone="a",api="GetVolume",outcome="failed"}', values: 0x8 9+9x79 720x40}
      - {series: 'ashlar_api_calls_total{zone="a",api="GetVolume",outcome="ok"}', values: 0x128}
      - {series: 'ashlar_raft_is_leader{zone="a"}', values: 1x7 stale _x79 1x40}
      - {series: 'ashlar_raft_is_leader{zone="b"}', values: 1x128}
    promql_expr_test:
      - {eval_time: 2m, expr: 'ALERTS{alertstate="firing"}'}
      - eval_time: 4m
        expr: 'ALERTS{alertstate="firing"}'
        exp_samples:
          - {value: 1, labels: 'ALERTS{alertname="AshlarNoLeader",alertstate="firing",severity="page",zone="a"}'}
      - {eval_time: 25m, expr: 'ALERTS{alertstate="firing"}'}

  - name: an API that is 1 % of the calls pages within two minutes of failing
    interval: 15s
    input_series:
      - {series: 'ashlar_api_calls_total{zone="a",api="AttachVolume",outcome="ok"}', values: 0+15x8 120x79 135+15x40}
      - {series: 'ashlar_api_calls_total{zone="a",api="AttachVolume",outcome="failed"}', values: 0x8 15+15x79 1200x40}
      - {series: 'ashlar_api_calls_total{zone="a",api="GetVolume",outcome="ok"}', values: 0+1485x129}
      - {series: 'ashlar_api_calls_total{zone="a",api="GetVolume",outcome="failed"}', values: 0+1x129}
      - {series: 'ashlar_api_calls_total{zone="b",api="AttachVolume",outcome="ok"}', values: 0+15x129}
    promql_expr_test:
      - {eval_time: 2m, expr: 'ALERTS{alertstate="firing"}'}
      - eval_time: 4m
        expr: 'ALERTS{alertstate="firing"}'
        exp_samples:
          - {value: 1, labels: 'ALERTS{alertname="AshlarApiFailing",alertstate="firing",severity="page",api="AttachVolume",zone="a"}'}
      - {eval_time: 25m, expr: 'ALERTS{alertstate="firing"}'}

  - name: a client that waits pages
    interval: 15s
    input_series:
      - {series: 'ashlar_client_oldest_request_seconds{zone="a",name="db"}', values: 0x7 20x79 0x40}
    promql_expr_test:
      - {eval_time: 2m, expr: 'ALERTS{alertstate="firing"}'}
      - eval_time: 3m
        expr: 'ALERTS{alertstate="firing"}'
        exp_samples:
          - {value: 1, labels: 'ALERTS{alertname="AshlarClientBlocked",alertstate="firing",severity="page",name="db",zone="a"}'}
      - {eval_time: 25m, expr: 'ALERTS{alertstate="firing"}'}

  - name: a full disk pages
    interval: 15s
    input_series:
      - {series: 'ashlar_health_check{zone="a",code="ZONE_ROOM"}', values: 0x7 2x79 0x40}
    promql_expr_test:
      - {eval_time: 2m, expr: 'ALERTS{alertstate="firing"}'}
      - eval_time: 4m
        expr: 'ALERTS{alertstate="firing"}'
        exp_samples:
          - {value: 1, labels: 'ALERTS{alertname="AshlarCheckFailing",alertstate="firing",severity="page",code="ZONE_ROOM",zone="a"}'}
      - {eval_time: 25m, expr: 'ALERTS{alertstate="firing"}'}

  - name: a dead node is named, unless its check is muted
    interval: 15s
    input_series:
      - {series: 'ashlar_node_up{zone="a",node="node-1"}', values: 1x7 0x79 1x40}
      - {series: 'ashlar_health_check{zone="a",code="ZONE_NODES_UP"}', values: 0x7 1x79 0x40}
      - {series: 'ashlar_node_up{zone="b",node="node-1"}', values: 0x128}
      - {series: 'ashlar_health_check{zone="b",code="ZONE_NODES_UP"}', values: 0x128}
    promql_expr_test:
      - {eval_time: 2m, expr: 'ALERTS{alertstate="firing"}'}
      - eval_time: 4m
        expr: 'ALERTS{alertstate="firing"}'
        exp_samples:
          - {value: 1, labels: 'ALERTS{alertname="AshlarNodeDown",alertstate="firing",severity="ticket",node="node-1",zone="a"}'}
      - {eval_time: 25m, expr: 'ALERTS{alertstate="firing"}'}

  - name: a lost member
    interval: 15s
    input_series:
      - {series: 'ashlar_health_check{zone="a",code="ZONE_MEMBERS"}', values: 0x7 1x79 0x40}
    promql_expr_test:
      - {eval_time: 2m, expr: 'ALERTS{alertstate="firing"}'}
      - eval_time: 4m
        expr: 'ALERTS{alertstate="firing"}'
        exp_samples:
          - {value: 1, labels: 'ALERTS{alertname="AshlarMemberDown",alertstate="firing",severity="ticket",zone="a"}'}
      - {eval_time: 25m, expr: 'ALERTS{alertstate="firing"}'}

  - name: a failed disk
    interval: 15s
    input_series:
      - {series: 'ashlar_health_check{zone="a",code="ZONE_STORES"}', values: 0x7 1x79 0x40}
    promql_expr_test:
      - {eval_time: 2m, expr: 'ALERTS{alertstate="firing"}'}
      - eval_time: 4m
        expr: 'ALERTS{alertstate="firing"}'
        exp_samples:
          - {value: 1, labels: 'ALERTS{alertname="AshlarStoreFailed",alertstate="firing",severity="ticket",zone="a"}'}
      - {eval_time: 25m, expr: 'ALERTS{alertstate="firing"}'}

  - name: a cut network names its node; not its peer, nor a node whose peers are dead
    interval: 15s
    input_series:
      - {series: 'ashlar_network_peers{zone="a",process="node-1",network="replication",state="up"}', values: 3x7 0x79 3x40}
      - {series: 'ashlar_network_peers{zone="a",process="node-1",network="replication",state="down"}', values: 0x7 3x79 0x40}
      - {series: 'ashlar_network_peers{zone="a",process="node-1",network="primary",state="down"}', values: 0x128}
      - {series: 'ashlar_network_peers{zone="a",process="node-2",network="replication",state="up"}', values: 3x7 2x79 3x40}
      - {series: 'ashlar_network_peers{zone="a",process="node-2",network="replication",state="down"}', values: 0x7 1x79 0x40}
      - {series: 'ashlar_network_peers{zone="a",process="node-3",network="replication",state="up"}', values: 1x128}
      - {series: 'ashlar_network_peers{zone="a",process="node-3",network="replication",state="down"}', values: 2x128}
      - {series: 'ashlar_network_peers{zone="a",process="node-3",network="primary",state="up"}', values: 1x128}
      - {series: 'ashlar_network_peers{zone="a",process="node-3",network="primary",state="down"}', values: 2x128}
    promql_expr_test:
      - {eval_time: 2m, expr: 'ALERTS{alertstate="firing"}'}
      - eval_time: 4m
        expr: 'ALERTS{alertstate="firing"}'
        exp_samples:
          - {value: 1, labels: 'ALERTS{alertname="AshlarNetworkImpaired",alertstate="firing",severity="ticket",network="replication",process="node-1",zone="a"}'}
      - {eval_time: 25m, expr: 'ALERTS{alertstate="firing"}'}

  - name: lasting overload
    interval: 15s
    input_series:
      - {series: 'ashlar_admission_shed_total{zone="a"}', values: 0x8 9+9x79 720x40}
    promql_expr_test:
      - {eval_time: 2m, expr: 'ALERTS{alertstate="firing"}'}
      - eval_time: 5m
        expr: 'ALERTS{alertstate="firing"}'
        exp_samples:
          - {value: 1, labels: 'ALERTS{alertname="AshlarShedding",alertstate="firing",severity="ticket",zone="a"}'}
      - {eval_time: 25m, expr: 'ALERTS{alertstate="firing"}'}

  - name: missed snapshots
    interval: 15s
    input_series:
      - {series: 'ashlar_snapshot_age_seconds{zone="a",schedule="db"}', values: 7000x7 8000x79 7000x40}
      - {series: 'ashlar_snapshot_interval_seconds{zone="a",schedule="db"}', values: 3600x128}
    promql_expr_test:
      - {eval_time: 2m, expr: 'ALERTS{alertstate="firing"}'}
      - eval_time: 5m
        expr: 'ALERTS{alertstate="firing"}'
        exp_samples:
          - {value: 1, labels: 'ALERTS{alertname="AshlarSnapshotOverdue",alertstate="firing",severity="ticket",schedule="db",zone="a"}'}
      - {eval_time: 25m, expr: 'ALERTS{alertstate="firing"}'}

  - name: a volume that no schedule backs up
    interval: 1m
    input_series:
      - {series: 'ashlar_volumes_unscheduled{zone="a"}', values: 0x4 2x69 0x20}
    promql_expr_test:
      - {eval_time: 60m, expr: 'ALERTS{alertstate="firing"}'}
      - eval_time: 70m
        expr: 'ALERTS{alertstate="firing"}'
        exp_samples:
          - {value: 1, labels: 'ALERTS{alertname="AshlarVolumesWithoutBackup",alertstate="firing",severity="ticket",zone="a"}'}
      - {eval_time: 80m, expr: 'ALERTS{alertstate="firing"}'}

  - name: a process that is not scraped
    interval: 15s
    input_series:
      - {series: 'up{job="ashlar"}', values: 1x7 0x79 1x40}
    promql_expr_test:
      - {eval_time: 2m, expr: 'ALERTS{alertstate="firing"}'}
      - eval_time: 5m
        expr: 'ALERTS{alertstate="firing"}'
        exp_samples:
          - {value: 1, labels: 'ALERTS{alertname="AshlarNotScraped",alertstate="firing",severity="ticket",job="ashlar"}'}
      - {eval_time: 25m, expr: 'ALERTS{alertstate="firing"}'}

  - name: a warning that lasts
    interval: 15s
    input_series:
      - {series: 'ashlar_health_check{zone="a",code="ZONE_HEADROOM"}', values: 0x7 1x79 0x40}
    promql_expr_test:
      - {eval_time: 2m, expr: 'ALERTS{alertstate="firing"}'}
      - eval_time: 18m
        expr: 'ALERTS{alertstate="firing"}'
        exp_samples:
          - {value: 1, labels: 'ALERTS{alertname="AshlarCheckWarning",alertstate="firing",severity="ticket",code="ZONE_HEADROOM",zone="a"}'}
      - {eval_time: 25m, expr: 'ALERTS{alertstate="firing"}'}
