# Evictions stop one pod at a time. A pod that is catching up or replacing a lost volume is not ready, and counts as that one.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: caucus
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: caucus
