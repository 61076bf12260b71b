# Runs the whole zone in pods, with nothing installed on the nodes. Otherwise the chart is only the driver for `endpoint`.
cluster:
  enabled: false
  # The labels of the nodes that store data. Empty: ashlar.dev/storage=true.
  nodeSelector: {}
  # Each needs the key of a taint.
  tolerations:
    - {key: node-role.kubernetes.io/control-plane, operator: Exists, effect: NoSchedule}
  # A new zone is founded when this many nodes have the labels, and none of them has a zone.
  initialNodes: 3
  # The folder of each node with the zone's state and certificates. Do not change it later.
  dataDir: /var/lib/ashlar-kubernetes
  # Where the drives are mounted, alike on all storage nodes. Empty: the data is kept in dataDir.
  drives: []
  # The space that each drive offers, such as 500GiB. Empty: 90 % of a drive, or half of the file system of dataDir.
  capacity: ""
  # Networks such as 10.2.0.0/24, in which each storage node has an address. Empty: that of the node's InternalIP.
  primaryNetwork: ""
  replicationNetwork: ""
  # Of the storage pod. A node that exceeds a memory limit is killed, so set none lightly.
  resources:
    requests: {cpu: 250m, memory: 1Gi}
  # The sidecar that turns the abnormal condition of a volume into an event of its claim. Empty: none.
  healthMonitor: registry.k8s.io/sig-storage/csi-external-health-monitor-controller:v0.16.0
  # Adds a PodMonitor and the alert rules, with these labels. Needs the CRDs of the Prometheus Operator.
  prometheusOperator: false
  prometheusLabels: {}
# Members of a zone outside Kubernetes, such as 10.1.0.11:7100,10.1.0.12:7100. Required without cluster.enabled.
endpoint: ""
# Built from the repository's Dockerfile. Required, unless the chart of a release names its own.
image: ""
# For all images. With Always, a node that reboots while the registry is down mounts nothing.
imagePullPolicy: IfNotPresent
# A secret with a client's ca.crt, tls.crt and tls.key, and volume.key for encrypted volumes. Empty: no TLS.
# With cluster.enabled it need not exist, and has only volume.key and s3-credentials.
secret: ashlar
# The controller writes each renewed certificate into that secret. Turn it off if another program keeps the secret current.
renewSecret: true
# The project of that client, if it has one.
project: ""
kubeletDir: /var/lib/kubelet
# Names of secrets for the registry.
imagePullSecrets: []
# Where the node plugin runs. Without cluster.enabled, each such node needs Ashlar's package.
nodeSelector: {}
# Where the controller runs. It needs no package.
controllerNodeSelector: {}
# Tells the scheduler how much fits into each zone. Ignored with a project, which sees no capacity.
capacity: true
# Needs the CRDs and the controller of the Kubernetes external-snapshotter.
# Snapshots and clones also need the zone's setting snapshots.repository.
snapshots: false
# Needs snapshots, and version 8.4 or later of those CRDs and of that controller, with its gate CSIVolumeGroupSnapshot.
groupSnapshots: false
# Each with its parameters, and optionally default: true, reclaimPolicy: Retain and mountOptions: [discard].
storageClasses:
  ashlar: {}
registrar: registry.k8s.io/sig-storage/csi-node-driver-registrar:v2.15.0
sidecars:
  provisioner: registry.k8s.io/sig-storage/csi-provisioner:v6.1.2
  attacher: registry.k8s.io/sig-storage/csi-attacher:v4.10.0
  resizer: registry.k8s.io/sig-storage/csi-resizer:v2.0.0
  snapshotter: registry.k8s.io/sig-storage/csi-snapshotter:v8.4.0
# More arguments for a sidecar or the registrar, which override the chart's. For example provisioner: [--timeout=5m].
sidecarArgs: {}
