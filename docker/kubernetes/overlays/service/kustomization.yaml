# The base with a service `api`, which runs on port 6443 of the controllers' nodes. Each node reaches it at
# 127.0.0.1:16443, and its pods at api.pilothouse-routers:443. Copy this overlay as a template for your own.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization

resources:
  - ../../base
  - api.yaml

patches:
  - patch: |
      apiVersion: apps/v1
      kind: StatefulSet
      metadata: {name: pilothouse, namespace: pilothouse}
      spec:
        template:
          spec:
            containers:
              - name: controller
                env:
                  - name: NODE_IP
                    valueFrom: {fieldRef: {fieldPath: status.hostIP}}
                  # On IPv6 nodes, write [$(NODE_IP)]:6443.
                  - {name: PILOTHOUSE_SERVICES__API, value: '["$(NODE_IP):6443"]'}
                  - {name: PILOTHOUSE_CHECKS__API, value: '{url = "http://{address}/readyz"}'}
  - patch: |
      apiVersion: apps/v1
      kind: DaemonSet
      metadata: {name: pilothouse-router, namespace: pilothouse-routers}
      spec:
        template:
          spec:
            containers:
              - name: router
                env:
                  - {name: PILOTHOUSE_OUTPUT__FORWARD, value: '[{service = "api", listen = "0.0.0.0:6443"}]'}
                ports:
                  - {name: api, containerPort: 6443, hostIP: 127.0.0.1, hostPort: 16443}
