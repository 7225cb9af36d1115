# Evict one coordinator at a time, because a quorum needs two of the three.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: runyard-server
  namespace: runyard
spec:
  maxUnavailable: 1
  selector:
    matchLabels: { app: runyard-server }
