# An API server stops watching StatefulSets for its policies when no policy needs them, and does not begin again before it
# restarts. After a reinstallation, base/majority.yaml would then allow everything. This policy checks nothing and keeps the
# watch. It is not part of the base, so that `kubectl delete -k` leaves it.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: pilothouse-keep-watch
spec:
  paramKind: {apiVersion: apps/v1, kind: StatefulSet}
  failurePolicy: Ignore
  matchConstraints:
    resourceRules:
      - {apiGroups: [apps], apiVersions: [v1], operations: [DELETE], resources: [statefulsets], resourceNames: [pilothouse]}
  validations:
    - expression: "true"
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: pilothouse-keep-watch
spec:
  policyName: pilothouse-keep-watch
  validationActions: [Audit]
  paramRef: {name: pilothouse, namespace: pilothouse, parameterNotFoundAction: Allow}
