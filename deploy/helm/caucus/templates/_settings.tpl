{{/*
One setting as an environment variable. The argument is (list "section.field" VALUE). The server parses the value as TOML, which
accepts these JSON values. `$$` keeps Kubernetes from expanding `$(NAME)`.
*/}}
{{- define "caucus.setting" -}}
- name: CAUCUS_{{ first . | replace "." "_" | upper }}
  value: {{ last . | toJson | replace "\x7f" "\\u007f" | replace "$" "$$" | toJson }}
{{- end -}}

{{/* The settings that the chart derives from its values. POD_NAME and POD_NAMESPACE must precede them. */}}
{{- define "caucus.derivedSettings" -}}
# A pod that has lost its volume joins under a new ID and replaces its former node.
- name: CAUCUS_CLUSTER_REJOIN_AFTER_DATA_LOSS
  value: "true"
# The time until which pods with empty volumes may create the cluster. Without the ConfigMap, the secret file decides.
- name: CAUCUS_CLUSTER_CREATE_BEFORE
  valueFrom:
    configMapKeyRef:
      name: {{ include "caucus.name" . }}-creation
      key: createBefore
      optional: true
- name: CAUCUS_NODE_DATA_DIR
  value: /var/lib/caucus/data
- name: CAUCUS_SECURITY_SECRET_FILE
  value: /run/caucus/cluster-secret/cluster.secret
- name: CAUCUS_SECURITY_HOST_NAMES
  value: {{ include "caucus.hostNames" (list . "$(POD_NAMESPACE)") | squote }}
{{- with .Values.security }}
{{- with .anonymousNetworks }}
{{ include "caucus.setting" (list "security.anonymous_networks" .) }}
{{- end }}
{{- if .plaintextClients }}
{{ include "caucus.setting" (list "security.plaintext_clients" true) }}
{{- end }}
{{- with .open }}
- name: CAUCUS_SECURITY_OPEN
  value: {{ join "," . }}
{{- end }}
{{- end }}
# These addresses accept IPv6 and IPv4, and also work on a kernel without IPv6.
- name: CAUCUS_LISTEN_CLIENT
  value: "[::]:7400"
- name: CAUCUS_LISTEN_PEER
  value: "[::]:7401"
# Plain HTTP for the kubelet and Prometheus, also when the client port requires certificates.
- name: CAUCUS_LISTEN_PROBES
  value: "[::]:7402"
- name: CAUCUS_LISTEN_ADVERTISE_CLIENT
  value: $(POD_NAME).{{ include "caucus.clientDomain" . }}:7400
- name: CAUCUS_LISTEN_ADVERTISE_PEER
  value: $(POD_NAME).{{ include "caucus.peerDomain" . }}:7401
# No setting depends on the number of pods, so scaling restarts none of them.
- name: CAUCUS_CLUSTER_INITIAL_PLACEMENT
  value: >-
    [
    {{- range $id := untilStep 1 (int (add1 .Values.replication)) 1 }}
    { id = {{ $id }}, peer = "{{ include "caucus.name" $ }}-{{ $id }}.{{ include "caucus.peerDomain" $ }}:7401" },
    {{- end }}
    ]
{{ include "caucus.setting" (list "cluster.initial_nodes" .Values.replication) }}
{{ include "caucus.setting" (list "cluster.replication" .Values.replication) }}
{{ include "caucus.setting" (list "history.keep_seconds" .Values.history.keepSeconds) }}
{{ include "caucus.setting" (list "history.keep_revisions" .Values.history.keepRevisions) }}
{{- with .Values.zones.leaderZone }}
{{ include "caucus.setting" (list "balance.leader_zone" .) }}
{{- end }}
{{- if .Values.dns.enabled }}
- name: CAUCUS_LISTEN_DNS
  value: "[::]:7403"
{{ include "caucus.setting" (list "dns.domain" .Values.dns.domain) }}
{{ include "caucus.setting" (list "dns.ttl_seconds" .Values.dns.ttlSeconds) }}
{{ include "caucus.setting" (list "dns.role" .Values.dns.role) }}
{{- end }}
{{- with .Values.tls.client }}
{{- if .enabled }}
- name: CAUCUS_TLS_CERT
  value: /run/caucus/client-tls/tls.crt
