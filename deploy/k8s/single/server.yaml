# One coordinator. Its first start creates the cluster, logs the pin, and writes the admin token to its volume:
#   kubectl -n runyard logs runyard-server-0 -c group
#   kubectl -n runyard port-forward service/runyard 7443 &
#   kubectl -n runyard exec runyard-server-0 -c server -- cat /var/lib/runyard/server/admin.token | runyard login localhost:7443 --pin PIN
apiVersion: v1
kind: Service
metadata:
  name: runyard
  namespace: runyard
spec:
  selector: { app: runyard-server }
  ports:
    - { name: users-and-agents, port: 7443 }
---
# Gives each coordinator a DNS name even before it is ready, because coordinators must reach each other to become ready.
apiVersion: v1
kind: Service
metadata:
  name: runyard-peers
  namespace: runyard
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: { app: runyard-server }
  ports:
    - { name: users-and-agents, port: 7443 }
    - { name: peers, port: 7444 }
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: runyard-server
  namespace: runyard
spec:
  serviceName: runyard-peers
  replicas: 1
  # No coordinator becomes ready until a majority is running.
  podManagementPolicy: Parallel
  selector:
    matchLabels: { app: runyard-server }
  template:
    metadata:
      labels: { app: runyard-server }
    spec:
      automountServiceAccountToken: false
      # Service links would set environment variables that start with RUNYARD_.
      enableServiceLinks: false
      securityContext:
        runAsUser: 997
        runAsGroup: 997
        runAsNonRoot: true
        seccompProfile: { type: RuntimeDefault }
        # Apply fsGroup to the volume only once. Otherwise every start would make all files group-readable, and a coordinator
        # rejects keys that other users can read.
        fsGroup: 997
        fsGroupChangePolicy: OnRootMismatch
      initContainers:
        - name: group
          image: runyard:0.7.0
          command: [sh, -c, 'test -e "$RUNYARD_SERVER_DIR/group.json" || runyard server init']
          securityContext: &least
            allowPrivilegeEscalation: false
            capabilities: { drop: [ALL] }
          volumeMounts: [{ name: data, mountPath: /var/lib/runyard }]
      containers:
        - name: server
          image: runyard:0.7.0
          args: [server, --host, runyard.runyard.svc]
          ports: [{ name: users, containerPort: 7443 }]
          readinessProbe:
            httpGet: { path: /readyz, port: users, scheme: HTTPS }
          resources:
            requests: { cpu: "1", memory: 1Gi }
            limits: { memory: 4Gi }
          securityContext: *least
          volumeMounts: [{ name: data, mountPath: /var/lib/runyard }]
  volumeClaimTemplates:
    - metadata: { name: data }
      spec:
        accessModes: [ReadWriteOnce]
        resources: { requests: { storage: 200Gi } }
