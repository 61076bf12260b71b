{{- if include "ashlar.cluster" . }}
{{- $name := printf "%s-storage" .Release.Name }}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $name }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ $name }}
rules:
  # A pod finds its host's address there, and which nodes are labelled for storage.
  - {apiGroups: [""], resources: [nodes], verbs: [get, list]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ $name }}
rules:
  - apiGroups: [""]
    resources: [secrets]
    resourceNames: [{{ .Release.Name }}-zone, {{ .Release.Name }}-client, {{ .Release.Name }}-viewer]
    verbs: [get, patch]
  - {apiGroups: [apps], resources: [deployments/scale], resourceNames: [{{ .Release.Name }}-guard], verbs: [patch]}
  # A pod labels itself if it has a member.
  - {apiGroups: [""], resources: [pods], verbs: [patch]}
  - {apiGroups: [""], resources: [events], verbs: [create]}
{{- include "ashlar.bindings" (dict "name" $name "namespace" .Release.Namespace) }}
{{- end }}
