# No ready controller is stopped while another one is known to be down. The budget guards evictions. Rollouts and scaling
# delete pods without asking it, so the admission policy guards those. It needs ../keep-policy.yaml to survive a reinstallation.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: pilothouse
  namespace: pilothouse
  labels:
    app.kubernetes.io/name: pilothouse
    app.kubernetes.io/component: controller
spec:
  maxUnavailable: 1
  # A pod that is not ready may be needed to restore the majority.
  unhealthyPodEvictionPolicy: IfHealthyBudget
  selector:
    matchLabels:
      app.kubernetes.io/name: pilothouse
      app.kubernetes.io/component: controller
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: pilothouse-majority
  labels:
    app.kubernetes.io/name: pilothouse
spec:
  paramKind: {apiVersion: apps/v1, kind: StatefulSet}
  matchConstraints:
    resourceRules:
      - {apiGroups: [""], apiVersions: [v1], operations: [DELETE], resources: [pods]}
  variables:
    # Pods that are not ready or already stopping may always go, and so may all when Pilothouse is uninstalled. A pod
    # whose node was deleted has failed, and still counts as ready.
    - name: guarded
      expression: >-
        oldObject.status.?conditions.orValue([]).exists(c, c.type == 'Ready' && c.status == 'True')
        && oldObject.status.phase == 'Running'
        && !has(oldObject.metadata.deletionTimestamp)
        && !has(params.metadata.deletionTimestamp)
        && namespaceObject.status.phase != 'Terminating'
  validations:
    - expression: >-
        !variables.guarded || int(oldObject.metadata.labels['apps.kubernetes.io/pod-index']) < params.spec.replicas
      message: this controller is still a member; run `pilothouse cluster remove` before you scale down
      reason: Forbidden
    # Available means ready for minReadySeconds.
    - expression: >-
        !variables.guarded || params.status.?availableReplicas.orValue(0) == params.status.replicas
        && params.status.replicas == params.spec.replicas
      message: another controller is down or has just started; `pilothouse cluster status` shows which
      reason: Forbidden
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: pilothouse-majority
  labels:
    app.kubernetes.io/name: pilothouse
spec:
  policyName: pilothouse-majority
  validationActions: [Deny]
  paramRef: {name: pilothouse, namespace: pilothouse, parameterNotFoundAction: Allow}
  matchResources:
    namespaceSelector:
      matchLabels:
        kubernetes.io/metadata.name: pilothouse
    objectSelector:
      matchLabels:
        app.kubernetes.io/name: pilothouse
        app.kubernetes.io/component: controller
