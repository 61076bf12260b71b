# Alert rules for Prometheus 2.42 or later. They expect the job to be named `ashlar`. A rule that uses `ashlar_health_check` is
# silent while its check is muted. `runbook` is a page of Ashlar's manual.
groups:
  - name: ashlar
    rules:
      # Volumes that are not attached fail over last, which can take minutes in a large zone.
      - alert: AshlarVolumesStuck
        expr: |
          max by (zone) (ashlar_volumes_stuck) > 0
          and on (zone) ashlar_health_check{code="ZONE_CHUNKS_STUCK"} > 0
          and on (zone) (ashlar_volumes_stuck_attached > 0 or min by (zone) (min_over_time(ashlar_volumes_stuck[5m])) > 0)
        for: 30s
        # A new leader needs a few seconds to find them again.
        keep_firing_for: 30s
        labels: {severity: page}
        annotations:
          summary: "Writes block on {{ $value }} volumes in zone {{ $labels.zone }}"
          runbook: docs/operate/rebuilds.md#missing-replicas

      # Nodes and a day of history name the zones whose members are all down.
      - alert: AshlarNoLeader
        expr: |
          group by (zone) (last_over_time(ashlar_raft_is_leader[1d]) or ashlar_node_has_control_plane)
          unless on (zone) ashlar_raft_is_leader == 1
        for: 30s
        labels: {severity: page}
        annotations:
          summary: "Zone {{ $labels.zone }} has no leader, so nothing can fail over"
          runbook: docs/operate/members.md#members-of-the-control-plane

      # By zone and API, so that calls that work cannot hide those that do not.
      - alert: AshlarApiFailing
        expr: |
          sum by (zone, api) (increase(ashlar_api_calls_total{outcome=~"failed|shed"}[1m])) >= 3
          and sum by (zone, api) (increase(ashlar_api_calls_total{outcome=~"failed|shed"}[1m]))
            > 20 * sum by (zone, api) (increase(ashlar_api_calls_total{outcome="ok"}[1m]))
          and sum by (zone, api) (increase(ashlar_api_calls_total{outcome="ok"}[1m])) < 3
          unless on (zone) last_over_time(ALERTS{alertname="AshlarNoLeader", alertstate="firing"}[1m])
        for: 30s
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.api }} fails in zone {{ $labels.zone }}; ashlar_api_errors_total has the reasons"
          runbook: docs/reference/errors.md#error-reasons

      - alert: AshlarClientBlocked
        expr: |
          group by (instance, zone, volume, name) (
            ashlar_client_oldest_request_seconds > 10 or ashlar_client_up == 0 or ashlar_client_fenced == 1)
        for: 30s
        labels: {severity: page}
        annotations:
          summary: "Volume {{ $labels.name }} does not serve its programs on {{ $labels.instance }}"
          runbook: docs/operate/monitoring.md#is-my-volume-impaired

      - alert: AshlarCheckFailing
        expr: max by (zone, code) (ashlar_health_check{code!="ZONE_CHUNKS_STUCK"}) == 2
        for: 1m
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.code }} fails in zone {{ $labels.zone }}; `ashlar health` has the remedy"
          runbook: docs/reference/health-checks.md#health-checks

      - alert: AshlarNodeDown
        expr: max by (zone, node) (ashlar_node_up) == 0 and on (zone) ashlar_health_check{code="ZONE_NODES_UP"} > 0
        for: 1m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.node }} of zone {{ $labels.zone }} is down"
          runbook: docs/operate/nodes.md#nodes-and-disks

      - alert: AshlarMemberDown
        expr: max by (zone) (ashlar_health_check{code="ZONE_MEMBERS"}) > 0
        for: 1m
        labels: {severity: ticket}
        annotations:
          summary: "The control plane of zone {{ $labels.zone }} lacks a member"
          runbook: docs/operate/members.md#members-of-the-control-plane

      - alert: AshlarStoreFailed
        expr: max by (zone) (ashlar_health_check{code="ZONE_STORES"}) > 0
        for: 1m
        labels: {severity: ticket}
        annotations:
          summary: "A disk has failed in zone {{ $labels.zone }}; `ashlar health` names it"
          runbook: docs/operate/nodes.md#failed-and-wrong-folders

      # Each peer sees one bad path, but only the node that is at fault sees most of its paths fail.
      - alert: AshlarNetworkImpaired
        expr: |
          sum by (zone, process, network) (ashlar_network_peers{state!="up"})
            > sum by (zone, process, network) (ashlar_network_peers{state="up"})
          and on (zone, process) sum by (zone, process) (ashlar_network_peers{state="down"})
            < 2 * max by (zone, process) (ashlar_network_peers{state="down"}) or
          sum by (zone, process, network) (ashlar_network_peers{state="poor"})
            > sum by (zone, process, network) (ashlar_network_peers{state="up"})
        for: 1m
        labels: {severity: ticket}
        annotations:
          summary: "The {{ $labels.network }} network of {{ $labels.process }} in zone {{ $labels.zone }} is down or poor"
          runbook: docs/operate/networks.md

      - alert: AshlarShedding
        expr: sum by (zone) (increase(ashlar_admission_shed_total[1m])) > 0
        for: 2m
        labels: {severity: ticket}
        annotations:
          summary: "Zone {{ $labels.zone }} sheds calls; `ashlar zone load` shows whose"
          runbook: docs/operate/overload.md#throttles

      - alert: AshlarSnapshotOverdue
        expr: max by (zone, schedule) (ashlar_snapshot_age_seconds > 2 * ashlar_snapshot_interval_seconds + 600)
        for: 2m
        labels: {severity: ticket}
        annotations:
          summary: "Schedule {{ $labels.schedule }} of zone {{ $labels.zone }} has missed its snapshots"
          runbook: docs/operate/background-work.md#dead-letters

      # `health` counts this as a risk, which raises no check. A volume whose schedule fails raises the alert above.
      - alert: AshlarVolumesWithoutBackup
        expr: max by (zone) (ashlar_volumes_unscheduled) > 0
        for: 1h
        labels: {severity: ticket}
        annotations:
          summary: "No schedule backs up {{ $value }} volumes of zone {{ $labels.zone }}; `ashlar health` has the remedy"
          runbook: docs/operate/background-work.md#schedules

      - alert: AshlarNotScraped
        expr: up{job="ashlar"} == 0 or ashlar_node_sample_age_seconds > 30
        for: 2m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} gives no current metrics"
          runbook: docs/operate/monitoring.md#metrics

      - alert: AshlarCheckWarning
        expr: max by (zone, code) (ashlar_health_check{code!~"ZONE_(NODES_UP|MEMBERS|STORES)"}) == 1
        for: 15m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.code }} warns in zone {{ $labels.zone }}; `ashlar health` has the remedy"
          runbook: docs/reference/health-checks.md#health-checks
