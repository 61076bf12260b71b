{{- /* Refuses values with which the pods would run, but not safely. */}}
{{- if include "ashlar.cluster" . }}
{{- $cluster := .Values.cluster }}
{{- $keys := list "enabled" "nodeSelector" "tolerations" "initialNodes" "dataDir" "drives" "capacity" "primaryNetwork" "replicationNetwork" "resources" "healthMonitor" "prometheusOperator" "prometheusLabels" }}
{{- range $key, $_ := $cluster }}
{{- if not (has $key $keys) }}{{ fail (printf "cluster.%s is not a value of this chart, which has %s" $key (join ", " $keys)) }}{{ end }}
{{- end }}
{{- if or .Values.endpoint .Values.project }}
{{- fail "endpoint and project are for a zone outside Kubernetes, and cluster.enabled runs a new zone: give only one of the two" }}
{{- end }}
{{- if lt (int $cluster.initialNodes) 1 }}{{ fail "cluster.initialNodes must be a number from 1" }}{{ end }}
{{- if not (kindIs "slice" ($cluster.drives | default list)) }}{{ fail "cluster.drives must be a list, such as {/mnt/disk-1}" }}{{ end }}
{{- $folders := concat (list .Values.kubeletDir $cluster.dataDir) ($cluster.drives | default list) }}
{{- range $folders }}
{{- if or (not (isAbs (toString .))) (ne (clean (toString .)) .) (eq . "/") }}
{{- fail (printf "%q must be the full path of a folder, without a slash at its end" (toString .)) }}
{{- end }}
{{- end }}
{{- if ne (len (uniq $folders)) (len $folders) }}{{ fail "kubeletDir, cluster.dataDir and each of cluster.drives must be different folders" }}{{ end }}
{{- if hasPrefix (printf "%s/" .Values.kubeletDir) $cluster.dataDir }}{{ fail "cluster.dataDir must not be inside kubeletDir" }}{{ end }}
{{- range $cluster.tolerations }}
{{- if or (not .key) (eq (toString .key) "node.kubernetes.io/unschedulable") }}
{{- fail "each of cluster.tolerations needs the key of a taint: a guard pod that tolerates a cordoned node would let every drain pass" }}
{{- end }}
{{- end }}
{{- end }}
