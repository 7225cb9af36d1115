# One coordinator, and an agent on each node with GPUs:
#
#   kubectl apply -k deploy/k8s/single
#
# The image is one that you have built and pushed. `kustomize edit set image runyard=REGISTRY/runyard:0.2.0` names it here, or
# `images:` in a kustomization of your own that has this folder among its `resources:`.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources: [namespace.yaml, server.yaml, agent.yaml]
