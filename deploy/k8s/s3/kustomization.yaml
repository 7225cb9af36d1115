# Like ../group, with the blobs in an S3 bucket instead of a shared volume. Name the bucket and give the credentials first:
#
#   kubectl create namespace runyard
#   kubectl -n runyard create secret generic runyard-s3 --from-env-file s3.env
#   kubectl apply -k deploy/k8s/s3
#
# s3.env sets BLOBS=s3://BUCKET/PREFIX and the AWS_* variables of docs/reference/object-storage.md. Then create the join tokens as
# ../group/kustomization.yaml describes.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources: [../group]
patches: [{ path: server.yaml }, { path: no-volume.yaml }]
