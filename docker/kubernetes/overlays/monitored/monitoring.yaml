apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: pilothouse
  namespace: pilothouse
  labels:
    app.kubernetes.io/name: pilothouse
    app.kubernetes.io/component: controller
spec:
  selector:
    matchLabels:
      app.kubernetes.io/name: pilothouse
      app.kubernetes.io/component: controller
      pilothouse-metrics: "true"
  endpoints:
    - port: http
      path: /metrics
      scheme: https
      interval: 30s
      scrapeTimeout: 10s
      # Otherwise the Operator's own label `service` would replace ours, by which the alerts name your services.
      honorLabels: true
      tlsConfig:
        # The issuer of controllers, created by `pilothouse pki`. It is public.
        ca:
          configMap: {name: pilothouse-ca, key: ca-controllers.pem}
        # Prometheus connects to the pod's address; this name is in every controller's certificate.
        serverName: localhost
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: pilothouse-prometheus
  namespace: pilothouse
  labels:
    app.kubernetes.io/name: pilothouse
    app.kubernetes.io/component: controller
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: pilothouse
      app.kubernetes.io/component: controller
  policyTypes: [Ingress]
  ingress:
    - from:
        - namespaceSelector:
            matchLabels:
              kubernetes.io/metadata.name: monitoring
          podSelector:
            matchLabels:
              app.kubernetes.io/name: prometheus
      ports:
        - {protocol: TCP, port: http}
