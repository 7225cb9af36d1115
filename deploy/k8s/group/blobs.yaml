# The blob directory shared by all coordinators, for example on NFS. It must be writable by UID 997.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: runyard-blobs
  namespace: runyard
spec:
  accessModes: [ReadWriteMany]
  resources: { requests: { storage: 500Gi } }
