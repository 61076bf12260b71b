{{- /* Refuses values with which the pods would run, but not safely. */}}
{{- define "ashlar.checks" }}
{{- $cluster := .Values.cluster }}
{{- $keys := list "enabled" "nodeSelector" "tolerations" "initialNodes" "dataDir" "drives" "capacity" "primaryNetwork" "replicationNetwork" "resources" "healthMonitor" "prometheusOperator" "prometheusLabels" }}
{{- range $key, $_ := $cluster }}
{{- if not (has $key $keys) }}{{ fail (printf "cluster.%s is not a value of this chart, which has %s" $key (join ", " $keys)) }}{{ end }}
{{- end }}
{{- range $keys }}
{{- if and (hasKey $.Values .) (not (has . (list "nodeSelector" "capacity"))) }}{{ fail (printf "%s is not a value of this chart: write cluster.%s" . .) }}{{ end }}
{{- end }}
{{- if not (has (toString .Values.capacity) (list "true" "false" "<nil>")) }}{{ fail "capacity is true or false. The space of a drive is cluster.capacity" }}{{ end }}
{{- if and $cluster.capacity (not (regexMatch "^([0-9]+ ?[GT]iB|[0-9]{3,} ?MiB|[0-9]{9,})$" (toJson $cluster.capacity | trimAll "\""))) }}
{{- fail "cluster.capacity must be a size from 100MiB, such as 500GiB" }}
{{- end }}
{{- range list "primaryNetwork" "replicationNetwork" }}
{{- if and (get $cluster .) (not (regexMatch "^[0-9a-fA-F:.]+/[0-9]+$" (toString (get $cluster .)))) }}
{{- fail (printf "cluster.%s must be a network, such as 10.2.0.0/24" .) }}
{{- end }}
{{- end }}
{{- if or .Values.endpoint .Values.project }}
{{- fail "endpoint and project are for a zone outside Kubernetes, and cluster.enabled runs a new zone: give only one of the two" }}
{{- end }}
{{- if lt (int $cluster.initialNodes) 1 }}{{ fail "cluster.initialNodes must be a number from 1" }}{{ end }}
{{- if not (kindIs "slice" ($cluster.drives | default list)) }}{{ fail "cluster.drives must be a list, such as {/mnt/disk-1}" }}{{ end }}
{{- $folders := concat (list .Values.kubeletDir $cluster.dataDir) ($cluster.drives | default list) }}
{{- range $folders }}
{{- if hasPrefix "/dev/" (toString .) }}{{ fail (printf "%s is a device: give it a file system, mount that, and name the mount point" .) }}{{ end }}
{{- if or (not (isAbs (toString .))) (ne (clean (toString .)) .) (eq . "/") }}
{{- fail (printf "%q must be the full path of a folder, without a slash at its end" (toString .)) }}
{{- end }}
{{- end }}
{{- if ne (len (uniq $folders)) (len $folders) }}{{ fail "kubeletDir, cluster.dataDir and each of cluster.drives must be different folders" }}{{ end }}
{{- if hasPrefix (printf "%s/" .Values.kubeletDir) $cluster.dataDir }}{{ fail "cluster.dataDir must not be inside kubeletDir" }}{{ end }}
{{- /* A `helm upgrade` that leaves the user's values out falls back to the defaults. `helm template` finds nothing here. */}}
{{- $registry := lookup "v1" "Secret" .Release.Namespace (printf "%s-zone" .Release.Name) }}
{{- $dataDir := dig "metadata" "annotations" "ashlar.dev/data-dir" $cluster.dataDir $registry }}
{{- if and (dig "data" "installation" "" $registry) (ne $dataDir $cluster.dataDir) }}
{{- fail (printf "cluster.dataDir cannot change, because the zone's data is in %s. Give that value again" $dataDir) }}
{{- end }}
{{- /* Kubernetes would refuse a changed class only after Helm has begun to replace the pods. */}}
{{- range $name, $given := .Values.storageClasses }}
{{- $class := $given | default dict }}
{{- $parameters := dict }}
{{- range $key, $value := omit $class "default" "reclaimPolicy" "mountOptions" }}{{ $_ := set $parameters $key (toJson $value | trimAll "\"") }}{{ end }}
{{- with lookup "storage.k8s.io/v1" "StorageClass" "" $name }}
{{- if or (ne (toJson (.parameters | default dict)) (toJson $parameters)) (ne .reclaimPolicy ($class.reclaimPolicy | default "Delete")) }}
{{- fail (printf "the storage class %s exists with other parameters or another reclaimPolicy. To change it, first run `kubectl delete storageclass %s`; its volumes stay" $name $name) }}
{{- end }}
{{- end }}
{{- end }}
{{- $labels := include "ashlar.storageNodes" . | fromJson }}
{{- $former := dig "spec" "template" "spec" "nodeSelector" $labels (lookup "apps/v1" "DaemonSet" .Release.Namespace (printf "%s-storage" .Release.Name)) }}
{{- if ne (toJson $former) (toJson $labels) }}
{{- range (lookup "v1" "Node" "" "").items }}
{{- $has := .metadata.labels | default dict }}
{{- $matches := dict }}
{{- range $name, $selector := dict "before" $former "after" $labels }}
{{- $_ := set $matches $name true }}
{{- range $key, $value := $selector }}{{ if ne (get $has $key) $value }}{{ $_ := set $matches $name false }}{{ end }}{{ end }}
{{- end }}
{{- if and $matches.before (not $matches.after) }}
{{- fail (printf "the new cluster.nodeSelector would stop the storage pod of %s. Give the former value %s again, or first give all storage nodes the new labels" .metadata.name (toJson $former)) }}
{{- end }}
{{- end }}
{{- end }}
{{- range $cluster.tolerations }}
{{- if or (not .key) (eq (toString .key) "node.kubernetes.io/unschedulable") }}
{{- fail "each of cluster.tolerations needs the key of a taint: a guard pod that tolerates a cordoned node would let every drain pass" }}
{{- end }}
{{- end }}
{{- end }}
