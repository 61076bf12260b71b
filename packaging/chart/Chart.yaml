apiVersion: v2
name: ashlar-csi
description: The CSI driver for an existing Ashlar cluster
version: 0.1.0
kubeVersion: ">=1.29.0-0"
