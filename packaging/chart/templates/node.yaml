{{- $name := printf "%s-node" .Release.Name }}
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
      containers:
        - name: driver
          image: {{ .Values.image }}
          securityContext: {privileged: true}
          env:
            - name: NODE
              valueFrom:
                fieldRef: {fieldPath: spec.nodeName}
          # Attach daemons must outlive this pod. So the driver is the host's program, in the host's namespaces, and
          # gives each a scope of the host's systemd. They renew a copy of the secret, which only a new secret replaces.
          command:
            - /bin/sh
            - -ec
            - |
              nsenter --target 1 --mount -- test -d /run/systemd/system || { echo "this node has no systemd" >&2; exit 1; }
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
        - name: registrar
          image: {{ .Values.registrar }}
          args:
            - --csi-address=/csi/csi.sock
            - --kubelet-registration-path={{ .Values.kubeletDir }}/plugins/csi.ashlar.dev/csi.sock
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
        {{- if .Values.secret }}
        - name: secret
          secret: {secretName: {{ .Values.secret }}}
        - name: host
          hostPath: {path: /etc/ashlar/csi, type: DirectoryOrCreate}
        {{- end }}
