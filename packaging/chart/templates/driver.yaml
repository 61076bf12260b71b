apiVersion: storage.k8s.io/v1
kind: CSIDriver
metadata:
  name: csi.ashlar.dev
spec:
  # Detaching is what fences a dead node.
  attachRequired: true
  fsGroupPolicy: File
  storageCapacity: {{ include "ashlar.capacity" . | default "false" }}
{{- $hasDefault := false }}
{{- range .Values.storageClasses }}{{ if eq (toString (. | default dict).default) "true" }}{{ $hasDefault = true }}{{ end }}{{ end }}
{{- range $name, $given := .Values.storageClasses }}
{{- $class := $given | default dict }}
---
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata:
  name: {{ $name }}
  {{- if or (eq (toString $class.default) "true") (and (include "ashlar.cluster" $) (eq $name "ashlar") (not $hasDefault) (not (hasKey $class "default"))) }}
  annotations: {storageclass.kubernetes.io/is-default-class: "true"}
  {{- end }}
provisioner: csi.ashlar.dev
reclaimPolicy: {{ $class.reclaimPolicy | default "Delete" }}
{{- with $class.mountOptions }}
mountOptions: {{ kindIs "string" . | ternary (splitList "," (toString .)) . | toJson }}
{{- end }}
volumeBindingMode: WaitForFirstConsumer
allowVolumeExpansion: true
parameters:
  {{- range $key, $value := omit $class "default" "reclaimPolicy" "mountOptions" }}
  {{ $key }}: {{ toJson $value | trimAll "\"" | quote }}
  {{- end }}
{{- end }}
{{- if .Values.snapshots }}
---
apiVersion: snapshot.storage.k8s.io/v1
kind: VolumeSnapshotClass
metadata:
  name: ashlar
driver: csi.ashlar.dev
deletionPolicy: Delete
{{- end }}
{{- if .Values.groupSnapshots }}
{{- if not .Values.snapshots }}{{ fail "groupSnapshots needs snapshots=true" }}{{ end }}
---
apiVersion: groupsnapshot.storage.k8s.io/v1beta2
kind: VolumeGroupSnapshotClass
metadata:
  name: ashlar
driver: csi.ashlar.dev
deletionPolicy: Delete
{{- end }}
