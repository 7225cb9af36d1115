# Three coordinators, and an agent on each node with GPUs:
#
#   kubectl apply -k deploy/k8s/group
#
# The first coordinator creates the cluster. Each of the others waits for a join token, which you create like this:
#
#   for pod in runyard-server-1 runyard-server-2; do
#     runyard cluster add $pod.runyard-peers.runyard.svc | sed -n 's/^RUNYARD_JOIN=\([^ ]*\) .*/\1/p' > $pod
#   done
#   kubectl -n runyard create secret generic runyard-peers --from-file runyard-server-1 --from-file runyard-server-2
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources: [../single, blobs.yaml, budget.yaml]
patches: [{ path: server.yaml }]
