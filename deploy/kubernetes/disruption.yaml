# Generated from deploy/helm/caucus by deploy/helm/generate. Do not edit.
# Evictions stop one pod at a time. A pod that is catching up or replacing a lost volume is not ready, and counts as that one.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: "caucus"
  labels:
    app.kubernetes.io/name: "caucus"
    app.kubernetes.io/part-of: caucus
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: "caucus"
