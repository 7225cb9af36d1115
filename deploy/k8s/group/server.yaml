# Patch that turns the single coordinator into three.
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: runyard-server
  namespace: runyard
spec:
  replicas: 3
  template:
    spec:
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: DoNotSchedule
          labelSelector: { matchLabels: { app: runyard-server } }
      initContainers:
        - name: group
          command:
            - sh
            - -c
            - |
              [ ! -e "$RUNYARD_SERVER_DIR/group.json" ] || exit 0
              if [ -e "/join/$POD" ]; then
                export RUNYARD_JOIN="$(cat "/join/$POD")"
                exec runyard server join
              fi
              # If blobs exist, so does a cluster. A pod that lost its volume must rejoin it instead of creating another.
              case $POD in
                *-0) [ -e /shared/blobs ] || exec runyard server init ;;
              esac
              echo "$POD needs a token to join the cluster: runyard cluster add $POD.runyard-peers.runyard.svc" >&2
              exit 1
          env: &pod
            - name: POD
              valueFrom: { fieldRef: { fieldPath: metadata.name } }
          volumeMounts: &more
            - { name: join, mountPath: /join, readOnly: true }
            - { name: shared, mountPath: /shared }
      containers:
        - name: server
          args:
            - server
            - --host=$(POD).runyard-peers.runyard.svc
            - --host=runyard.runyard.svc
            - --blobs=/shared/blobs
          env: *pod
          ports: [{ name: peers, containerPort: 7444 }]
          volumeMounts: *more
      volumes:
        - name: join
          secret: { secretName: runyard-peers, optional: true }
        - name: shared
          persistentVolumeClaim: { claimName: runyard-blobs }
