# Leads each pod to the router of its own node.
apiVersion: v1
kind: Service
metadata:
  name: api
  namespace: pilothouse-routers
spec:
  internalTrafficPolicy: Local
  selector:
    app.kubernetes.io/name: pilothouse
    app.kubernetes.io/component: router
  ports:
    - {port: 443, targetPort: api}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: pilothouse-api
  namespace: pilothouse-routers
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: pilothouse
      app.kubernetes.io/component: router
  policyTypes: [Ingress, Egress]
  ingress:
    - ports: [{protocol: TCP, port: api}]
  egress:
    - ports: [{protocol: TCP, port: 6443}]
---
# The controllers check the service.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: pilothouse-api-checks
  namespace: pilothouse
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: pilothouse
      app.kubernetes.io/component: controller
  policyTypes: [Egress]
  egress:
    - ports: [{protocol: TCP, port: 6443}]
