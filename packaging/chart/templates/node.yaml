{{- $name := printf "%s-node" .Release.Name }}
{{- $pull := .Values.imagePullPolicy | default "IfNotPresent" }}
{{- $cluster := include "ashlar.cluster" . }}
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: {{ $name }}
spec:
  selector:
    matchLabels: {app: {{ $name }}}
  template:
    metadata:
      labels: {app: {{ $name }}}
    spec:
      automountServiceAccountToken: false
      {{- with .Values.imagePullSecrets }}
      imagePullSecrets: [{{ range . }}{name: {{ quote . }}}, {{ end }}]
      {{- end }}
      priorityClassName: system-node-critical
      hostPID: true
      hostNetwork: true
      nodeSelector: {{ toJson .Values.nodeSelector }}
      tolerations:
        - operator: Exists
      {{- if $cluster }}
      initContainers:
        {{- include "ashlar.waitForZone" . | nindent 8 }}
      containers:
        # It starts each attach daemon outside this container, from a copy of the binary in the host's folder.
        - name: driver
          {{- include "ashlar.container" . | nindent 10 }}
          securityContext: {privileged: true}
          env:
            - {name: NODE, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
            - {name: ASHLAR_KUBELET_DIR, value: {{ quote .Values.kubeletDir }}}
          command:
            - /usr/bin/ashlar
            - kubernetes
            - driver
            - {{ printf "--state-dir=%s/plugin" .Values.cluster.dataDir | quote }}
            - --
            - {{ printf "--socket=%s/plugins/csi.ashlar.dev/csi.sock" .Values.kubeletDir | quote }}
            - --node-name=$(NODE)
            - --timeout=60
          ports:
            - {name: client-metrics, containerPort: 7181}
          volumeMounts:
            - {name: secret, mountPath: /secret, readOnly: true}
            - {name: kubelet, mountPath: {{ quote .Values.kubeletDir }}, mountPropagation: Bidirectional}
            - {name: state, mountPath: {{ printf "%s/plugin" .Values.cluster.dataDir | quote }}, mountPropagation: Bidirectional}
            - {name: roots, mountPath: /roots}
            - {name: devices, mountPath: /dev}
            - {name: cgroups, mountPath: /host-cgroups}
      {{- else }}
      initContainers:
        - name: wait-for-package
          image: {{ include "ashlar.image" . }}
          imagePullPolicy: {{ $pull }}
          securityContext: {privileged: true}
          command:
            - /bin/sh
            - -c
            - |
              ready() { nsenter --target 1 --mount -- test -x /usr/bin/ashlar -a -d /run/systemd/system; }
              ready || echo "this node lacks Ashlar's package or systemd: install it, or set the chart's nodeSelector"
              until ready; do sleep 5; done
      containers:
        - name: driver
          image: {{ include "ashlar.image" . }}
          imagePullPolicy: {{ $pull }}
          securityContext: {privileged: true}
          env:
            # For the programs of the host, wherever the image has its own.
            - {name: PATH, value: "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"}
            - name: NODE
              valueFrom:
                fieldRef: {fieldPath: spec.nodeName}
          # Attach daemons must outlive this pod. So the driver is the host's program, in the host's namespaces, and
          # gives each a scope of the host's systemd. They renew a copy of the secret, which only a changed secret replaces.
          command:
            - /bin/sh
            - -ec
            - |
              {{- if .Values.secret }}
              umask 077
              sum=$(cat /secret/* | sha256sum)
              if [ "$sum" != "$(cat /host/copied 2>/dev/null)" ]; then cp -L /secret/* /host; echo "$sum" >/host/copied; fi
              umask 022
              {{- end }}
              exec nsenter --target 1 --mount --ipc --uts --cgroup -- /usr/bin/ashlar csi --node-name="$NODE" \
                --socket={{ .Values.kubeletDir }}/plugins/csi.ashlar.dev/csi.sock \
                --endpoint={{ squote .Values.endpoint }} --timeout=60
                {{- if .Values.secret }} --tls-dir=/etc/ashlar/csi --key-file=/etc/ashlar/csi/volume.key{{ end }}
          {{- if .Values.secret }}
          volumeMounts:
            - {name: secret, mountPath: /secret, readOnly: true}
            - {name: host, mountPath: /host}
          {{- end }}
      {{- end }}
        - name: registrar
          image: {{ .Values.registrar }}
          imagePullPolicy: {{ $pull }}
          args:
            - --csi-address=/csi/csi.sock
            - --kubelet-registration-path={{ .Values.kubeletDir }}/plugins/csi.ashlar.dev/csi.sock
            {{- range get (.Values.sidecarArgs | default dict) "registrar" | default list }}
            - {{ quote . }}
            {{- end }}
          securityContext:
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: socket, mountPath: /csi}
            - {name: registry, mountPath: /registration}
      volumes:
        - name: socket
          hostPath: {path: {{ .Values.kubeletDir }}/plugins/csi.ashlar.dev, type: DirectoryOrCreate}
        - name: registry
          hostPath: {path: {{ .Values.kubeletDir }}/plugins_registry, type: Directory}
        {{- if $cluster }}
        - name: secret
          projected:
            defaultMode: 0400
            {{- include "ashlar.driverSecrets" . | nindent 12 }}
        - name: kubelet
          hostPath: {path: {{ quote .Values.kubeletDir }}, type: Directory}
        - name: state
          hostPath: {path: {{ printf "%s/plugin" .Values.cluster.dataDir | quote }}, type: DirectoryOrCreate}
        - name: roots
          hostPath: {path: {{ printf "%s/roots" .Values.cluster.dataDir | quote }}, type: DirectoryOrCreate}
        - name: devices
          hostPath: {path: /dev, type: Directory}
        - name: cgroups
          hostPath: {path: /sys/fs/cgroup, type: Directory}
        {{- else if .Values.secret }}
        - name: secret
          secret: {secretName: {{ .Values.secret }}}
        - name: host
          hostPath: {path: /etc/ashlar/csi, type: DirectoryOrCreate}
        {{- end }}
