apiVersion: v2
name: ashlar-csi
description: Ashlar in Kubernetes, as a whole zone or as the CSI driver for a zone outside
version: 0.2.5
appVersion: "0.1.5"
kubeVersion: ">=1.29.0-0"
