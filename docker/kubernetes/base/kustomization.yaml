# A cluster of three controllers, and a router on every node. See ../README.md for the requirements.
#
#   kubectl apply -k docker/kubernetes/base
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization

resources:
  - namespaces.yaml
  - controllers.yaml
  - majority.yaml
  - services.yaml
  - routers.yaml
  - network.yaml

images:
  # Set your registry (newName) and the digest in an overlay.
  - name: pilothouse
    newTag: 0.14.0
