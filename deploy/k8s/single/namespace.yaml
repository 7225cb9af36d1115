apiVersion: v1
kind: Namespace
metadata:
  name: runyard
  labels:
    # Required by the agents. `restricted` is enough for the coordinators.
    pod-security.kubernetes.io/enforce: privileged
