{{- if and (include "ashlar.cluster" .) .Values.cluster.prometheusOperator }}
{{- $labels := toJson (.Values.cluster.prometheusLabels | default dict) }}
{{- $secret := printf "%s-viewer" .Release.Name }}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ .Release.Name }}
  labels: {{ $labels }}
spec:
  selector:
    matchExpressions:
      - {key: app, operator: In, values: [{{ .Release.Name }}-storage, {{ .Release.Name }}-node]}
  podMetricsEndpoints:
    {{- range $port := list "console" "node-metrics" "client-metrics" }}
    - port: {{ $port }}
      interval: 15s
      scheme: https
      tlsConfig:
        ca: {secret: {name: {{ $secret }}, key: ca.crt}}
        cert: {secret: {name: {{ $secret }}, key: tls.crt}}
        keySecret: {name: {{ $secret }}, key: tls.key}
        # Every certificate of the zone has this name, whatever its host's address is by now.
        serverName: localhost
      relabelings:
        # The alert rules expect this name.
        - {targetLabel: job, replacement: ashlar}
        {{- if eq $port "console" }}
        - {action: keep, sourceLabels: [__meta_kubernetes_pod_label_ashlar_dev_member], regex: "true"}
        {{- end }}
    {{- end }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ .Release.Name }}
  labels: {{ $labels }}
spec:
  {{- .Files.Get "files/alerts.yml" | trim | nindent 2 }}
{{- end }}
