{{- $name := printf "%s-controller" .Release.Name }}
{{- $pull := .Values.imagePullPolicy | default "IfNotPresent" }}
{{- $cluster := include "ashlar.cluster" . }}
{{- $hasSecret := or $cluster .Values.secret }}
{{- $sidecars := deepCopy .Values.sidecars }}
{{- if and $cluster .Values.cluster.healthMonitor }}{{ $_ := set $sidecars "health-monitor" .Values.cluster.healthMonitor }}{{ end }}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $name }}
spec:
  # A second one takes over when the node of the first dies, which is when volumes must move.
  replicas: 2
  selector:
    matchLabels: {app: {{ $name }}}
  template:
    metadata:
      labels: {app: {{ $name }}}
    spec:
      serviceAccountName: {{ $name }}
      {{- with .Values.imagePullSecrets }}
      imagePullSecrets: [{{ range . }}{name: {{ quote . }}}, {{ end }}]
      {{- end }}
      priorityClassName: system-cluster-critical
      nodeSelector: {{ toJson (.Values.controllerNodeSelector | default dict) }}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {app: {{ $name }}}
      securityContext:
        runAsNonRoot: true
        runAsUser: 65534
        fsGroup: 65534
        seccompProfile: {type: RuntimeDefault}
      {{- if $cluster }}
      tolerations: {{ toJson (.Values.cluster.tolerations | default list) }}
      initContainers:
        {{- include "ashlar.waitForZone" . | nindent 8 }}
      {{- end }}
      containers:
        - name: driver
          image: {{ include "ashlar.image" . }}
          imagePullPolicy: {{ $pull }}
          command:
            - /usr/bin/ashlar
            {{- if $cluster }}
            - kubernetes
            - driver
            - --
            - --socket=/csi/csi.sock
            {{- else }}
            - csi
            - --socket=/csi/csi.sock
            - --endpoint={{ required "endpoint is required for a zone outside Kubernetes. To run the zone in pods, set cluster.enabled=true" .Values.endpoint }}
            - --project={{ .Values.project }}
            {{- if .Values.secret }}
            - --tls-dir=/secret
            - --key-file=/secret/volume.key
            {{- end }}
            {{- end }}
          securityContext: &confined
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: socket, mountPath: /csi}
            {{- if $hasSecret }}
            - {name: secret, mountPath: /secret, readOnly: true}
            {{- end }}
        {{- if include "ashlar.renews" . }}
        # The driver reads the secret itself, and no copy. So `health` and `cert rotate` see what a new pod would get.
        - name: renewer
          image: {{ include "ashlar.image" . }}
          imagePullPolicy: {{ $pull }}
          command:
            - /bin/sh
            - -c
            - trap exit TERM; while :; do sh -c "$0"; sleep 20 & wait; done
            - |
              {{- .Files.Get "renew.sh" | trim | nindent 14 }}
          env:
            - {name: ASHLAR_ENDPOINT, value: {{ quote .Values.endpoint }}}
            - {name: SECRET, value: "namespaces/{{ .Release.Namespace }}/secrets/{{ .Values.secret }}"}
            - {name: SECRET_DIR, value: /secret}
            - {name: ACCOUNT_DIR, value: /var/run/secrets/kubernetes.io/serviceaccount}
          securityContext: *confined
          volumeMounts:
            - {name: secret, mountPath: /secret, readOnly: true}
            - {name: scratch, mountPath: /tmp}
        {{- end }}
        {{- range $sidecar, $image := $sidecars }}
        {{- if or (ne $sidecar "snapshotter") $.Values.snapshots }}
        - name: {{ $sidecar }}
          image: {{ $image }}
          imagePullPolicy: {{ $pull }}
          args:
            - --csi-address=/csi/csi.sock
            - --leader-election
            - --timeout=60s
            {{- if and (eq $sidecar "provisioner") (include "ashlar.capacity" $) }}
            - --enable-capacity
            - --capacity-ownerref-level=2
            {{- end }}
            {{- if eq $sidecar "health-monitor" }}
            - --list-volumes-interval=1m
            {{- end }}
            {{- if and (eq $sidecar "resizer") (semverCompare "<1.32.0-0" $.Capabilities.KubeVersion.Version) }}
            # Such an API server drops the fields that this feature needs, and expansions would hang.
            - --feature-gates=RecoverVolumeExpansionFailure=false
            {{- end }}
            {{- if and (eq $sidecar "snapshotter") $.Values.groupSnapshots }}
            - --feature-gates=CSIVolumeGroupSnapshot=true
            {{- end }}
            {{- range get ($.Values.sidecarArgs | default dict) $sidecar | default list }}
            - {{ quote . }}
            {{- end }}
          env:
            - {name: NAMESPACE, value: {{ quote $.Release.Namespace }}}
            - {name: POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
          securityContext: *confined
          volumeMounts:
            - {name: socket, mountPath: /csi}
        {{- end }}
        {{- end }}
      volumes:
        - {name: socket, emptyDir: {}}
        {{- if $cluster }}
        - name: secret
          projected:
            defaultMode: 0440
            {{- include "ashlar.driverSecrets" . | nindent 12 }}
        {{- else if .Values.secret }}
        - {name: scratch, emptyDir: {medium: Memory}}
        - name: secret
          secret: {secretName: {{ .Values.secret }}, defaultMode: 0440}
        {{- end }}
