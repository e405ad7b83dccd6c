# A cluster of three controllers, and a router on every node. See ../README.md for the requirements.
#
#   kubectl apply -k docker/kubernetes/base
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization

resources:
  - namespaces.yaml
  - controllers.yaml
  - services.yaml
  - routers.yaml
  - network.yaml

configMapGenerator:
  # One file per pod with its id and role. It contains no secrets.
  - name: pilothouse-members
    namespace: pilothouse
    files:
      - members/pilothouse-0.toml
      - members/pilothouse-1.toml
      - members/pilothouse-2.toml

generatorOptions:
  # With a hash in the name, a change to one pod's file would restart all pods.
  disableNameSuffixHash: true

images:
  # Set your registry (newName) and the digest in an overlay.
  - name: pilothouse
    newTag: 0.6.0
