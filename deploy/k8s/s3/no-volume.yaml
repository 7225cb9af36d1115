$patch: delete
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: runyard-blobs
  namespace: runyard
