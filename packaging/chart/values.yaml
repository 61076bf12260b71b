# Members of the control plane, such as 10.1.0.11:7100,10.1.0.12:7100. Required.
endpoint: ""
# Built from the repository's Dockerfile. Required.
image: ""
# A secret with a client's ca.crt, tls.crt and tls.key, and volume.key for encrypted volumes. Empty: no TLS.
secret: ashlar
# The project of that client, if it has one.
project: ""
kubeletDir: /var/lib/kubelet
# Names of secrets for the registry.
imagePullSecrets: []
# Where the node plugin runs. Each such node needs the Debian package.
nodeSelector: {}
# Needs the CRDs and the controller of the Kubernetes external-snapshotter.
snapshots: false
# Each with its parameters.
storageClasses:
  ashlar: {}
registrar: registry.k8s.io/sig-storage/csi-node-driver-registrar:v2.13.0
sidecars:
  provisioner: registry.k8s.io/sig-storage/csi-provisioner:v5.2.0
  attacher: registry.k8s.io/sig-storage/csi-attacher:v4.8.1
  resizer: registry.k8s.io/sig-storage/csi-resizer:v1.13.2
  snapshotter: registry.k8s.io/sig-storage/csi-snapshotter:v8.2.1
