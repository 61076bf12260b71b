{{- if include "ashlar.cluster" . }}
{{- $name := printf "%s-guard" .Release.Name }}
# `kubectl drain` leaves the pods of a DaemonSet alone, so no budget for the storage pods could hold it up. Each storage
# node therefore has a guard pod that does nothing, and is ready while the replicas of its node are in sync.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $name }}
spec:
  # The leader's storage pod sets the number of replicas.
  selector:
    matchLabels: {app: {{ $name }}}
  strategy:
    rollingUpdate: {maxUnavailable: 1, maxSurge: 0}
  template:
    metadata:
      labels: {app: {{ $name }}}
    spec:
      automountServiceAccountToken: false
      {{- with .Values.imagePullSecrets }}
      imagePullSecrets: [{{ range . }}{name: {{ quote . }}}, {{ end }}]
      {{- end }}
      priorityClassName: system-node-critical
      # The storage pod answers on a socket in the host's network namespace.
      hostNetwork: true
      terminationGracePeriodSeconds: 1
      nodeSelector: {{ include "ashlar.storageNodes" . }}
      tolerations: {{ toJson (.Values.cluster.tolerations | default list) }}
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {app: {{ $name }}}
      containers:
        - name: guard
          {{- include "ashlar.container" . | nindent 10 }}
          command: [sleep, infinity]
          readinessProbe:
            exec: {command: [/usr/bin/ashlar, kubernetes, ready, --guard]}
            periodSeconds: 3
            timeoutSeconds: 5
            failureThreshold: 1
            successThreshold: 3
          securityContext:
            runAsNonRoot: true
            runAsUser: 65534
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
            seccompProfile: {type: RuntimeDefault}
            seLinuxOptions: {type: spc_t}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ $name }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app: {{ $name }}}
{{- end }}
