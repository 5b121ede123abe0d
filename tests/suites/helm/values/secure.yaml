# The release that tests/suites/helm/run installs.
tls:
  client: {enabled: true, requireCertificate: true, issuerRef: {name: clients, kind: ClusterIssuer}, extraDnsNames: [caucus.example]}
  peer: {mode: only, issuerRef: {name: peers}}
auth: {enabled: true, existingSecret: root}
backup: {enabled: true, existingClaim: backups, encryptionSecret: backup-key, everyMinutes: 1}
rollout: {minReadySeconds: 1}
monitoring:
  serviceMonitor: {enabled: true, labels: {release: prometheus}}
  alerts: {enabled: true}
  dashboards: {enabled: true}
