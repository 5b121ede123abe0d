# Generated from deploy/helm/caucus by deploy/helm/generate. Do not edit.
fullnameOverride: ""
clusterDomain: cluster.local
image:
  repository: caucus
  tag: ""
  pullPolicy: IfNotPresent
  pullSecrets: []
replicaCount: 3
replication: 3
persistence:
  size: 10Gi
  storageClass: ""
resources:
  requests:
    cpu: 500m
    memory: 512Mi
history:
  keepSeconds: 14400
  keepRevisions: 0
security:
  existingSecret: ""
  hostNames: []
  anonymousNetworks: []
  plaintextClients: false
  open: []
tls:
  client:
    enabled: false
    existingSecret: ""
    issuerRef: {}
    extraDnsNames: []
    requireCertificate: false
  peer:
    mode: "off"
    existingSecret: ""
    issuerRef: {}
auth:
  enabled: false
  existingSecret: ""
backup:
  enabled: false
  s3:
    url: ""
    existingSecret: ""
  existingClaim: ""
  encryptionSecret: ""
  everyMinutes: 15
  fullEveryHours: 24
  keepDays: 7
zones:
  podLabel: topology.kubernetes.io/zone
  topologyKey: topology.kubernetes.io/zone
  whenUnsatisfiable: ScheduleAnyway
  leaderZone: ""
antiAffinity: required
nodeAffinity: {}
nodeSelector: {}
tolerations: []
priorityClassName: ""
serviceAccountName: ""
podAnnotations: {}
podLabels: {}
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 7400
  runAsGroup: 7400
  fsGroup: 7400
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile:
    type: RuntimeDefault
service:
  type: ClusterIP
  ipFamilyPolicy: ""
  ipFamilies: []
  annotations: {}
dns:
  enabled: false
  port: 53
  domain: caucus
  ttlSeconds: 0
  role: ""
disruptionBudget:
  enabled: true
rollout:
  minReadySeconds: 10
  quorumWaitSeconds: 3600
  checkQuorum: true
hooks:
  timeoutSeconds: 3600
  podAnnotations: {}
  resources:
    requests:
      cpu: 50m
      memory: 64Mi
monitoring:
  job: caucus
  serviceMonitor:
    enabled: false
    interval: 15s
    labels: {}
  alerts:
    enabled: false
    labels: {}
  dashboards:
    enabled: false
    labels:
      grafana_dashboard: "1"
extraConfig: {}
extraPorts: []
extraEnv: []
extraVolumes: []
extraVolumeMounts: []
