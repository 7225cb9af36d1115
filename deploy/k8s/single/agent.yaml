# An agent on each node with GPUs. Each joins with a token of its own, by its node's name:
#   kubectl -n runyard create secret generic runyard-join --from-literal=NODE="$(runyard token create agent -q)@runyard.runyard.svc:7443"
# A new image changes nothing by itself (OnDelete): with a pod go the stages that run in it. `runyard nodes drain NODE --wait`, then
# delete the pod.
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: runyard-agent
  namespace: runyard
spec:
  updateStrategy: { type: OnDelete }
  selector:
    matchLabels: { app: runyard-agent }
  template:
    metadata:
      labels: { app: runyard-agent }
    spec:
      nodeSelector: { nvidia.com/gpu.present: "true" }
      tolerations:
        - { key: nvidia.com/gpu, operator: Exists }
      # Its stages are not evicted for a full disk, and not the first to go when memory runs out.
      priorityClassName: system-node-critical
      # Where NVIDIA's runtime is not what containerd uses for all pods:
      # runtimeClassName: nvidia
      # Stages have no business with the cluster's API.
      automountServiceAccountToken: false
      # Else the services would set variables that begin with RUNYARD_.
      enableServiceLinks: false
      # What stages have to end in order, and some time for the agent to say how they did.
      terminationGracePeriodSeconds: 330
      containers:
        - name: agent
          image: runyard:0.2.0
          # The first process stays when the agent ends, and starts it again under its workers.
          command:
            - sh
            - -c
            - |
              [ ! -e "/join/$NODE" ] || export RUNYARD_JOIN="$(cat "/join/$NODE")"
              exec /usr/local/bin/runyard agent --supervise --grace 300 --node "$NODE"
          env:
            - name: NODE
              valueFrom: { fieldRef: { fieldPath: spec.nodeName } }
            # All GPUs of the host, past the device plugin: Runyard gives them out itself.
            - { name: NVIDIA_VISIBLE_DEVICES, value: all }
            - { name: NVIDIA_DRIVER_CAPABILITIES, value: "compute,utility" }
          securityContext:
            # Stages get namespaces, mounts and control groups of their own.
            privileged: true
          volumeMounts:
            - { name: data, mountPath: /var/lib/runyard }
            - { name: join, mountPath: /join, readOnly: true }
            - { name: shm, mountPath: /dev/shm }
      volumes:
        - name: data
          hostPath: { path: /var/lib/runyard, type: DirectoryOrCreate }
        - name: join
          secret: { secretName: runyard-join, optional: true }
        - name: shm
          emptyDir: { medium: Memory }
---
# Some clusters, as Google's, have pods of that priority only in namespaces that allow them.
apiVersion: v1
kind: ResourceQuota
metadata:
  name: runyard-agents
  namespace: runyard
spec:
  hard: { pods: "10000" }
  scopeSelector:
    matchExpressions:
      - { scopeName: PriorityClass, operator: In, values: [system-node-critical] }
