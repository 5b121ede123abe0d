# The default values. docs/operate/helm.md describes the procedures, and values.schema.json validates the values.
#
# An empty value selects the default, except in `resources`, `podSecurityContext` and `labels`, where it removes the default.
# Whole numbers and booleans are accepted as text. Quote what YAML would alter, such as 1.10, 0123, 12e3 or yes.
#
# The chart applies these values of a parent chart, and ignores the others:
#   global.imageRegistry     replaces the registry in image.repository
#   global.imagePullSecrets  adds to image.pullSecrets
#   global.storageClass      is the default of persistence.storageClass; so is global.defaultStorageClass

# The name of the StatefulSet and the client Service, and the prefix of all other names. Empty: the release name, followed by
# "-caucus" unless it contains that word.
fullnameOverride: ""
# The DNS domain of the Kubernetes cluster, for the names in certificates.
clusterDomain: cluster.local

image:
  repository: caucus
  # Empty: the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
  # Secrets with registry credentials, each as NAME or {name: NAME}.
  pullSecrets: []

# The number of nodes, at least `replication`. Change it with `helm upgrade`, which drains the nodes that it removes.
replicaCount: 3
# The number of replicas of each group: 3 or 5. Fixed when the cluster is created.
replication: 3

# Each pod's volume. Fixed when the release is installed.
persistence:
  # With the default history and three nodes, 10Gi holds a mean of about 359 writes per second of 1 KB each, and 67 fewer for each
  # GB of live data. One write per second takes 15 MB: four hours of history, and an hour of idempotency records of 150 bytes. The
  # estimate leaves half of the volume for Raft logs, compactions and moves. A full volume refuses writes with `no_space`.
  size: 10Gi
  # Empty: the default storage class. "-": no class, for volumes that exist already.
  storageClass: ""

# A node sizes its caches for the memory request.
resources:
  requests:
    cpu: 500m
    memory: 512Mi

# Compaction discards the history that is beyond both limits. 0 disables a limit.
history:
  keepSeconds: 14400
  keepRevisions: 0

# The nodes issue their certificates from the file cluster.secret, which a Job generates into the Secret NAME-secret. The Secret
# outlives the release. With the defaults, both ports require TLS, and every client needs credentials.
security:
  # A Secret whose key `cluster.secret` holds a file of `caucus secret create`, instead of the generated one.
  existingSecret: ""
  # Further DNS names and IP addresses by which clients reach the cluster, such as those of a load balancer.
  hostNames: []
  # The networks, such as [10.0.0.0/8], whose clients need neither TLS nor credentials. They cannot administer the cluster.
  anonymousNetworks: []
  # Accept passwords without TLS, for a service mesh.
  plaintextClients: false
  # The ports that serve every caller: "clients", "peers" or both.
  open: []

# Your own certificates, which take precedence over those of the cluster secret.
# Each TLS section requires either `existingSecret`, with the keys tls.crt, tls.key and ca.crt, or `issuerRef`, a cert-manager
# issuer that provides ca.crt, such as {name: my-ca, kind: ClusterIssuer}.
tls:
  client:
    enabled: false
    existingSecret: ""
    issuerRef: {}
    # Further DNS names and IP addresses of the certificate that cert-manager issues.
    extraDnsNames: []
    # Require client certificates signed by ca.crt (mutual TLS).
    requireCertificate: false
  peer:
    # "off" uses the cluster secret, and "only" your own certificates. A cluster whose peer port is open passes through "accept"
    # and "use", with one upgrade for each step.
    mode: "off"
    existingSecret: ""
    issuerRef: {}

auth:
  # Give `root` a password, and enable authentication in an open cluster. Without a password, `root` needs the cluster secret.
  enabled: false
  # A Secret whose key `password` holds the password of `root`.
  existingSecret: ""

# Scheduled backups require either `s3.url` or `existingClaim`.
backup:
  enabled: false
  s3:
    # s3://BUCKET/PREFIX
    url: ""
    # A Secret with AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY and related variables. Empty: the pod's own identity.
    existingSecret: ""
  # A ReadWriteMany volume claim.
  existingClaim: ""
  # A Secret whose key `key` holds the encryption key, at least 32 characters. Without it, a new S3 destination requires
  # extraConfig.backup.unencrypted.
  encryptionSecret: ""
  everyMinutes: 15
  fullEveryHours: 24
  # 0: keep all backups.
  keepDays: 7

zones:
  # The pod label with the node's zone. Kubernetes 1.35 and later copy the default label from the machine to the pod.
  podLabel: topology.kubernetes.io/zone
  # The machine label by which pods are spread evenly.
  topologyKey: topology.kubernetes.io/zone
  # ScheduleAnyway or DoNotSchedule.
  whenUnsatisfiable: ScheduleAnyway
  # The preferred zone of all leaders. Empty: any zone.
  leaderZone: ""

# "required" runs each pod on a separate machine. "preferred" lets pods share a machine, for development.
antiAffinity: required
nodeAffinity: {}
nodeSelector: {}
tolerations: []
priorityClassName: ""
# An existing ServiceAccount, for example one with an identity for S3. Two Jobs have their own, so they need `image.pullSecrets`.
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
  # For all Services: SingleStack, PreferDualStack or RequireDualStack, and the families in order, such as [IPv6, IPv4]. Empty:
  # the first family of the Kubernetes cluster.
  ipFamilyPolicy: ""
  ipFamilies: []
  annotations: {}

# DNS for the service registry, behind the Service NAME-dns.
dns:
  enabled: false
  # The Service's port for UDP and TCP.
  port: 53
  domain: caucus
  ttlSeconds: 0
  # With authentication, DNS shows only the services that this role may read.
  role: ""

disruptionBudget:
  enabled: true

rollout:
  # The pause between two pods of a rollout.
  minReadySeconds: 10
  # The longest time for which a terminating pod keeps running while a group needs it for its quorum.
  quorumWaitSeconds: 3600
  # Refuse an upgrade if the restart of the first pod would cost a group its quorum.
  checkQuorum: true

# The Jobs that run before and after an installation, an upgrade or a rollback.
hooks:
  # The time limit of a Job, which includes the drain of a scale-down.
  timeoutSeconds: 3600
  podAnnotations: {}
  resources:
    requests:
      cpu: 50m
      memory: 64Mi

monitoring:
  # The `job` label in the metrics, the alerts and the dashboards. Each cluster in one Prometheus requires its own.
  job: caucus
  # The ServiceMonitor and the alerts require the Prometheus Operator, which may select them by their labels.
  serviceMonitor:
    enabled: false
    interval: 15s
    labels: {}
  alerts:
    enabled: false
    labels: {}
  # A ConfigMap for Grafana's dashboard sidecar.
  dashboards:
    enabled: false
    labels:
      grafana_dashboard: "1"

# Further settings from `caucus config reference`, by section, such as {log: {format: json}}.
extraConfig: {}
# Further ports of the container and the client Service, such as [{name: zookeeper, port: 2181}].
extraPorts: []
# Further entries of the server container and its pod, in Kubernetes' own format.
extraEnv: []
extraVolumes: []
extraVolumeMounts: []
