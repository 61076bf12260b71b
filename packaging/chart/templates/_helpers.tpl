{{/* Each gives "true" or nothing. After `helm upgrade --reuse-values`, values that are new in this chart are missing. */}}

{{/* A project sees no capacity, and the scheduler would wait for it for ever. */}}
{{- define "ashlar.capacity" }}{{ if and .Values.capacity (not .Values.project) }}true{{ end }}{{ end }}

{{- define "ashlar.renews" }}{{ if and .Values.secret (ne (toString .Values.renewSecret) "false") (not (include "ashlar.cluster" .)) }}true{{ end }}{{ end }}

{{/* Gives the user's image, or else the one that `packaging/build-release` has noted in the chart of a release. */}}
{{- define "ashlar.image" }}{{ required "image is required" (.Values.image | default (index .Chart.Annotations "ashlar.dev/image")) }}{{ end }}

{{/* Gives "true" if the chart runs the zone itself. */}}
{{- define "ashlar.cluster" }}{{ if eq (toString (.Values.cluster | default dict).enabled) "true" }}true{{ end }}{{ end }}

{{/* The start of each container of Ashlar's own image. */}}
{{- define "ashlar.container" -}}
image: {{ include "ashlar.image" . }}
imagePullPolicy: {{ .Values.imagePullPolicy | default "IfNotPresent" }}
{{- end }}

{{/* The driver's certificate and endpoint, which the storage pods write, and the master keys from the user's secret. */}}
{{- define "ashlar.driverSecrets" -}}
sources:
  - secret: {name: {{ .Release.Name }}-client}
  {{- if .Values.secret }}
  - secret:
      name: {{ .Values.secret }}
      optional: true
      items:
        {{- range list "volume.key" "volume.key.next" "volume.key.old" }}
        - {key: {{ . }}, path: {{ . }}}
        {{- end }}
  {{- end }}
{{- end }}

{{/* A sidecar that finds no driver within 30 s ends, and the kubelet then starts it later and later. */}}
{{- define "ashlar.waitForZone" -}}
- name: wait-for-zone
  {{- include "ashlar.container" . | nindent 2 }}
  command:
    - /bin/sh
    - -c
    - |
      trap 'exit 1' TERM
      [ -s /secret/endpoint ] || echo "waiting until the storage pods have formed the zone; their events say what they wait for"
      until [ -s /secret/endpoint ]; do sleep 1; done
  securityContext:
    allowPrivilegeEscalation: false
    capabilities: {drop: [ALL]}
  volumeMounts:
    - {name: secret, mountPath: /secret, readOnly: true}
{{- end }}

{{/* The labels of the nodes for storage, in JSON. A default in values.yaml would be merged into the user's labels. */}}
{{- define "ashlar.storageNodes" }}
{{- $labels := dict }}
{{- range $key, $value := .Values.cluster.nodeSelector | default (dict "ashlar.dev/storage" "true") }}
{{- $_ := set $labels $key (toString $value) }}
{{- end }}
{{- toJson $labels }}
{{- end }}

{{/* Binds the ClusterRole and the Role of this name to the service account of the same name. */}}
{{- define "ashlar.bindings" }}
{{- range $kind := list "ClusterRole" "Role" }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: {{ $kind }}Binding
metadata:
  name: {{ $.name }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: {{ $kind }}, name: {{ $.name }}}
subjects:
  - {kind: ServiceAccount, name: {{ $.name }}, namespace: {{ $.namespace }}}
{{- end }}
{{- end }}
