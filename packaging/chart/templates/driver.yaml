apiVersion: storage.k8s.io/v1
kind: CSIDriver
metadata:
  name: csi.ashlar.dev
spec:
  # Detaching is what fences a dead node.
  attachRequired: true
  fsGroupPolicy: File
{{- range $name, $parameters := .Values.storageClasses }}
---
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata:
  name: {{ $name }}
provisioner: csi.ashlar.dev
volumeBindingMode: WaitForFirstConsumer
allowVolumeExpansion: true
parameters:
  {{- range $key, $value := $parameters }}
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
