# Patch that replaces the shared volume with a bucket.
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: runyard-server
  namespace: runyard
spec:
  template:
    spec:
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
              # If join tokens exist, so does a cluster. A pod that lost its volume must rejoin it instead of creating another.
              case $POD in
                *-0) [ -n "$(ls /join)" ] || exec runyard server init ;;
              esac
              echo "$POD needs a token to join the cluster: runyard cluster add $POD.runyard-peers.runyard.svc" >&2
              exit 1
          volumeMounts: [{ mountPath: /shared, $patch: delete }]
      containers:
        - name: server
          args:
            - server
            - --host=$(POD).runyard-peers.runyard.svc
            - --host=runyard.runyard.svc
            - --blobs=$(BLOBS)
          envFrom: [{ secretRef: { name: runyard-s3 } }]
          volumeMounts: [{ mountPath: /shared, $patch: delete }]
      volumes: [{ name: shared, $patch: delete }]
