# There are two namespaces because the security levels differ: controllers run at the strictest level, but routers store
# their lists in a directory of the node, which only the most permissive level allows.
apiVersion: v1
kind: Namespace
metadata:
  name: pilothouse
  labels:
    app.kubernetes.io/name: pilothouse
    pod-security.kubernetes.io/enforce: restricted
---
apiVersion: v1
kind: Namespace
metadata:
  name: pilothouse-routers
  labels:
    app.kubernetes.io/name: pilothouse
    pod-security.kubernetes.io/enforce: privileged
