apiVersion: v1
kind: ServiceAccount
metadata:
  name: pilothouse-router
  namespace: pilothouse-routers
  labels:
    app.kubernetes.io/name: pilothouse
    app.kubernetes.io/component: router
automountServiceAccountToken: false
---
# A router on every node, with the id node-NAME. Its files are on the node:
#
#   /var/lib/pilothouse/lists/controllers.json  for the data plane, which has to mount the directory, not the file
#   /var/lib/pilothouse/agent                   its key and its saved lists, with which it starts without controllers
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: pilothouse-router
  namespace: pilothouse-routers
  labels:
    app.kubernetes.io/name: pilothouse
    app.kubernetes.io/component: router
spec:
  selector:
    matchLabels:
      app.kubernetes.io/name: pilothouse
      app.kubernetes.io/component: router
  # The old pod stops first, since two cannot share a directory. A pod without a list is not ready and stops the update.
  updateStrategy:
    type: RollingUpdate
    rollingUpdate: {maxUnavailable: 10%}
  minReadySeconds: 5
  template:
    metadata:
      labels:
        app.kubernetes.io/name: pilothouse
        app.kubernetes.io/component: router
    spec:
      serviceAccountName: pilothouse-router
      automountServiceAccountToken: false
      enableServiceLinks: false
      terminationGracePeriodSeconds: 15
      # Every node has a data plane, so the router tolerates every taint.
      tolerations:
        - operator: Exists
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        seccompProfile: {type: RuntimeDefault}
      initContainers:
        # Changes the owner of the directories, which the kubelet creates as root. It is the only container that runs as
        # root. Remove it if your nodes already have these directories with owner 65532.
        - name: directories
          image: pilothouse
          imagePullPolicy: IfNotPresent
          args: [router, prepare, "--owner=65532:65532", /var/lib/pilothouse/agent, /var/lib/pilothouse/lists]
          resources:
            requests: {cpu: 10m, memory: 32Mi}
            limits: {memory: 128Mi}
          securityContext:
            runAsNonRoot: false
            runAsUser: 0
            runAsGroup: 0
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL], add: [CHOWN]}
          volumeMounts:
            - {name: state, mountPath: /var/lib/pilothouse}
      containers:
        - name: router
          image: pilothouse
          imagePullPolicy: IfNotPresent
          args: [router, run, --token-file, /token/token, --id, node-$(NODE_NAME)]
          env:
            - name: NODE_NAME
              valueFrom: {fieldRef: {fieldPath: spec.nodeName}}
            - {name: STATE_DIRECTORY, value: /var/lib/pilothouse/agent}
            - {name: PILOTHOUSE_OUTPUT__JSON_FILE, value: /var/lib/pilothouse/lists/controllers.json}
            - {name: PILOTHOUSE_LOG__FORMAT, value: json}
          # The router is alive while the task that holds the list responds, even without a list or a working disk. It
          # is ready while it holds a list, even without a controller. Its API is on a socket, so the probe runs the
          # binary.
          livenessProbe:
            exec: {command: [/pilothouse, health, --alive]}
            periodSeconds: 30
            timeoutSeconds: 10
            failureThreshold: 4
          readinessProbe:
            exec: {command: [/pilothouse, health]}
            periodSeconds: 20
            timeoutSeconds: 10
            failureThreshold: 2
          resources:
            requests: {cpu: 20m, memory: 32Mi}
            limits: {memory: 128Mi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: state, mountPath: /var/lib/pilothouse}
            - {name: token, mountPath: /token, readOnly: true}
      volumes:
        - name: state
          hostPath: {path: /var/lib/pilothouse, type: DirectoryOrCreate}
        # Only a node without a certificate needs it.
        - name: token
          secret: {secretName: pilothouse-router-token, optional: true, defaultMode: 0444}