- name: CAUCUS_TLS_KEY
  value: /run/caucus/client-tls/tls.key
{{- end }}
{{- if .requireCertificate }}
- name: CAUCUS_TLS_CLIENT_CA
  value: /run/caucus/client-tls/ca.crt
{{- end }}
{{- end }}
{{- if ne .Values.tls.peer.mode "off" }}
- name: CAUCUS_TLS_PEERS
  value: {{ .Values.tls.peer.mode }}
- name: CAUCUS_TLS_PEER_CERT
  value: /run/caucus/peer-tls/tls.crt
- name: CAUCUS_TLS_PEER_KEY
  value: /run/caucus/peer-tls/tls.key
- name: CAUCUS_TLS_PEER_CA
  value: /run/caucus/peer-tls/ca.crt
{{- if and (eq .Values.tls.peer.mode "only") .Values.tls.peer.issuerRef (not (.Values.extraConfig.tls).peer_names) }}
# The issuer may also sign the certificates of clients.
- name: CAUCUS_TLS_PEER_NAMES
  value: {{ include "caucus.name" . }}-peer
{{- end }}
{{- end }}
{{- with .Values.backup }}
{{- if .enabled }}
{{ include "caucus.setting" (list "backup.to" (.s3.url | default "/var/lib/caucus-backups")) }}
{{ include "caucus.setting" (list "backup.every_minutes" .everyMinutes) }}
{{ include "caucus.setting" (list "backup.full_every_hours" .fullEveryHours) }}
{{ include "caucus.setting" (list "backup.keep_days" .keepDays) }}
{{- if .encryptionSecret }}
- name: CAUCUS_BACKUP_KEY_FILE
  value: /run/caucus/backup/key
{{- end }}
{{- end }}
{{- end }}
{{- end -}}

{{/* The settings that all pods share. */}}
{{- define "caucus.settings" -}}
{{- $derived := include "caucus.derivedSettings" . -}}
{{- $taken := list "CAUCUS_NODE_ID" "CAUCUS_NODE_ZONE" "CAUCUS_NODE_MEMORY_BYTES" -}}
{{- $taken = concat $taken (list "CAUCUS_SECURITY_OPEN" "CAUCUS_SECURITY_ANONYMOUS_NETWORKS" "CAUCUS_SECURITY_PLAINTEXT_CLIENTS") -}}
{{- range fromYamlArray $derived }}{{ $taken = append $taken .name }}{{ end -}}
{{ $derived }}
{{- range $section, $fields := .Values.extraConfig }}
{{- range $field, $value := $fields }}
{{- if kindIs "invalid" $value }}{{ continue }}{{ end }}
{{- $variable := printf "CAUCUS_%s_%s" $section $field | upper }}
{{- if has $variable $taken }}
{{- fail (printf "extraConfig.%s.%s: the chart sets this field from its own values" $section $field) }}
{{- end }}
{{- $taken = append $taken $variable }}
{{ include "caucus.setting" (list (printf "%s.%s" $section $field) $value) }}
{{- end }}
{{- end }}
{{- range .Values.extraEnv }}
{{- if has .name $taken }}{{ fail (printf "extraEnv: the chart already sets %s" .name) }}{{ end }}
{{- end }}
{{- end -}}

{{/* The variables with which the command line and the hooks act as root. */}}
{{- define "caucus.credentials" -}}
- name: CAUCUS_SECRET
  value: /run/caucus/cluster-secret/cluster.secret
{{- if .Values.tls.client.enabled }}
- name: CAUCUS_CACERT
  value: /run/caucus/client-tls/ca.crt
{{- end }}
{{- end -}}
