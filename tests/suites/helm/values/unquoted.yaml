# Values as people and parent charts write them: unquoted, empty or global.
global:
  imageRegistry: mirror.example/hub/
  imagePullSecrets: [mirror, {name: own}]
  storageClass: fast
  unrelated: {a: 1}
image: {repository: "images.example:5000/team/caucus", tag: 5176135, pullPolicy: , pullSecrets: [own, 7]}
replicaCount:
persistence:
  storageClass:
resources: {requests: {cpu: }, limits: {cpu: 0.1, memory: 1e9}}
podSecurityContext: {runAsUser: , runAsGroup: , fsGroup: }
auth:
tls:
  client: {enabled: true, issuerRef: {name: ca}, extraDnsNames: [10.0.0.1, "fd00::1", caucus.example]}
  peer: {mode: off}
zones: {leaderZone: 1}
podAnnotations: {prometheus.io/scrape: true, prometheus.io/port: 7402, removed: }
podLabels: {build: 20261230}
extraConfig: {log: {format: }, audit: }
extraEnv: [{name: RETRIES, value: 3}]
