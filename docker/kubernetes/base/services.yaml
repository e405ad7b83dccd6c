# The controllers' stable names, such as pilothouse-0.pilothouse-peers. They include pods that are not ready:
# controllers have to find each other before the first one becomes ready, and a controller that waits to be added is not
# ready either.
apiVersion: v1
kind: Service
metadata:
  name: pilothouse-peers
  namespace: pilothouse
  labels:
    app.kubernetes.io/name: pilothouse
    app.kubernetes.io/component: controller
    # Prometheus selects this Service, because it includes pods that are not ready.
    pilothouse-metrics: "true"
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: pilothouse
    app.kubernetes.io/component: controller
  ports:
    - {name: peer, port: 7001, targetPort: peer}
    - {name: router, port: 7002, targetPort: router}
    - {name: admin, port: 7003, targetPort: admin}
    - {name: http, port: 7004, targetPort: http}
---
# For operators with an admin certificate: kubectl -n pilothouse port-forward service/pilothouse-admin 7003
apiVersion: v1
kind: Service
metadata:
  name: pilothouse-admin
  namespace: pilothouse
  labels:
    app.kubernetes.io/name: pilothouse
    app.kubernetes.io/component: controller
spec:
  selector:
    app.kubernetes.io/name: pilothouse
    app.kubernetes.io/component: controller
  ports:
    - {name: admin, port: 7003, targetPort: admin}
