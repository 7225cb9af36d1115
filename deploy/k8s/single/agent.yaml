# An agent on each node with GPUs. Each joins with its own token, stored under the node's name:
#   kubectl -n runyard create secret generic runyard-join --from-literal=NODE="$(runyard token create agent -q)@runyard.runyard.svc:7443"
# A new image is not rolled out automatically (OnDelete), because deleting a pod stops its stages. To update a node, run
# `runyard nodes drain NODE --wait`, then delete the pod.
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
      # Protects stages from eviction under disk pressure, and from being killed first when memory runs out.
      priorityClassName: system-node-critical
      # Only NVIDIA's runtime gives the pod its GPUs. If that is the default runtime and has no RuntimeClass, remove this line.
      runtimeClassName: nvidia
      # Stages must not have access to the Kubernetes API.
      automountServiceAccountToken: false
      # Service links would set environment variables that start with RUNYARD_.
      enableServiceLinks: false
      # The stages' grace period, plus time for the agent to report their results.
      terminationGracePeriodSeconds: 330
      containers:
        - name: agent
          image: runyard:0.7.0
          # PID 1 is a supervisor: if the agent exits, it is restarted while its workers keep running.
          command:
            - sh
            - -c
            - |
              [ ! -e "/join/$NODE" ] || export RUNYARD_JOIN="$(cat "/join/$NODE")"
              exec /usr/local/bin/runyard agent --supervise --grace 300 --node "$NODE" \
                --gateway 0.0.0.0:7480 --gateway-url "$GATEWAY_URL"
          ports: [{ name: gateway, containerPort: 7480 }]
          # Fails while the pod shuts down, and until the gateway has its routes.
          readinessProbe:
            httpGet: { path: /-/health, port: gateway }
            periodSeconds: 2
          env:
            - name: NODE
              valueFrom: { fieldRef: { fieldPath: spec.nodeName } }
            # The URL that users and stages are given: the Service in gateway.yaml, or your Ingress.
            - { name: GATEWAY_URL, value: "http://runyard-gateway.runyard.svc:7480" }
            # Expose all of the host's GPUs, bypassing the device plugin. Runyard allocates them itself.
            - { name: NVIDIA_VISIBLE_DEVICES, value: all }
            - { name: NVIDIA_DRIVER_CAPABILITIES, value: "compute,utility" }
          securityContext:
            # Needed to give stages their own namespaces, mounts and cgroups.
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
# Some clusters, such as GKE, admit pods of this priority class only in namespaces with a quota for it.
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
