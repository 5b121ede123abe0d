# The options that secure.yaml does not use, with strings that YAML would read as other types.
fullnameOverride: "no"
image: {repository: images.example/caucus, tag: "1.10", pullSecrets: ["123"]}
replicaCount: 7
replication: 5
persistence: {size: 1Ti, storageClass: "true"}
resources: {limits: {memory: 4Gi}}
history: {keepSeconds: 0, keepRevisions: 100000000}
security:
  existingSecret: "0"
  hostNames: [caucus.example.test, "fd00::1"]
  anonymousNetworks: [10.0.0.0/8]
  plaintextClients: true
  open: [peers]
tls:
  client: {enabled: true, existingSecret: "1e3"}
  peer: {mode: accept, existingSecret: "null"}
backup: {enabled: true, s3: {url: "s3://bucket/a b: $(POD_NAME)", existingSecret: "007"}}
zones: {podLabel: example.org/rack, topologyKey: example.org/rack, whenUnsatisfiable: DoNotSchedule, leaderZone: "1"}
antiAffinity: preferred
nodeAffinity:
  requiredDuringSchedulingIgnoredDuringExecution:
    nodeSelectorTerms: [{matchExpressions: [{key: disk, operator: Exists}]}]
nodeSelector: {fast: "yes"}
tolerations: [{key: dedicated, operator: Exists}]
priorityClassName: system-cluster-critical
serviceAccountName: "off"
podAnnotations: {note: "a: b\n{{ c }}"}
podLabels: {team: "1"}
service: {type: LoadBalancer, ipFamilyPolicy: RequireDualStack, ipFamilies: [IPv6, IPv4], annotations: {internal: "true"}}
dns: {enabled: true, port: 8600, domain: corp.internal, ttlSeconds: 5, role: "53"}
disruptionBudget: {enabled: false}
hooks: {podAnnotations: {sidecar.istio.io/inject: "false"}}
monitoring: {job: staging, serviceMonitor: {enabled: true}, alerts: {enabled: true}, dashboards: {enabled: true}}
extraConfig:
  listen: {zookeeper: "[::]:2181"}
  services: {check_networks: [10.0.0.0/8]}
  audit: {file: /audit/audit.jsonl}
extraPorts: [{name: zookeeper, port: 2181}]
extraEnv: [{name: AWS_REGION, value: eu-west-1}]
extraVolumes: [{name: audit, emptyDir: {}}]
extraVolumeMounts: [{name: audit, mountPath: /audit}]
