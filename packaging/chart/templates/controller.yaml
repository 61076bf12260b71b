{{- $name := printf "%s-controller" .Release.Name }}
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
      containers:
        - name: driver
          image: {{ required "image is required" .Values.image }}
          command:
            - /usr/bin/ashlar
            - csi
            - --socket=/csi/csi.sock
            - --endpoint={{ required "endpoint is required" .Values.endpoint }}
            - --project={{ .Values.project }}
            {{- if .Values.secret }}
            - --tls-dir=/secret
            - --key-file=/secret/volume.key
            {{- end }}
          securityContext: &confined
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: socket, mountPath: /csi}
            {{- if .Values.secret }}
            - {name: secret, mountPath: /secret, readOnly: true}
            {{- end }}
        {{- range $sidecar, $image := .Values.sidecars }}
        {{- if or (ne $sidecar "snapshotter") $.Values.snapshots }}
        - name: {{ $sidecar }}
          image: {{ $image }}
          args: [--csi-address=/csi/csi.sock, --leader-election, --timeout=60s]
          securityContext: *confined
          volumeMounts:
            - {name: socket, mountPath: /csi}
        {{- end }}
        {{- end }}
      volumes:
        - {name: socket, emptyDir: {}}
        {{- if .Values.secret }}
        - name: secret
          secret: {secretName: {{ .Values.secret }}, defaultMode: 0440}
        {{- end }}
