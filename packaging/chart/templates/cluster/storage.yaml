{{- if include "ashlar.cluster" . }}
{{- include "ashlar.checks" . }}
{{- $name := printf "%s-storage" .Release.Name }}
{{- $cluster := .Values.cluster }}
{{- $selector := list }}
{{- range $key, $value := include "ashlar.storageNodes" . | fromJson }}
{{- $selector = append $selector (printf "%s=%s" $key $value) }}
{{- end }}
{{- $defaultDrive := printf "%s/drive" $cluster.dataDir }}
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: {{ $name }}
spec:
  selector:
    matchLabels: {app: {{ $name }}}
  # A pod is ready when its replicas are in sync, and only then is the next one replaced.
  updateStrategy:
    rollingUpdate: {maxUnavailable: 1, maxSurge: 0}
  # A chunk may drop a replica just after its node is back.
  minReadySeconds: 10
  template:
    metadata:
      labels: {app: {{ $name }}}
    spec:
      serviceAccountName: {{ $name }}
      # The usual token can be read by every user of the pod, and so by the node.
      automountServiceAccountToken: false
      enableServiceLinks: false
      {{- with .Values.imagePullSecrets }}
      imagePullSecrets: [{{ range . }}{name: {{ quote . }}}, {{ end }}]
      {{- end }}
      priorityClassName: system-node-critical
      hostNetwork: true
      # A repository may be a service of this cluster.
      dnsPolicy: ClusterFirstWithHostNet
      # The pod's sandbox then collects the orphans of a member that has crashed.
      shareProcessNamespace: true
      terminationGracePeriodSeconds: 60
      nodeSelector: {{ include "ashlar.storageNodes" . }}
      tolerations:
        # A node that is down must count as unavailable in an upgrade, and one that comes back must get its pod at once.
        - {key: node.kubernetes.io/not-ready, operator: Exists}
        - {key: node.kubernetes.io/unreachable, operator: Exists}
        {{- range $cluster.tolerations }}
        - {{ toJson . }}
        {{- end }}
      containers:
        - name: storage
          {{- include "ashlar.container" . | nindent 10 }}
          command:
            - /usr/bin/ashlar
            - kubernetes
            - storage
            - --release={{ .Release.Name }}
            - {{ printf "--node-selector=%s" (join "," $selector) | quote }}
            - --initial-nodes={{ int $cluster.initialNodes }}
            - {{ printf "--default-drive=%s" $defaultDrive | quote }}
            {{- range $cluster.drives }}
            - {{ printf "--drive=%s" . | quote }}
            {{- end }}
            {{- range $option, $value := dict "capacity" $cluster.capacity "primary-network" $cluster.primaryNetwork "replication-network" $cluster.replicationNetwork }}
            {{- if $value }}
            - {{ printf "--%s=%s" $option (toJson $value | trimAll "\"") | quote }}
            {{- end }}
            {{- end }}
          env:
            - {name: ASHLAR_NODE_NAME, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
            - {name: ASHLAR_POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: ASHLAR_POD_UID, valueFrom: {fieldRef: {fieldPath: metadata.uid}}}
            - {name: ASHLAR_KEY_FILE, value: /secret/volume.key}
          ports:
            - {name: member, containerPort: 7100}
            - {name: console, containerPort: 7180}
            - {name: node-metrics, containerPort: 7080}
          readinessProbe:
            exec: {command: [/usr/bin/ashlar, kubernetes, ready]}
            periodSeconds: 5
            timeoutSeconds: 10
          resources: {{ toJson ($cluster.resources | default dict) }}
          securityContext:
            runAsUser: 0
            allowPrivilegeEscalation: false
            # The pod's process gives the member and the node a user each, and they keep no capability.
            capabilities: {drop: [ALL], add: [CHOWN, DAC_OVERRIDE, FOWNER, KILL, SETGID, SETUID]}
            # The runtimes' default profile forbids io_uring.
            seccompProfile: {type: Unconfined}
            seLinuxOptions: {type: spc_t}
          volumeMounts:
            - {name: configuration, mountPath: /etc/ashlar}
            - {name: state, mountPath: /var/lib/ashlar}
            - {name: default-drive, mountPath: {{ quote $defaultDrive }}}
            {{- range $index, $drive := without ($cluster.drives | default list) $defaultDrive }}
            - {name: drive-{{ $index }}, mountPath: {{ quote $drive }}}
            {{- end }}
            - {name: account, mountPath: /var/run/secrets/kubernetes.io/serviceaccount, readOnly: true}
            {{- if .Values.secret }}
            - {name: secret, mountPath: /secret, readOnly: true}
            {{- end }}
      volumes:
        - name: configuration
          hostPath: {path: {{ printf "%s/etc" $cluster.dataDir | quote }}, type: DirectoryOrCreate}
        - name: state
          hostPath: {path: {{ printf "%s/state" $cluster.dataDir | quote }}, type: DirectoryOrCreate}
        - name: default-drive
          hostPath: {path: {{ quote $defaultDrive }}, type: DirectoryOrCreate}
        {{- range $index, $drive := without ($cluster.drives | default list) $defaultDrive }}
        - name: drive-{{ $index }}
          hostPath: {path: {{ quote $drive }}, type: Directory}
        {{- end }}
        - name: account
          projected:
            defaultMode: 0400
            sources:
              - serviceAccountToken: {path: token}
              - configMap: {name: kube-root-ca.crt, items: [{key: ca.crt, path: ca.crt}]}
              - downwardAPI: {items: [{path: namespace, fieldRef: {fieldPath: metadata.namespace}}]}
        {{- if .Values.secret }}
        - name: secret
          secret: {secretName: {{ .Values.secret }}, optional: true, defaultMode: 0400}
        {{- end }}
---
# `kubectl exec` and `port-forward` reach a pod with a member through it, whose commands are an admin's.
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}
spec:
  selector: {app: {{ $name }}, ashlar.dev/member: "true"}
  ports:
    - {name: grpc, port: 7100, targetPort: member}
    - {name: console, port: 7180, targetPort: console}
{{- range list "zone" "client" "viewer" }}
---
# The storage pods fill it. It outlasts the release, so that a new installation knows that a zone exists.
apiVersion: v1
kind: Secret
metadata:
  name: {{ $.Release.Name }}-{{ . }}
  annotations:
    helm.sh/resource-policy: keep
    ashlar.dev/data-dir: {{ quote $cluster.dataDir }}
{{- end }}
{{- end }}
