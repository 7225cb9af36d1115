# One coordinator, and an agent on each node with GPUs:
#
#   kubectl apply -k deploy/k8s/single
#
# Build and push the image yourself. Then set it with `kustomize edit set image runyard=REGISTRY/runyard:0.7.0`, or with
# `images:` in your own kustomization that lists this directory under `resources:`.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources: [namespace.yaml, server.yaml, agent.yaml, gateway.yaml]
