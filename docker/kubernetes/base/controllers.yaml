apiVersion: v1
kind: ServiceAccount
metadata:
  name: pilothouse-controller
  namespace: pilothouse
  labels:
    app.kubernetes.io/name: pilothouse
    app.kubernetes.io/component: controller
# It does not use the API server.
automountServiceAccountToken: false
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: pilothouse
  namespace: pilothouse
  labels:
    app.kubernetes.io/name: pilothouse
    app.kubernetes.io/component: controller
spec:
  serviceName: pilothouse-peers
  replicas: 3
  selector:
    matchLabels:
      app.kubernetes.io/name: pilothouse
      app.kubernetes.io/component: controller
  # Start all pods at once: the first one cannot become ready without the others.
  podManagementPolicy: Parallel
  # Kubernetes replaces the pods from the highest ordinal down, whatever the state of the others. majority.yaml holds it
  # back.
  updateStrategy:
    type: RollingUpdate
  minReadySeconds: 10
  # Keep the volumes even if the StatefulSet is deleted or scaled down: their data has no other copy.
  persistentVolumeClaimRetentionPolicy:
    whenDeleted: Retain
    whenScaled: Retain
  template:
    metadata:
      labels:
        app.kubernetes.io/name: pilothouse
        app.kubernetes.io/component: controller
    spec:
      serviceAccountName: pilothouse-controller
      automountServiceAccountToken: false
      # Otherwise Kubernetes would set variables such as PILOTHOUSE_ADMIN_PORT, which Pilothouse rejects as unknown
      # settings.
      enableServiceLinks: false
      # A stop takes at most 8 s, to hand over leadership and sessions.
      terminationGracePeriodSeconds: 30
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      affinity:
        podAntiAffinity:
          # The failure of a node affects only one voter.
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels:
                  app.kubernetes.io/name: pilothouse
                  app.kubernetes.io/component: controller
      topologySpreadConstraints:
        # With three zones, the failure of a zone affects only one voter too. With fewer zones, or nodes without this
        # label, the pods still run.
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: pilothouse
              app.kubernetes.io/component: controller
      containers:
        - name: controller
          image: pilothouse
          imagePullPolicy: IfNotPresent
          args: [controller, run, --invitation, /invitation]
          env:
            - name: POD_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            # A subdirectory, because the root of the volume contains files of the file system.
            - {name: STATE_DIRECTORY, value: /data/pilothouse}
            # Every user who can `kubectl exec` into this container is an operator.
            - {name: PILOTHOUSE_ADMIN_SOCKET, value: /run/pilothouse/admin.sock}
            - {name: PILOTHOUSE_LOG__FORMAT, value: json}
          ports:
            - {name: peer, containerPort: 7001}
            - {name: router, containerPort: 7002}
            - {name: admin, containerPort: 7003}
            - {name: http, containerPort: 7004}
          # The ports open once the log has been read. This allows five minutes for a large one.
          startupProbe:
            httpGet: {scheme: HTTPS, path: /livez, port: http}
            periodSeconds: 5
            timeoutSeconds: 5
            failureThreshold: 60
          # /livez does not require a leader: restarts do not restore a majority, and only the remaining controllers
          # have the acknowledged writes. A controller that cannot continue exits on its own.
          livenessProbe:
            httpGet: {scheme: HTTPS, path: /livez, port: http}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          # /readyz requires a leader, a list and a log that has caught up. It affects the Services for routers and
          # operators, updates and evictions, but not how controllers find each other.
          readinessProbe:
            httpGet: {scheme: HTTPS, path: /readyz, port: http}
            periodSeconds: 5
            timeoutSeconds: 5
            failureThreshold: 2
          resources:
            requests: {cpu: 250m, memory: 256Mi}
            # No CPU limit: a throttled leader misses its heartbeats.
            limits: {memory: 1Gi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /data}
            # Only its own file. The first start copies the keys to the volume.
            - name: invitations
              mountPath: /invitation
              subPathExpr: $(POD_NAME).pilothouse-peers.pilothouse.svc.invitation
              readOnly: true
            - {name: run, mountPath: /run/pilothouse}
      volumes:
        - name: invitations
          secret: {secretName: pilothouse-invitations, defaultMode: 0440}
        - name: run
          emptyDir: {medium: Memory, sizeLimit: 1Mi}
  volumeClaimTemplates:
    - metadata:
        name: data
        labels:
          app.kubernetes.io/name: pilothouse
          app.kubernetes.io/component: controller
      spec:
        # If the driver supports ReadWriteOncePod, use it: it prevents a second pod while the first one may still run.
        accessModes: [ReadWriteOnce]
        resources: {requests: {storage: 8Gi}}
